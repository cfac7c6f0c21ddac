//! The same interface for programs without async code. Every call blocks its thread, also inside async functions.
//!
//! The functions borrow what their async forms take, and have the same documentation. The examples are on the async types.
//! A member is started and stopped with [`wait`].
//!
//! ```
//! # doc_group::blocking(|_| {
//! use keyraft::{KeySpec, blocking::Group};
//!
//! let group = Group::connect(["a/keyraft.sock", "b/keyraft.sock"])?;
//! let key = group.generate(KeySpec::ec_p256().label("web"))?;
//! assert!(key.verify(b"message", &key.sign(b"message")?).is_ok());
//!
//! let mut watch = group.values().watch_from_now("db/")?;
//! assert!(watch.recv_timeout(std::time::Duration::from_millis(100))?.is_none());
//! group.values().put("db/password", "first")?;
//! assert_eq!(watch.recv()?.name, "db/password");
//! # Ok(()) });
//! ```

#[cfg(feature = "hsm-member")]
mod restore; // opens backups

pub use crate::group::admin::blocking::Admin;
pub use crate::group::handle::blocking::Group;
pub use crate::host_configs::cluster::blocking::Cluster;
pub use crate::host_configs::host_config::blocking::HostConfig;
pub use crate::key_rings::ring::blocking::KeyRing;
pub use crate::keys::key::blocking::Key;
#[cfg(feature = "hsm-member")]
pub use crate::member::runtime::wait;
pub use crate::members::events::blocking::Events;
pub use crate::values::handle::blocking::Values;
pub use crate::values::lease::blocking::Lease;
pub use crate::values::lock::blocking::Lock;
#[cfg(feature = "mirror")]
pub use crate::values::mirror::blocking::Mirror;
pub use crate::values::range::blocking::ValueRange;
pub use crate::values::transaction::blocking::Transaction;
pub use crate::values::watch::blocking::Watch;
#[cfg(feature = "hsm-member")]
pub(crate) use restore::open_backup;
#[cfg(feature = "hsm-member")]
pub use restore::verify_backup;
