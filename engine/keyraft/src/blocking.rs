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

#[path = "group/admin.rs"]
mod admin; // the handle for operators
#[path = "backups/download.rs"]
mod backups; // writes backups
#[path = "keys/ciphers.rs"]
mod ciphers; // encryption and encapsulation with a key
#[path = "access/clients.rs"]
mod clients; // clients, grants and quotas
#[path = "members/events.rs"]
mod events; // the changes in a group
#[path = "keys/creation.rs"]
mod group; // creates and finds keys
#[path = "host_configs/host_config.rs"]
mod host_config; // host configurations
#[path = "keys/key.rs"]
mod key; // a key of the group
#[path = "key_rings/ring.rs"]
mod key_ring; // a named key with versions
#[path = "members/changes.rs"]
mod members; // the status and the members
mod operators; // suspends and resumes operators
#[path = "partitions/partitions.rs"]
mod partitions; // partitions and PINs
#[cfg(feature = "hsm-member")]
mod restore; // opens backups
#[path = "key_rings/ring_keys.rs"]
mod ring_keys; // finds and adds the keys of a ring
#[path = "keys/signatures.rs"]
mod signatures; // signatures and public keys
#[path = "values/operations.rs"]
mod values; // small secrets by name
#[path = "values/watch.rs"]
mod watch; // the changes of values
#[path = "keys/wrapping.rs"]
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
