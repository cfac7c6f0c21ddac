//! A message that an application encrypts, decrypts, signs or verifies in several parts.

use crate::operation::OperationKind;
use crate::rv::{Result, Rv};
use cryptoki_sys::CKR_MECHANISM_PARAM_INVALID;
use keyraft_client::domain::Parameters;
use zeroize::Zeroizing;

/// The parameters of one message in CK_GCM_MESSAGE_PARAMS.
#[derive(Clone)]
pub(crate) struct GcmParameters {
    /// pIv
    pub iv: Vec<u8>,
    /// ulTagBits
    pub tag_bits: u64,
}

impl GcmParameters {
    /// The length of the tag.
    pub fn tag_bytes(&self) -> Result<usize> {
        match self.tag_bits {
            bits @ (32 | 64 | 96 | 104 | 112 | 120 | 128) => Ok(usize::try_from(bits / 8).unwrap_or(16)),
            _ => Err(Rv(CKR_MECHANISM_PARAM_INVALID)),
        }
    }

    /// The parameters with the additional data of a message.
    pub fn parameters(&self, aad: &[u8]) -> Parameters {
        Parameters::Gcm { iv: self.iv.clone(), aad: aad.to_vec(), tag_bits: self.tag_bits }
    }
}

/// A message that consists of several parts. They are collected until the last one.
pub(crate) struct MultipartMessage {
    pub kind: OperationKind,
    /// For encryption: the parameters and the additional data.
    pub gcm: Option<(GcmParameters, Vec<u8>)>,
    /// The parts so far.
    pub data: Zeroizing<Vec<u8>>,
}
