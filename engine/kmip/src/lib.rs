//! The server side of KMIP 1.0 to 2.1: translates the requests of one connection into calls to the virtual slot.
//! It stores nothing and checks no permission itself: the slot does both, as for the PKCS#11 module. See
//! docs/reference/kmip.md.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod algorithm; // key types by their KMIP numbers (pure)
mod attribute_ops; // reads and changes attributes
mod attribute_table; // the known attributes (pure)
mod attributes; // attributes in the encodings of KMIP 1 and 2 (pure)
mod certificate_names; // the subject and the issuer as attributes (pure)
mod create_ops; // creates objects
mod crypto_ops; // Encrypt, Decrypt, Sign, SignatureVerify, Hash, RNGRetrieve
mod destroyed; // what remains of a destroyed object (pure)
mod digest; // the Digest attribute
mod edit; // changes of attributes (pure)
mod failure; // result reasons
mod fields; // reads the fields of a structure (pure)
mod hash; // hash functions by their KMIP numbers (pure)
mod index_entry; // what a member's index keeps of the attributes (pure)
mod index_search; // answers Locate from that index
mod key_block; // the values of objects (pure)
mod key_material; // the formats of keys (pure)
mod mac_ops; // MAC, MACVerify
mod mechanism; // cryptographic parameters as mechanisms (pure)
mod message; // headers and batches (pure)
mod multi_part; // operations whose data comes in several requests
mod names; // the names of the values of enumerations
mod object; // an object as it is stored (pure)
mod object_attributes; // an object's KMIP attributes (pure)
mod object_ops; // finds and fetches objects, and changes their state
mod operation; // the table of operations
mod register; // Register
mod search; // what Locate compares (pure)
mod session; // the requests of one connection
mod signature; // the mechanisms of signatures (pure)
mod slot; // how a connection reaches the virtual slot
mod tag; // the tags of items
mod template; // the attributes of new objects (pure)
pub mod ttlv; // the encoding (pure)
mod usage_mask; // the permitted uses (pure)
mod wrapping; // wrapped keys in Get and Register

pub use destroyed::tombstone;
pub use digest::{add_digest, add_token_digest};
pub use index_entry::{IndexEntry, Term};
pub use index_search::{IndexedObjects, search_index};
pub use object::{is_default_name, is_unique_name};
pub use operation::OPERATION_COUNT;
pub use session::Session;
pub use slot::{Settings, Slot};
pub use tag::Tag;
pub use wrapping::keeps_wrapping;
