//! Operations with keys, and what the return value of a token says about them.

use cryptoki_sys::{
    CKF_DECRYPT, CKF_ENCRYPT, CKF_SIGN, CKF_SIGN_RECOVER, CKF_VERIFY, CKF_VERIFY_RECOVER, CKR_DEVICE_ERROR,
    CKR_DEVICE_MEMORY, CKR_FUNCTION_FAILED, CKR_GENERAL_ERROR,
};
use serde::{Deserialize, Serialize};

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
