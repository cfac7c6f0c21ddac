//! The objects of a simulated token, and the operations on them. Errors are CKR_ constants.

use super::super::backend::{Handle, Operation};
use super::{cipher, edwards, oaep};
use crate::device::template::Template;
use cryptoki_sys::{
    CK_RV, CKK_AES, CKK_EC_EDWARDS, CKK_GENERIC_SECRET, CKK_RSA, CKM_AES_KEY_GEN, CKM_AES_KEY_WRAP_KWP,
    CKM_GENERIC_SECRET_KEY_GEN, CKM_RSA_PKCS_KEY_PAIR_GEN, CKM_RSA_PKCS_OAEP, CKM_SHA_1,
    CKR_ATTRIBUTE_READ_ONLY, CKR_ATTRIBUTE_SENSITIVE, CKR_ATTRIBUTE_TYPE_INVALID,
    CKR_ATTRIBUTE_VALUE_INVALID, CKR_ENCRYPTED_DATA_INVALID, CKR_FUNCTION_FAILED,
    CKR_KEY_FUNCTION_NOT_PERMITTED, CKR_KEY_HANDLE_INVALID, CKR_KEY_NOT_WRAPPABLE, CKR_KEY_SIZE_RANGE,
    CKR_KEY_TYPE_INCONSISTENT, CKR_KEY_UNEXTRACTABLE, CKR_MECHANISM_INVALID, CKR_MECHANISM_PARAM_INVALID,
    CKR_OBJECT_HANDLE_INVALID, CKR_SESSION_HANDLE_INVALID, CKR_SIGNATURE_INVALID, CKR_TEMPLATE_INCOMPLETE,
    CKR_TEMPLATE_INCONSISTENT, CKR_UNWRAPPING_KEY_HANDLE_INVALID, CKR_WRAPPED_KEY_INVALID,
    CKR_WRAPPED_KEY_LEN_RANGE, CKR_WRAPPING_KEY_HANDLE_INVALID,
};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, Mechanism, ObjectClass, ObjectId, Parameters,
};
use keyraft_core::limits::SECRET_MAX_BYTES;
use std::collections::{BTreeMap, BTreeSet};
use zeroize::Zeroizing;

/// The size of the member's own keys, bits.
const MEMBER_KEY_BITS: u64 = 3072;

/// The supported attributes. UNWRAP_TEMPLATE and COPYABLE are missing, as in many tokens.
const SUPPORTED: [A; 24] = [
    A::CLASS,
    A::TOKEN,
    A::PRIVATE,
    A::LABEL,
    A::VALUE,
    A::KEY_TYPE,
    A::ID,
    A::SENSITIVE,
    A::ENCRYPT,
    A::DECRYPT,
    A::WRAP,
    A::UNWRAP,
    A::SIGN,
    A::SIGN_RECOVER,
    A::VERIFY,
    A::VERIFY_RECOVER,
    A::DERIVE,
    A::MODULUS,
    A::PUBLIC_EXPONENT,
    A::VALUE_LEN,
    A::EXTRACTABLE,
    A::MODIFIABLE,
    A::EC_PARAMS,
    A::EC_POINT,
];

/// An object. Its value is a secret's bytes or a pair's PKCS#8. A public key has none.
#[derive(Clone)]
struct Object {
    attributes: Attributes,
    value: Zeroizing<Vec<u8>>,
    /// The session that created it. None for a token object.
    owner: Option<u64>,
}

impl Object {
    fn flag(&self, attribute: A) -> bool {
        self.attributes.get(&attribute) == Some(&V::Bool(true))
    }

    fn number(&self, attribute: A) -> Option<u64> {
        match self.attributes.get(&attribute) {
            Some(V::Number(number)) => Some(*number),
            _ => None,
        }
    }

    fn bytes(&self, attribute: A) -> &[u8] {
        match self.attributes.get(&attribute) {
            Some(V::Bytes(bytes)) => bytes,
            _ => &[],
        }
    }

    fn is(&self, class: ObjectClass, key_type: u64) -> bool {
        is(&self.attributes, class, key_type)
    }
}

fn is(attributes: &Attributes, class: ObjectClass, key_type: u64) -> bool {
    attributes.get(&A::CLASS) == Some(&V::Number(class.number()))
        && attributes.get(&A::KEY_TYPE) == Some(&V::Number(key_type))
}

#[derive(Clone, Default)]
pub(super) struct Objects {
    table: BTreeMap<Handle, Object>,
    sessions: BTreeSet<u64>,
    /// The role of the login, which applies to all sessions: the user (true) or the security officer.
    pub login: Option<bool>,
    /// Keys of a group whose last copy was destroyed, until a test reads them.
    pub destroyed: Vec<ObjectId>,
    /// How many one-time transport keys it has generated.
    one_time_keys: usize,
    /// Handles that no caller has got, because their creation was reported as failed.
    unreported: BTreeSet<Handle>,
    next: u64,
}

impl Objects {
    /// Makes a change, and reports a failure. A key that it creates is unchecked, so its member is right to destroy it.
    pub fn lie<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, CK_RV>) -> Result<T, CK_RV> {
        let newest = self.table.keys().next_back().copied();
        work(self)?;
        self.unreported.extend(self.table.keys().filter(|handle| Some(**handle) > newest));
        Err(cryptoki_sys::CKR_FUNCTION_FAILED)
    }

    /// The CKA_ID of all objects.
    pub fn ids(&self) -> impl Iterator<Item = &[u8]> {
        self.table.values().map(|object| object.bytes(A::ID))
    }

    /// The CKA_ID of all token objects.
    pub fn token_object_ids(&self) -> impl Iterator<Item = &[u8]> {
        self.table.values().filter(|object| object.owner.is_none()).map(|object| object.bytes(A::ID))
    }

    /// The number of session keys that unwrap, and do not wrap.
    pub fn unwrapping_session_keys(&self) -> usize {
        let in_sessions = self.table.values().filter(|object| object.owner.is_some());
        in_sessions.filter(|key| key.flag(A::UNWRAP) && !key.flag(A::WRAP)).count()
    }

    fn next_handle(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub fn open(&mut self) -> u64 {
        let session = self.next_handle();
        self.sessions.insert(session);
        session
    }

    pub fn close(&mut self, session: u64) {
        self.sessions.remove(&session);
        self.table.retain(|_, object| object.owner != Some(session));
        if self.sessions.is_empty() {
            self.end_login();
        }
    }

    pub fn end_sessions(&mut self) {
        self.sessions.clear();
        self.table.retain(|_, object| object.owner.is_none());
        self.end_login();
    }

    /// The handles of private objects are invalid from now on, also after another login.
    fn end_login(&mut self) {
        self.login = None;
        for object in std::mem::take(&mut self.table).into_values() {
            let handle = self.next_handle();
            self.table.insert(handle, object);
        }
    }

    pub fn check(&self, session: u64) -> Result<(), CK_RV> {
        if self.sessions.contains(&session) { Ok(()) } else { Err(CKR_SESSION_HANDLE_INVALID) }
    }

    /// Creates an object from a template and a value.
    fn insert(&mut self, session: u64, mut attributes: Attributes, value: Zeroizing<Vec<u8>>) -> Handle {
        let owner = (attributes.get(&A::TOKEN) != Some(&V::Bool(true))).then_some(session);
        attributes.insert(A::TOKEN, V::Bool(owner.is_none()));
        attributes.entry(A::MODIFIABLE).or_insert(V::Bool(true));
        let handle = self.next_handle();
        self.table.insert(handle, Object { attributes, value, owner });
        handle
    }

    /// Creates a secret key, or an Ed25519 key from PKCS#8.
    fn insert_key(
        &mut self,
        session: u64,
        mut attributes: Attributes,
        value: Zeroizing<Vec<u8>>,
        wrong_length: CK_RV,
    ) -> Result<Handle, CK_RV> {
        for flag in [A::SENSITIVE, A::EXTRACTABLE] {
            attributes.entry(flag).or_insert(V::Bool(false));
        }
        if is(&attributes, ObjectClass::PrivateKey, CKK_EC_EDWARDS) {
            attributes.extend(edwards::public_attributes(&value)?);
            return Ok(self.insert(session, attributes, value));
        }
        if attributes.get(&A::CLASS) != Some(&V::Number(ObjectClass::SecretKey.number())) {
            return Err(CKR_TEMPLATE_INCONSISTENT);
        }
        let is_valid_length = match attributes.get(&A::KEY_TYPE) {
            Some(V::Number(CKK_AES)) => matches!(value.len(), 16 | 24 | 32),
            Some(V::Number(CKK_GENERIC_SECRET)) => (1..=SECRET_MAX_BYTES).contains(&value.len()),
            _ => return Err(CKR_TEMPLATE_INCONSISTENT),
        };
        if !is_valid_length {
            return Err(wrong_length);
        }
        attributes.insert(A::VALUE_LEN, V::Number(value.len() as u64));
        Ok(self.insert(session, attributes, value))
    }

    pub fn generate(
        &mut self,
        session: u64,
        mechanism: &Mechanism,
        template: &Template,
    ) -> Result<Handle, CK_RV> {
        let mut attributes = supported_attributes(template)?;
        let kind = match mechanism.number {
            CKM_AES_KEY_GEN => CKK_AES,
            CKM_GENERIC_SECRET_KEY_GEN => CKK_GENERIC_SECRET,
            _ => return Err(CKR_MECHANISM_INVALID),
        };
        if *attributes.entry(A::KEY_TYPE).or_insert(V::Number(kind)) != V::Number(kind) {
            return Err(CKR_TEMPLATE_INCONSISTENT);
        }
        let Some(V::Number(length)) = attributes.get(&A::VALUE_LEN) else {
            return Err(CKR_TEMPLATE_INCOMPLETE);
        };
        let length = usize::try_from(*length).ok().filter(|length| *length <= SECRET_MAX_BYTES);
        let value = random(length.ok_or(CKR_KEY_SIZE_RANGE)?)?;
        self.insert_key(session, attributes, value, CKR_KEY_SIZE_RANGE)
    }

    /// C_GenerateKeyPair for Ed25519.
    pub fn generate_edwards_pair(
        &mut self,
        session: u64,
        public: &Template,
        private: &Template,
    ) -> Result<(Handle, Handle), CK_RV> {
        let (mut public, private) = (supported_attributes(public)?, supported_attributes(private)?);
        edwards::check_curve(&public)?;
        let key = edwards::from_seed(random(edwards::SEED_BYTES)?)?;
        public.extend(edwards::public_attributes(&key)?);
        let private = self.insert_key(session, private, key, CKR_KEY_SIZE_RANGE)?;
        Ok((self.insert(session, public, Zeroizing::default()), private))
    }

    /// C_GenerateKeyPair for RSA: only the member's own keys, which either unwrap or decrypt.
    pub fn generate_member_pair(
        &mut self,
        session: u64,
        pairs: usize,
        mechanism: &Mechanism,
        (public, private): (&Template, &Template),
    ) -> Result<(Handle, Handle), CK_RV> {
        if mechanism.number != CKM_RSA_PKCS_KEY_PAIR_GEN {
            return Err(CKR_MECHANISM_INVALID);
        }
        let bits = public.attributes().iter().find(|(attribute, _)| *attribute == A::MODULUS_BITS);
        let is_member_size = bits.is_some_and(|(_, bits)| *bits == V::Number(MEMBER_KEY_BITS));
        let mut privates = supported_attributes(private)?;
        let has = |usage| privates.get(&usage) == Some(&V::Bool(true));
        let index = match (has(A::UNWRAP), has(A::DECRYPT)) {
            // Three keys in turn, which none of the seven next tokens has.
            (true, false) if !has(A::TOKEN) && is_member_size => {
                self.one_time_keys += 1;
                pairs + 16 * (1 + self.one_time_keys % 3)
            }
            (true, false) => pairs,
            (false, true) => pairs + 1,
            _ => return Err(CKR_KEY_SIZE_RANGE),
        };
        if !is_member_size {
            return Err(CKR_KEY_SIZE_RANGE);
        }
        let pair = oaep::pair(index).ok_or(CKR_FUNCTION_FAILED)?;
        let (modulus, exponent) = oaep::public(&pair).ok_or(CKR_FUNCTION_FAILED)?;
        let others = public.attributes().iter().filter(|(attribute, _)| *attribute != A::MODULUS_BITS);
        let mut publics: Attributes = others.cloned().collect();
        for attributes in [&mut publics, &mut privates] {
            attributes.insert(A::MODULUS, V::Bytes(modulus.clone()));
            attributes.insert(A::PUBLIC_EXPONENT, V::Bytes(exponent.clone()));
        }
        let public = self.insert(session, publics, Zeroizing::default());
        Ok((public, self.insert(session, privates, pair)))
    }

    /// C_CreateObject: secrets and Ed25519 keys by value, public keys, and the recovery key.
    pub fn create(&mut self, session: u64, template: &Template) -> Result<Handle, CK_RV> {
        if template.get_bytes(A::PRIVATE_EXPONENT).is_some()
            && let Some(key) = oaep::recovery_keys().find(|key| {
                oaep::public(key)
                    .is_some_and(|(modulus, _)| template.get_bytes(A::MODULUS) == Some(&modulus[..]))
            })
        {
            let known = template.attributes().iter().filter(|(attribute, _)| SUPPORTED.contains(attribute));
            return Ok(self.insert(session, known.cloned().collect(), key));
        }
        let mut attributes = supported_attributes(template)?;
        let is_edwards = attributes.get(&A::KEY_TYPE) == Some(&V::Number(CKK_EC_EDWARDS));
        if is_edwards {
            edwards::check_curve(&attributes)?;
        }
        if let Some(V::Bytes(value)) = attributes.remove(&A::VALUE) {
            let value = if is_edwards { edwards::from_seed(value.into())? } else { value.into() };
            return self.insert_key(session, attributes, value, CKR_ATTRIBUTE_VALUE_INVALID);
        }
        if is(&attributes, ObjectClass::PublicKey, CKK_EC_EDWARDS) {
            return Ok(self.insert(session, attributes, Zeroizing::default()));
        }
        let object = Object { attributes, value: Zeroizing::default(), owner: None };
        if !object.is(ObjectClass::PublicKey, CKK_RSA) {
            return Err(CKR_TEMPLATE_INCONSISTENT);
        }
        if object.bytes(A::MODULUS).is_empty() || object.bytes(A::PUBLIC_EXPONENT).is_empty() {
            return Err(CKR_TEMPLATE_INCOMPLETE);
        }
        Ok(self.insert(session, object.attributes, Zeroizing::default()))
    }

    fn key(&self, handle: Handle, usage: A, invalid: CK_RV) -> Result<&Object, CK_RV> {
        let key = self.table.get(&handle).ok_or(invalid)?;
        if key.flag(usage) { Ok(key) } else { Err(CKR_KEY_FUNCTION_NOT_PERMITTED) }
    }

    /// C_WrapKey: secret keys and Ed25519 keys, by AES or RSA.
    pub fn wrap(&self, mechanism: &Mechanism, wrapping: Handle, key: Handle) -> Result<Vec<u8>, CK_RV> {
        let wrapping = self.key(wrapping, A::WRAP, CKR_WRAPPING_KEY_HANDLE_INVALID)?;
        let key = self.table.get(&key).ok_or(CKR_KEY_HANDLE_INVALID)?;
        if !key.flag(A::EXTRACTABLE) {
            return Err(CKR_KEY_UNEXTRACTABLE);
        }
        if key.number(A::CLASS) != Some(ObjectClass::SecretKey.number())
            && !key.is(ObjectClass::PrivateKey, CKK_EC_EDWARDS)
        {
            return Err(CKR_KEY_NOT_WRAPPABLE);
        }
        match mechanism.number {
            CKM_AES_KEY_WRAP_KWP if wrapping.is(ObjectClass::SecretKey, CKK_AES) => {
                cipher::wrap(&wrapping.value, &key.value)
            }
            CKM_RSA_PKCS_OAEP if wrapping.is(ObjectClass::PublicKey, CKK_RSA) => {
                encrypt(mechanism, wrapping, &key.value)
            }
            CKM_AES_KEY_WRAP_KWP | CKM_RSA_PKCS_OAEP => Err(CKR_KEY_TYPE_INCONSISTENT),
            _ => Err(CKR_MECHANISM_INVALID),
        }
    }

    /// C_UnwrapKey: secret keys and Ed25519 keys.
    pub fn unwrap(
        &mut self,
        session: u64,
        (mechanism, unwrapping): (&Mechanism, Handle),
        wrapped: &[u8],
        template: &Template,
    ) -> Result<Handle, CK_RV> {
        let attributes = supported_attributes(template)?;
        let unwrapping = self.key(unwrapping, A::UNWRAP, CKR_UNWRAPPING_KEY_HANDLE_INVALID)?;
        let value = match mechanism.number {
            CKM_AES_KEY_WRAP_KWP if unwrapping.is(ObjectClass::SecretKey, CKK_AES) => {
                cipher::unwrap(&unwrapping.value, wrapped)?
            }
            CKM_RSA_PKCS_OAEP if unwrapping.is(ObjectClass::PrivateKey, CKK_RSA) => {
                check_oaep(mechanism)?;
                oaep::decrypt(&unwrapping.value, wrapped).ok_or(CKR_WRAPPED_KEY_INVALID)?
            }
            CKM_AES_KEY_WRAP_KWP | CKM_RSA_PKCS_OAEP => return Err(CKR_KEY_TYPE_INCONSISTENT),
            _ => return Err(CKR_MECHANISM_INVALID),
        };
        self.insert_key(session, attributes, value, CKR_WRAPPED_KEY_LEN_RANGE)
    }

    pub fn destroy(&mut self, object: Handle) -> Result<(), CK_RV> {
        let destroyed = self.table.remove(&object).ok_or(CKR_OBJECT_HANDLE_INVALID)?;
        if !self.unreported.remove(&object) {
            self.record_destroyed(destroyed.bytes(A::ID));
        }
        Ok(())
    }

    pub fn read(&self, object: Handle, attribute: A) -> Result<Zeroizing<Vec<u8>>, CK_RV> {
        let object = self.table.get(&object).ok_or(CKR_OBJECT_HANDLE_INVALID)?;
        if attribute == A::VALUE && !object.value.is_empty() {
            return match object.number(A::KEY_TYPE) {
                _ if !object.flag(A::EXTRACTABLE) || object.flag(A::SENSITIVE) => {
                    Err(CKR_ATTRIBUTE_SENSITIVE)
                }
                Some(CKK_RSA) => Err(CKR_ATTRIBUTE_SENSITIVE),
                Some(CKK_EC_EDWARDS) => edwards::seed(&object.value),
                _ => Ok(object.value.clone()),
            };
        }
        match object.attributes.get(&attribute) {
            Some(V::Bool(flag)) => Ok(Zeroizing::new(vec![u8::from(*flag)])),
            Some(V::Number(number)) => Ok(Zeroizing::new(number.to_ne_bytes().to_vec())),
            Some(V::Bytes(bytes)) => Ok(Zeroizing::new(bytes.clone())),
            Some(V::Template(_)) | None => Err(CKR_ATTRIBUTE_TYPE_INVALID),
        }
    }

    /// C_SetAttributeValue of a boolean attribute. Protection can only be increased.
    pub fn set_flag(&mut self, object: Handle, attribute: A, value: bool) -> Result<(), CK_RV> {
        let object = self.table.get_mut(&object).ok_or(CKR_OBJECT_HANDLE_INVALID)?;
        let reduces_protection =
            (attribute == A::SENSITIVE && !value) || (attribute == A::EXTRACTABLE && value);
        let is_fixed = matches!(attribute, A::TOKEN | A::PRIVATE | A::MODIFIABLE);
        if !object.flag(A::MODIFIABLE) || reduces_protection || is_fixed {
            return Err(CKR_ATTRIBUTE_READ_ONLY);
        }
        if !SUPPORTED.contains(&attribute) {
            return Err(CKR_ATTRIBUTE_TYPE_INVALID);
        }
        object.attributes.insert(attribute, V::Bool(value));
        Ok(())
    }

    /// C_FindObjects. Every session sees all objects.
    pub fn find(&self, template: &Template) -> Vec<Handle> {
        let is_match = |object: &Object| {
            template
                .attributes()
                .iter()
                .all(|(attribute, value)| object.attributes.get(attribute) == Some(value))
        };
        self.table.iter().filter(|(_, object)| is_match(object)).map(|(handle, _)| *handle).collect()
    }

    /// C_Sign, C_Encrypt, C_Decrypt.
    pub fn run(
        &self,
        operation: Operation,
        mechanism: &Mechanism,
        key: Handle,
        data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, CK_RV> {
        let usage = match operation {
            Operation::Sign => A::SIGN,
            Operation::Encrypt => A::ENCRYPT,
            Operation::Decrypt => A::DECRYPT,
            Operation::SignRecover | Operation::VerifyRecover => return Err(CKR_MECHANISM_INVALID),
        };
        let key = self.key(key, usage, CKR_KEY_HANDLE_INVALID)?;
        match operation {
            Operation::Sign if key.is(ObjectClass::SecretKey, CKK_GENERIC_SECRET) => {
                cipher::mac(mechanism, &key.value, data).map(Zeroizing::new)
            }
            Operation::Sign if key.is(ObjectClass::PrivateKey, CKK_EC_EDWARDS) => {
                edwards::sign(mechanism, &key.value, data).map(Zeroizing::new)
            }
            Operation::Encrypt | Operation::Decrypt if key.is(ObjectClass::SecretKey, CKK_AES) => {
                cipher::aes(operation, mechanism, &key.value, data)
            }
            Operation::Encrypt if key.is(ObjectClass::PublicKey, CKK_RSA) => {
                encrypt(mechanism, key, data).map(Zeroizing::new)
            }
            Operation::Decrypt if key.is(ObjectClass::PrivateKey, CKK_RSA) => {
                check_oaep(mechanism)?;
                oaep::decrypt(&key.value, data).ok_or(CKR_ENCRYPTED_DATA_INVALID)
            }
            _ => Err(CKR_KEY_TYPE_INCONSISTENT),
        }
    }

    pub fn verify(
        &self,
        mechanism: &Mechanism,
        key: Handle,
        data: &[u8],
        signature: &[u8],
    ) -> Result<(), CK_RV> {
        let key = self.key(key, A::VERIFY, CKR_KEY_HANDLE_INVALID)?;
        if key.is(ObjectClass::PublicKey, CKK_EC_EDWARDS) {
            return edwards::verify(mechanism, key.bytes(A::EC_POINT), data, signature);
        }
        if !key.is(ObjectClass::SecretKey, CKK_GENERIC_SECRET) {
            return Err(CKR_KEY_TYPE_INCONSISTENT);
        }
        let is_valid = cipher::mac(mechanism, &key.value, data)? == signature;
        if is_valid { Ok(()) } else { Err(CKR_SIGNATURE_INVALID) }
    }
}

pub(super) fn random(bytes: usize) -> Result<Zeroizing<Vec<u8>>, CK_RV> {
    let mut out = Zeroizing::new(vec![0; bytes]);
    getrandom::fill(&mut out).map_err(|_| CKR_FUNCTION_FAILED)?;
    Ok(out)
}

/// The attributes of a template. An error if one is not supported.
fn supported_attributes(template: &Template) -> Result<Attributes, CK_RV> {
    let attributes = template.attributes();
    if attributes.iter().all(|(attribute, _)| SUPPORTED.contains(attribute)) {
        Ok(attributes.iter().cloned().collect())
    } else {
        Err(CKR_ATTRIBUTE_TYPE_INVALID)
    }
}

/// The only supported mechanism for RSA is OAEP with SHA-1 and no label.
fn check_oaep(mechanism: &Mechanism) -> Result<(), CK_RV> {
    match &mechanism.parameters {
        _ if mechanism.number != CKM_RSA_PKCS_OAEP => Err(CKR_MECHANISM_INVALID),
        Parameters::Oaep { hash: CKM_SHA_1, label, .. } if label.is_empty() => Ok(()),
        _ => Err(CKR_MECHANISM_PARAM_INVALID),
    }
}

fn encrypt(mechanism: &Mechanism, key: &Object, plaintext: &[u8]) -> Result<Vec<u8>, CK_RV> {
    check_oaep(mechanism)?;
    oaep::encrypt_quickly(key.bytes(A::MODULUS), key.bytes(A::PUBLIC_EXPONENT), plaintext)
        .ok_or(CKR_KEY_SIZE_RANGE)
}
