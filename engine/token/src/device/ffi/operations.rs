//! The functions of single-part and multi-part operations.

use cryptoki_sys::{CK_ULONG, CKK_RSA, CKM_EDDSA, CKR_BUFFER_TOO_SMALL, CKR_FUNCTION_NOT_SUPPORTED};
use keyraft_core::domain::{Mechanism, SupportedMechanism, UseKind};
use zeroize::Zeroizing;

use super::{
    CallResult, Fault, Handle, OUTPUT_OVERHEAD_BYTES, Operation, RawMechanism, Session, length, to_usize,
};

// The functions of single-part operations.
//
// The output buffer is allocated here with room for any result, and is wiped, because it may hold plaintext.

/// The longest signature, bytes: SLH-DSA with a parameter set 256f (FIPS 205).
const SIGNATURE_MAX_BYTES: usize = 49_856;
const ED25519_SIGNATURE_BYTES: usize = 64;
/// Without RSA, the most that an operation adds is a signature on P-521. All of a buffer has to be wiped.
const SHORT_OVERHEAD_BYTES: usize = 512;

impl Session {
    /// C_SignInit and C_Sign, or the equivalent functions. After an error the session must be closed.
    pub fn run(
        &self,
        operation: Operation,
        mechanism: &Mechanism,
        key: Handle,
        data: &[u8],
    ) -> CallResult<Zeroizing<Vec<u8>>> {
        // Some tokens read the parameter only when they get the data, so it lives until then.
        let mut raw = RawMechanism::new(mechanism);
        self.begin(operation, &mut raw, key)?;
        let output = self.finish(operation, mechanism, data)?;
        if matches!(operation, Operation::Encrypt) {
            raw.with_generated_iv(mechanism, output)
        } else {
            Ok(output)
        }
    }

    /// Ends the operations in progress, on a token of PKCS#11 3.2.
    pub fn cancel_operations(&self) {
        use cryptoki_sys::{CKF_DECRYPT, CKF_DIGEST, CKF_ENCRYPT, CKF_FIND_OBJECTS, CKF_SIGN, CKF_VERIFY};
        let flags = CKF_ENCRYPT | CKF_DECRYPT | CKF_DIGEST | CKF_SIGN | CKF_VERIFY | CKF_FIND_OBJECTS;
        // kryoptic reports each one that was not in progress as a failure.
        let _ = call!(in self.module.list_3_2, C_SessionCancel(self.handle, flags));
    }

    /// The first half of [`Session::run`].
    pub fn begin(&self, operation: Operation, mechanism: &mut RawMechanism, key: Handle) -> CallResult<()> {
        let mechanism = mechanism.pointer();
        match operation {
            Operation::Sign => call!(self.module, C_SignInit(self.handle, mechanism, key)),
            Operation::SignRecover => call!(self.module, C_SignRecoverInit(self.handle, mechanism, key)),
            Operation::VerifyRecover => call!(self.module, C_VerifyRecoverInit(self.handle, mechanism, key)),
            Operation::Encrypt => call!(self.module, C_EncryptInit(self.handle, mechanism, key)),
            Operation::Decrypt => call!(self.module, C_DecryptInit(self.handle, mechanism, key)),
        }
    }

    /// The second half of [`Session::run`].
    pub fn finish(
        &self,
        operation: Operation,
        mechanism: &Mechanism,
        data: &[u8],
    ) -> CallResult<Zeroizing<Vec<u8>>> {
        if *mechanism == Mechanism::plain(CKM_EDDSA) {
            // NSS refuses a larger buffer, even of the length that it asks for.
            match self.output(operation, data, ED25519_SIGNATURE_BYTES) {
                // SoftHSM also takes Ed448 without a parameter.
                Err(Fault { code: CKR_BUFFER_TOO_SMALL, .. }) => {}
                result => return result,
            }
        }
        let capacity = match SupportedMechanism::find(mechanism.number) {
            Some(row) if row.is_post_quantum() => SIGNATURE_MAX_BYTES,
            Some(row) if row.key_type != CKK_RSA => data.len() + SHORT_OVERHEAD_BYTES,
            _ => data.len() + OUTPUT_OVERHEAD_BYTES,
        };
        self.output(operation, data, capacity)
    }

    fn output(&self, operation: Operation, data: &[u8], capacity: usize) -> CallResult<Zeroizing<Vec<u8>>> {
        // A token never receives the caller's own buffer: if it is too short, kryoptic terminates the
        // operation.
        let mut out = Zeroizing::new(vec![0; capacity]);
        let mut count = length(&out);
        let (input, input_length) = (data.as_ptr().cast_mut(), length(data));
        let (output, capacity) = (out.as_mut_ptr(), &raw mut count);
        match operation {
            Operation::Sign => {
                call!(self.module, C_Sign(self.handle, input, input_length, output, capacity))?
            }
            Operation::SignRecover => {
                call!(self.module, C_SignRecover(self.handle, input, input_length, output, capacity))?
            }
            Operation::VerifyRecover => {
                call!(self.module, C_VerifyRecover(self.handle, input, input_length, output, capacity))?
            }
            Operation::Encrypt => {
                call!(self.module, C_Encrypt(self.handle, input, input_length, output, capacity))?
            }
            Operation::Decrypt => {
                call!(self.module, C_Decrypt(self.handle, input, input_length, output, capacity))?
            }
        }
        out.truncate(to_usize(count));
        Ok(out)
    }

    pub fn verify(
        &self,
        mechanism: &Mechanism,
        key: Handle,
        data: &[u8],
        signature: &[u8],
    ) -> CallResult<()> {
        let mut mechanism = RawMechanism::new(mechanism);
        call!(self.module, C_VerifyInit(self.handle, mechanism.pointer(), key))?;
        let (input, signed) = (data.as_ptr().cast_mut(), signature.as_ptr().cast_mut());
        call!(self.module, C_Verify(self.handle, input, length(data), signed, length(signature)))
    }
}

// The functions of multi-part operations.
//
// A library may keep the pointer to the mechanism's parameter until the operation ends, so the stream owns the
// `RawMechanism` for that long.

// SAFETY: it contains plain C structures, whose pointers refer only to heap data that it owns.
unsafe impl Send for RawMechanism {}

const NO_PARTS: Fault = Fault { call: "a multi-part function", code: CKR_FUNCTION_NOT_SUPPORTED };

impl Session {
    /// C_SignInit, or the equivalent function.
    pub fn begin_parts(&self, kind: &UseKind, mechanism: &mut RawMechanism, key: Handle) -> CallResult<()> {
        let mechanism = mechanism.pointer();
        match kind {
            UseKind::Sign => call!(self.module, C_SignInit(self.handle, mechanism, key)),
            UseKind::Verify(_) => call!(self.module, C_VerifyInit(self.handle, mechanism, key)),
            UseKind::Encrypt => call!(self.module, C_EncryptInit(self.handle, mechanism, key)),
            UseKind::Decrypt => call!(self.module, C_DecryptInit(self.handle, mechanism, key)),
            _ => Err(NO_PARTS),
        }
    }

    /// C_SignUpdate, C_VerifyUpdate or C_EncryptUpdate.
    pub fn add_part(&self, kind: &UseKind, part: &[u8]) -> CallResult<Zeroizing<Vec<u8>>> {
        let (input, bytes) = (part.as_ptr().cast_mut(), length(part));
        match kind {
            UseKind::Sign => call!(self.module, C_SignUpdate(self.handle, input, bytes)).map(no_output),
            UseKind::Verify(_) => {
                call!(self.module, C_VerifyUpdate(self.handle, input, bytes)).map(no_output)
            }
            UseKind::Encrypt => with_output(part.len(), |out, count| {
                call!(self.module, C_EncryptUpdate(self.handle, input, bytes, out, count))
            }),
            _ => Err(NO_PARTS),
        }
    }

    /// C_SignFinal, C_VerifyFinal or C_EncryptFinal.
    pub fn finish_parts(&self, kind: &UseKind) -> CallResult<Zeroizing<Vec<u8>>> {
        match kind {
            UseKind::Sign => {
                with_output(0, |out, count| call!(self.module, C_SignFinal(self.handle, out, count)))
            }
            UseKind::Verify(mac) => {
                call!(self.module, C_VerifyFinal(self.handle, mac.as_ptr().cast_mut(), length(mac)))
                    .map(no_output)
            }
            UseKind::Encrypt => {
                with_output(0, |out, count| call!(self.module, C_EncryptFinal(self.handle, out, count)))
            }
            _ => Err(NO_PARTS),
        }
    }
}

fn no_output((): ()) -> Zeroizing<Vec<u8>> {
    Zeroizing::default()
}

fn with_output(
    input_bytes: usize,
    call: impl FnOnce(*mut u8, *mut CK_ULONG) -> CallResult<()>,
) -> CallResult<Zeroizing<Vec<u8>>> {
    let mut out = Zeroizing::new(vec![0; input_bytes + OUTPUT_OVERHEAD_BYTES]);
    let mut count = length(&out);
    call(out.as_mut_ptr(), &raw mut count)?;
    out.truncate(to_usize(count));
    Ok(out)
}
