//! Dual-function cryptographic functions.

use crate::operation::OperationKind as Kind;
use crate::{digest, module};
use cryptoki_sys::*;

functions! {
    C_DigestEncryptUpdate(session: Session, part: Bytes, out: Buffer) =>
        module::update_dual(session, Kind::Encrypt, part, out, |plaintext| {
            digest::update(session, plaintext)
        });
    C_DecryptDigestUpdate(session: Session, part: Bytes, out: Buffer) =>
        module::update_dual(session, Kind::Decrypt, part, out, |plaintext| {
            digest::update(session, plaintext)
        });
    C_SignEncryptUpdate(session: Session, part: Bytes, out: Buffer) =>
        module::update_dual(session, Kind::Encrypt, part, out, |plaintext| {
            module::update(session, Kind::Sign, plaintext)
        });
    C_DecryptVerifyUpdate(session: Session, part: Bytes, out: Buffer) =>
        module::update_dual(session, Kind::Decrypt, part, out, |plaintext| {
            module::update(session, Kind::Verify, plaintext)
        });
}
