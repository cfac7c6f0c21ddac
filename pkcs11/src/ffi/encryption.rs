//! Encryption and decryption functions.

use super::input::ObjectHandle;
use crate::module;
use crate::operation::OperationKind as Kind;
use cryptoki_sys::*;

functions! {
    C_EncryptInit(session: Session, mechanism: Option<EncryptionMechanism>, key: ObjectHandle) =>
        module::begin_encryption(session, mechanism, key);
    C_Encrypt(session: Session[Keyed(Encrypt)], data: Bytes, out: Buffer) =>
        module::single(session, Kind::Encrypt, data, out);
    C_EncryptUpdate(session: Session[Keyed(Encrypt)], part: Bytes, out: Buffer) =>
        module::update_cipher(session, Kind::Encrypt, part, out);
    C_EncryptFinal(session: Session[Keyed(Encrypt)], out: Buffer) =>
        module::finish(session, Kind::Encrypt, out);
    C_DecryptInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
        module::begin(session, Kind::Decrypt, mechanism, key);
    C_Decrypt(session: Session[Keyed(Decrypt)], data: Bytes, out: Buffer) =>
        module::single(session, Kind::Decrypt, data, out);
    C_DecryptUpdate(session: Session[Keyed(Decrypt)], part: Bytes, out: Buffer) =>
        module::update_cipher(session, Kind::Decrypt, part, out);
    C_DecryptFinal(session: Session[Keyed(Decrypt)], out: Buffer) =>
        module::finish(session, Kind::Decrypt, out);
}
