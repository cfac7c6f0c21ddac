//! Calls that continue an operation, with NULL for a pointer that they need.

use super::{CallError, CallResult, Module};
use cryptoki_sys::*;
use std::ptr::null_mut as null;

/// The flags of the operations that a call continues, and the call.
pub type BadCall = (&'static [CK_FLAGS], fn(&Module, CK_SESSION_HANDLE) -> CallResult<()>);

/// Each must return CKR_ARGUMENTS_BAD.
pub const BAD_CALLS: &[BadCall] = &[
    (&[CKF_ENCRYPT], |m, s| call!(m, C_Encrypt(s, null(), 16, null(), &mut 0))),
    (&[CKF_ENCRYPT], |m, s| call!(m, C_EncryptUpdate(s, null(), 0, null(), null()))),
    (&[CKF_ENCRYPT], |m, s| call!(m, C_EncryptFinal(s, null(), null()))),
    (&[CKF_DECRYPT], |m, s| call!(m, C_Decrypt(s, null(), 0, null(), null()))),
    (&[CKF_DECRYPT], |m, s| call!(m, C_DecryptUpdate(s, null(), 16, null(), &mut 0))),
    (&[CKF_DECRYPT], |m, s| call!(m, C_DecryptFinal(s, null(), null()))),
    (&[CKF_DIGEST], |m, s| call!(m, C_Digest(s, null(), 16, null(), &mut 0))),
    (&[CKF_DIGEST], |m, s| call!(m, C_DigestUpdate(s, null(), 16))),
    (&[CKF_DIGEST], |m, s| call!(m, C_DigestFinal(s, null(), null()))),
    (&[CKF_SIGN], |m, s| call!(m, C_Sign(s, null(), 16, null(), &mut 0))),
    (&[CKF_SIGN], |m, s| call!(m, C_SignUpdate(s, null(), 16))),
    (&[CKF_SIGN], |m, s| call!(m, C_SignFinal(s, null(), null()))),
    (&[CKF_VERIFY], |m, s| call!(m, C_Verify(s, null(), 0, null(), 64))),
    (&[CKF_VERIFY], |m, s| call!(m, C_VerifyUpdate(s, null(), 16))),
    (&[CKF_VERIFY], |m, s| call!(m, C_VerifyFinal(s, null(), 64))),
    (&[CKF_DIGEST, CKF_ENCRYPT], |m, s| call!(m, C_DigestEncryptUpdate(s, null(), 0, null(), null()))),
    (&[CKF_DECRYPT, CKF_DIGEST], |m, s| call!(m, C_DecryptDigestUpdate(s, null(), 0, null(), null()))),
    (&[CKF_SIGN, CKF_ENCRYPT], |m, s| call!(m, C_SignEncryptUpdate(s, null(), 0, null(), null()))),
    (&[CKF_DECRYPT, CKF_VERIFY], |m, s| call!(m, C_DecryptVerifyUpdate(s, null(), 0, null(), null()))),
];
