//! The server side of KMIP 1.0 to 2.1: translates the requests of one connection into calls to the virtual slot.
//! It stores nothing and checks no permission itself: the slot does both, as for the PKCS#11 module. See
//! docs/reference/kmip.md.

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

pub use attributes::digest::{add_digest, add_token_digest};
pub use object::destroyed::tombstone;
pub use object::{is_default_name, is_unique_name};
pub use operation::OPERATION_COUNT;
pub use operation::wrapping::keeps_wrapping;
pub use search::index_entry::{IndexEntry, Term};
pub use search::index_search::{IndexedObjects, search_index};
pub use session::Session;
pub use slot::{Settings, Slot};
pub use ttlv::tag::Tag;
