//! The two handles at which a program begins: `Group` for the keys and values of a partition, and `Admin` for the group
//! as a whole. The folder of each topic adds its functions to them.
//!
//! Connecting sends nothing, so a program can start while its group is down. The first call chooses the partition and
//! logs in. A `Group` without a PIN is an operator, and the members decide by the socket's user or by the certificate
//! whether that is true.

pub(crate) mod admin;
pub(crate) mod connect_options;
mod coverage; // finds objects by name, and those that a member lacks
pub(crate) mod handle;
pub(crate) mod options;
#[doc(hidden)]
pub mod status; // the report from which all views of the status are made

pub(crate) use admin::Admin;
pub(crate) use handle::Group;
