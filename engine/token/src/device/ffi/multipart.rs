//! The functions of multi-part operations.
//!
//! A library may keep the pointer to the mechanism's parameter until the operation ends, so the stream owns the
//! `RawMechanism` for that long.

use super::{CallResult, Fault, Handle, OUTPUT_OVERHEAD_BYTES, RawMechanism, Session, length, to_usize};
use cryptoki_sys::{CK_ULONG, CKR_FUNCTION_NOT_SUPPORTED};
use keyraft_core::domain::UseKind;
use zeroize::Zeroizing;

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
