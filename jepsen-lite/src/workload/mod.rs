//! The clients of a run. They draw [calls](crate::op), and are the same in the simulation and with real members.

mod keys; // keys, registers and session keys, through the module
mod names; // the tags and values of keys
pub mod tenants; // keyraft's partitions, through the members' sockets
pub mod values; // values, through the library's client

pub use keys::{Client, KnownKeys};
pub use names::{MARK_BYTES, is_imported, join_id, mark, read_id, split_id, value_of};
