//! Message-based encryption and decryption functions.

use super::input::ObjectHandle;
use super::parameters::GcmMessage;
use crate::module::message;
use crate::operation::OperationKind as Kind;
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use crate::session::Session;
use cryptoki_sys::*;

functions! {
    C_MessageEncryptInit(session: Session, mechanism: Option<BareMechanism>, key: ObjectHandle) =>
        message::begin(session, Kind::Encrypt, mechanism, key);
    C_EncryptMessage(session: Session, message: GcmMessage, aad: Bytes, data: Bytes, out: Buffer) =>
        encrypt_message(session, message, aad, data, out);
    C_EncryptMessageBegin(session: Session, message: GcmMessage, aad: Bytes) =>
        encrypt_begin(session, message, aad);
    C_EncryptMessageNext(session: Session[Message(Encrypt)], message: GcmMessage, part: Bytes, out: Buffer,
        flags: CK_FLAGS) =>
        encrypt_next(session, &message, part, out, flags);
    C_MessageEncryptFinal(session: Session) => session.end_message_operation(Kind::Encrypt);
    C_MessageDecryptInit(session: Session, mechanism: Option<BareMechanism>, key: ObjectHandle) =>
        message::begin(session, Kind::Decrypt, mechanism, key);
    C_DecryptMessage(session: Session, message: GcmMessage, aad: Bytes, data: Bytes, out: Buffer) =>
        decrypt_message(session, &message, aad, data, out);
    C_DecryptMessageBegin(session: Session, message: GcmMessage, aad: Bytes) =>
        message::begin_multipart(session, Kind::Decrypt, Some((message.gcm, aad.to_vec())));
    C_DecryptMessageNext(session: Session[Message(Decrypt)], message: GcmMessage, part: Bytes, out: Buffer,
        flags: CK_FLAGS) =>
        decrypt_next(session, &message, part, out, flags);
    C_MessageDecryptFinal(session: Session) => session.end_message_operation(Kind::Decrypt);
}

fn encrypt_message(
    session: &Session,
    mut message: GcmMessage,
    aad: &[u8],
    data: &[u8],
    buffer: OutputBuffer,
) -> Result<Output> {
    if let Some(length) = buffer.length_answer(data.len()) {
        return Ok(length);
    }
    message.generate_iv(session)?;
    let encrypted = message::encrypt(session, &message.gcm, aad, data)?;
    message.write_iv();
    message.write_tag(&encrypted.tag)?;
    Ok(Output::Bytes(encrypted.ciphertext.into()))
}

fn encrypt_begin(session: &Session, mut message: GcmMessage, aad: &[u8]) -> Result<()> {
    message.generate_iv(session)?;
    message::begin_multipart(session, Kind::Encrypt, Some((message.gcm.clone(), aad.to_vec())))?;
    message.write_iv();
    Ok(())
}

fn encrypt_next(
    session: &Session,
    message: &GcmMessage,
    part: &[u8],
    buffer: OutputBuffer,
    flags: CK_FLAGS,
) -> Result<Output> {
    message::next(session, Kind::Encrypt, part, buffer, flags, |gcm, aad, whole| {
        // The buffer pTag of this call must have the length of the tag.
        if gcm.tag_bits != message.gcm.tag_bits {
            return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
        }
        let encrypted = message::encrypt(session, gcm, aad, whole)?;
        message.write_tag(&encrypted.tag)?;
        Ok(encrypted.ciphertext.into())
    })
}

fn decrypt_message(
    session: &Session,
    message: &GcmMessage,
    aad: &[u8],
    data: &[u8],
    buffer: OutputBuffer,
) -> Result<Output> {
    match buffer.length_answer(data.len()) {
        Some(length) => Ok(length),
        None => message::decrypt(session, &message.gcm, aad, data, &message.tag()?).map(Output::Bytes),
    }
}

fn decrypt_next(
    session: &Session,
    message: &GcmMessage,
    part: &[u8],
    buffer: OutputBuffer,
    flags: CK_FLAGS,
) -> Result<Output> {
    message::next(session, Kind::Decrypt, part, buffer, flags, |gcm, aad, whole| {
        message::decrypt(session, gcm, aad, whole, &message.tag()?)
    })
}
