//! Encrypts an object's attributes and its wrapped key with AES-256-GCM. The object's full name is the
//! associated data, so an envelope cannot be decrypted as that of another object, version, generation or
//! group.
//!
//! Members take a key's usages and protection from its envelope. If an attacker with write access to a store could edit
//! or swap envelopes, the tokens would import a key as extractable, or under another key's name. Which version is the
//! current one is said by the replicated state, so an envelope does not prevent a rollback of the whole store.

mod seal; // encryption and decryption
pub mod tags; // MACs of records in the store

pub use seal::{EnvelopeKey, open, open_bytes, seal, seal_bytes};

use keyraft_core::codec::CodecError;

/// Why an envelope could not be encrypted or decrypted. A retry never helps.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum EnvelopeError {
    /// The content or the envelope is over a limit.
    #[error("{what} has {len} bytes or entries; the limit is {limit}")]
    TooLong {
        /// The part that is too long.
        what: &'static str,
        len: usize,
        limit: usize,
    },
    /// A template attribute contains another template.
    #[error("a template attribute holds another template; templates nest one level deep")]
    TooDeep,
    /// Wrong key, wrong name or damaged bytes. They cannot be distinguished.
    #[error(
        "the envelope cannot be decrypted: it was encrypted under another envelope key or for another \
         object, or is damaged"
    )]
    DoesNotOpen,
    /// The envelope was decrypted, but its content is invalid.
    #[error("the envelope's content cannot be decoded: {0}")]
    Content(#[from] CodecError),
}
