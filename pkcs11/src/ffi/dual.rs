//! Dual-function cryptographic functions.

use crate::operation::OperationKind as Kind;
use crate::{digest, module};
use cryptoki_sys::*;

functions! {
    C_DigestEncryptUpdate(session: Session[Digest, Keyed(Encrypt)], part: Bytes, out: Buffer) =>
        module::update_dual(session, Kind::Encrypt, part, out, |plaintext| {
            digest::update(session, plaintext)
        });
    C_DecryptDigestUpdate(session: Session[Keyed(Decrypt), Digest], part: Bytes, out: Buffer) =>
        module::update_dual(session, Kind::Decrypt, part, out, |plaintext| {
            digest::update(session, plaintext)
        });
    C_SignEncryptUpdate(session: Session[Keyed(Sign), Keyed(Encrypt)], part: Bytes, out: Buffer) =>
        module::update_dual(session, Kind::Encrypt, part, out, |plaintext| {
            module::update(session, Kind::Sign, plaintext)
        });
    C_DecryptVerifyUpdate(session: Session[Keyed(Decrypt), Keyed(Verify)], part: Bytes, out: Buffer) =>
        module::update_dual(session, Kind::Decrypt, part, out, |plaintext| {
            module::update(session, Kind::Verify, plaintext)
        });
}
