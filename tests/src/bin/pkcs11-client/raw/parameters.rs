//! Operations with any mechanism and a valid or invalid parameter.

use super::templates::{Template, Value};
use super::{AttributeTemplate, CallError, CallResult, Module, len};
use cryptoki_sys::*;
use std::ptr::null_mut;

/// The values of pParameter and ulParameterLen.
#[derive(Clone, Copy, Debug)]
pub enum Parameter {
    /// NULL and 0.
    None,
    /// Uninitialised values: an invalid address, and a length.
    Uninitialised,
    /// CK_EDDSA_PARAMS without a context, with this value for prehashing.
    Eddsa(bool),
    /// CK_MAC_GENERAL_PARAMS
    MacBytes(CK_ULONG),
    /// Any structure, and its size.
    Structure(CK_VOID_PTR, usize),
}

/// CK_HKDF_PARAMS with a salt.
#[derive(Clone, Copy, Debug)]
pub struct Hkdf<'a> {
    /// bExtract
    pub extract: bool,
    /// bExpand
    pub expand: bool,
    /// pSalt
    pub salt: &'a [u8],
    /// pInfo
    pub info: &'a [u8],
}

/// A single-part operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// C_SignInit, C_Sign
    Sign,
    /// C_EncryptInit, C_Encrypt
    Encrypt,
    /// C_DecryptInit, C_Decrypt
    Decrypt,
    /// C_DigestInit, C_Digest. Without a key
    Digest,
}

/// Calls `work` with a mechanism and its parameter, which only exist during the call.
fn with_mechanism<T>(
    number: CK_MECHANISM_TYPE,
    parameter: Parameter,
    work: impl FnOnce(*mut CK_MECHANISM) -> T,
) -> T {
    let mut eddsa = CK_EDDSA_PARAMS { phFlag: CK_FALSE, ulContextDataLen: 0, pContextData: null_mut() };
    let mut bytes: CK_ULONG = if let Parameter::MacBytes(count) = parameter { count } else { 0 };
    let (pointer, length) = match parameter {
        Parameter::None => (null_mut(), 0),
        Parameter::Uninitialised => (std::ptr::without_provenance_mut(0x4141_4141), 0x6161),
        Parameter::Eddsa(prehash) => {
            eddsa.phFlag = CK_BBOOL::from(prehash);
            ((&raw mut eddsa).cast(), size_of::<CK_EDDSA_PARAMS>())
        }
        Parameter::Structure(pointer, size) => (pointer, size),
        Parameter::MacBytes(_) => ((&raw mut bytes).cast(), size_of::<CK_ULONG>()),
    };
    let mut mechanism =
        CK_MECHANISM { mechanism: number, pParameter: pointer, ulParameterLen: length as CK_ULONG };
    work(&raw mut mechanism)
}

impl Module {
    /// Encrypts with the first key, and checks that the second one decrypts the result.
    fn check_decrypts<P>(
        &self,
        session: CK_SESSION_HANDLE,
        number: CK_MECHANISM_TYPE,
        mut parameter: P,
        keys: [CK_OBJECT_HANDLE; 2],
    ) -> CallResult<()> {
        let mechanism = (number, Parameter::Structure((&raw mut parameter).cast(), size_of::<P>()));
        let ciphertext = self.run(session, OperationKind::Encrypt, mechanism, keys[0], b"data")?;
        assert_eq!(self.run(session, OperationKind::Decrypt, mechanism, keys[1], &ciphertext)?, b"data");
        Ok(())
    }

    /// Reads a new key, and checks by readable ECDH secrets that wrapping and unwrapping keeps a private key.
    pub fn check_exports(&self, session: CK_SESSION_HANDLE, stored: bool) -> CallResult<()> {
        let read = |object, attribute, bytes| {
            let (rv, mut values) = self.attributes(session, object, &[(attribute, bytes)]);
            assert_eq!((rv, values[0].0), (CKR_OK, bytes as CK_ULONG));
            values.remove(0).1
        };
        let (on, token) = (|flag| (flag, Value::Flag(true)), (CKA_TOKEN, Value::Flag(stored)));
        let kind =
            |class, key| [token, (CKA_CLASS, Value::Number(class)), (CKA_KEY_TYPE, Value::Number(key))];
        let aes = [&kind(CKO_SECRET_KEY, CKK_AES)[..], &[(CKA_VALUE_LEN, Value::Number(32))]].concat();
        let readable = [&aes[..], &[on(CKA_EXTRACTABLE), (CKA_SENSITIVE, Value::Flag(false))]].concat();
        assert_ne!(read(self.generate(session, CKM_AES_KEY_GEN, &readable)?, CKA_VALUE, 32), [0; 32]);

        let private =
            [kind(CKO_PRIVATE_KEY, CKK_EC), [CKA_SENSITIVE, CKA_EXTRACTABLE, CKA_DERIVE].map(on)].concat();
        let (public, key) = self.ec_pair(session, &[token], &private)?;
        let wrapping = [&aes[..], &[CKA_SENSITIVE, CKA_WRAP, CKA_UNWRAP].map(on)].concat();
        let wrapping = self.generate(session, CKM_AES_KEY_GEN, &wrapping)?;
        let blob = self.wrap_by(session, CKM_AES_KEY_WRAP_KWP, wrapping, key)?;
        let copy = self.unwrap_by(session, CKM_AES_KEY_WRAP_KWP, wrapping, &blob, &private)?;
        let point = read(public, CKA_EC_POINT, 67);
        let secret =
            |key| self.derive(session, key, &point[2..], &readable).map(|secret| read(secret, CKA_VALUE, 32));
        assert_eq!(secret(key)?, secret(copy)?);
        Ok(())
    }

    /// Encrypts and decrypts by RSA-OAEP with SHA-256.
    pub fn oaep(&self, session: CK_SESSION_HANDLE, keys: [CK_OBJECT_HANDLE; 2]) -> CallResult<()> {
        let oaep = CK_RSA_PKCS_OAEP_PARAMS {
            hashAlg: CKM_SHA256,
            mgf: CKG_MGF1_SHA256,
            source: CKZ_DATA_SPECIFIED,
            ..Default::default()
        };
        self.check_decrypts(session, CKM_RSA_PKCS_OAEP, oaep, keys)
    }

    /// Encrypts and decrypts by AES-GCM. Returns what the buffer of the IV contains afterwards.
    pub fn gcm(
        &self,
        session: CK_SESSION_HANDLE,
        key: CK_OBJECT_HANDLE,
        mut iv: [u8; 12],
    ) -> CallResult<[u8; 12]> {
        let gcm = CK_GCM_PARAMS { pIv: iv.as_mut_ptr(), ulIvLen: 12, ulTagBits: 128, ..Default::default() };
        self.check_decrypts(session, CKM_AES_GCM, gcm, [key; 2])?;
        Ok(iv)
    }

    /// Executes a complete operation, and returns the output.
    pub fn run(
        &self,
        session: CK_SESSION_HANDLE,
        kind: OperationKind,
        (mechanism, parameter): (CK_MECHANISM_TYPE, Parameter),
        key: CK_OBJECT_HANDLE,
        data: &[u8],
    ) -> CallResult<Vec<u8>> {
        with_mechanism(mechanism, parameter, |mechanism| match kind {
            OperationKind::Sign => call!(self, C_SignInit(session, mechanism, key)),
            OperationKind::Encrypt => call!(self, C_EncryptInit(session, mechanism, key)),
            OperationKind::Decrypt => call!(self, C_DecryptInit(session, mechanism, key)),
            OperationKind::Digest => call!(self, C_DigestInit(session, mechanism)),
        })?;
        let (mut data, mut output) = (data.to_vec(), vec![0; 1024]);
        let (input, input_length, buffer) = (data.as_mut_ptr(), len(&data), output.as_mut_ptr());
        let mut output_length = len(&output);
        let length = &raw mut output_length;
        match kind {
            OperationKind::Sign => call!(self, C_Sign(session, input, input_length, buffer, length)),
            OperationKind::Encrypt => call!(self, C_Encrypt(session, input, input_length, buffer, length)),
            OperationKind::Decrypt => call!(self, C_Decrypt(session, input, input_length, buffer, length)),
            OperationKind::Digest => call!(self, C_Digest(session, input, input_length, buffer, length)),
        }?;
        output.truncate(output_length as usize);
        Ok(output)
    }

    /// C_GenerateKeyPair with these attributes. Returns the public and the private key.
    pub fn generate_pair(
        &self,
        session: CK_SESSION_HANDLE,
        (mechanism, parameter): (CK_MECHANISM_TYPE, Parameter),
        public: &[AttributeTemplate<'_>],
        private: &[AttributeTemplate<'_>],
    ) -> CallResult<(CK_OBJECT_HANDLE, CK_OBJECT_HANDLE)> {
        let (mut public, mut private) = (Template::of(public), Template::of(private));
        let (counts, mut public_key, mut private_key) = ((public.count(), private.count()), 0, 0);
        let (publics, privates) = (public.list.as_mut_ptr(), private.list.as_mut_ptr());
        let handles = (&raw mut public_key, &raw mut private_key);
        with_mechanism(mechanism, parameter, |mechanism| {
            call!(
                self,
                C_GenerateKeyPair(
                    session, mechanism, publics, counts.0, privates, counts.1, handles.0, handles.1
                )
            )
        })?;
        Ok((public_key, private_key))
    }

    /// C_CreateObject.
    pub fn create(
        &self,
        session: CK_SESSION_HANDLE,
        attributes: &[AttributeTemplate<'_>],
    ) -> CallResult<CK_OBJECT_HANDLE> {
        let (mut template, mut object) = (Template::of(attributes), 0);
        let count = template.count();
        call!(self, C_CreateObject(session, template.list.as_mut_ptr(), count, &raw mut object))?;
        Ok(object)
    }

    /// C_DeriveKey: HKDF with SHA-256, CKM_HKDF_DERIVE or CKM_HKDF_DATA.
    pub fn hkdf(
        &self,
        session: CK_SESSION_HANDLE,
        (mechanism, hkdf): (CK_MECHANISM_TYPE, Hkdf<'_>),
        base: CK_OBJECT_HANDLE,
        attributes: &[AttributeTemplate<'_>],
    ) -> CallResult<CK_OBJECT_HANDLE> {
        let (mut salt, mut info) = (hkdf.salt.to_vec(), hkdf.info.to_vec());
        let mut parameter = CK_HKDF_PARAMS {
            bExtract: CK_BBOOL::from(hkdf.extract),
            bExpand: CK_BBOOL::from(hkdf.expand),
            prfHashMechanism: CKM_SHA256,
            ulSaltType: CKF_HKDF_SALT_DATA,
            pSalt: salt.as_mut_ptr(),
            ulSaltLen: len(&salt),
            hSaltKey: 0,
            pInfo: info.as_mut_ptr(),
            ulInfoLen: len(&info),
        };
        let mut mechanism = CK_MECHANISM {
            mechanism,
            pParameter: (&raw mut parameter).cast(),
            ulParameterLen: size_of::<CK_HKDF_PARAMS>() as CK_ULONG,
        };
        let (mut template, mut object) = (Template::of(attributes), 0);
        let count = template.count();
        call!(
            self,
            C_DeriveKey(
                session,
                &raw mut mechanism,
                base,
                template.list.as_mut_ptr(),
                count,
                &raw mut object
            )
        )?;
        Ok(object)
    }

    /// Starts the operation of a flag of C_SessionCancel: AES-ECB, ECDSA, SHA-256, a search, or messages with
    /// AES-GCM.
    pub fn begin_operation(
        &self,
        session: CK_SESSION_HANDLE,
        flag: CK_FLAGS,
        key: CK_OBJECT_HANDLE,
    ) -> CallResult<()> {
        let number = if matches!(flag, CKF_SIGN | CKF_VERIFY) { CKM_ECDSA } else { CKM_AES_ECB };
        with_mechanism(number, Parameter::None, |mechanism| match flag {
            CKF_ENCRYPT => call!(self, C_EncryptInit(session, mechanism, key)),
            CKF_DECRYPT => call!(self, C_DecryptInit(session, mechanism, key)),
            CKF_SIGN => call!(self, C_SignInit(session, mechanism, key)),
            CKF_VERIFY => call!(self, C_VerifyInit(session, mechanism, key)),
            CKF_DIGEST => self.digest_init(session),
            CKF_FIND_OBJECTS => call!(self, C_FindObjectsInit(session, null_mut(), 0)),
            other => self.message_init(session, other == CKF_MESSAGE_ENCRYPT, key),
        })
    }

    /// C_SessionCancel.
    pub fn cancel(&self, session: CK_SESSION_HANDLE, flags: CK_FLAGS) -> CallResult<()> {
        named!(self, C_SessionCancel(session => CK_SESSION_HANDLE, flags => CK_FLAGS))
    }

    /// C_Login without a PIN, for a token with a protected authentication path.
    pub fn login_without_pin(&self, session: CK_SESSION_HANDLE, role: CK_USER_TYPE) -> CallResult<()> {
        call!(self, C_Login(session, role, null_mut(), 0))
    }
}
