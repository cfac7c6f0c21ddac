//! Calls with arbitrary templates, multi-part operations, and functions that are called by their exported
//! names.

use super::{CallError, CallResult, Module, call_with_buffer, len, plain, text};
use cryptoki_sys::*;
use std::ffi::c_void;
use std::ptr::null_mut;

/// A value in a template.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// CK_BBOOL
    Flag(bool),
    /// CK_ULONG
    Number(CK_ULONG),
    /// Any other value, as bytes.
    Bytes(&'a [u8]),
    /// CK_ATTRIBUTE[]
    Template(&'a [AttributeTemplate<'a>]),
}

/// An attribute with its value.
pub type AttributeTemplate<'a> = (CK_ATTRIBUTE_TYPE, Value<'a>);

/// A list of attributes with their values.
pub(super) struct Template {
    pub(super) list: Vec<CK_ATTRIBUTE>,
    _values: Vec<Vec<u8>>,
    _inner: Vec<Template>,
}

impl Template {
    pub(super) fn of(attributes: &[AttributeTemplate<'_>]) -> Self {
        let mut template = Self { list: Vec::new(), _values: Vec::new(), _inner: Vec::new() };
        for (kind, value) in attributes {
            let bytes = match value {
                Value::Flag(flag) => vec![u8::from(*flag)],
                Value::Number(number) => number.to_ne_bytes().to_vec(),
                Value::Bytes(bytes) => bytes.to_vec(),
                Value::Template(attributes) => {
                    let mut inner = Self::of(attributes);
                    template.list.push(CK_ATTRIBUTE {
                        type_: *kind,
                        pValue: inner.list.as_mut_ptr().cast(),
                        ulValueLen: (inner.list.len() * size_of::<CK_ATTRIBUTE>()) as CK_ULONG,
                    });
                    template._inner.push(inner);
                    continue;
                }
            };
            // Moving a vector does not move the bytes in it.
            template.list.push(text(*kind, &bytes));
            template._values.push(bytes);
        }
        template
    }

    pub(super) fn count(&self) -> CK_ULONG {
        self.list.len() as CK_ULONG
    }
}

/// The parameter of C_EncryptMessageBegin and the similar functions.
type MessageParameter = *mut c_void;

impl Module {
    /// C_GenerateKey with a mechanism without a parameter.
    pub fn generate(
        &self,
        session: CK_SESSION_HANDLE,
        mechanism: CK_MECHANISM_TYPE,
        attributes: &[AttributeTemplate<'_>],
    ) -> CallResult<CK_OBJECT_HANDLE> {
        let (mut mechanism, mut template, mut key) = (plain(mechanism), Template::of(attributes), 0);
        let count = template.count();
        call!(
            self,
            C_GenerateKey(session, &raw mut mechanism, template.list.as_mut_ptr(), count, &raw mut key)
        )?;
        Ok(key)
    }

    /// C_GenerateKeyPair: P-256. Returns the public and the private key.
    pub fn ec_pair(
        &self,
        session: CK_SESSION_HANDLE,
        public: &[AttributeTemplate<'_>],
        private: &[AttributeTemplate<'_>],
    ) -> CallResult<(CK_OBJECT_HANDLE, CK_OBJECT_HANDLE)> {
        const P256: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
        let mut public = Template::of(&[public, &[(CKA_EC_PARAMS, Value::Bytes(P256))]].concat());
        let mut private = Template::of(private);
        let (mut mechanism, mut public_key, mut private_key) = (plain(CKM_EC_KEY_PAIR_GEN), 0, 0);
        let counts = (public.count(), private.count());
        call!(
            self,
            C_GenerateKeyPair(
                session,
                &raw mut mechanism,
                public.list.as_mut_ptr(),
                counts.0,
                private.list.as_mut_ptr(),
                counts.1,
                &raw mut public_key,
                &raw mut private_key
            )
        )?;
        Ok((public_key, private_key))
    }

    /// C_CopyObject.
    pub fn copy(
        &self,
        session: CK_SESSION_HANDLE,
        object: CK_OBJECT_HANDLE,
        attributes: &[AttributeTemplate<'_>],
    ) -> CallResult<CK_OBJECT_HANDLE> {
        let (mut template, mut copy) = (Template::of(attributes), 0);
        let count = template.count();
        call!(self, C_CopyObject(session, object, template.list.as_mut_ptr(), count, &raw mut copy))?;
        Ok(copy)
    }

    /// C_SetAttributeValue.
    pub fn set(
        &self,
        session: CK_SESSION_HANDLE,
        object: CK_OBJECT_HANDLE,
        attributes: &[AttributeTemplate<'_>],
    ) -> CallResult<()> {
        let mut template = Template::of(attributes);
        let count = template.count();
        call!(self, C_SetAttributeValue(session, object, template.list.as_mut_ptr(), count))
    }

    /// C_WrapKey: AES-KEY-WRAP.
    pub fn wrap(
        &self,
        session: CK_SESSION_HANDLE,
        wrapping: CK_OBJECT_HANDLE,
        key: CK_OBJECT_HANDLE,
    ) -> CallResult<Vec<u8>> {
        self.wrap_by(session, CKM_AES_KEY_WRAP, wrapping, key)
    }

    pub(super) fn wrap_by(
        &self,
        session: CK_SESSION_HANDLE,
        number: CK_MECHANISM_TYPE,
        wrapping: CK_OBJECT_HANDLE,
        key: CK_OBJECT_HANDLE,
    ) -> CallResult<Vec<u8>> {
        let (mut mechanism, mut blob) = (plain(number), vec![0; 256]);
        let mut length = len(&blob);
        call!(
            self,
            C_WrapKey(session, &raw mut mechanism, wrapping, key, blob.as_mut_ptr(), &raw mut length)
        )?;
        blob.truncate(length as usize);
        Ok(blob)
    }

    /// C_UnwrapKey: AES-KEY-WRAP.
    pub fn unwrap(
        &self,
        session: CK_SESSION_HANDLE,
        unwrapping: CK_OBJECT_HANDLE,
        blob: &[u8],
        attributes: &[AttributeTemplate<'_>],
    ) -> CallResult<CK_OBJECT_HANDLE> {
        self.unwrap_by(session, CKM_AES_KEY_WRAP, unwrapping, blob, attributes)
    }

    pub(super) fn unwrap_by(
        &self,
        session: CK_SESSION_HANDLE,
        number: CK_MECHANISM_TYPE,
        unwrapping: CK_OBJECT_HANDLE,
        blob: &[u8],
        attributes: &[AttributeTemplate<'_>],
    ) -> CallResult<CK_OBJECT_HANDLE> {
        let (mut mechanism, mut template) = (plain(number), Template::of(attributes));
        let (mut blob, mut key, count) = (blob.to_vec(), 0, template.count());
        call!(
            self,
            C_UnwrapKey(
                session,
                &raw mut mechanism,
                unwrapping,
                blob.as_mut_ptr(),
                len(&blob),
                template.list.as_mut_ptr(),
                count,
                &raw mut key
            )
        )?;
        Ok(key)
    }

    /// C_DeriveKey: ECDH with another public key.
    pub fn derive(
        &self,
        session: CK_SESSION_HANDLE,
        base: CK_OBJECT_HANDLE,
        point: &[u8],
        attributes: &[AttributeTemplate<'_>],
    ) -> CallResult<CK_OBJECT_HANDLE> {
        let mut point = point.to_vec();
        let mut parameter = CK_ECDH1_DERIVE_PARAMS {
            kdf: CKD_NULL,
            ulSharedDataLen: 0,
            pSharedData: null_mut(),
            ulPublicDataLen: len(&point),
            pPublicData: point.as_mut_ptr(),
        };
        let mut mechanism = CK_MECHANISM {
            mechanism: CKM_ECDH1_DERIVE,
            pParameter: (&raw mut parameter).cast(),
            ulParameterLen: size_of::<CK_ECDH1_DERIVE_PARAMS>() as CK_ULONG,
        };
        let (mut template, mut key) = (Template::of(attributes), 0);
        let count = template.count();
        call!(
            self,
            C_DeriveKey(session, &raw mut mechanism, base, template.list.as_mut_ptr(), count, &raw mut key)
        )?;
        Ok(key)
    }

    /// C_SignInit: CKM_ECDSA_SHA256.
    pub fn sign_hashed_init(&self, session: CK_SESSION_HANDLE, key: CK_OBJECT_HANDLE) -> CallResult<()> {
        let mut mechanism = plain(CKM_ECDSA_SHA256);
        call!(self, C_SignInit(session, &raw mut mechanism, key))
    }

    /// C_SignUpdate.
    pub fn sign_update(&self, session: CK_SESSION_HANDLE, part: &[u8]) -> CallResult<()> {
        call!(self, C_SignUpdate(session, part.as_ptr().cast_mut(), len(part)))
    }

    /// C_SignFinal with a buffer or NULL. Also returns the length.
    pub fn sign_final_into(
        &self,
        session: CK_SESSION_HANDLE,
        buffer: Option<&mut [u8]>,
    ) -> (CK_RV, CK_ULONG) {
        call_with_buffer(buffer, |pointer, length| call!(self, C_SignFinal(session, pointer, length)))
    }

    /// C_DigestUpdate.
    pub fn digest_update(&self, session: CK_SESSION_HANDLE, part: &[u8]) -> CallResult<()> {
        call!(self, C_DigestUpdate(session, part.as_ptr().cast_mut(), len(part)))
    }

    /// C_DigestFinal with a buffer or NULL. Also returns the length.
    pub fn digest_final_into(
        &self,
        session: CK_SESSION_HANDLE,
        buffer: Option<&mut [u8]>,
    ) -> (CK_RV, CK_ULONG) {
        call_with_buffer(buffer, |pointer, length| call!(self, C_DigestFinal(session, pointer, length)))
    }

    /// C_GetOperationState, after a call for the length.
    pub fn save_state(&self, session: CK_SESSION_HANDLE) -> CallResult<Vec<u8>> {
        let mut length = 0;
        call!(self, C_GetOperationState(session, null_mut(), &raw mut length))?;
        let mut state = vec![0; length as usize];
        call!(self, C_GetOperationState(session, state.as_mut_ptr(), &raw mut length))?;
        Ok(state)
    }

    /// C_SetOperationState without keys.
    pub fn restore_state(&self, session: CK_SESSION_HANDLE, state: &[u8]) -> CallResult<()> {
        call!(self, C_SetOperationState(session, state.as_ptr().cast_mut(), len(state), 0, 0))
    }

    /// C_MessageEncryptInit or C_MessageDecryptInit: AES-GCM.
    pub fn message_init(
        &self,
        session: CK_SESSION_HANDLE,
        encrypts: bool,
        key: CK_OBJECT_HANDLE,
    ) -> CallResult<()> {
        let mut mechanism = plain(CKM_AES_GCM);
        let mechanism = &raw mut mechanism;
        if encrypts {
            named!(self, C_MessageEncryptInit(
                session => CK_SESSION_HANDLE, mechanism => *mut CK_MECHANISM, key => CK_OBJECT_HANDLE))
        } else {
            named!(self, C_MessageDecryptInit(
                session => CK_SESSION_HANDLE, mechanism => *mut CK_MECHANISM, key => CK_OBJECT_HANDLE))
        }
    }

    /// A message in several parts, the last of which is marked. Returns the combined output. IV and tag are
    /// read or written.
    pub fn message_parts(
        &self,
        session: CK_SESSION_HANDLE,
        encrypts: bool,
        (iv, tag): (&mut [u8; 12], &mut [u8; 16]),
        parts: &[&[u8]],
    ) -> CallResult<Vec<u8>> {
        let mut parameter = CK_GCM_MESSAGE_PARAMS {
            pIv: iv.as_mut_ptr(),
            ulIvLen: 12,
            ulIvFixedBits: 0,
            ivGenerator: if encrypts { CKG_GENERATE_RANDOM } else { CKG_NO_GENERATE },
            pTag: tag.as_mut_ptr(),
            ulTagBits: 128,
        };
        let parameter: MessageParameter = (&raw mut parameter).cast();
        let size = size_of::<CK_GCM_MESSAGE_PARAMS>() as CK_ULONG;
        let mut aad = *b"aad";
        if encrypts {
            named!(self, C_EncryptMessageBegin(session => CK_SESSION_HANDLE, parameter => MessageParameter,
                size => CK_ULONG, aad.as_mut_ptr() => *mut CK_BYTE, 3 => CK_ULONG))?;
        } else {
            named!(self, C_DecryptMessageBegin(session => CK_SESSION_HANDLE, parameter => MessageParameter,
                size => CK_ULONG, aad.as_mut_ptr() => *mut CK_BYTE, 3 => CK_ULONG))?;
        }
        let mut output = Vec::new();
        for (index, part) in parts.iter().enumerate() {
            let flags = if index + 1 == parts.len() { CKF_END_OF_MESSAGE } else { 0 };
            let (part, mut buffer) = (part.to_vec(), vec![0_u8; 256]);
            let (data, length, output_pointer) = (part.as_ptr().cast_mut(), len(&part), buffer.as_mut_ptr());
            let mut output_length = len(&buffer);
            let output_length_pointer = &raw mut output_length;
            if encrypts {
                named!(self, C_EncryptMessageNext(session => CK_SESSION_HANDLE, parameter => MessageParameter,
                    size => CK_ULONG, data => *mut CK_BYTE, length => CK_ULONG, output_pointer => *mut CK_BYTE,
                    output_length_pointer => *mut CK_ULONG, flags => CK_FLAGS))?;
            } else {
                named!(self, C_DecryptMessageNext(session => CK_SESSION_HANDLE, parameter => MessageParameter,
                    size => CK_ULONG, data => *mut CK_BYTE, length => CK_ULONG, output_pointer => *mut CK_BYTE,
                    output_length_pointer => *mut CK_ULONG, flags => CK_FLAGS))?;
            }
            output.extend_from_slice(&buffer[..output_length as usize]);
        }
        Ok(output)
    }
}
