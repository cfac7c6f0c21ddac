//! The objects of the group as applications see them. Everything here is pure, and [`keyraft_policy`] decides who may
//! use it.
//!
//! Tokens differ in their defaults, in the attributes that they store, and in the errors that they return. If
//! applications saw a token's own objects, the result of a call would depend on the member that got it. So an object is
//! a *record* of attributes, which [`template`] makes from the application's template by the rules of PKCS#11, and
//! which travels in the envelope. A token holds only the key, with the usages and the protection of its record.
//!
//! Searches and reads never reach a token. [`index`] answers a search from hashes of the attributes, and [`visible`]
//! takes out of a record what must not be read. [`mechanisms`] lists what the slot offers, and checks lengths before
//! a token sees them.
//!
//! Two things that a token would keep for an application must survive the loss of any member, and are too frequent for
//! the log: its login and its session objects. The application keeps both, in forms that every member can check: a
//! [`ticket`], and a [`sealed`] object.

pub mod adoption; // the attributes of adopted keys
mod attribute_rules; // the attributes of each object class
pub mod certificate; // the values of certificate objects
pub mod index; // finds objects by their attributes
pub mod key_lock; // which keys a locked group locks
pub mod kmip_change; // replaces KMIP attributes
pub mod mechanisms; // mechanisms, their inputs, and usable keys
pub mod pin; // hashes and checks PINs
mod redact; // the attributes that applications may read
pub mod sealed; // encrypted session objects
pub mod template; // converts an application's template into a record
pub mod ticket; // proves a login

pub use index::Entry;
pub use mechanisms::check_usable;
pub use redact::{visible, visible_to_creator};

#[cfg(test)]
mod tests {
    mod key_owner;
    mod policy;
}
