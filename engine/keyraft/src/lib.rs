//! An embedded key-value replication engine for cryptographic keys and small secrets.
//!
//! A **group** of **members** agrees on every change with Raft. Each member keeps the keys in a PKCS#11 **token** of its own,
//! which is an HSM, SoftHSM, or a software token that this crate embeds. A program connects to a group, or is a member itself.
//! If a member fails, a call continues at another one, and still takes effect only once.
//!
//! # First steps
//!
//! This program runs a member, stores a secret, and signs with a key that stays in its token. Each of its copies makes the
//! same [call](MemberOptions::open) at every start. With three addresses, the group survives the loss of one copy.
//!
//! ```
//! # doc_group::with_options(async |_| {
//! use keyraft::{KeySpec, MemberOptions, Peers};
//!
//! # /*
//! let address = "127.0.0.1:7400";
//! # */ let address = &doc_group::address();
//! let peers = Peers::new([address], "a long random secret that all peers share");
//! let member = MemberOptions::new("keyraft-data", address).peers(peers).open().await?;
//!
//! let group = member.group();
//! group.values().put("db/password", "first").await?;
//! let key = group.find_or_generate("web", KeySpec::ec_p256()).await?;
//! assert!(key.verify("message", key.sign("message").await?).await.is_ok());
//! member.stop().await;
//! # Ok(()) });
//! ```
//!
//! **A group without a [recovery key](create_recovery_key) has no backups.**
//!
//! The crate's directory `examples` has complete programs, among them a service with an election, a service for JWTs, a TLS
//! server and a certificate authority.
//!
//! # Connect, or be a member
//!
//! Either way, a program gets a [`Group`], which has the keys and values of one [partition](ConnectOptions::partition).
//! Its clones share the connections.
//!
//! A **client** uses members that run elsewhere. On their machine, [`Group::connect`] takes their sockets. On another machine,
//! the client needs the `client.toml` and the credentials from [`Admin::add_client`] or `keyraft client add`.
//!
//! ```
//! # doc_group::run(async |group| {
//! # group.admin().add_client("web", "default", keyraft::ClientRole::User).await?.write_folder("web")?;
//! # let pin = doc_group::USER_PIN;
//! let options = keyraft::ConnectOptions::from_file("web/client.toml")?.pin(pin);
//! let group = keyraft::Group::connect_with(options)?;
//! assert!(group.keys().await?.is_empty());
//! # Ok(()) });
//! ```
//!
//! A [`Member`] runs in your process. If its peers are not known in advance, the first copy of the program
//! [creates](MemberOptions::create_group) the group. Each further copy joins once, with a secret invitation of its own and the
//! same [domain](MemberOptions::domain). Afterwards it only [starts](MemberOptions::start). Changes need a majority of the
//! members, so run three to survive the loss of one.
//!
//! ```
//! # doc_group::with_member(async |first| {
//! # let options = doc_group::options("b");
//! let invitation = first.invite().await?;
//! // On the second machine:
//! let second = options.join(&invitation).await?;
//! second.ready().await?;
//! assert_eq!(second.group().admin().members().await?.len(), 2);
//! # Ok(()) });
//! ```
//!
//! # Values
//!
//! [`Values`] are small secrets of up to 64 KiB, by name. Each write gets a [`Revision`], which can be the condition of the
//! next one. Reads are linearizable, unless you choose [local reads](Values::local_reads), which work without a quorum. A
//! [`Watch`] reports each change once and in order, also across failovers.
//!
//! ```
//! # doc_group::run(async |group| {
//! let values = group.values();
//! let first = values.put("db/password", "first").await?;
//! values.put_if("db/password", "second", first).await?;
//! let late = values.put_if("db/password", "third", first).await;
//! assert!(matches!(late, Err(keyraft::Error::ConditionFailed { .. })));
//! assert_eq!(values.get("db/password").await?.ok_or("is absent")?.data(), b"second");
//!
//! // A watch from the revision of a listing misses nothing.
//! let listing = values.list("db/").await?;
//! values.put("db/user", "shop").await?;
//! let mut watch = values.watch("db/", listing.revision).await?;
//! assert_eq!(watch.recv().await?.name, "db/user");
//! # Ok(()) });
//! ```
//!
//! | to | use |
//! | --- | --- |
//! | change several values together, or one from its present content | a [`Transaction`], or [`Values::update`] |
//! | read a range of names in pages, or an overwritten content | a [`ValueRange`], or [`Values::history`] |
//! | let values expire | [`Values::put_expiring`], or a [`Lease`] |
//! | elect a leader, or let instances take turns | a [`Lock`] |
//! | read a typed configuration without a call | a [`Mirror`] |
//!
//! # Envelope encryption
//!
//! A [`KeyRing`] is a named key with versions. The newest one encrypts, and each ciphertext names the version that decrypts
//! it. The associated data ties a ciphertext to its place, so that nobody can swap two of them.
//!
//! ```
//! # doc_group::run(async |group| {
//! let orders = group.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
//! let (data_key, wrapped) = orders.data_key("order 1").await?;
//! // Encrypt the order with `data_key`, and store `wrapped` beside it.
//! orders.rotate().await?;
//! assert_eq!(orders.decrypt(wrapped, "order 1").await?, data_key);
//! # Ok(()) });
//! ```
//!
//! A ring of key pairs [signs](KeyRing::sign) instead, and has a [JWKS](KeyRing::jwks). [`KeyRingChange`] sets a schedule.
//! Read [`KeyRing`] before you retire a version. For the formats of other systems, a single key has
//! [`Key::encrypt_with`], [`Key::wrap_key`], [`Key::derive_key`] and, for ML-KEM, [`Key::encapsulate`].
//!
//! # Signatures and other libraries
//!
//! [`KeySpec`] describes EC, Ed25519, RSA, HMAC, ML-DSA and SLH-DSA keys, which all [sign](Key::sign) in the same way. A key
//! also gives what a JWT needs, and a [`SigningKey`] is a key for rustls, rcgen, x509-cert and the traits of [`signature`].
//!
//! ```
//! # doc_group::blocking(|group| {
//! let key = group.find_or_generate("web", keyraft::KeySpec::ec_p256())?;
//! assert_eq!(key.jose_algorithm(), Some("ES256"));
//! assert_eq!(key.sign_fixed(b"header.claims")?.len(), 64);
//! println!("{}", key.public_jwk().ok_or("is no key pair")?);
//!
//! let key = keyraft::SigningKey::try_from(key)?;
//! let certificate = rcgen::CertificateParams::new(["www.example.com".into()])?.self_signed(&key)?;
//! println!("{}", certificate.pem());
//! # Ok(()) });
//! ```
//!
//! These libraries sign synchronously, so this example uses the module [`blocking`]. In async code, give TLS handshakes to
//! [`offload_handshake`], use [`AsyncSigningKey`] with x509-cert, and call rcgen in your runtime's `spawn_blocking`.
//!
//! # Run a group
//!
//! [`Admin`] has the status, [events](Admin::events), members, partitions, clients, PINs, quotas and backups. It is for a member
//! in this process, for root and the members' user at a socket, and for a [remote operator](ConnectOptions::operator).
//!
//! ```
//! # doc_group::run(async |group| {
//! let admin = group.admin();
//! println!("{}", admin.status().await?.summary);
//!
//! admin.create_partition("billing").await?;
//! admin.set_user_pin("billing", "a long random PIN").await?;
//! admin.add_client("web", "billing", keyraft::ClientRole::Officer).await?.write_folder("web")?;
//! assert!(admin.backup_to_file("keys.backup").await?.is_recorded);
//! # Ok(()) });
//! ```
//!
//! If a member has lost its disk, [remove](Admin::remove_member) it, which reports [`Error::NotFinal`], and let it join
//! again under its name. [`MemberOptions::open`] does both by itself. If a majority is lost,
//! [continue with a survivor](MemberOptions::force_quorum). If all are lost,
//! [restore](MemberOptions::restore_if_empty) the group. A [`HostConfig`] says which members and sites applications use.
//!
//! # Errors
//!
//! The library repeats a failed request at other members until the timeout. An [`Error`] then tells you what to do:
//!
//! | error | meaning |
//! | --- | --- |
//! | [`Unavailable`](Error::Unavailable) | Nothing was changed. Try again later. |
//! | [`Undecided`](Error::Undecided) | The change may still happen. Check that before you repeat it. |
//! | [`Refused`](Error::Refused), [`WrongPin`](Error::WrongPin), [`NotFound`](Error::NotFound) | Repeating the call does not help. |
//! | [`InvalidSignature`](Error::InvalidSignature), [`InvalidCiphertext`](Error::InvalidCiphertext) | The data was changed, or belongs to another key. |
//! | [`ConditionFailed`](Error::ConditionFailed) | Nothing was changed. Read the value again. |
//! | [`LockLost`](Error::LockLost), [`LeaseEnded`](Error::LeaseEnded) | Nothing was changed. Stop the work that needs it, and ask for a new one. |
//! | [`RevisionTooOld`](Error::RevisionTooOld), [`ForeignRevision`](Error::ForeignRevision) | The watch cannot continue. List the values, and watch from there. |
//!
//! A [`Key`] names its key by a number that is unique only within its group. If you delete a group and create a new one
//! at the same Unix socket, restart the programs that use that socket, or they may use the wrong keys.
//!
//! # Timeouts and cancellation
//!
//! A call has one timeout, which includes its wait in a queue. Set it with [`ConnectOptions::timeout`] or
//! [`MemberOptions::timeout`]. Dropping a future does not stop a call that has begun, so treat a
//! [cancelled change](Group#cancellation) as undecided.
//!
//! # Threads and logs
//!
//! The async functions work in any runtime, and any number of them may be called at once.
//! [Up to 32 threads](Group#simultaneous-calls) per group execute them, and members, watches, locks and mirrors have threads of their own.
//! [`blocking`] has the same functions for programs without a runtime.
//!
//! The library logs through the crate `tracing`, and installs no subscriber. An idle member logs nothing at the level INFO.
//!
//! # Features
//!
//! With `default-features = false`, the library is a client, and needs only a C compiler.
//!
//! | feature | what it adds | the build also needs |
//! | --- | --- | --- |
//! | `hsm-member` | members whose token is a PKCS#11 library, new credentials, and backups in files | the system's OpenSSL, pkg-config |
//! | `embedded-token` or `member` (default) | the same, and the embedded token. It compiles OpenSSL and SQLite into the program | make, perl, libclang |
//! | `mirror` (default, and with every member) | [`Mirror`], and the crate serde_json | |
//! | `post-quantum` (default) | ML-DSA, ML-KEM and SLH-DSA in the embedded token | |
//! | `rustls` (default) | the crate [`rustls`] with TLS 1.2 and logging, [`SigningKey::server_config`] and [`offload_handshake`] | |
//! | `rcgen` (default) | the crate [`rcgen`] with PEM and the parser of certificates | |
//!
//! The embedded token limits the versions of rusqlite and sqlx that a program can use. `docs/how-to/recipes/rust.md` in
//! keyraft's manual lists these conflicts.

#![recursion_limit = "256"]
#![warn(missing_docs, unnameable_types)]
#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]
#![cfg_attr(
    not(all(feature = "hsm-member", feature = "rustls")),
    allow(rustdoc::broken_intra_doc_links, reason = "the guide links to items of all features")
)]

mod access; // clients, grants, quotas and operators
mod backups;
pub mod blocking; // the interface without async functions
mod calls; // how an operation runs, and reaches the group: read this first
mod error;
mod group; // the handles Group and Admin, and how they connect
mod host_configs;
mod key_rings;
mod keys;
#[cfg(feature = "hsm-member")]
mod member; // a member in this process
mod members; // the status, events, and changes of the members
#[doc(hidden)]
pub mod operations; // what the commands use
mod partitions;
mod signers; // keys for rustls, rcgen and x509-cert
mod status; // the status of a group
mod values;
mod verdict; // how well a group is

pub use access::grants::{ClientInfo, ClientRole, QuotaScope, Quotas, Resource};
pub use access::http_logins::{AccessTokenInfo, IssuerKeys, JwtBinding, JwtBindingInfo, NewAccessToken};
#[cfg(feature = "hsm-member")]
pub use access::new_client::NewClient;
pub use access::scope::GrantScope;
pub use backups::{Backup, BackupSummary};
pub use error::Error;
pub use group::admin::asynchronous::Admin;
pub use group::connect_options::ConnectOptions;
pub use group::handle::asynchronous::Group;
pub use host_configs::cluster::asynchronous::Cluster;
pub use host_configs::host_config::Server;
pub use host_configs::host_config::asynchronous::HostConfig;
pub use key_rings::key_version::KeyVersion;
pub use key_rings::ring::asynchronous::KeyRing;
pub use key_rings::settings::{KeyRingChange, KeyRingInfo};
pub use keyraft_client::Credentials;
pub use keyraft_client::domain::{HostSettings, HostSettingsUpdate, PoolSize, Ports, SlhDsa};
#[cfg(feature = "hsm-member")]
pub use keyraft_token::{Adaptation, DialectOverrides, OaepHash, TokenSettings, TokenTimeouts};
pub use keys::key::asynchronous::Key;
pub use keys::key_spec::KeySpec;
pub use keys::key_type::KeyType;
pub use keys::mechanism::Mechanism;
pub use keys::wrapping::{Derivation, KeyWrap};
#[cfg(feature = "hsm-member")]
pub use member::force_quorum::Survivor;
#[cfg(feature = "hsm-member")]
pub use member::handle::{Member, MemberOrigin};
#[cfg(feature = "hsm-member")]
pub use member::kmip_options::KmipOptions;
#[cfg(feature = "hsm-member")]
pub use member::options::MemberOptions;
#[cfg(feature = "hsm-member")]
pub use member::peers::Peers;
#[cfg(feature = "hsm-member")]
pub use member::recovery_key::{RecoveryKeyPair, create_recovery_key};
#[cfg(feature = "hsm-member")]
pub use member::restore::{Restored, verify_backup};
pub use members::changes::{InviteOptions, Removal};
pub use members::events::GroupEvent;
pub use members::events::asynchronous::Events;
pub use partitions::PartitionInfo;
#[cfg(feature = "rcgen")]
pub use rcgen;
#[cfg(feature = "rustls")]
pub use rustls;
pub use signature;
#[cfg(feature = "rustls")]
pub use signers::handshake::offload_handshake;
pub use signers::signature_traits::{AsyncSigningKey, Signature, VerifyingKey};
pub use signers::signing_key::SigningKey;
pub use spki;
pub use status::{AttentionItem, MemberHealth, MemberRole, MemberStatus, Problem, Status};
pub use values::handle::asynchronous::Values;
pub use values::history::ValueVersion;
pub use values::lease::asynchronous::Lease;
pub use values::lock::LockHolder;
pub use values::lock::asynchronous::Lock;
#[cfg(feature = "mirror")]
pub use values::mirror::asynchronous::Mirror;
pub use values::range::asynchronous::ValueRange;
pub use values::transaction::asynchronous::Transaction;
pub use values::value::{ChangeBatch, Listing, Revision, Value, ValueChange};
pub use values::watch::WatchPosition;
pub use values::watch::asynchronous::Watch;
pub use verdict::Verdict;
pub use zeroize;
