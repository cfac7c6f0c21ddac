//! The server side of KMIP 1.0 to 2.1: translates the requests of one connection into calls to the virtual slot. It
//! stores nothing and checks no permission itself: the slot does both, as for the PKCS#11 module. See
//! docs/reference/kmip.md.
//!
//! A [`Session`] decodes a request with [`ttlv`], and hands each item of its batch to `operation`. An operation reads
//! the `object` through the [`Slot`], translates `attributes` or a `mechanism`, and makes the call. Only Locate works
//! inside the member, where `search` reads the index of objects.
//!
//! # Reasons
//!
//! **There is no separate gateway process.** A gateway would reach the group with one certificate of its own. Its
//! clients would share one name, one quota and one count of wrong PINs, or it would need the right to act as any
//! client. In the member, a KMIP connection is checked and counted by the same code as a connection from the module,
//! and each call goes to the same handler.
//!
//! **KMIP uses keys through the same code as other clients.** `engine/kmip` translates operations into the calls of
//! `engine/client/src/objects`, which adds logins and request ids.
//!
//! **A key's KMIP state is a vendor-defined PKCS#11 attribute, which members enforce.** The alternative was to clear
//! the usage attributes of a revoked key. That would lose the key's usage mask, and every application could set the
//! attributes again. CKA_KEYRAFT_STATE only increases, and CKA_KEYRAFT_KMIP_ATTRIBUTES can only be extended, or
//! replaced by a change that names its previous value. The primary checks both rules against the object's latest
//! version, so simultaneous changes neither undo a revocation nor lose an attribute.
//!
//! **A key's dates take effect by each member's clock, without a log entry.** So the dates also hold without a quorum.
//! Members disagree for as long as their clocks differ.
//!
//! **Generated keys get the group's defaults, and registered keys get KMIP's.** A client already knows the key that it
//! has registered, and a database loses its data if it cannot fetch that key again. So the client that registered a key
//! can read it, and no other client can. With `--keys readable`, the same holds for the keys that the client has
//! generated. This flag exists because, before KMIP 1.4, a client cannot ask for a readable key.
//!
//! **A key's owner is an attribute, which also identifies the public key of the client's certificate.** The attribute
//! stays with the key through copies, rotations and backups, and `key release` is an ordinary change of attributes. If
//! the attribute held only a name, the keys of a removed client would pass to the next client with that name.
//!
//! **A destroyed object leaves a small record in the state, and no object.** An object without a value would count
//! against quotas, keep its Name, and have to be hidden from the module, from backups and from rotations. The record is
//! bounded for each partition, and holds nothing that needs encryption.
//!
//! **TLS 1.2 is an option of this port only.** TrueNAS, and Barbican with its defaults, offer nothing newer.
//!
//! **The port has its own CA, which rotations do not replace.** KMIP clients verify a chain to a fixed CA, and a
//! database may connect only at its next restart. The members' CA changes with each rotation, so the port cannot use
//! it.
//!
//! **A custom codec.** kmip-protocol 0.4.3 is a client: its requests can only be serialized and its responses only
//! deserialized. It has the attribute encoding of KMIP 1 only, and no Encrypt, Decrypt, SignatureVerify or MAC.
//! kmip-ttlv 0.3.5 lacks the types Interval and Date-Time Extended, and does not wipe the keys that it decodes. The
//! part of these crates that keyraft could use is smaller than [`ttlv`].

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod attributes; // attributes in the encodings of KMIP 1 and 2 (pure)
mod failure; // result reasons
mod mechanism; // cryptographic parameters as mechanisms (pure)
mod message; // headers and batches (pure)
mod object; // an object as it is stored (pure)
mod operation; // the table of operations
mod search; // what Locate compares (pure)
mod session; // the requests of one connection
mod slot; // how a connection reaches the virtual slot
pub mod ttlv; // the encoding (pure)

pub use attributes::of_object::{add_digest, add_token_digest};
pub use object::{is_default_name, is_unique_name, tombstone};
pub use operation::OPERATION_COUNT;
pub use operation::wrapping::keeps_wrapping;
pub use search::index_search::{IndexEntry, IndexedObjects, Term, search_index};
pub use session::Session;
pub use slot::{Settings, Slot};
pub use ttlv::tag::Tag;
