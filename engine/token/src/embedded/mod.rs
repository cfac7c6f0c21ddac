//! The embedded token.

pub(crate) mod embedded_dir; // creates the directory of an embedded token atomically
pub(crate) mod pin_stretching; // makes guesses of the embedded token's PINs expensive
#[cfg(feature = "embedded")]
pub(crate) mod slots; // kryoptic's slots
pub(crate) mod spare_sessions; // sessions of the embedded token during a slow call
#[cfg(feature = "embedded")]
pub(crate) mod sqlite_sync; // makes the writes of the embedded token durable
