//! Calls to the virtual slot, and other ways in which objects arrive.

pub(crate) mod create; // requests that create objects
pub(crate) mod key_adoption; // `key adopt`
pub(crate) mod key_copy; // copies between groups
pub(crate) mod key_management; // what only operators do with objects
pub(crate) mod key_ref; // how requests refer to objects
pub(crate) mod kmip_mark; // marks the calls of KMIP clients
pub(crate) mod large_keys; // requests that may take minutes
pub(crate) mod slot; // requests to the virtual slot
pub(crate) mod stream; // operations that are too long for one call
