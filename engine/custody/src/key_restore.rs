//! The objects of a backup on their way to the running group.
//!
//! They are encrypted under the group's current envelope key, which outside of members only the recovery key gives. The
//! purpose is the associated data, so objects that were sent for a search cannot be created.

use crate::envelope::{EnvelopeError, EnvelopeKey, open_bytes, seal_bytes};
use keyraft_core::domain::{Envelope, EnvelopeContent, ObjectId};
use keyraft_core::{codec, limits};
use serde::{Deserialize, Serialize};

pub const TO_CREATE: &[u8] = b"keyraft restored objects";
/// Objects that are sealed only to be found. Their private keys are left out, so they must never be created.
pub const TO_FIND: &[u8] = b"keyraft objects to find";

/// What the holder of the recovery key sends. If it were not authenticated, any operator could give a wrapped key other
/// attributes.
#[derive(Serialize, Deserialize)]
pub struct RestoredObjects {
    /// True if they are to be protected keys.
    pub protected: bool,
    /// Each with its origin.
    pub objects: Vec<(ObjectId, EnvelopeContent)>,
}

impl RestoredObjects {
    /// Encrypts them for [`TO_CREATE`] or [`TO_FIND`]. `nonce` must be fresh and random.
    pub fn seal(
        &self,
        key: &EnvelopeKey,
        purpose: &[u8],
        nonce: [u8; 12],
    ) -> Result<Envelope, EnvelopeError> {
        seal_bytes(key, purpose, &codec::encode_secret(self)?, nonce)
    }

    /// The reverse of [`Self::seal`].
    pub fn open(key: &EnvelopeKey, purpose: &[u8], sealed: &Envelope) -> Result<Self, EnvelopeError> {
        Ok(codec::decode(&open_bytes(key, purpose, sealed)?, limits::ENVELOPE_MAX_BYTES)?)
    }
}
