//! The PKCS#11 module, over TLS.

use super::call::{Answer, Call, Interface, KeyKind, Lacking, WRAPPED_KEY, WRAPPING_KEY};
use crate::members::PIN;
use crate::{Fallible, programs, slot};
use cryptoki::context::Pkcs11;
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::mechanism::dsa::{HedgeType, SignAdditionalContext};
use cryptoki::mechanism::eddsa::{EddsaParams, EddsaSignatureScheme};
use cryptoki::mechanism::elliptic_curve::{EcKdf, Ecdh1DeriveParams};
use cryptoki::object::{Attribute as A, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::types::AuthPin;
use std::collections::HashMap;

/// The OID of P-256 in DER.
const P256: [u8; 10] = [0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07];
const IV_BYTES: usize = 12;

pub struct Module {
    session: Session,
    _module: Pkcs11,
    /// By their labels, and with true for a public key.
    handles: HashMap<(String, bool), ObjectHandle>,
    encryptions: u128,
}

impl Module {
    pub fn open() -> Fallible<Self> {
        let (_module, _, session) = slot::log_in(&programs::module())?;
        Ok(Self { session, _module, handles: HashMap::new(), encryptions: 0 })
    }

    fn find(&self, kind: KeyKind, label: &str, is_public: bool) -> Fallible<Vec<ObjectHandle>> {
        let of_pair = if is_public { ObjectClass::PUBLIC_KEY } else { ObjectClass::PRIVATE_KEY };
        let class = if kind.is_pair() { of_pair } else { ObjectClass::SECRET_KEY };
        Ok(self.session.find_objects(&[A::Class(class), A::Label(label.into())])?)
    }

    fn handle(&mut self, kind: KeyKind, label: &str, is_public: bool) -> Fallible<ObjectHandle> {
        if let Some(handle) = self.handles.get(&(label.into(), is_public)) {
            return Ok(*handle);
        }
        let handle = self.find(kind, label, is_public)?.pop().ok_or("the key is not found")?;
        self.handles.insert((label.into(), is_public), handle);
        Ok(handle)
    }

    fn read(&self, object: ObjectHandle, attribute: AttributeType) -> Fallible<Vec<u8>> {
        match self.session.get_attributes(object, &[attribute])?.pop() {
            Some(A::Value(bytes) | A::EcPoint(bytes)) => Ok(bytes),
            _ => Err(format!("the object lacks {attribute}").into()),
        }
    }

    fn derive(&mut self) -> Fallible<Vec<u8>> {
        let kind = KeyKind::P256;
        let (private, public) =
            (self.handle(kind, kind.label(), false)?, self.handle(kind, kind.label(), true)?);
        let point = self.read(public, AttributeType::EcPoint)?;
        let mechanism = Mechanism::Ecdh1Derive(Ecdh1DeriveParams::new(EcKdf::null(), &point[2..]));
        let template = [
            A::Class(ObjectClass::SECRET_KEY),
            A::KeyType(KeyType::GENERIC_SECRET),
            A::ValueLen(32.into()),
            A::Sensitive(false),
            A::Extractable(true),
        ];
        self.take_value(self.session.derive_key(&mechanism, private, &template)?)
    }

    /// Reads a session key, and destroys it.
    fn take_value(&self, secret: ObjectHandle) -> Fallible<Vec<u8>> {
        let value = self.read(secret, AttributeType::Value);
        self.session.destroy_object(secret)?;
        value
    }

    fn create(&mut self, kind: KeyKind, label: &str, value: Option<&[u8]>) -> Fallible<Answer> {
        let with = |more: &[A]| [&[A::Token(true), A::Label(label.into())], more].concat();
        let handle = match value {
            Some(value) => self.session.create_object(&with(&[
                A::Class(ObjectClass::SECRET_KEY),
                A::KeyType(KeyType::AES),
                A::Value(value.into()),
            ]))?,
            None if kind.is_pair() => {
                let (public, private) = (with(&[A::EcParams(P256.into())]), with(&[A::Sign(true)]));
                self.session.generate_key_pair(&Mechanism::EccKeyPairGen, &public, &private)?.1
            }
            None => self.session.generate_key(&Mechanism::AesKeyGen, &with(&[A::ValueLen(32.into())]))?,
        };
        self.handles.insert((label.into(), false), handle);
        Ok(Answer::Done)
    }
}

fn signing(kind: KeyKind) -> Mechanism<'static> {
    match kind {
        KeyKind::P256 => Mechanism::EcdsaSha256,
        KeyKind::Rsa => Mechanism::Sha256RsaPkcs,
        KeyKind::Ed25519 => Mechanism::Eddsa(EddsaParams::new(EddsaSignatureScheme::Pure)),
        KeyKind::MlDsa => Mechanism::MlDsa(SignAdditionalContext::new(HedgeType::Preferred, None)),
        KeyKind::Hmac | KeyKind::Aes | KeyKind::MlKem => Mechanism::Sha256Hmac,
    }
}

fn gcm(iv: &mut [u8]) -> Fallible<Mechanism<'_>> {
    Ok(Mechanism::AesGcm(GcmParams::new(iv, &[], 128.into())?))
}

impl Interface for Module {
    fn call(&mut self, call: Call<'_>) -> Fallible<Answer> {
        let (aes, kem) = (KeyKind::Aes, KeyKind::MlKem);
        Ok(match call {
            Call::Random(bytes) => Answer::Bytes(self.session.generate_random_vec(bytes.try_into()?)?),
            Call::Sign(kind, data) => {
                let key = self.handle(kind, kind.label(), false)?;
                Answer::Bytes(self.session.sign(&signing(kind), key, data)?)
            }
            Call::Verify(kind, data, signature) => {
                let key = self.handle(kind, kind.label(), true)?;
                match self.session.verify(&signing(kind), key, data, signature) {
                    Err(Error::Pkcs11(RvError::SignatureInvalid, _)) => Answer::Number(0),
                    verified => verified.map(|()| Answer::Number(1))?,
                }
            }
            Call::Encrypt(data) => {
                self.encryptions += 1;
                let (key, mut iv) = (self.handle(aes, aes.label(), false)?, self.encryptions.to_le_bytes());
                let mut ciphertext = self.session.encrypt(&gcm(&mut iv[..IV_BYTES])?, key, data)?;
                ciphertext.extend(&iv[..IV_BYTES]);
                Answer::Bytes(ciphertext)
            }
            Call::Decrypt(data) => {
                let (ciphertext, iv) = data.split_at(data.len() - IV_BYTES);
                let (key, mut iv) = (self.handle(aes, aes.label(), false)?, iv.to_vec());
                Answer::Bytes(self.session.decrypt(&gcm(&mut iv)?, key, ciphertext)?)
            }
            Call::Wrap => {
                let (wrapping, key) =
                    (self.handle(aes, WRAPPING_KEY, false)?, self.handle(aes, WRAPPED_KEY, false)?);
                Answer::Bytes(self.session.wrap_key(&Mechanism::AesKeyWrap, wrapping, key)?)
            }
            Call::Unwrap(label, wrapped) => {
                let wrapping = self.handle(aes, WRAPPING_KEY, false)?;
                let (class, key_type) = (A::Class(ObjectClass::SECRET_KEY), A::KeyType(KeyType::AES));
                let template = [class, key_type, A::Token(true), A::Label(label.into())];
                self.session.unwrap_key(&Mechanism::AesKeyWrap, wrapping, wrapped, &template)?;
                Answer::Done
            }
            Call::Encapsulate => {
                let key = self.handle(kem, kem.label(), true)?;
                let (ciphertext, secret) = self.session.encapsulate_key(&Mechanism::MlKem, key, &[])?;
                Answer::Bytes([self.take_value(secret)?, ciphertext].concat())
            }
            Call::Decapsulate(ciphertext) => {
                let key = self.handle(kem, kem.label(), false)?;
                let secret = self.session.decapsulate_key(&Mechanism::MlKem, key, &[], ciphertext)?;
                Answer::Bytes(self.take_value(secret)?)
            }
            Call::Hash(data) => Answer::Bytes(self.session.digest(&Mechanism::Sha256, data)?),
            Call::Derive => Answer::Bytes(self.derive()?),
            Call::Create(kind, label) => self.create(kind, label, None)?,
            Call::Import(label, value) => self.create(aes, label, Some(value))?,
            Call::Find(kind, label) => Answer::Number(self.find(kind, label, false)?.len()),
            Call::List => {
                Answer::Number(self.session.find_objects(&[A::Class(ObjectClass::SECRET_KEY)])?.len())
            }
            Call::Delete(label) => {
                let key = self.handle(aes, label, false)?;
                self.session.destroy_object(key).map(|()| Answer::Done)?
            }
            Call::LogIn => {
                // The handles of private objects end with the login.
                self.handles.clear();
                self.session.logout()?;
                self.session.login(UserType::User, Some(&AuthPin::new(PIN.into()))).map(|()| Answer::Done)?
            }
            _ => return Err(Lacking.into()),
        })
    }
}
