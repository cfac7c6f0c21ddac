//! Message-based operations (PKCS#11 v3.0 section 5.9 ff.): after one Init, each message has its own
//! parameters.

use crate::module;
pub(crate) use crate::operation::multipart::GcmParameters;
use crate::operation::multipart::MultipartMessage;
use crate::operation::{KeyedOperation, OperationKind};
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use crate::session::Session;
use cryptoki_sys::{
    CK_FLAGS, CKF_END_OF_MESSAGE, CKM_AES_GCM, CKR_DEVICE_ERROR, CKR_ENCRYPTED_DATA_LEN_RANGE,
    CKR_FUNCTION_NOT_SUPPORTED, CKR_GENERAL_ERROR, CKR_MECHANISM_INVALID, CKR_MECHANISM_PARAM_INVALID,
};
use keyraft_client::domain::{Mechanism, SupportedMechanism};
use zeroize::Zeroizing;

pub(crate) struct EncryptedMessage {
    /// The ciphertext. It has the same length as the plaintext.
    pub ciphertext: Vec<u8>,
    pub tag: Vec<u8>,
}

/// C_MessageEncryptInit and the similar functions. Only if the members' tokens support message-based
/// operations, and for encryption only with AES-GCM. A NULL mechanism cancels the operation.
pub(crate) fn begin(
    session: &Session,
    kind: OperationKind,
    mechanism: Option<Mechanism>,
    key: u64,
) -> Result<()> {
    let Some(mechanism) = mechanism else { return session.end_message_operation(kind) };
    let flag = kind.message_flag().ok_or(Rv(CKR_FUNCTION_NOT_SUPPORTED))?;
    if matches!(kind, OperationKind::Encrypt | OperationKind::Decrypt) && mechanism.number != CKM_AES_GCM {
        return Err(Rv(CKR_MECHANISM_INVALID));
    }
    let key = module::key(session, key)?;
    let operation = KeyedOperation::begin_as(&session.slot, kind, flag, key, mechanism)?;
    session.begin_message_operation(operation)
}

pub(crate) fn encrypt(
    session: &Session,
    gcm: &GcmParameters,
    aad: &[u8],
    plaintext: &[u8],
) -> Result<EncryptedMessage> {
    let tag_bytes = gcm.tag_bytes()?;
    let operation = session.message_operation(OperationKind::Encrypt)?;
    let output = operation.message(&session.slot, gcm.parameters(aad), plaintext, None)?;
    if output.len() != plaintext.len() + tag_bytes {
        return Err(Rv(CKR_DEVICE_ERROR));
    }
    let (ciphertext, tag) = output.split_at(plaintext.len());
    Ok(EncryptedMessage { ciphertext: ciphertext.to_vec(), tag: tag.to_vec() })
}

pub(crate) fn decrypt(
    session: &Session,
    gcm: &GcmParameters,
    aad: &[u8],
    ciphertext: &[u8],
    tag: &[u8],
) -> Result<Zeroizing<Vec<u8>>> {
    if tag.len() != gcm.tag_bytes()? {
        return Err(Rv(CKR_ENCRYPTED_DATA_LEN_RANGE));
    }
    let operation = session.message_operation(OperationKind::Decrypt)?;
    operation.message(&session.slot, gcm.parameters(aad), &[ciphertext, tag].concat(), None)
}

/// C_SignMessage. The message has no parameters.
pub(crate) fn sign(session: &Session, data: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
    let operation = session.message_operation(OperationKind::Sign)?;
    operation.message(&session.slot, operation.mechanism().parameters.clone(), data, None)
}

/// The same, with the output for a buffer.
pub(crate) fn sign_to(session: &Session, data: &[u8], buffer: OutputBuffer) -> Result<Output> {
    if let Some(length) = session.message_operation(OperationKind::Sign)?.known_length(buffer) {
        return Ok(length);
    }
    let (Ok(output) | Err((output, _))) = Output::fit(sign(session, data)?, buffer);
    Ok(output)
}

pub(crate) fn verify(session: &Session, data: &[u8], signature: &[u8]) -> Result<()> {
    let operation = session.message_operation(OperationKind::Verify)?;
    let parameters = operation.mechanism().parameters.clone();
    operation.message(&session.slot, parameters, data, Some(signature)).map(|_| ())
}

/// C_EncryptMessageBegin and the similar functions.
pub(crate) fn begin_multipart(
    session: &Session,
    kind: OperationKind,
    gcm: Option<(GcmParameters, Vec<u8>)>,
) -> Result<()> {
    session.message_operation(kind)?;
    if let Some((gcm, aad)) = &gcm {
        let mechanism = Mechanism { number: CKM_AES_GCM, parameters: gcm.parameters(aad) };
        SupportedMechanism::check(&mechanism, kind.flag()).map_err(|error| Rv(error.code()))?;
    }
    session.put_multipart(MultipartMessage { kind, gcm, data: Zeroizing::default() })
}

/// Adds a part that is not the last one.
fn add_part(session: &Session, kind: OperationKind, part: &[u8]) -> Result<()> {
    let mut message = session.take_multipart(kind)?;
    session.message_operation(kind)?.check_collectable(message.data.len() + part.len())?;
    message.data.extend_from_slice(part);
    session.put_multipart(message)
}

/// Adds the last part, and processes the whole message with `work`. The message continues if only the length
/// of the output was returned.
fn finish_multipart(
    session: &Session,
    kind: OperationKind,
    part: &[u8],
    work: impl FnOnce(&MultipartMessage, &[u8]) -> Result<Output>,
) -> Result<Output> {
    let message = session.take_multipart(kind)?;
    let whole = Zeroizing::new([&message.data, part].concat());
    let output = work(&message, &whole)?;
    if !matches!(output, Output::Bytes(_)) {
        session.put_multipart(message)?;
    }
    Ok(output)
}

/// C_EncryptMessageNext and C_DecryptMessageNext. `work` processes the whole message. Other parts than the
/// last one have no output.
pub(crate) fn next(
    session: &Session,
    kind: OperationKind,
    part: &[u8],
    buffer: OutputBuffer,
    flags: CK_FLAGS,
    work: impl FnOnce(&GcmParameters, &[u8], &[u8]) -> Result<Zeroizing<Vec<u8>>>,
) -> Result<Output> {
    if flags & CKF_END_OF_MESSAGE == 0 {
        add_part(session, kind, if buffer == OutputBuffer::LengthQuery { &[] } else { part })?;
        return Ok(buffer.length_answer(0).unwrap_or(Output::Bytes(Zeroizing::default())));
    }
    finish_multipart(session, kind, part, |message, whole| {
        if let Some(length) = buffer.length_answer(whole.len()) {
            return Ok(length);
        }
        let (gcm, aad) = message.gcm.as_ref().ok_or(Rv(CKR_GENERAL_ERROR))?;
        work(gcm, aad, whole).map(Output::Bytes)
    })
}

/// C_SignMessageNext. Without a buffer, more parts follow.
pub(crate) fn sign_next(
    session: &Session,
    part: &[u8],
    buffer: Option<OutputBuffer>,
) -> Result<Option<Output>> {
    match buffer {
        None => add_part(session, OperationKind::Sign, part).map(|()| None),
        Some(buffer) => {
            finish_multipart(session, OperationKind::Sign, part, |_, whole| sign_to(session, whole, buffer))
                .map(Some)
        }
    }
}

/// C_VerifyMessageNext. Without a signature, more parts follow.
pub(crate) fn verify_next(session: &Session, part: &[u8], signature: Option<&[u8]>) -> Result<()> {
    let Some(signature) = signature else { return add_part(session, OperationKind::Verify, part) };
    finish_multipart(session, OperationKind::Verify, part, |_, whole| {
        verify(session, whole, signature).map(|()| Output::Bytes(Zeroizing::default()))
    })
    .map(|_| ())
}

/// Generates an IV for CKG_GENERATE and CKG_GENERATE_RANDOM. The fixed bits do not change.
pub(crate) fn random_iv(session: &Session, iv: &mut [u8], fixed_bits: u64) -> Result<()> {
    let fixed = usize::try_from(fixed_bits / 8).unwrap_or(usize::MAX);
    if !fixed_bits.is_multiple_of(8) || fixed >= iv.len() {
        return Err(Rv(CKR_MECHANISM_PARAM_INVALID));
    }
    let random = module::random(session, iv.len() - fixed)?;
    iv[fixed..].copy_from_slice(&random);
    Ok(())
}
