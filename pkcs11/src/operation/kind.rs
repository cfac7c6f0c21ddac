//! The kinds of operations with a key, and what each of them requires of the key and the mechanism.

use cryptoki_sys::{
    CKF_DECRYPT, CKF_ENCRYPT, CKF_MESSAGE_DECRYPT, CKF_MESSAGE_ENCRYPT, CKF_MESSAGE_SIGN, CKF_MESSAGE_VERIFY,
    CKF_SIGN, CKF_SIGN_RECOVER, CKF_VERIFY, CKF_VERIFY_RECOVER,
};
use keyraft_client::domain::{AttributeType as A, ObjectClass};
use keyraft_client::limits;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationKind {
    Sign,
    SignRecover,
    Verify,
    /// A verification whose signature is given to its Init function (PKCS#11 v3.2).
    VerifySignature,
    VerifyRecover,
    Encrypt,
    Decrypt,
}

impl OperationKind {
    /// The most data of one call to a member, bytes.
    pub fn data_max_bytes(self) -> usize {
        if self == Self::Decrypt { limits::CIPHERTEXT_MAX_BYTES } else { limits::OPERATION_DATA_MAX_BYTES }
    }

    pub const ALL: [Self; 7] = [
        Self::Sign,
        Self::SignRecover,
        Self::Verify,
        Self::VerifySignature,
        Self::VerifyRecover,
        Self::Encrypt,
        Self::Decrypt,
    ];

    /// The attribute that the key must have.
    pub fn usage(self) -> A {
        match self {
            Self::Sign => A::SIGN,
            Self::SignRecover => A::SIGN_RECOVER,
            Self::Verify | Self::VerifySignature => A::VERIFY,
            Self::VerifyRecover => A::VERIFY_RECOVER,
            Self::Encrypt => A::ENCRYPT,
            Self::Decrypt => A::DECRYPT,
        }
    }

    /// The CKF_ flag that the mechanism must have. C_SessionCancel uses the same one.
    pub fn flag(self) -> u64 {
        match self {
            Self::Sign => CKF_SIGN,
            Self::SignRecover => CKF_SIGN_RECOVER,
            Self::Verify | Self::VerifySignature => CKF_VERIFY,
            Self::VerifyRecover => CKF_VERIFY_RECOVER,
            Self::Encrypt => CKF_ENCRYPT,
            Self::Decrypt => CKF_DECRYPT,
        }
    }

    /// The same for message-based operations. None if there is none.
    pub fn message_flag(self) -> Option<u64> {
        match self {
            Self::Sign => Some(CKF_MESSAGE_SIGN),
            Self::Verify => Some(CKF_MESSAGE_VERIFY),
            Self::Encrypt => Some(CKF_MESSAGE_ENCRYPT),
            Self::Decrypt => Some(CKF_MESSAGE_DECRYPT),
            Self::SignRecover | Self::VerifySignature | Self::VerifyRecover => None,
        }
    }

    /// The class of the key, unless it is a secret key.
    pub fn class(self) -> ObjectClass {
        match self {
            Self::Sign | Self::SignRecover | Self::Decrypt => ObjectClass::PrivateKey,
            Self::Verify | Self::VerifySignature | Self::VerifyRecover | Self::Encrypt => {
                ObjectClass::PublicKey
            }
        }
    }
}
