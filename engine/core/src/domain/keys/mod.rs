//! Keys and other objects, with their types and attributes.
//!
//! An object has two parts. Its record has the attributes that an application may learn. The key itself exists
//! outside a token only in wrapped form. Both are encrypted together into an envelope before they enter the log.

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
