//! Keys and other objects, with their types and attributes.

pub mod attribute; // attributes
pub mod attribute_record; // the record of an object
pub mod digest_info; // hashes as RSA signs them
pub mod key_fingerprint; // what identifies a key itself
pub mod key_ring; // the versions of key rings
pub mod key_state; // the life cycle of a key
pub mod key_types; // key types
pub mod object; // encrypted objects
pub mod operation; // operations with keys
pub mod use_counts; // how often keys have encrypted
