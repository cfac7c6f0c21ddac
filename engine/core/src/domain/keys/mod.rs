//! Keys and other objects, with their types and attributes.
//!
//! An object has two parts. Its record has the attributes that an application may learn. The key itself exists
//! outside a token only in wrapped form. Both are encrypted together into an envelope before they enter the log.

pub mod attribute; // attributes
pub mod key_types; // key types
pub mod object; // encrypted objects, and the identity and life of keys
pub mod operation; // operations with keys
pub mod ring; // the names and settings of key rings
