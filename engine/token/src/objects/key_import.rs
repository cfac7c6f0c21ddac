//! Keys that applications import, unwrap or derive. The token creates them as temporary session objects, this module
//! determines their type, and they are wrapped by the SMK like any new key. Their value is only read if the
//! application wants a readable key, if the type has to be imported by value, or to compute the public key of an
//! Edwards key in the embedded token.
//!
//! A derived secret that is not readable must have a minimum length. Otherwise an application could derive a few bytes
//! of a key at a time, and guess them.

use super::key_check;
use super::key_wrap::{self, GeneratedKey};
use super::keys::{is_sensitive, may_be_read};
use super::public_key::read_public;
use crate::backend::Handle;
use crate::device::fips::check_mechanism;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::operations::crypto_ops::{Exclusive, RSA_4096_BYTES, check_modulus_length};
use crate::operations::key_transport::is_plain_rsa;
use crate::token_state::TokenInner;
use crate::workers::watchdog::Work;
use crate::wrapping_keys::cloning_key::ecdh;
use crate::wrapping_keys::known_key::{KnownKey, generate_object_key};
use crate::{Pace, Result, Token, TokenError, TransferMode, UsedKey, WrappedNewKey, key_math};
use cryptoki_sys::{
    CKF_DERIVE, CKF_UNWRAP, CKK_AES, CKK_GENERIC_SECRET, CKM_AES_KEY_WRAP, CKM_AES_KEY_WRAP_KWP,
    CKM_AES_KEY_WRAP_PAD, CKM_SHA256, CKR_TEMPLATE_INCOMPLETE, CKR_WRAPPED_KEY_INVALID,
};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism, ObjectClass,
    UnsupportedReason, WrapAlgorithm,
};
use keyraft_core::key_encoding::{self, PrivateKey, PublicKey};
use keyraft_core::limits;
use zeroize::Zeroizing;

/// Shortest derived key, in bytes, whose value is hidden from its application. A shorter value can be
/// guessed. Derivations of different lengths produce the same leading bytes, so a longer key could be guessed
/// byte by byte from short readable ones.
const DERIVED_HIDDEN_MIN_BYTES: u16 = 16;
/// Overhead of RFC 5649 for a key whose length is a multiple of 8 bytes.
const WRAP_OVERHEAD_BYTES: usize = 8;

/// A key that is being unwrapped or derived.
pub(crate) struct IncomingKey {
    pub transfer: TransferMode,
    pub class: ObjectClass,
    /// CKK_
    pub key_type: u64,
    pub requested: Attributes,
    /// Attributes that override those of the application.
    pub overrides: Attributes,
    /// The temporary key is readable although the final key is sensitive, because its value is copied into
    /// the envelope.
    pub readable: bool,
    /// The bytes of a secret, if they are known before the token has it.
    pub length: Option<u64>,
}

impl IncomingKey {
    pub fn new(transfer: TransferMode, class: ObjectClass, key_type: u64, requested: &Attributes) -> Self {
        let (requested, overrides) = (requested.clone(), Attributes::new());
        let length =
            if let Some(V::Number(bytes)) = requested.get(&A::VALUE_LEN) { Some(*bytes) } else { None };
        Self { transfer, class, key_type, requested, overrides, length, readable: false }
    }

    pub fn check(&self) -> Result<()> {
        match KeyAlgorithm::of_type(self.key_type) {
            Some(kind) if kind.resident_class() == self.class => Ok(()),
            _ => Err(TokenError::UnknownKind(self.key_type)),
        }
    }

    fn is_hidden(&self) -> bool {
        is_sensitive(&self.requested) && !self.readable
    }

    fn force(&mut self, attribute: A, value: bool) {
        if self.requested.insert(attribute, V::Bool(value)) != Some(V::Bool(value)) {
            self.overrides.insert(attribute, V::Bool(value));
        }
    }

    /// The template of the temporary session object. It is extractable, and permits the operations that
    /// determine its type in addition to the requested ones.
    pub fn template(&self) -> Template {
        let kind = KeyAlgorithm::of_type(self.key_type);
        let point_is_derived = matches!(kind, Some(KeyAlgorithm::Ec(_)));
        let is_needed_for_check =
            |usage| kind.map(key_check::usage) == Some(usage) || usage == A::DERIVE && point_is_derived;
        let is_requested = |usage| self.requested.get(&usage) == Some(&V::Bool(true));
        let mut template = template::object(self.class, self.key_type, false);
        template.length = self.length;
        template
            .flag(A::PRIVATE, true)
            .flag(A::SENSITIVE, self.is_hidden())
            .flag(A::EXTRACTABLE, true)
            .usages(self.class, |usage| is_needed_for_check(usage) || is_requested(usage))
    }
}

/// RSA takes long, to unwrap a key or to test an unwrapped one.
fn pace_of_unwrap(mechanism: &Mechanism, wrapped_bytes: usize) -> Pace {
    const RSA_4096_PKCS8_BYTES: usize = 2420;
    let is_rsa = is_plain_rsa(mechanism) || mechanism.number == cryptoki_sys::CKM_RSA_AES_KEY_WRAP;
    let quick_max = if is_rsa { RSA_4096_BYTES - 1 } else { RSA_4096_PKCS8_BYTES };
    if wrapped_bytes > quick_max { Pace::Slow } else { Pace::Quick }
}

impl Token {
    /// Wraps a key that is specified by value: a secret's bytes, or PKCS#8.
    ///
    /// # Errors
    /// Like [`Token::generate_and_wrap`], or the value is not a key of this type.
    pub async fn create_and_wrap(
        &self,
        transfer: impl Into<TransferMode>,
        algorithm: KeyAlgorithm,
        attributes: &Attributes,
        value: &[u8],
    ) -> Result<WrappedNewKey> {
        let (transfer, requested) = (transfer.into(), attributes.clone());
        let value = Zeroizing::new(value.to_vec());
        let token = self.clone().at_pace(if algorithm.is_large_rsa() { Pace::Slow } else { Pace::Quick });
        token
            .with_session(Work::Write, move |inner, session| {
                inner.check_supported(algorithm, may_be_read(&transfer, algorithm, &requested))?;
                let mut exclusive = inner.object_lock.write();
                let mut temporary = TempObjects::new(session);
                // A readable key that is imported by its seed also shows the value that the token computes from it.
                let is_read_back = algorithm.is_post_quantum() && !is_sensitive(&requested);
                let generated =
                    key_wrap::from_value(session, &mut temporary, algorithm, &value, !is_read_back);
                let generated = generated.map_err(|error| inner.blame_value(error))?;
                if algorithm.is_large_rsa() {
                    Exclusive::unlocked_fair(&mut exclusive, || inner.check_large_key(session, &generated))?;
                }
                let value = (!is_read_back).then_some(value.as_slice());
                inner.wrap_for_replication(session, &transfer, algorithm, &requested, &generated, value)
            })
            .await
    }

    /// Unwraps a key with a key of the application (C_UnwrapKey), wraps it by the SMK, and returns its type.
    ///
    /// # Errors
    /// Like [`Token::operate`] and [`Token::generate_and_wrap`], or the type of the key is not supported.
    #[expect(clippy::too_many_arguments, reason = "C_UnwrapKey has as many")]
    pub async fn unwrap_and_rewrap(
        &self,
        transfer: impl Into<TransferMode>,
        mechanism: &Mechanism,
        unwrapping: UsedKey,
        wrapped: &[u8],
        class: ObjectClass,
        key_type: u64,
        attributes: &Attributes,
    ) -> Result<(KeyAlgorithm, WrappedNewKey)> {
        let (mechanism, wrapped) = (mechanism.clone(), wrapped.to_vec());
        let mut incoming = IncomingKey::new(transfer.into(), class, key_type, attributes);
        if key_type == CKK_AES
            && [CKM_AES_KEY_WRAP, CKM_AES_KEY_WRAP_PAD, CKM_AES_KEY_WRAP_KWP].contains(&mechanism.number)
        {
            incoming.length = Some(wrapped.len().saturating_sub(WRAP_OVERHEAD_BYTES) as u64);
        }
        let token = self.clone().at_pace(pace_of_unwrap(&mechanism, wrapped.len()));
        token
            .with_session(Work::Write, move |inner, session| {
                if wrapped.len() > limits::WRAPPED_KEY_MAX_BYTES {
                    return Err(TokenError::TooLong(wrapped.len()));
                }
                incoming.check()?;
                check_mechanism(&inner.state.profile, &mechanism, CKF_UNWRAP, &[])?;
                let mut exclusive = inner.object_lock.write();
                let unwrap = |template: &Template, exclusive: &mut Exclusive<'_>| {
                    inner.with_keys_exclusively([&unwrapping], |[unwrapping]| {
                        check_modulus_length(session, &mechanism, unwrapping)?;
                        inner.unwrap_for_application(
                            session, exclusive, &mechanism, unwrapping, &wrapped, template,
                        )
                    })
                };
                let is_read = |key: KeyAlgorithm| {
                    key.is_rfc8410() && key.key_type() == key_type && incoming.transfer.by_value(key)
                };
                if inner.state.profile.by_value_types().any(is_read) {
                    return inner
                        .unwrap_by_value(session, &incoming, |template| unwrap(template, &mut exclusive));
                }
                inner
                    .create_and_wrap_incoming(session, &mut exclusive, incoming, |incoming, exclusive| {
                        unwrap(&incoming.template(), exclusive)
                    })
                    .map_err(|error| inner.blame_wrapped_key(error))
            })
            .await
    }

    /// Derives a secret key from a key of the application (C_DeriveKey), wraps it by the SMK, and returns its
    /// type.
    ///
    /// # Errors
    /// Like [`Token::unwrap_and_rewrap`].
    pub async fn derive_and_wrap(
        &self,
        transfer: impl Into<TransferMode>,
        mechanism: &Mechanism,
        base: UsedKey,
        key_type: u64,
        value_len: Option<u64>,
        attributes: &Attributes,
    ) -> Result<(KeyAlgorithm, WrappedNewKey)> {
        let mechanism = mechanism.clone();
        let incoming = IncomingKey::new(transfer.into(), ObjectClass::SecretKey, key_type, attributes);
        self.with_session(Work::Write, move |inner, session| {
            incoming.check()?;
            check_mechanism(&inner.state.profile, &mechanism, CKF_DERIVE, &[])?;
            if let Some(length) = value_len {
                let algorithm = KeyAlgorithm::of_secret(incoming.key_type, length)
                    .ok_or(TokenError::KeyLength(length))?;
                inner.check_approved(algorithm)?;
            }
            let extractable = incoming.requested.get(&A::EXTRACTABLE) == Some(&V::Bool(true));
            let mut exclusive = inner.object_lock.write();
            let (algorithm, new_key) =
                inner.create_and_wrap_incoming(session, &mut exclusive, incoming, |incoming, _| {
                    inner.with_keys_exclusively([&base], |[base]| {
                        let template = match value_len {
                            Some(length) => incoming.template().number(A::VALUE_LEN, length),
                            None => incoming.template(),
                        };
                        inner.derive_for_application(session, &mechanism, base, &template)
                    })
                })?;
            // The token may have made the key sensitive although this was not requested.
            let readable = extractable && new_key.wrapped.is_none();
            match algorithm.in_token() {
                KeyAlgorithm::GenericSecret { bytes } if !readable && bytes < DERIVED_HIDDEN_MIN_BYTES => {
                    Err(TokenError::KeyLength(bytes.into()))
                }
                _ => Ok((algorithm, new_key)),
            }
        })
        .await
    }

    /// Derives data from a key of the application (C_DeriveKey with CKM_HKDF_DATA).
    ///
    /// # Errors
    /// Like [`Token::operate`].
    pub async fn derive_data(
        &self,
        mechanism: &Mechanism,
        base: UsedKey,
        length: Option<u64>,
    ) -> Result<Zeroizing<Vec<u8>>> {
        let mechanism = mechanism.clone();
        self.with_session(Work::Write, move |inner, session| {
            check_mechanism(&inner.state.profile, &mechanism, CKF_DERIVE, &[])?;
            if let Some(length) = length {
                KeyAlgorithm::of_secret(CKK_GENERIC_SECRET, length).ok_or(TokenError::KeyLength(length))?;
            }
            let _exclusive = inner.object_lock.write();
            let mut temporary = TempObjects::new(session);
            let object = inner.with_keys_exclusively([&base], |[base]| {
                let template = Template::default()
                    .number(A::CLASS, ObjectClass::Data.number())
                    .flag(A::TOKEN, false)
                    .flag(A::PRIVATE, true);
                let template = length.into_iter().fold(template, |t, length| t.number(A::VALUE_LEN, length));
                session.derive(&mechanism, base, &template)
            })?;
            let object = temporary.add(object);
            Ok(session.read(object, A::VALUE)?)
        })
        .await
    }
}

impl TokenInner {
    /// Unwraps a private key that this token takes only by value: its PKCS#8 becomes a readable secret.
    fn unwrap_by_value(
        &self,
        session: &Session,
        incoming: &IncomingKey,
        unwrap: impl FnOnce(&Template) -> Result<Handle>,
    ) -> Result<(KeyAlgorithm, WrappedNewKey)> {
        const INVALID: TokenError =
            TokenError::InvalidData(CKR_WRAPPED_KEY_INVALID, "the wrapped bytes hold no key of this type");
        let IncomingKey { transfer, requested, key_type, .. } = incoming;
        let mut template = key_wrap::checkable(KeyAlgorithm::ODD_SECRET, false, true);
        template.length = None;
        let mut temporary = TempObjects::new(session);
        let bytes = session.read(temporary.add(unwrap(&template)?), A::VALUE)?;
        let pkcs8 = key_wrap::without_padding(&bytes).ok_or(INVALID)?;
        let algorithm = PrivateKey::parse(pkcs8).map(|key| key.algorithm);
        let algorithm = algorithm.filter(|key| key.key_type() == *key_type).ok_or(INVALID)?;
        self.check_supported(algorithm, transfer.by_value(algorithm))?;
        let key = key_wrap::from_value(session, &mut temporary, algorithm, pkcs8, true)?;
        Ok((
            algorithm,
            self.wrap_for_replication(session, transfer, algorithm, requested, &key, Some(pkcs8))?,
        ))
    }

    /// Creates the temporary key. If its value has to be read, which is only known once the type is, creates
    /// it again as a readable one.
    pub fn create_and_wrap_incoming(
        &self,
        session: &Session,
        exclusive: &mut Exclusive<'_>,
        mut incoming: IncomingKey,
        mut create: impl FnMut(&mut IncomingKey, &mut Exclusive<'_>) -> Result<Handle>,
    ) -> Result<(KeyAlgorithm, WrappedNewKey)> {
        let mut temporary = TempObjects::new(session);
        let mut key = temporary.add(create(&mut incoming, exclusive)?);
        if let Some(algorithm) = self.algorithm_to_read(session, &incoming, key)? {
            incoming.readable = true;
            key = temporary.add(create(&mut incoming, exclusive)?);
            // Some tokens make a key sensitive because its base key is.
            if session.read_flag(key, A::SENSITIVE) != Some(false) {
                return Err(TokenError::UnsupportedReason { algorithm, why: UnsupportedReason::Kind });
            }
        }
        self.identify_and_wrap(session, exclusive, incoming, key)
    }

    /// The type of a sensitive key that has to be imported by value. For a secret with an odd length, the
    /// length may be another one.
    fn algorithm_to_read(
        &self,
        session: &Session,
        incoming: &IncomingKey,
        key: Handle,
    ) -> Result<Option<KeyAlgorithm>> {
        if incoming.transfer.in_memory.is_empty() || !is_sensitive(&incoming.requested) {
            return Ok(None);
        }
        match self.algorithm_of(session, incoming, key) {
            Ok(algorithm) => Ok(incoming.transfer.by_value(algorithm).then_some(algorithm)),
            Err(TokenError::UnsupportedReason { algorithm, why: UnsupportedReason::Length })
                if incoming.transfer.by_value(KeyAlgorithm::ODD_SECRET) =>
            {
                Ok(Some(algorithm))
            }
            Err(error) => Err(error),
        }
    }

    /// Determines the type of the key, and wraps it.
    pub fn identify_and_wrap(
        &self,
        session: &Session,
        exclusive: &mut Exclusive<'_>,
        mut incoming: IncomingKey,
        key: Handle,
    ) -> Result<(KeyAlgorithm, WrappedNewKey)> {
        // Some tokens make a key sensitive because its base key is.
        if !is_sensitive(&incoming.requested) && session.read_flag(key, A::SENSITIVE) == Some(true) {
            incoming.force(A::SENSITIVE, true);
        }
        let algorithm = self.algorithm_of(session, &incoming, key)?;
        self.check_supported(algorithm, may_be_read(&incoming.transfer, algorithm, &incoming.requested))?;
        let public = if algorithm.is_pair() {
            Some(self.public_of(session, &incoming, key, algorithm)?)
        } else {
            None
        };
        let generated = GeneratedKey { key, public };
        if algorithm.is_large_rsa() {
            Exclusive::unlocked_fair(exclusive, || self.check_large_key(session, &generated))?;
        }
        let mut new_key = self.wrap_for_replication(
            session,
            &incoming.transfer,
            algorithm,
            &incoming.requested,
            &generated,
            None,
        )?;
        new_key.public_attributes.extend(incoming.overrides);
        Ok((algorithm, new_key))
    }

    pub fn algorithm_of(
        &self,
        session: &Session,
        incoming: &IncomingKey,
        key: Handle,
    ) -> Result<KeyAlgorithm> {
        match KeyAlgorithm::of_type(incoming.key_type) {
            Some(
                KeyAlgorithm::Aes { .. } | KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. },
            ) => {
                let bytes = self.secret_length(session, incoming, key)?;
                KeyAlgorithm::of_secret(incoming.key_type, bytes)
            }
            Some(KeyAlgorithm::Rsa { .. }) => {
                let modulus = session.read(key, A::MODULUS)?;
                KeyAlgorithm::of_rsa(key_encoding::bit_length(&modulus))
            }
            Some(KeyAlgorithm::Ec(_)) => KeyAlgorithm::of_ec_params(&session.read(key, A::EC_PARAMS)?),
            // Some tokens name the usual curve in a way of their own. The check of the key shows whether it is that one.
            Some(
                usual @ (KeyAlgorithm::Ed25519
                | KeyAlgorithm::Ed448
                | KeyAlgorithm::X25519
                | KeyAlgorithm::X448),
            ) => {
                let params = session.read(key, A::EC_PARAMS).unwrap_or_default();
                KeyAlgorithm::of_ec_params(&params).or(Some(usual))
            }
            Some(KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) | KeyAlgorithm::SlhDsa(_)) => {
                let set = session.read_number(key, A::PARAMETER_SET);
                set.and_then(|set| KeyAlgorithm::of_parameter_set(incoming.key_type, set))
            }
            None => None,
        }
        .filter(|algorithm| algorithm.key_type() == incoming.key_type)
        .ok_or(TokenError::UnknownKind(incoming.key_type))
    }

    /// The length of a secret. Some tokens do not report it (SoftHSM returns 0), so it is computed from the
    /// length of the wrapped key, and then verified, because the same tokens pad odd lengths with zeros. AES
    /// keys are verified by an encryption.
    fn secret_length(&self, session: &Session, incoming: &IncomingKey, key: Handle) -> Result<u64> {
        if !incoming.is_hidden() {
            return Ok(session.read(key, A::VALUE)?.len() as u64);
        }
        if let Some(length @ 1..) = session.read_number(key, A::VALUE_LEN) {
            return Ok(length);
        }
        let mut temporary = TempObjects::new(session);
        let wrapping = match incoming.transfer {
            TransferMode { cloning: None, locked: None, generation, .. } => self.smk(generation)?,
            _ => temporary.add(generate_object_key(session)?),
        };
        let wrapped = session.wrap(&session.rfc5649(), wrapping, key)?;
        let length = wrapped.len().saturating_sub(WRAP_OVERHEAD_BYTES);
        if incoming.key_type == CKK_AES {
            return Ok(length as u64);
        }
        let mut template = incoming.template();
        template.length.get_or_insert(length as u64);
        let copy = session.unwrap(&session.rfc5649(), wrapping, &wrapped, &template)?;
        let copy = temporary.add(copy);
        let digest = |key| session.digest_key(&Mechanism::plain(CKM_SHA256), key);
        if digest(copy)? != digest(key)? {
            let bytes = u16::try_from(length).unwrap_or(u16::MAX);
            let algorithm = KeyAlgorithm::GenericSecret { bytes };
            return Err(TokenError::UnsupportedReason { algorithm, why: UnsupportedReason::Length });
        }
        Ok(length as u64)
    }

    /// The public attributes of an unwrapped private key: as reported by the token, as specified by the application,
    /// or computed from an operation (SoftHSM's private EC keys have no point). The following check verifies
    /// them.
    fn public_of(
        &self,
        session: &Session,
        incoming: &IncomingKey,
        key: Handle,
        algorithm: KeyAlgorithm,
    ) -> Result<PublicKey> {
        if let Ok(public) = read_public(session, key, algorithm) {
            return Ok(public);
        }
        let is_embedded = self.state.profile.wrap_formats.contains(&WrapAlgorithm::InEnvelope);
        let public = match (incoming.requested.get(&A::PUBLIC_KEY_INFO), algorithm) {
            (Some(V::Bytes(spki)), _) => PublicKey::parse(spki).filter(|key| key.algorithm() == algorithm),
            (_, KeyAlgorithm::Ec(_) | KeyAlgorithm::X25519 | KeyAlgorithm::X448) => {
                compute_public_point(session, key, algorithm)?
            }
            // No operation shows this public key. The embedded token has the value in this process anyway.
            (_, KeyAlgorithm::Ed25519 | KeyAlgorithm::Ed448) if is_embedded || !incoming.is_hidden() => {
                let read = if incoming.is_hidden() { key_wrap::read_copy } else { key_wrap::read_value };
                key_math::public_of(&key_wrap::standard_value(algorithm, &read(session, key, algorithm)?)?)
            }
            _ => session.read(key, A::PUBLIC_KEY_INFO).ok().and_then(|spki| PublicKey::parse(&spki)),
        };
        let text = "this token does not return the public part of the private key: add its CKA_PUBLIC_KEY_INFO to the \
                    template";
        public.ok_or_else(|| TokenError::Lacks(CKR_TEMPLATE_INCOMPLETE, text.into()))
    }
}

/// Computes the public point of a private key: ECDH with the curve's generator gives its first coordinate,
/// and a signature shows which of the two possible points is right.
fn compute_public_point(
    session: &Session,
    key: Handle,
    algorithm: KeyAlgorithm,
) -> Result<Option<PublicKey>> {
    let Some(generator) = key_math::base_point(algorithm) else { return Ok(None) };
    let (length, mechanism) = match algorithm {
        KeyAlgorithm::Ec(curve) => {
            (curve.coordinate_bytes(), ecdh(key_encoding::octet_string(generator.key())))
        }
        _ => (generator.key().len(), ecdh(generator.key().to_vec())),
    };
    // This is half of a public key, so this process may read it.
    let template = template::object(ObjectClass::SecretKey, CKK_GENERIC_SECRET, false)
        .flag(A::PRIVATE, true)
        .flag(A::SENSITIVE, false)
        .flag(A::EXTRACTABLE, true)
        .number(A::VALUE_LEN, length as u64);
    let mut temporary = TempObjects::new(session);
    let mut x_coordinate = match session.derive(&mechanism, key, &template) {
        Err(TokenError::NotReadable) => {
            let hidden =
                temporary.add(session.derive(&mechanism, key, &template.flag(A::SENSITIVE, true))?);
            KnownKey::one_time(session, |known| known.export(session, hidden))?
        }
        readable => session.read(temporary.add(readable?), A::VALUE)?.to_vec(),
    };
    x_coordinate.truncate(length);
    let KeyAlgorithm::Ec(curve) = algorithm else {
        return Ok(PublicKey::from_point(algorithm, &x_coordinate));
    };
    let points = [0x02, 0x03]
        .into_iter()
        .filter_map(|prefix| key_math::point_on(curve, &[&[prefix], x_coordinate.as_slice()].concat()));
    Ok(points.into_iter().find(|point| key_check::check_private(session, key, point).is_ok()))
}
