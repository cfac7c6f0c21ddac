//! The objects of the group as applications see them. Pure. [`keyraft_policy`] decides who may use them.

pub mod adoption; // the attributes of adopted keys
mod attribute_rules; // the attributes of each object class
pub mod certificate; // the values of certificate objects
pub mod index; // finds objects by their attributes
pub mod inputs; // checks mechanisms and the lengths of inputs
pub mod key_lock; // which keys a locked group locks
pub mod kmip_change; // replaces KMIP attributes
pub mod mechanisms; // the mechanisms that all members support
pub mod pin; // hashes and checks PINs
mod redact; // the attributes that applications may read
pub mod sealed; // encrypted session objects
pub mod template; // converts an application's template into a record
pub mod ticket; // proves a login
mod value; // whether any token can use a key

pub use index::Entry;
pub use redact::{visible, visible_to_creator};
pub use value::check_usable;

#[cfg(test)]
mod tests {
    mod key_owner;
    mod policy;
}
