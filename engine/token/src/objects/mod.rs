//! The group's keys in the token.
//!
//! A key enters through `keys` if the token generates it, or through `key_import` if an application brings, unwraps or
//! derives it. Either way it is a temporary, extractable session object until `key_wrap` has wrapped it and tested the
//! result. Only then does the group learn of it, and every member, this one too, imports it from the wrapped bytes with
//! the attributes of its record.
//!
//! The token is not trusted to be right. It may lose an object, keep a destroyed one, or hold another key under a known
//! tag. So keys are identified by using them, and a key stays in the index until the token has confirmed that it is
//! gone.

pub(crate) mod concurrent_import; // stores new keys with many sessions at once
pub(crate) mod copy_check; // compares the copies of a key with its envelope
pub(crate) mod foreign; // objects that keyraft did not create
pub(crate) mod found_keys; // whether a stored key is the one that its tag names
pub(crate) mod key_check; // verifies keys by using them
pub(crate) mod key_fingerprint; // the fingerprints of keys
pub(crate) mod key_import; // keys that applications unwrap or derive
pub(crate) mod key_list; // the list of the group's keys
pub(crate) mod key_release; // reads the value of a key that an operator releases
pub(crate) mod key_wrap; // creates and wraps keys
pub(crate) mod keys; // the group's keys in the token
pub(crate) mod keys_in_use; // finds or imports the keys of an operation
pub(crate) mod public_key; // reads and creates public keys
pub(crate) mod session_object_cache; // keys that are in the token only while applications use them
