//! Operations with keys, and what the return value of a token says about them.

use std::collections::BTreeMap;

use const_oid::ObjectIdentifier;
use cryptoki_sys::{
    CKF_DECRYPT, CKF_ENCRYPT, CKF_SIGN, CKF_SIGN_RECOVER, CKF_VERIFY, CKF_VERIFY_RECOVER, CKR_DEVICE_ERROR,
    CKR_DEVICE_MEMORY, CKR_FUNCTION_FAILED, CKR_GENERAL_ERROR,
};
use serde::{Deserialize, Serialize};
use spki::AlgorithmIdentifierRef;
use spki::der::asn1::{AnyRef, OctetStringRef};
use spki::der::{Encode, Result, Tag};

use crate::domain::{Generation, ObjectId};

/// An operation with a key. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UseKind {
    /// C_Sign
    Sign,
    /// C_Verify of this signature
    Verify(Vec<u8>),
    /// C_Encrypt
    Encrypt,
    /// C_Decrypt
    Decrypt,
    /// C_SignRecover
    SignRecover,
    /// C_VerifyRecover
    VerifyRecover,
}

impl UseKind {
    /// The function that its mechanism must support (CKF_).
    pub fn function(&self) -> u64 {
        match self {
            Self::Sign => CKF_SIGN,
            Self::Verify(_) => CKF_VERIFY,
            Self::Encrypt => CKF_ENCRYPT,
            Self::Decrypt => CKF_DECRYPT,
            Self::SignRecover => CKF_SIGN_RECOVER,
            Self::VerifyRecover => CKF_VERIFY_RECOVER,
        }
    }
}

/// The random name of a session object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionObjectId(pub [u8; 16]);

/// True for return values that vendors use both for invalid data and for a broken device.
pub fn is_indeterminate(code: u64) -> bool {
    matches!(code, CKR_GENERAL_ERROR | CKR_FUNCTION_FAILED | CKR_DEVICE_ERROR | CKR_DEVICE_MEMORY)
}

// How often keys have encrypted with AES-GCM and random nonces.

/// Estimated numbers of encryptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseCounts {
    /// By the envelope keys of these generations.
    pub generations: BTreeMap<Generation, u64>,
    /// By these versions of key rings.
    pub versions: BTreeMap<ObjectId, u64>,
}

impl UseCounts {
    pub fn add(&mut self, more: Self) {
        fn add<K: Ord>(counts: &mut BTreeMap<K, u64>, more: BTreeMap<K, u64>) {
            for (key, uses) in more {
                let count = counts.entry(key).or_default();
                *count = count.saturating_add(uses);
            }
        }
        add(&mut self.generations, more.generations);
        add(&mut self.versions, more.versions);
    }
}

// DigestInfo, the input of CKM_RSA_PKCS for a signature (RFC 8017, 9.2).

/// The DigestInfo of a digest.
pub fn digest_info(hash: ObjectIdentifier, digest: &[u8]) -> Vec<u8> {
    let encode = || -> Result<Vec<u8>> {
        let hash = AlgorithmIdentifierRef { oid: hash, parameters: Some(AnyRef::NULL) };
        let content = [hash.to_der()?, OctetStringRef::new(digest)?.to_der()?].concat();
        AnyRef::new(Tag::Sequence, &content)?.to_der()
    };
    encode().expect("a digest is short enough for DER")
}

#[cfg(test)]
mod tests {
    use const_oid::db::rfc5912::ID_SHA_256;

    use super::*;

    #[test]
    fn digest_is_preceded_by_its_algorithm() {
        let info = digest_info(ID_SHA_256, &[7; 32]);
        let prefix = [0x30, 0x31, 0x30, 0x0D, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1, 5, 0, 4, 0x20];
        assert_eq!(info, [&prefix[..], &[7; 32]].concat());
    }
}
