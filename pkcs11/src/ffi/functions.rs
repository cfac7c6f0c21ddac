//! The functions of the standard, in the order of its chapter "Functions". Each section is a table of functions with
//! safe bodies.

use std::ffi::c_void;

use cryptoki_sys::*;

use super::input::{BAD, BytePtr, LengthPtr, NOT_SUPPORTED, ObjectHandle, to_usize};
use super::parameters::GcmMessage;
use crate::module::{self, create, digest, info, message, search};
use crate::operation::OperationKind as Kind;
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use crate::session::Session;

// Slot and token management functions.
functions! {
    C_GetSlotList(module: Module, present: CK_BBOOL, slots: List<CK_SLOT_ID>) =>
        Ok(module.slots(present != CK_FALSE, slots.is_null()));
    C_GetSlotInfo(module: Module, slot: CK_SLOT_ID, info: Out<CK_SLOT_INFO>) =>
        module.slot(slot).map(|slot| info::slot(&slot));
    C_GetTokenInfo(module: Module, slot: CK_SLOT_ID, info: Out<CK_TOKEN_INFO>) =>
        info::token(module, slot);
    C_WaitForSlotEvent(module: Module, flags: CK_FLAGS, slot: Out<CK_SLOT_ID>, reserved: *mut c_void) =>
        if reserved.is_null() { module.slot_event(flags) } else { Err(BAD) };
    C_GetMechanismList(module: Module, slot: CK_SLOT_ID, numbers: List<CK_MECHANISM_TYPE>) =>
        Ok(module.slot(slot)?.group_info()?.mechanisms.iter().map(|info| info.number).collect());
    C_GetMechanismInfo(module: Module, slot: CK_SLOT_ID, number: CK_MECHANISM_TYPE,
        info: Out<CK_MECHANISM_INFO>) =>
        info::mechanism(module, slot, number);
    // The label is ignored, because it is that of the group.
    C_InitToken(module: Module, slot: CK_SLOT_ID, pin: Pin, _label: BytePtr) =>
        module.init_token(slot, pin);
    C_InitPIN(session: Session, pin: Pin) => module::init_pin(session, pin);
    C_SetPIN(session: Session, old: Pin, new: Pin) => module::set_pin(session, old, new);
}

// Session management functions.
functions! {
    C_OpenSession(module: Module, slot: CK_SLOT_ID, flags: CK_FLAGS, _application: *mut c_void,
        _notify: CK_NOTIFY, session: Out<CK_SESSION_HANDLE>) =>
        module.open_session(slot, flags);
    C_CloseSession(module: Module, session: CK_SESSION_HANDLE) => module.close_session(session);
    C_CloseAllSessions(module: Module, slot: CK_SLOT_ID) => module.close_all(slot);
    C_GetSessionInfo(session: Session, info: Out<CK_SESSION_INFO>) => Ok(info::session(session));
    C_GetOperationState(session: Session, state: Buffer) => digest::save_state(session, state);
    C_SetOperationState(session: Session, state: Option<Bytes>, encryption: ObjectHandle,
        authentication: ObjectHandle) =>
        digest::restore_state(session, state.ok_or(super::input::BAD)?, [encryption, authentication]);
    C_Login(module: Module, session: CK_SESSION_HANDLE, user: CK_USER_TYPE, pin: Option<Bytes>) =>
        module.login(session, user, pin);
    C_Logout(session: Session) => session.slot.logout();
    // A group has one user and one security officer, without names.
    C_LoginUser(module: Module, session: CK_SESSION_HANDLE, user: CK_USER_TYPE, pin: Option<Bytes>,
        _name: BytePtr, name_length: CK_ULONG) =>
        if name_length == 0 { module.login(session, user, pin) } else { Err(Rv(CKR_USER_TYPE_INVALID)) };
    C_SessionCancel(session: Session, flags: CK_FLAGS) => module::cancel_all(session, flags);
    // Each flag stands for a validation object, and a group has none.
    C_GetSessionValidationFlags(_session: Session, kind: CK_SESSION_VALIDATION_FLAGS_TYPE,
        flags: Out<CK_FLAGS>) =>
        if kind == CKS_LAST_VALIDATION_OK { Ok(0) } else { Err(BAD) };
}

// Object management functions.
functions! {
    C_CreateObject(session: Session, template: Template, object: Out<ObjectHandle>) =>
        create::create_object(session, &template);
    C_CopyObject(session: Session, original: ObjectHandle, template: Template, copy: Out<ObjectHandle>) =>
        create::copy_object(session, original, &template);
    C_DestroyObject(session: Session, object: ObjectHandle) => module::destroy_object(session, object);
    C_GetObjectSize(session: Session, object: ObjectHandle, size: Out<CK_ULONG>) =>
        module::object_size(session, object);
    C_GetAttributeValue(session: Session, object: ObjectHandle, attributes: Attributes) =>
        module::read_attributes(session, object, &attributes);
    C_SetAttributeValue(session: Session, object: ObjectHandle, template: Template) =>
        module::set_attributes(session, object, &template);
    C_FindObjectsInit(session: Session, template: Template) => search::find_init(session, template);
    C_FindObjects(session: Session, found: Found) => search::find(session, to_usize(found)?);
    C_FindObjectsFinal(session: Session) => search::find_final(session);
}

// Encryption and decryption functions.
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

// Message digesting functions.
functions! {
    C_DigestInit(session: Session, mechanism: Option<Mechanism>) =>
        digest::init(session, mechanism.as_ref());
    C_Digest(session: Session[Digest], data: Bytes, out: Buffer) => digest::finish(session, Some(data), out);
    C_DigestUpdate(session: Session[Digest], part: Bytes) => digest::update(session, part);
    C_DigestKey(session: Session[Digest], key: ObjectHandle) => digest::add_key(session, key);
    C_DigestFinal(session: Session[Digest], out: Buffer) => digest::finish(session, None, out);
}

// Functions that create and verify signatures and MACs, also message-based ones.
functions! {
    C_SignInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
        module::begin(session, Kind::Sign, mechanism, key);
    C_Sign(session: Session[Keyed(Sign)], data: Bytes, out: Buffer) =>
        module::single(session, Kind::Sign, data, out);
    C_SignUpdate(session: Session[Keyed(Sign)], part: Bytes) => module::update(session, Kind::Sign, part);
    C_SignFinal(session: Session[Keyed(Sign)], out: Buffer) => module::finish(session, Kind::Sign, out);
    C_SignRecoverInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
        module::begin(session, Kind::SignRecover, mechanism, key);
    C_SignRecover(session: Session[Keyed(SignRecover)], data: Bytes, out: Buffer) =>
        module::single(session, Kind::SignRecover, data, out);
    C_VerifyInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
        module::begin(session, Kind::Verify, mechanism, key);
    C_Verify(session: Session[Keyed(Verify)], data: Bytes, signature: Bytes) =>
        module::verify(session, Kind::Verify, data, Some(signature));
    C_VerifyUpdate(session: Session[Keyed(Verify)], part: Bytes) =>
        module::update(session, Kind::Verify, part);
    C_VerifyFinal(session: Session[Keyed(Verify)], signature: Bytes) =>
        module::finish_verify(session, Kind::Verify, Some(signature));
    C_VerifyRecoverInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
        module::begin(session, Kind::VerifyRecover, mechanism, key);
    C_VerifyRecover(session: Session[Keyed(VerifyRecover)], signature: Bytes, out: Buffer) =>
        module::single(session, Kind::VerifyRecover, signature, out);

    C_VerifySignatureInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle,
        signature: Bytes) =>
        module::begin_verify_signature(session, mechanism, key, signature);
    C_VerifySignature(session: Session[Keyed(VerifySignature)], data: Bytes) =>
        module::verify(session, Kind::VerifySignature, data, None);
    C_VerifySignatureUpdate(session: Session[Keyed(VerifySignature)], part: Bytes) =>
        module::update(session, Kind::VerifySignature, part);
    C_VerifySignatureFinal(session: Session[Keyed(VerifySignature)]) =>
        module::finish_verify(session, Kind::VerifySignature, None);

    C_MessageSignInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
        message::begin(session, Kind::Sign, mechanism, key);
    C_SignMessage(session: Session, _parameter: NoParameter, data: Bytes, out: Buffer) =>
        message::sign_to(session, data, out);
    C_SignMessageBegin(session: Session, _parameter: NoParameter) =>
        message::begin_multipart(session, Kind::Sign, None);
    C_SignMessageNext(session: Session[Message(Sign)], _parameter: *mut c_void,
        _parameter_length: CK_ULONG, part: Bytes, out: Option<Buffer>) =>
        message::sign_next(session, part, out);
    C_MessageSignFinal(session: Session) => session.end_message_operation(Kind::Sign);
    C_MessageVerifyInit(session: Session, mechanism: Option<Mechanism>, key: ObjectHandle) =>
        message::begin(session, Kind::Verify, mechanism, key);
    C_VerifyMessage(session: Session, _parameter: NoParameter, data: Bytes, signature: Bytes) =>
        message::verify(session, data, signature);
    C_VerifyMessageBegin(session: Session, _parameter: NoParameter) =>
        message::begin_multipart(session, Kind::Verify, None);
    C_VerifyMessageNext(session: Session[Message(Verify)], _parameter: *mut c_void,
        _parameter_length: CK_ULONG, part: Bytes, signature: Option<Bytes>) =>
        message::verify_next(session, part, signature);
    C_MessageVerifyFinal(session: Session) => session.end_message_operation(Kind::Verify);
}

// Dual-function cryptographic functions.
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

// Key management functions.
functions! {
    C_GenerateKey(session: Session, mechanism: Mechanism, template: Template, key: Out<ObjectHandle>) =>
        create::generate_key(session, &mechanism, &template);
    C_GenerateKeyPair(session: Session, mechanism: Mechanism, public_template: Template,
        private_template: Template, public: Out<ObjectHandle>, private: Out<ObjectHandle>) =>
        create::generate_pair(session, &mechanism, &public_template, &private_template);
    C_WrapKey(session: Session, mechanism: Mechanism, wrapping: ObjectHandle, key: ObjectHandle,
        out: Buffer) =>
        module::wrap_key(session, &mechanism, wrapping, key, out);
    C_UnwrapKey(session: Session, mechanism: Mechanism, unwrapping: ObjectHandle, wrapped: Bytes,
        template: Template, key: Out<ObjectHandle>) =>
        create::unwrap_key(session, &mechanism, unwrapping, wrapped, &template);
    C_DeriveKey(session: Session, mechanism: Mechanism, base: ObjectHandle, template: Template,
        key: Out<ObjectHandle>) =>
        create::derive_key(session, &mechanism, base, &template);
    C_EncapsulateKey(session: Session, mechanism: Mechanism, public: ObjectHandle, template: Template,
        ciphertext: Buffer, key: Out<ObjectHandle>) =>
        create::encapsulate_key(session, &mechanism, public, &template, ciphertext);
    C_DecapsulateKey(session: Session, mechanism: Mechanism, private: ObjectHandle, template: Template,
        ciphertext: Bytes, key: Out<ObjectHandle>) =>
        create::decapsulate_key(session, &mechanism, private, &template, ciphertext);

    // A list has no empty entries: PKCS#11 requires this result from functions that a module lacks.
    C_WrapKeyAuthenticated(_session: Session, _mechanism: *mut CK_MECHANISM, _wrapping: ObjectHandle,
        _key: ObjectHandle, _aad: BytePtr, _aad_length: CK_ULONG, _out: BytePtr, _length: LengthPtr) =>
        Err(NOT_SUPPORTED);
    C_UnwrapKeyAuthenticated(_session: Session, _mechanism: *mut CK_MECHANISM, _unwrapping: ObjectHandle,
        _wrapped: BytePtr, _length: CK_ULONG, _template: *mut CK_ATTRIBUTE, _count: CK_ULONG,
        _aad: BytePtr, _aad_length: CK_ULONG, _key: *mut ObjectHandle) =>
        Err(NOT_SUPPORTED);
}

// Random number generation functions.
functions! {
    // The tokens seed themselves, so the seed is ignored.
    C_SeedRandom(_session: Session, _seed: Bytes) => Ok(());
    C_GenerateRandom(session: Session, length: Random) => module::random(session, length);
}

// Parallel and asynchronous function management, which the module does not support.
functions! {
    C_GetFunctionStatus(_module: Module, _session: CK_SESSION_HANDLE) =>
        Err(Rv(CKR_FUNCTION_NOT_PARALLEL));
    C_CancelFunction(_module: Module, _session: CK_SESSION_HANDLE) => Err(Rv(CKR_FUNCTION_NOT_PARALLEL));
    C_AsyncComplete(_session: Session, _function: BytePtr, _result: *mut CK_ASYNC_DATA) =>
        Err(NOT_SUPPORTED);
    C_AsyncGetID(_session: Session, _function: BytePtr, _id: *mut CK_ULONG) => Err(NOT_SUPPORTED);
    C_AsyncJoin(_session: Session, _function: BytePtr, _id: CK_ULONG, _data: BytePtr,
        _length: CK_ULONG) =>
        Err(NOT_SUPPORTED);
}

// Message-based encryption and decryption functions.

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
