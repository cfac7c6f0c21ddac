//! What applications do with keys.

pub(crate) mod crypto_ops; // operations with keys
pub(crate) mod derivation; // C_DeriveKey for applications
pub(crate) mod encapsulation; // secrets that applications encapsulate or decapsulate
pub(crate) mod key_transport; // C_WrapKey and C_UnwrapKey for applications
pub(crate) mod slow_calls; // calls that run without the lock
pub(crate) mod stream; // operations whose data arrives in parts
pub(crate) mod stream_state; // what is kept between their steps
