//! The objects of the group as applications see them, and the permissions of applications. Pure.

pub mod adoption; // the attributes of adopted keys
mod attribute_rules; // the attributes of each object class
pub mod certificate; // the values of certificate objects
pub mod index; // finds objects by their attributes
pub mod inputs; // checks mechanisms and the lengths of inputs
pub mod key_lock; // which keys a locked group locks
#[path = "../../policy/src/key_owner.rs"]
pub mod key_owner; // the only client that gets the value of a registered key
pub mod kmip_change; // replaces KMIP attributes
pub mod mechanisms; // the mechanisms that all members support
#[path = "../../policy/src/object_flags.rs"]
pub mod object_flags; // the properties that operations and searches need
pub mod pin; // hashes and checks PINs
#[path = "../../policy/src/key_uses.rs"]
pub mod policy; // permissions
mod redact; // the attributes that applications may read
pub mod sealed; // encrypted session objects
pub mod template; // converts an application's template into a record
pub mod ticket; // proves a login
#[path = "../../policy/src/usages.rs"]
pub mod usages; // keys that are made from others permit no more
mod value; // whether any token can use a key

pub use index::Entry;
pub use object_flags::{Flags, ObjectFlags};
pub use redact::{has_secret_value, remove_secret_value, visible, visible_to_creator};
pub use value::check_usable;
