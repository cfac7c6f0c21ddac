//! What applications do with keys.
//!
//! The engine has checked the caller and the key's attributes before a call gets here, and the token enforces the
//! usages once more. This code adds that a mechanism is a known one with valid parameters, and refuses inputs that
//! crash some token or make it give a wrong result. A key that an operation creates goes to `objects::key_import`, like
//! any new key.

pub(crate) mod crypto_ops; // operations with keys
pub(crate) mod derivation; // derived and encapsulated keys
pub(crate) mod key_transport; // C_WrapKey and C_UnwrapKey for applications
pub(crate) mod stream; // operations whose data arrives in parts
pub(crate) mod stream_state; // what is kept between their steps
