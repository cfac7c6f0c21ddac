//! Wraps keys, and makes keys from a key: by unwrapping or by a derivation.

use super::key::Key;
use crate::calls::Call;
use crate::group::Group;
use crate::{Error, KeySpec};
use cryptoki_sys::{
    CKD_NULL, CKG_MGF1_SHA256, CKM_AES_KEY_WRAP, CKM_AES_KEY_WRAP_KWP, CKM_ECDH1_DERIVE, CKM_HKDF_DERIVE,
    CKM_RSA_AES_KEY_WRAP, CKM_SHA256,
};
use keyraft_client::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism,
    Parameters, RequestId,
};
use keyraft_client::key_encoding::PublicKey;
use keyraft_client::objects::{NamedMechanism, NewObject, created_rows, of_public_key};
use keyraft_client::protocol::{ApiError, Change, CreateMethod, KeyRef, Persistence, SlotRequest};
use keyraft_macros::interface;
use std::sync::Arc;
use zeroize::Zeroizing;

/// # Wrapping and derivation
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{Derivation, KeySpec, KeyWrap};
///
/// let wrapping = group.generate(KeySpec::aes(256)).await?;
/// let alice = group.generate(KeySpec::ec_p256().derives().extractable()).await?;
/// let wrapped = wrapping.wrap_key(KeyWrap::AesKwp, &alice).await?;
/// let copy = wrapping.unwrap_key(KeyWrap::AesKwp, wrapped, KeySpec::ec_p256().label("copy")).await?;
/// assert_eq!(copy.public_key(), alice.public_key());
///
/// let bob = group.generate(KeySpec::ec_p256().derives()).await?;
/// let with_alice = Derivation::ecdh(alice.public_key().ok_or("no pair")?);
/// let with_bob = Derivation::ecdh(bob.public_key().ok_or("no pair")?);
/// assert_eq!(alice.derive_secret(with_bob, 32).await?, bob.derive_secret(with_alice, 32).await?);
///
/// let master = group.generate(KeySpec::hmac(32).derives()).await?;
/// let tenant = |name: &str| master.derive_key(Derivation::hkdf_sha256("salt", name), KeySpec::aes(256));
/// let ciphertext = tenant("tenant 7").await?.encrypt(b"order 1".to_vec()).await?;
/// assert_eq!(*tenant("tenant 7").await?.decrypt(ciphertext.clone()).await?, b"order 1");
/// assert!(tenant("tenant 8").await?.decrypt(ciphertext).await.is_err());
/// # Ok(()) });
/// ```
#[interface]
impl Key {
    /// Encrypts another key with this one, without revealing it to the program. `key` must be
    /// [extractable](KeySpec::extractable), and come from the same [`Group`] or a clone of it. A private key is wrapped
    /// as PKCS#8.
    ///
    /// # Errors
    /// [`Error::Refused`] if one of the keys does not permit it, or does not fit the mechanism.
    pub async fn wrap_key(&self, call: &Call, mechanism: KeyWrap, key: &Key) -> Result<Vec<u8>, Error> {
        // In another group, the same object id is another key.
        if !Arc::ptr_eq(&self.partition, &key.partition) {
            let (wrapping, key) = (self.label(), key.label());
            return Err(Error::Refused(format!(
                "'{wrapping}' cannot wrap '{key}': get both keys from the same Group"
            )));
        }
        let (objects, wrapping) = (&call.objects().await?, self.public_object()?);
        Ok(objects.wrap(key.data.object, wrapping, mechanism.for_token()).await?.0.to_vec())
    }

    /// Adds a wrapped key to the group, without revealing it to the program. A wrapped key has no attributes, so `spec`
    /// describes it. A private key gets its public key in a second step.
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, is for another key, or contains no key of this kind.
    /// [`Error::Refused`] if it has another size or curve than `spec`.
    pub async fn unwrap_key(
        &self,
        call: &Call,
        mechanism: KeyWrap,
        #[copied] wrapped: &[u8],
        spec: KeySpec,
    ) -> Result<Key, Error> {
        let unwrap = |template| CreateMethod::Unwrap {
            mechanism: mechanism.for_token(),
            unwrapping: KeyRef::Object(self.data.object),
            wrapped: wrapped.to_vec(),
            template,
        };
        // Only a token can tell the size. A session object shows it, and leaves no wrong key in the group.
        let trial = self
            .create_in_session(call, |request| Ok(unwrap(template_of(&spec, request)?)), Error::of_decryption)
            .await?;
        if let Some(other) = trial.algorithm.filter(|other| *other != spec.key_type) {
            return Err(Error::Refused(format!(
                "the wrapped key has the type {other}, and not {}",
                spec.key_type
            )));
        }
        self.create_in_group(call, &spec, unwrap).await
    }

    /// Derives a secret key from this one, and adds it to the group. The new key is sensitive like a generated one, but
    /// whoever may use this key can get the same value from [`Key::derive_secret`]. In a locked group, create this key
    /// with [`KeySpec::derives`].
    ///
    /// # Errors
    /// [`Error::Refused`] if this key does not permit it or does not fit the derivation, or `spec` is a key pair.
    pub async fn derive_key(&self, call: &Call, derivation: Derivation, spec: KeySpec) -> Result<Key, Error> {
        let Some(bytes) = spec.key_type.secret_bytes() else {
            return Err(Error::Refused(format!(
                "only secret keys can be derived, and not {}",
                spec.key_type
            )));
        };
        let mechanism = derivation.for_token(self.data.key_type)?;
        self.create_in_group(call, &spec, |mut template| {
            // Unlike other keys, derived ones are readable by default.
            template.insert(A::SENSITIVE, V::Bool(true));
            template.insert(A::VALUE_LEN, V::Number(bytes.into()));
            CreateMethod::Derive {
                mechanism: mechanism.clone(),
                base: KeyRef::Object(self.data.object),
                template,
            }
        })
        .await
    }

    /// Derives a secret of this many bytes for the program. The group does not store it, and it is wiped from memory when
    /// it is dropped. It has at most 4,096 bytes.
    ///
    /// # Errors
    /// [`Error::Refused`] if this key does not permit it or does not fit the derivation, or the derivation yields fewer
    /// bytes.
    pub async fn derive_secret(
        &self,
        call: &Call,
        derivation: Derivation,
        bytes: usize,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let mechanism = derivation.for_token(self.data.key_type)?;
        let readable = [(A::SENSITIVE, V::Bool(false)), (A::EXTRACTABLE, V::Bool(true))];
        let template = readable.into_iter().chain([(A::VALUE_LEN, V::Number(bytes as u64))]).collect();
        let derive = CreateMethod::Derive { mechanism, base: KeyRef::Object(self.data.object), template };
        match self.create_in_session(call, |_| Ok(derive.clone()), Error::from).await?.bytes(A::VALUE) {
            value if value.len() == bytes => Ok(Zeroizing::new(value.to_vec())),
            _ => {
                Err(Error::Refused(format!("the group withholds the secret derived from '{}'", self.label())))
            }
        }
    }

    /// Creates an object that only the answer contains.
    async fn create_in_session(
        &self,
        call: &Call,
        method: impl Fn(RequestId) -> Result<CreateMethod, ApiError>,
        error: fn(ApiError) -> Error,
    ) -> Result<AttributeRecord, Error> {
        let request = |change: Change| {
            Ok(SlotRequest::Create {
                change,
                keep: Persistence::Session,
                by: Box::new(method(change.request)?),
            })
        };
        let reply = call.objects().await?.change(request).await.map_err(error)?;
        let record = reply.created().ok().and_then(|mut created| created.pop()?.record);
        Ok(record.ok_or_else(ApiError::unexpected_answer)?)
    }

    async fn create_in_group(
        &self,
        call: &Call,
        spec: &KeySpec,
        method: impl Fn(Attributes) -> CreateMethod,
    ) -> Result<Key, Error> {
        let objects = &call.creating(spec.is_protected).await?;
        objects.check_new_label(&spec.attributes).await?;
        let request = |change: Change| {
            let by = Box::new(method(template_of(spec, change.request)?));
            Ok(SlotRequest::Create { change, keep: Persistence::Replicated, by })
        };
        let answer = objects.change(request).await?.body.answer;
        let mut rows = created_rows(answer, &NewObject::Generated(spec.key_type), &spec.attributes)?;
        if let Some(private) = rows.first()
            && let Some(spki) = private.bytes(A::PUBLIC_KEY_INFO)
        {
            let public = NewObject::PublicKey(spec.key_type, spki.to_vec());
            let attributes = of_public_key(&private.attributes);
            let created = objects.create(&public, &attributes).await.map_err(|failure| {
                let object = private.object;
                Error::Undecided(format!(
                    "the private key was created as object {object}, but may lack its public key: {failure}"
                ))
            })?;
            rows.extend(created);
        }
        let key = Group(self.partition.clone()).keys_of(rows).pop();
        Ok(key.ok_or_else(ApiError::unexpected_answer)?)
    }
}

/// The template with which this secret or private key would be generated, with its type in place of its size.
fn template_of(spec: &KeySpec, request: RequestId) -> Result<Attributes, ApiError> {
    let (CreateMethod::Generate { mut template, .. }
    | CreateMethod::GeneratePair { private: mut template, .. }) =
        NewObject::Generated(spec.key_type).create_method(&spec.attributes, request)?
    else {
        return Err(ApiError::unexpected_answer());
    };
    template.remove(&A::VALUE_LEN);
    template.insert(A::CLASS, V::Number(spec.key_type.resident_class().number()));
    template.insert(A::KEY_TYPE, V::Number(spec.key_type.key_type()));
    Ok(template)
}

/// How [`Key::wrap_key`](crate::Key::wrap_key) encrypts a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyWrap {
    /// AES key wrap (RFC 3394), for secret keys of at least 16 bytes whose length is a multiple of 8.
    AesKw,
    /// AES key wrap with padding (RFC 5649), for all keys.
    AesKwp,
    /// RSA-OAEP with SHA-1, for secret keys. SoftHSM supports no other hash.
    RsaOaep,
    /// RSA-OAEP with SHA-256, for secret keys.
    RsaOaepSha256,
    /// CKM_RSA_AES_KEY_WRAP, for all keys: RSA-OAEP with SHA-256 wraps a temporary AES-256 key, which wraps the key with
    /// padding.
    RsaAesSha256,
}

impl KeyWrap {
    fn for_token(self) -> Mechanism {
        match self {
            Self::AesKw => Mechanism::plain(CKM_AES_KEY_WRAP),
            Self::AesKwp => Mechanism::plain(CKM_AES_KEY_WRAP_KWP),
            Self::RsaOaep => NamedMechanism::RsaOaep.mechanism(&[], &[]),
            Self::RsaOaepSha256 => NamedMechanism::RsaOaepSha256.mechanism(&[], &[]),
            Self::RsaAesSha256 => {
                let (hash, mgf) = (CKM_SHA256, CKG_MGF1_SHA256);
                let parameters = Parameters::RsaAesWrap { aes_bits: 256, hash, mgf, label: Vec::new() };
                Mechanism { number: CKM_RSA_AES_KEY_WRAP, parameters }
            }
        }
    }
}

/// A mechanism with its inputs, for [`Key::derive_key`](crate::Key::derive_key) and
/// [`Key::derive_secret`](crate::Key::derive_secret).
#[derive(Clone, Debug)]
pub struct Derivation(Inputs);

#[derive(Clone, Debug)]
enum Inputs {
    Ecdh { spki: Vec<u8> },
    Hkdf { salt: Vec<u8>, info: Vec<u8> },
}

impl Derivation {
    /// ECDH, X25519 or X448 with the other party's public key, which is a SubjectPublicKeyInfo in DER. The result is the
    /// raw shared secret. Ask for all of it, such as 32 bytes for P-256, and pass it through HKDF before you use it.
    pub fn ecdh(public_key: impl Into<Vec<u8>>) -> Self {
        Self(Inputs::Ecdh { spki: public_key.into() })
    }

    /// HKDF with SHA-256 (RFC 5869), for a key from [`KeySpec::hmac`](crate::KeySpec::hmac). `info` names the purpose of
    /// the result. Both inputs may be empty, and have at most 64 KiB.
    pub fn hkdf_sha256(salt: impl Into<Vec<u8>>, info: impl Into<Vec<u8>>) -> Self {
        Self(Inputs::Hkdf { salt: salt.into(), info: info.into() })
    }

    /// The mechanism for a base key of this type.
    fn for_token(self, base: KeyAlgorithm) -> Result<Mechanism, Error> {
        let (number, parameters) = match self.0 {
            Inputs::Ecdh { spki } => {
                let Some(other) = PublicKey::parse(&spki).filter(|other| other.algorithm() == base) else {
                    let text =
                        format!("the other party's key is no SubjectPublicKeyInfo (DER) of the type {base}");
                    return Err(Error::Refused(text));
                };
                let public = other.key().to_vec();
                (CKM_ECDH1_DERIVE, Parameters::Ecdh { kdf: CKD_NULL, shared: Vec::new(), public })
            }
            Inputs::Hkdf { salt, info } => {
                let salt = (!salt.is_empty()).then_some(salt);
                (
                    CKM_HKDF_DERIVE,
                    Parameters::Hkdf { extract: true, expand: true, hash: CKM_SHA256, salt, info },
                )
            }
        };
        Ok(Mechanism { number, parameters })
    }
}
