//! Functions that create and verify signatures and MACs, also message-based ones.

use super::input::ObjectHandle;
use crate::operation::OperationKind as Kind;
use crate::{message, module};
use cryptoki_sys::*;
use std::ffi::c_void;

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
