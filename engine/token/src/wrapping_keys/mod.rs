//! The keys that protect other keys.
//!
//! ```text
//! transport key, recovery key  --RSA-OAEP-->  SMK  --RFC 5649-->  keys of applications
//! unlock key, recovery key     --RSA-OAEP-->  envelope key
//! ```
//!
//! A member's keys and the SMK each have only the usages that their arrow needs, because in PKCS#11 a key that may both
//! unwrap and decrypt reveals what it protects. PKCS#11 cannot tell a token who a recipient is, so the code here wraps
//! for any public key that it is given. Its callers must have authenticated that key, by the handshake of admission, a
//! MAC in the replicated state, or an operator's confirmation in a ceremony.
//!
//! A group that clones has no SMK, and a locked group has a second one that its members cannot pass on.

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
