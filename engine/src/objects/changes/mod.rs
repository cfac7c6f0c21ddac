//! Changes of the group's objects. They run at the primary.

pub(crate) mod attributes;
pub(crate) mod delete; // deletes objects
pub(crate) mod key_rings; // what members do for key rings // changes and deletes objects
