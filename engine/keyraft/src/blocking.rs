//! The same interface for programs without async code. Every call blocks its thread, also inside async functions.
//!
//! ```
//! # doc_group::blocking(|_| {
//! use keyraft::{KeySpec, blocking::Group};
//!
//! let group = Group::connect(["a/keyraft.sock", "b/keyraft.sock"])?;
//! let key = group.generate(KeySpec::ec_p256().label("web"))?;
//! let signature = key.sign(b"message")?;
//! key.verify(b"message", &signature)?;
//! # Ok(()) });
//! ```

mod admin; // the handle for operators
mod backups; // writes backups
mod ciphers; // encryption and encapsulation with a key
mod clients; // clients, grants and quotas
mod events; // the changes in a group
mod group; // creates and finds keys
mod host_config; // host configurations
mod key; // a key of the group
mod key_ring; // a named key with versions
mod members; // the status and the members
mod operators; // suspends and resumes operators
mod partitions; // partitions and PINs
#[cfg(feature = "hsm-member")]
mod restore; // opens backups
mod ring_keys; // finds and adds the keys of a ring
mod signatures; // signatures and public keys
mod values; // small secrets by name
mod watch; // the changes of values
mod wrapping; // wraps, unwraps and derives keys

pub use admin::Admin;
pub use events::Events;
pub use group::Group;
pub use host_config::{Cluster, HostConfig};
pub use key::Key;
pub use key_ring::KeyRing;
#[cfg(feature = "hsm-member")]
pub(crate) use restore::open_backup;
#[cfg(feature = "hsm-member")]
pub use restore::verify_backup;
pub use values::Values;
pub use watch::Watch;
