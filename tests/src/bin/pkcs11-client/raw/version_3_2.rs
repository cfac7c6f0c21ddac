//! The functions and parameters of PKCS#11 3.2. The functions are called by their exported names.

use super::{CallError, CallResult, Module, invalid_pointer, len, plain, text};
use cryptoki_sys::*;
use std::ptr::null_mut;

impl Module {
    /// C_EncapsulateKey: a session object with this label. What is None is passed as NULL. Also returns the
    /// length.
    pub fn encapsulate_into(
        &self,
        session: CK_SESSION_HANDLE,
        (public, label): (CK_OBJECT_HANDLE, &str),
        buffer: Option<&mut [u8]>,
        key: Option<&mut CK_OBJECT_HANDLE>,
    ) -> (CK_RV, CK_ULONG) {
        let (mut mechanism, mut template) = (plain(CKM_ML_KEM), text(CKA_LABEL, label.as_bytes()));
        let (pointer, mut length) =
            buffer.map_or((null_mut(), 0), |buffer| (buffer.as_mut_ptr(), len(buffer)));
        let (mechanism, template, length_pointer) = (&raw mut mechanism, &raw mut template, &raw mut length);
        let key = key.map_or(null_mut(), std::ptr::from_mut);
        let encapsulate = || -> CallResult<()> {
            named!(self, C_EncapsulateKey(session => CK_SESSION_HANDLE, mechanism => *mut CK_MECHANISM,
                public => CK_OBJECT_HANDLE, template => *mut CK_ATTRIBUTE, 1 => CK_ULONG,
                pointer => *mut CK_BYTE, length_pointer => *mut CK_ULONG, key => *mut CK_OBJECT_HANDLE))
        };
        (encapsulate().err().map_or(CKR_OK, |error| error.code), length)
    }

    /// C_DecapsulateKey with an empty template.
    pub fn decapsulate(
        &self,
        session: CK_SESSION_HANDLE,
        private: CK_OBJECT_HANDLE,
        ciphertext: &[u8],
    ) -> CallResult<CK_OBJECT_HANDLE> {
        let (mut mechanism, mut key) = (plain(CKM_ML_KEM), CK_INVALID_HANDLE);
        let (mechanism, key_pointer) = (&raw mut mechanism, &raw mut key);
        named!(self, C_DecapsulateKey(session => CK_SESSION_HANDLE, mechanism => *mut CK_MECHANISM,
            private => CK_OBJECT_HANDLE, null_mut() => *mut CK_ATTRIBUTE, 0 => CK_ULONG,
            ciphertext.as_ptr() => *const CK_BYTE, len(ciphertext) => CK_ULONG,
            key_pointer => *mut CK_OBJECT_HANDLE))?;
        Ok(key)
    }

    /// C_SignInit: CKM_ML_DSA with a context of this length at an invalid address.
    pub fn ml_dsa_sign_init(
        &self,
        session: CK_SESSION_HANDLE,
        key: CK_OBJECT_HANDLE,
        context_bytes: CK_ULONG,
    ) -> CallResult<()> {
        let mut parameter = CK_SIGN_ADDITIONAL_CONTEXT {
            hedgeVariant: CKH_HEDGE_PREFERRED,
            pContext: invalid_pointer().cast(),
            ulContextLen: context_bytes,
        };
        let mut mechanism = CK_MECHANISM {
            mechanism: CKM_ML_DSA,
            pParameter: (&raw mut parameter).cast(),
            ulParameterLen: size_of::<CK_SIGN_ADDITIONAL_CONTEXT>() as CK_ULONG,
        };
        call!(self, C_SignInit(session, &raw mut mechanism, key))
    }

    /// C_VerifySignatureInit: CKM_ML_DSA.
    pub fn verify_signature_init(
        &self,
        session: CK_SESSION_HANDLE,
        key: CK_OBJECT_HANDLE,
        signature: &[u8],
    ) -> CallResult<()> {
        let mut mechanism = plain(CKM_ML_DSA);
        let mechanism = &raw mut mechanism;
        named!(self, C_VerifySignatureInit(session => CK_SESSION_HANDLE, mechanism => *mut CK_MECHANISM,
            key => CK_OBJECT_HANDLE, signature.as_ptr() => *const CK_BYTE, len(signature) => CK_ULONG))
    }

    /// C_VerifySignature.
    pub fn verify_signature(&self, session: CK_SESSION_HANDLE, data: &[u8]) -> CallResult<()> {
        named!(self, C_VerifySignature(
            session => CK_SESSION_HANDLE, data.as_ptr() => *const CK_BYTE, len(data) => CK_ULONG))
    }

    /// C_VerifyFinal, which does not belong to an operation of C_VerifySignatureInit.
    pub fn verify_final(&self, session: CK_SESSION_HANDLE, signature: &[u8]) -> CallResult<()> {
        call!(self, C_VerifyFinal(session, signature.as_ptr().cast_mut(), len(signature)))
    }

    /// C_GetSessionValidationFlags.
    pub fn validation_flags(&self, session: CK_SESSION_HANDLE, kind: CK_ULONG) -> CallResult<CK_FLAGS> {
        let mut flags = CK_FLAGS::MAX;
        let flags_pointer = &raw mut flags;
        named!(self, C_GetSessionValidationFlags(
            session => CK_SESSION_HANDLE, kind => CK_ULONG, flags_pointer => *mut CK_FLAGS))?;
        Ok(flags)
    }
}
