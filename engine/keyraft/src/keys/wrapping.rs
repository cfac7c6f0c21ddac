//! Wraps keys, and makes keys from a key: by unwrapping or by a derivation.

use super::{Group, Key};
use crate::requests::Call;
use crate::{Derivation, Error, KeySpec, KeyWrap};
use keyraft_client::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, RequestId,
};
use keyraft_client::objects::{NewObject, created_rows, of_public_key};
use keyraft_client::protocol::{ApiError, Change, CreateMethod, KeyRef, Persistence, SlotRequest};
use keyraft_client::run_blocking;
use std::sync::Arc;
use zeroize::Zeroizing;

impl Key {
    /// Encrypts another key with this one, without revealing it to the program. `key` must be
    /// [extractable](KeySpec::extractable), and come from the same [`Group`] or a clone of it. A private key is wrapped
    /// as PKCS#8.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// use keyraft::{KeySpec, KeyWrap};
    /// let wrapping = group.generate(KeySpec::aes(256))?;
    /// let key = group.generate(KeySpec::aes(128).extractable())?;
    /// let wrapped = wrapping.wrap_key(KeyWrap::AesKwp, &key)?;
    /// assert_eq!(wrapped.len(), 24);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] if one of the keys does not permit it, or does not fit the mechanism.
    pub fn wrap_key(&self, mechanism: KeyWrap, key: &Key) -> Result<Vec<u8>, Error> {
        let _call = Call::begin();
        // In another group, the same object id is another key.
        if !Arc::ptr_eq(&self.partition, &key.partition) {
            let (wrapping, key) = (self.label(), key.label());
            return Err(Error::Refused(format!(
                "'{wrapping}' cannot wrap '{key}': get both keys from the same Group"
            )));
        }
        let (objects, wrapping) = (self.partition.objects()?, self.public_object()?);
        Ok(run_blocking(objects.wrap(key.data.object, wrapping, mechanism.for_token()))?.0.to_vec())
    }

    /// Adds a wrapped key to the group, without revealing it to the program. A wrapped key has no attributes, so `spec`
    /// describes it. A private key gets its public key in a second step.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// use keyraft::{KeySpec, KeyWrap};
    /// let wrapping = group.generate(KeySpec::aes(256))?;
    /// let key = group.generate(KeySpec::ec_p256().extractable())?;
    /// let wrapped = wrapping.wrap_key(KeyWrap::AesKwp, &key)?;
    /// let copy = wrapping.unwrap_key(KeyWrap::AesKwp, &wrapped, KeySpec::ec_p256().label("copy"))?;
    /// assert_eq!(copy.public_key(), key.public_key());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, is for another key, or contains no key of this kind.
    /// [`Error::Refused`] if it has another size or curve than `spec`.
    pub fn unwrap_key(&self, mechanism: KeyWrap, wrapped: &[u8], spec: KeySpec) -> Result<Key, Error> {
        let _call = Call::begin();
        let unwrap = |template| CreateMethod::Unwrap {
            mechanism: mechanism.for_token(),
            unwrapping: KeyRef::Object(self.data.object),
            wrapped: wrapped.to_vec(),
            template,
        };
        // Only a token can tell the size. A session object shows it, and leaves no wrong key in the group.
        let trial =
            self.create_in_session(|request| Ok(unwrap(template_of(&spec, request)?)), Error::of_decryption)?;
        if let Some(other) = trial.algorithm.filter(|other| *other != spec.key_type) {
            return Err(Error::Refused(format!(
                "the wrapped key has the type {other}, and not {}",
                spec.key_type
            )));
        }
        self.create_in_group(&spec, unwrap)
    }

    /// Derives a secret key from this one, and adds it to the group. The new key is sensitive like a generated one, but
    /// whoever may use this key can get the same value from [`Key::derive_secret`]. In a locked group, create this key
    /// with [`KeySpec::derives`].
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// use keyraft::{Derivation, KeySpec};
    /// let master = group.generate(KeySpec::hmac(32).derives())?;
    /// let tenant = || Derivation::hkdf_sha256("salt", "tenant 7");
    /// let ciphertext = master.derive_key(tenant(), KeySpec::aes(256))?.encrypt(b"order 1")?;
    /// let again = master.derive_key(tenant(), KeySpec::aes(256))?;
    /// assert_eq!(*again.decrypt(&ciphertext)?, b"order 1");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] if this key does not permit it or does not fit the derivation, or `spec` is a key pair.
    pub fn derive_key(&self, derivation: Derivation, spec: KeySpec) -> Result<Key, Error> {
        let _call = Call::begin();
        let Some(bytes) = spec.key_type.secret_bytes() else {
            return Err(Error::Refused(format!(
                "only secret keys can be derived, and not {}",
                spec.key_type
            )));
        };
        let mechanism = derivation.for_token(self.data.key_type)?;
        self.create_in_group(&spec, |mut template| {
            // Unlike other keys, derived ones are readable by default.
            template.insert(A::SENSITIVE, V::Bool(true));
            template.insert(A::VALUE_LEN, V::Number(bytes.into()));
            CreateMethod::Derive {
                mechanism: mechanism.clone(),
                base: KeyRef::Object(self.data.object),
                template,
            }
        })
    }

    /// Derives a secret of this many bytes for the program. The group does not store it, and it is wiped from memory when
    /// it is dropped. It has at most 4,096 bytes.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// use keyraft::{Derivation, KeySpec};
    /// let alice = group.generate(KeySpec::ec_p256().derives())?;
    /// let bob = group.generate(KeySpec::ec_p256().derives())?;
    /// let with_alice = Derivation::ecdh(alice.public_key().ok_or("no pair")?);
    /// let with_bob = Derivation::ecdh(bob.public_key().ok_or("no pair")?);
    /// assert_eq!(alice.derive_secret(with_bob, 32)?, bob.derive_secret(with_alice, 32)?);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] if this key does not permit it or does not fit the derivation, or the derivation yields fewer
    /// bytes.
    pub fn derive_secret(&self, derivation: Derivation, bytes: usize) -> Result<Zeroizing<Vec<u8>>, Error> {
        let _call = Call::begin();
        let mechanism = derivation.for_token(self.data.key_type)?;
        let readable = [(A::SENSITIVE, V::Bool(false)), (A::EXTRACTABLE, V::Bool(true))];
        let template = readable.into_iter().chain([(A::VALUE_LEN, V::Number(bytes as u64))]).collect();
        let derive = CreateMethod::Derive { mechanism, base: KeyRef::Object(self.data.object), template };
        match self.create_in_session(|_| Ok(derive.clone()), Error::from)?.bytes(A::VALUE) {
            value if value.len() == bytes => Ok(Zeroizing::new(value.to_vec())),
            _ => {
                Err(Error::Refused(format!("the group withholds the secret derived from '{}'", self.label())))
            }
        }
    }

    /// Creates an object that only the answer contains.
    fn create_in_session(
        &self,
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
        let reply = run_blocking(self.partition.objects()?.change(request)).map_err(error)?;
        let record = reply.created().ok().and_then(|mut created| created.pop()?.record);
        Ok(record.ok_or_else(ApiError::unexpected_answer)?)
    }

    fn create_in_group(
        &self,
        spec: &KeySpec,
        method: impl Fn(Attributes) -> CreateMethod,
    ) -> Result<Key, Error> {
        let objects = self.partition.creating(spec.is_protected)?;
        run_blocking(objects.check_new_label(&spec.attributes))?;
        let request = |change: Change| {
            let by = Box::new(method(template_of(spec, change.request)?));
            Ok(SlotRequest::Create { change, keep: Persistence::Replicated, by })
        };
        let answer = run_blocking(objects.change(request))?.body.answer;
        let mut rows = created_rows(answer, &NewObject::Generated(spec.key_type), &spec.attributes)?;
        if let Some(private) = rows.first()
            && let Some(spki) = private.bytes(A::PUBLIC_KEY_INFO)
        {
            let public = NewObject::PublicKey(spec.key_type, spki.to_vec());
            let attributes = of_public_key(&private.attributes);
            let created = run_blocking(objects.create(&public, &attributes)).map_err(|failure| {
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
