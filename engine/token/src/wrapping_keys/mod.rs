//! The keys that protect other keys.

pub(crate) mod cloning; // wraps and unwraps keys without an SMK
pub(crate) mod cloning_key; // the key with which the token agrees on keys
pub(crate) mod delivery; // transport keys that are used once, or replaced
pub(crate) mod known_key;
pub(crate) mod locked_smk; // what a locked SMK is, and demands of keys
pub(crate) mod locked_store; // the locked SMKs in this token
pub(crate) mod pin_key; // seals secrets with the key of another device
pub(crate) mod recovery_key; // RSA operations outside of the token
pub(crate) mod recovery_session; // the work with the private recovery key
pub(crate) mod rotation; // replaces the SMK
pub(crate) mod smk; // the SMK, and the member's RSA keys
pub(crate) mod ways_out; // tries to get a locked key out of the token // a wrapping key that this process knows
