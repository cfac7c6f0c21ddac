//! Key management functions.

use super::input::{BytePtr, LengthPtr, NOT_SUPPORTED, ObjectHandle};
use crate::{create, module};
use cryptoki_sys::*;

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
