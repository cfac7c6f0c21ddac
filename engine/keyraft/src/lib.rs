//! Use cryptographic keys that stay available while tokens fail.
//!
//! Keys live in PKCS#11 tokens: HSMs, SoftHSM, or an embedded one. A **group** of members, each with its own token,
//! holds the same keys. A program can use a group that runs elsewhere, or be a member itself.
//!
//! # Use a group
//!
//! ```no_run
//! # async fn example() -> Result<(), keyraft::Error> {
//! use keyraft::{Group, KeySpec};
//!
//! let group = Group::connect(["/run/keyraft/a.sock", "/run/keyraft/b.sock"])?;
//! let key = group.find_or_generate("web", KeySpec::ec_p256()).await?;
//! let signature = key.sign("message").await?;
//! key.verify("message", signature).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Each call goes to the least busy member. If a member fails, the call is repeated at another one. A key is never created
//! twice because of that.
//!
//! # Be a member
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use keyraft::{KeySpec, MemberOptions};
//!
//! let options = MemberOptions::new("/var/lib/shop/keyraft", "10.0.0.1:7400")
//!     .token_pin("1234-token")
//!     .domain("shop", "a secret that all members share")
//!     .recovery_key(std::fs::read("/etc/shop/recovery.pem")?);
//! let member = if options.exists() { options.start().await? } else { options.create_group("shop").await? };
//! let key = member.group().find_or_generate("orders", KeySpec::aes(256)).await?;
//! let encrypted = key.encrypt(b"order 1".to_vec()).await?;
//! # let _ = encrypted;
//! member.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! A group that is created without a [recovery key](MemberOptions::recovery_key) can never have a backup.
//! Further members join with an invitation: see [`Member::invite`] and [`MemberOptions::join`].
//!
//! A program that is never a member needs fewer dependencies: `keyraft = { default-features = false }` leaves out Raft, the
//! storage and the embedded token.
//!
//! # Sign with libraries
//!
//! [`SigningKey`] is a key for rustls, rcgen, and for code that accepts the traits of the crate `signature`. The directory `examples`
//! has a TLS server whose key stays in the group, and a small certificate authority.
//!
//! # Post-quantum keys
//!
//! ML-DSA and SLH-DSA keys sign like any other key. An ML-KEM key agrees on a secret with another party:
//!
//! ```no_run
//! # async fn example(group: &keyraft::Group) -> Result<(), keyraft::Error> {
//! use keyraft::KeySpec;
//!
//! let signer = group.find_or_generate("releases", KeySpec::ml_dsa_65()).await?;
//! let signature = signer.sign("message").await?;
//! signer.verify("message", signature).await?;
//!
//! let recipient = group.find_or_generate("inbox", KeySpec::ml_kem_768()).await?;
//! // A sender can also do this with the public key and any implementation of ML-KEM.
//! let (ciphertext, secret) = recipient.encapsulate().await?;
//! assert!(recipient.decapsulate(ciphertext).await? == secret);
//! # Ok(())
//! # }
//! ```
//!
//! The tokens of the group must support these types. The embedded token does with the feature `post-quantum`, which is a
//! default.
//!
//! # Partitions
//!
//! A [`Group`] has the keys of one partition: see [`ConnectOptions::partition`] and [`Member::partition`].
//!
//! # Manage a group
//!
//! [`HostConfig`] says which members and sites applications use. [`ConnectOptions::operator`] connects as an operator from
//! another machine.
//!
//! # Threads
//!
//! The types in this module have async functions, which run in any async runtime. [`blocking`] has the same functions
//! for other programs. The library starts threads of its own when it needs them.

#![recursion_limit = "256"]
#![warn(unnameable_types)]
#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod access; // partitions, clients and quotas as results
mod admin; // the async interface for operators
mod backup_summary; // backups as results
mod backups; // the async interface to backups
pub mod blocking; // the interface without async functions
mod ciphers; // the async interface to encryption
mod clients; // the async interface to clients and quotas
mod connect_options; // members, login and timeout
mod derivation; // the ways to derive a secret
mod error; // why a call failed
mod events; // the async interface to events
mod group; // the async interface to the keys of a group
mod group_event; // what has changed in a group
#[cfg(feature = "rustls")]
mod handshake; // TLS handshakes outside the async workers
mod host_config; // the async interface to host configurations
mod jose; // JOSE algorithms and JSON Web Keys
mod key; // the async interface to a key
mod key_ring; // the async interface to key rings
mod key_spec; // descriptions of new keys
mod key_type; // the type of a key
mod key_version; // the name of a key of a ring
mod key_wrap; // the mechanisms that wrap keys
#[cfg(feature = "hsm-member")]
mod kmip_options; // the KMIP port of a member
mod link; // how requests reach the group
#[cfg(feature = "hsm-member")]
mod local_member; // requests to the member in this process
#[cfg(feature = "hsm-member")]
mod log_filter; // keeps openraft's details out of the program's log
mod mechanism; // mechanisms by name
#[cfg(feature = "hsm-member")]
mod member; // a member in this process
mod member_changes; // the choices and results of invitations and removals
#[cfg(feature = "hsm-member")]
mod member_options; // creates and starts a member in this process
#[cfg(feature = "hsm-member")]
mod member_runtime; // the threads of members
mod members; // the async interface to the status and the members
#[cfg(feature = "hsm-member")]
mod new_client; // the credentials of a new client
#[doc(hidden)]
pub mod operations; // what `Admin` and the commands share
mod partition; // chooses the partition
mod partitions; // the async interface to partitions and PINs
#[cfg(feature = "hsm-member")]
mod recovery_key; // the key for backups
mod requests; // one timeout for the requests of a call
#[cfg(feature = "hsm-member")]
mod restore; // verifies and restores backups
mod runtime; // async functions call blocking ones
mod server; // the servers of host configurations
#[cfg(feature = "hsm-member")]
pub mod setup; // creates members
mod signature_traits; // keys for x509-cert and its relatives
mod signatures; // the async interface to signatures
mod signing_key; // keys for rustls and rcgen
mod status; // the status of a group
#[cfg(feature = "hsm-member")]
mod supervisor; // restarts the member in this process
pub mod unstable; // names for types of the inner crates
mod verdict; // how well a group is
mod worker_pool; // the threads of async calls
mod wrapping; // the async interface to wrapping and derivations

pub use access::{ClientInfo, ClientRole, PartitionInfo, QuotaScope, Quotas, Resource};
pub use admin::Admin;
pub use backup_summary::{Backup, BackupSummary};
pub use connect_options::ConnectOptions;
pub use derivation::Derivation;
pub use error::Error;
pub use events::Events;
pub use group::Group;
pub use group_event::GroupEvent;
#[cfg(feature = "rustls")]
pub use handshake::offload_handshake;
pub use host_config::{Cluster, HostConfig};
pub use key::Key;
pub use key_ring::KeyRing;
pub use key_spec::KeySpec;
pub use key_type::KeyType;
pub use key_version::KeyVersion;
pub use key_wrap::KeyWrap;
pub use keyraft_client::Credentials;
pub use keyraft_client::domain::{HostSettings, HostSettingsUpdate, PoolSize, Ports, SlhDsa};
#[cfg(feature = "hsm-member")]
pub use keyraft_token::{Adaptation, DialectOverrides, OaepHash, TokenSettings, TokenTimeouts};
#[cfg(feature = "hsm-member")]
pub use kmip_options::KmipOptions;
pub use mechanism::Mechanism;
#[cfg(feature = "hsm-member")]
pub use member::Member;
pub use member_changes::{InviteOptions, Removal};
#[cfg(feature = "hsm-member")]
pub use member_options::MemberOptions;
#[cfg(feature = "hsm-member")]
pub use new_client::NewClient;
#[cfg(feature = "rcgen")]
pub use rcgen;
#[cfg(feature = "hsm-member")]
pub use restore::{Restored, verify_backup};
#[cfg(feature = "rustls")]
pub use rustls;
pub use server::Server;
pub use signature;
pub use signature_traits::{AsyncSigningKey, Signature, VerifyingKey};
pub use signing_key::SigningKey;
pub use spki;
pub use status::{MemberHealth, MemberRole, MemberStatus, Problem, Status};
pub use verdict::Verdict;
pub use zeroize;
