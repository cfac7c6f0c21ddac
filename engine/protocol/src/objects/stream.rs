//! The steps of an operation that is too long for one call. Each may be repeated. The order of the variants is the
//! wire format.

use crate::{ApiError, FailureKind, SecretBytes};
use cryptoki_sys::CKR_DEVICE_ERROR;
use keyraft_core::domain::MemberId;
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// Identifies a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamId {
    /// The member whose token executes it. Other members pass its steps on.
    pub member: MemberId,
    /// A random name.
    pub name: [u8; 16],
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StreamStep {
    /// Begins it at any member.
    Begin {
        /// The length of the ciphertext of a decryption, for which the member reserves memory. Otherwise 0.
        ciphertext_bytes: u64,
    },
    Continue {
        id: StreamId,
        /// The number of bytes in all earlier parts.
        offset: u64,
        /// True if the client would rather begin again than wait for this member.
        can_replay: bool,
        /// What to do.
        action: StreamAction,
    },
    /// Frees it, if it still exists.
    Close(StreamId),
}

/// What a stream does next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum StreamAction {
    /// Adds at most [`STREAM_PART_BYTES`](keyraft_core::limits::STREAM_PART_BYTES). Only an encryption has output.
    Update(SecretBytes),
    /// Ends the data, and returns as much of the remaining output. A shorter answer is the last one.
    Finish {
        /// The number of bytes that earlier steps of this kind have returned.
        from: u64,
    },
}

impl StreamStep {
    /// None if it begins a stream.
    pub fn id(&self) -> Option<StreamId> {
        match self {
            Self::Begin { .. } => None,
            Self::Continue { id, .. } | Self::Close(id) => Some(*id),
        }
    }
}

impl ApiError {
    /// The error of a stream that cannot continue at its member.
    pub fn stream_lost(why: impl Display) -> Self {
        Self::pkcs11(
            CKR_DEVICE_ERROR,
            format!("the operation has lost its member and has to be repeated: {why}"),
        )
    }

    /// True for [`ApiError::stream_lost`], and for the same code from a token.
    pub fn is_stream_lost(&self) -> bool {
        self.kind == FailureKind::Pkcs11 { code: CKR_DEVICE_ERROR }
    }
}
