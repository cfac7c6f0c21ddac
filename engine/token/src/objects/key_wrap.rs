//! Creates keys as session objects, and wraps them. Used for new keys and for the capability probe.
//!
//! These keys are extractable, so the caller's `TempObjects` destroys them on every path. The wrapped bytes become the
//! only copy of a key, so they are unwrapped and tested first. The functions that read a value do not ask whether it
//! may be read: their callers decide that.

use super::key_check;
use super::public_key::read_public;
use crate::backend::Handle;
use crate::device::dialect::{Adaptation, Creation, Scope};
use crate::device::session::{Role, Session};
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::wrapping_keys::known_key::{KnownKey, generate_object_key};
use crate::{Result, TokenError, key_math};
use cryptoki_sys::CKR_ATTRIBUTE_VALUE_INVALID;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism, ObjectClass,
};
use keyraft_core::key_encoding::{PrivateKey, PublicKey, trim};
use spki::der::{Reader, SliceReader};
use zeroize::Zeroizing;

/// A temporary session key: its handle, and for key pairs its public attributes.
pub(crate) struct GeneratedKey {
    pub key: Handle,
    pub public: Option<PublicKey>,
}

/// True if the temporary key needs a usage, because it was requested or because the check uses it.
pub(crate) fn is_needed(algorithm: KeyAlgorithm, requested: &Attributes, usage: A) -> bool {
    usage == key_check::usage(algorithm) || requested.get(&usage) == Some(&V::Bool(true))
}

/// Generates a key or key pair as temporary session objects that are extractable.
pub(crate) fn generate(
    session: &Session,
    temporary: &mut TempObjects<'_>,
    algorithm: KeyAlgorithm,
    sensitive: bool,
) -> Result<GeneratedKey> {
    generate_as(session, temporary, algorithm, checkable(algorithm, sensitive, true))
}

/// A private key that can only sign, as a permanent session object, and its public key.
pub(crate) fn generate_signer(session: &Session, algorithm: KeyAlgorithm) -> Result<(Handle, PublicKey)> {
    let mut temporary = TempObjects::new(session);
    let generated = generate_as(session, &mut temporary, algorithm, checkable(algorithm, true, false))?;
    let public = generated.public.ok_or(TokenError::BadInput("a signer is a pair"))?;
    temporary.release(generated.key);
    Ok((generated.key, public))
}

/// The template of a session key that permits only its check.
pub(crate) fn checkable(algorithm: KeyAlgorithm, sensitive: bool, extractable: bool) -> Template {
    template::key(algorithm, false, sensitive, extractable)
        .usages(algorithm.resident_class(), |usage| usage == key_check::usage(algorithm))
}

/// Generates a secret or a pair, with the template of the secret or private key. That may choose CKA_PUBLIC_EXPONENT.
pub(crate) fn generate_as(
    session: &Session,
    temporary: &mut TempObjects<'_>,
    algorithm: KeyAlgorithm,
    base: Template,
) -> Result<GeneratedKey> {
    let mechanism = Mechanism::plain(algorithm.generator());
    if !algorithm.is_pair() {
        let key = session.generate(&mechanism, &base.extend(algorithm.size_attributes()))?;
        return Ok(GeneratedKey { key: temporary.add(key), public: None });
    }
    let usage = match key_check::usage(algorithm) {
        A::DECAPSULATE => Some(A::ENCAPSULATE),
        A::SIGN => Some(A::VERIFY),
        _ => None,
    };
    let exponent = base.get_bytes(A::PUBLIC_EXPONENT).map(<[u8]>::to_vec);
    let public = template::object(ObjectClass::PublicKey, algorithm.key_type(), false)
        .extend(usage.map(|usage| (usage, V::Bool(true))))
        .extend(algorithm.size_attributes())
        .extend(exponent.clone().map(|exponent| (A::PUBLIC_EXPONENT, V::Bytes(exponent))));
    let (public, key) = session.generate_pair(&mechanism, &public, &base.without(A::PUBLIC_EXPONENT))?;
    temporary.add(public);
    temporary.add(key);
    // Tokens silently round a size down, and cut off a long exponent.
    let public = read_public(session, public, algorithm).map_err(|error| match error {
        TokenError::Differs(_) if algorithm != algorithm.representative() => {
            TokenError::inexact_size(algorithm)
        }
        error => error,
    })?;
    if exponent.zip(public.rsa_numbers()).is_some_and(|(wanted, [_, actual])| wanted != actual) {
        let text = "the token generates no keys with this public exponent, as the embedded token does";
        return Err(TokenError::Lacks(CKR_ATTRIBUTE_VALUE_INVALID, text.into()));
    }
    Ok(GeneratedKey { key, public: Some(public) })
}

/// Wraps a session key, unwraps it again as the members will, and checks with an operation that the result is
/// the same key.
pub(crate) fn wrap_and_verify(
    session: &Session,
    (mechanism, smk): (&Mechanism, Handle),
    algorithm: KeyAlgorithm,
    requested: &Attributes,
    generated: &GeneratedKey,
) -> Result<Vec<u8>> {
    let wrapped = session.wrap(mechanism, smk, generated.key)?;
    let is_verifiable = generated.public.is_some() || key_check::has_fingerprint(algorithm);
    let class = algorithm.resident_class();
    let template = template::key(algorithm, false, true, !is_verifiable)
        .usages(class, |usage| is_needed(algorithm, requested, usage));
    let mut temporary = TempObjects::new(session);
    let copy = temporary.add(session.unwrap(mechanism, smk, &wrapped, &template)?);
    let is_same = match &generated.public {
        Some(public) => key_check::check_private(session, copy, public).map(|()| true)?,
        None if is_verifiable => {
            key_check::fingerprint(session, copy, algorithm)?
                == key_check::fingerprint(session, generated.key, algorithm)?
        }
        // RFC 5649 is deterministic: wrapping the same key gives the same bytes.
        None => session.wrap(mechanism, smk, copy)? == wrapped,
    };
    if !is_same {
        return Err(TokenError::Differs("its value is different after wrapping and unwrapping"));
    }
    Ok(wrapped)
}

/// Creates a session key again from its value, as the members will that import it by value, and checks with
/// an operation that it is the same key, and is protected.
pub(crate) fn recreate_and_verify(
    session: &Session,
    algorithm: KeyAlgorithm,
    requested: &Attributes,
    generated: &GeneratedKey,
    value: &[u8],
) -> Result<()> {
    // A key that no operation can check is read again instead.
    let is_verifiable = generated.public.is_some() || key_check::has_fingerprint(algorithm);
    let class = algorithm.resident_class();
    let template = template::key(algorithm, false, is_verifiable, !is_verifiable)
        .usages(class, |usage| is_needed(algorithm, requested, usage));
    let mut temporary = TempObjects::new(session);
    let copy = temporary.add(create(session, template, algorithm, value)?);
    let is_same = match &generated.public {
        Some(public) => key_check::check_private(session, copy, public).map(|()| true)?,
        None if is_verifiable => {
            key_check::fingerprint(session, copy, algorithm)?
                == key_check::fingerprint(session, generated.key, algorithm)?
        }
        None => session.read(copy, A::VALUE)?.as_slice() == value,
    };
    if is_same {
        Ok(())
    } else {
        Err(TokenError::Differs("it was created with another value than the specified one"))
    }
}

/// Creates a session key from its value: the bytes of a secret, a PKCS#8 private key, or an EC scalar or
/// Ed25519 seed.
pub(crate) fn from_value(
    session: &Session,
    temporary: &mut TempObjects<'_>,
    algorithm: KeyAlgorithm,
    value: &[u8],
    sensitive: bool,
) -> Result<GeneratedKey> {
    let is_classical_pair = algorithm.is_pair() && !algorithm.is_post_quantum();
    let mut public = if is_classical_pair { Some(public_of(algorithm, value)?) } else { None };
    let value = standard_value(algorithm, value)?;
    let kind = carrier(session, algorithm, value.len());
    let key = temporary.add(create(session, checkable(kind, sensitive, true), kind, &value)?);
    if algorithm.is_post_quantum() {
        // The token expands the seed anyway, so it also computes the public key.
        public = Some(read_public(session, key, algorithm)?);
    }
    Ok(GeneratedKey { key, public })
}

/// A value in the shortest form that [`create`] accepts.
pub(crate) fn bare_value(algorithm: KeyAlgorithm, value: &[u8]) -> Zeroizing<Vec<u8>> {
    let bare = match algorithm {
        KeyAlgorithm::Ec(_)
        | KeyAlgorithm::Ed25519
        | KeyAlgorithm::Ed448
        | KeyAlgorithm::X25519
        | KeyAlgorithm::X448 => PrivateKey::parse(value).and_then(|mut key| key.values.pop()),
        KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) => {
            PrivateKey::parse(value).and_then(|key| key.seed_only().pkcs8())
        }
        KeyAlgorithm::Aes { .. }
        | KeyAlgorithm::GenericSecret { .. }
        | KeyAlgorithm::Hmac { .. }
        | KeyAlgorithm::Rsa { .. }
        | KeyAlgorithm::SlhDsa(_) => None,
    };
    bare.unwrap_or_else(|| Zeroizing::new(value.to_vec()))
}

/// Creates a key from its value, by unwrapping if the token takes no secret in a template.
pub(crate) fn create(
    session: &Session,
    template: Template,
    algorithm: KeyAlgorithm,
    value: &[u8],
) -> Result<Handle> {
    const WAY: Adaptation = Adaptation::ImportByUnwrapping;
    let (dialect, scope) = (&session.device.dialect, Scope::of(Creation::Create, &template));
    let value = standard_value(algorithm, value)?;
    let by_unwrapping = || KnownKey::one_time(session, |key| key.import(session, &value, &template));
    if dialect.read().form(scope).contains(&WAY) {
        return by_unwrapping();
    }
    let complete = template.clone().extend(algorithm.parameters_attribute());
    let complete = match PrivateKey::parse(&value).filter(|_| algorithm.is_pair()) {
        Some(key) => key.attributes().fold(complete, |template, (part, value)| template.bytes(part, value)),
        None => complete.bytes(A::VALUE, &value),
    };
    // The first key of each class decides, because another type may be one that the token cannot unwrap.
    let decides = session.role == Role::Probe
        && matches!(algorithm, KeyAlgorithm::Aes { .. } | KeyAlgorithm::Rsa { .. });
    match session.create(&complete) {
        Err(TokenError::Call { .. }) if decides && dialect.read().allows(WAY) => {
            let unwrapped = by_unwrapping()?;
            // The refusal may have been a brief outage.
            match session.create(&complete) {
                Ok(created) => session.destroy(created)?,
                Err(_) => dialect.write().learn(Some(scope), WAY),
            }
            Ok(unwrapped)
        }
        result => result,
    }
}

/// A value as tokens wrap it: the bytes of a secret, or PKCS#8. An EC scalar gets its full length (RFC 5915).
pub(crate) fn standard_value(algorithm: KeyAlgorithm, value: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
    const INVALID: TokenError = TokenError::BadInput("the value is not a key of this type");
    if let Some(bytes) = algorithm.secret_bytes() {
        return if value.len() == usize::from(bytes) { Ok(value.to_vec().into()) } else { Err(INVALID) };
    }
    let is_bare = matches!(algorithm, KeyAlgorithm::Ec(_)) || algorithm.point_bytes() == Some(value.len());
    let bare = || is_bare.then(|| PrivateKey { algorithm, values: vec![value.to_vec().into()] });
    let mut key =
        PrivateKey::parse(value).or_else(bare).filter(|key| key.algorithm == algorithm).ok_or(INVALID)?;
    if let (KeyAlgorithm::Ec(curve), [scalar]) = (algorithm, &mut key.values[..]) {
        let zeros = vec![0; curve.coordinate_bytes().checked_sub(trim(scalar).len()).ok_or(INVALID)?];
        *scalar = [&zeros, trim(scalar)].concat().into();
    }
    key.pkcs8().ok_or(INVALID)
}

/// The public key of a classical key in PKCS#8.
pub(crate) fn public_of(algorithm: KeyAlgorithm, value: &[u8]) -> Result<PublicKey> {
    const INVALID: TokenError = TokenError::InvalidData(
        CKR_ATTRIBUTE_VALUE_INVALID,
        "the value is no private key of this type, or its numbers contradict each other",
    );
    key_math::public_of(value).filter(|key| key.algorithm() == algorithm).ok_or(INVALID)
}

/// The value of a readable session key, in the form that [`create`] expects.
pub(crate) fn read_value(
    session: &Session,
    key: Handle,
    algorithm: KeyAlgorithm,
) -> Result<Zeroizing<Vec<u8>>> {
    const INVALID: TokenError = TokenError::Differs("its value is not a key of this type");
    if algorithm.is_post_quantum() {
        // A token may keep only one of the two.
        let (seed, value) = match (session.read(key, A::SEED), session.read(key, A::VALUE)) {
            (Err(_), Err(fault)) => return Err(fault.into()),
            (seed, value) => (seed.unwrap_or_default(), value.unwrap_or_default()),
        };
        return PrivateKey::post_quantum(algorithm, &seed, &value).and_then(|key| key.pkcs8()).ok_or(INVALID);
    }
    if !matches!(algorithm, KeyAlgorithm::Rsa { .. }) {
        return Ok(session.read(key, A::VALUE)?);
    }
    let numbers = algorithm.value_attributes().iter().map(|number| session.read(key, *number));
    let values = numbers.collect::<Result<_, _>>()?;
    PrivateKey { algorithm, values }.pkcs8().ok_or(INVALID)
}

/// The PKCS#8 in what a token has wrapped. SoftHSM 2.6 appends zeros, which other tokens ignore.
pub(crate) fn without_padding(bytes: &[u8]) -> Option<&[u8]> {
    SliceReader::new(bytes).and_then(|mut all| all.tlv_bytes()).ok()
}

/// The value of a sensitive key that is extractable.
pub(crate) fn read_copy(
    session: &Session,
    key: Handle,
    algorithm: KeyAlgorithm,
) -> Result<Zeroizing<Vec<u8>>> {
    let mut temporary = TempObjects::new(session);
    read_value(session, temporary.add(copy(session, key, &checkable(algorithm, false, true))?), algorithm)
}

/// An extractable key with another template. A temporary key carries it, because the SMK unwraps only sensitive ones.
pub(crate) fn copy(session: &Session, key: Handle, template: &Template) -> Result<Handle> {
    let mut temporary = TempObjects::new(session);
    let wrapping = temporary.add(generate_object_key(session)?);
    session.unwrap(&session.rfc5649(), wrapping, &session.wrap(&session.rfc5649(), wrapping, key)?, template)
}

/// The type as which a key is imported only to be wrapped again, if its PKCS#8 has this length.
pub(crate) fn carrier(session: &Session, algorithm: KeyAlgorithm, bytes: usize) -> KeyAlgorithm {
    match (algorithm, u16::try_from(bytes)) {
        (KeyAlgorithm::Ec(_), Ok(bytes)) if session.device.dialect.read().has(Adaptation::EcAsSecret) => {
            KeyAlgorithm::GenericSecret { bytes }
        }
        _ => algorithm,
    }
}

/// A copy of an EC key that is wrapped in the standard form, if the key itself may not be.
pub(crate) fn standard_copy(
    session: &Session,
    pair: &GeneratedKey,
    is_embedded: bool,
) -> Result<Option<Handle>> {
    let Some(algorithm @ KeyAlgorithm::Ec(curve)) = pair.public.as_ref().map(PublicKey::algorithm) else {
        return Ok(None);
    };
    let template = checkable(algorithm, true, true).with_point(pair.public.as_ref());
    if is_embedded {
        // kryoptic 1.5.4 drops the leading zeros of a scalar that it generates. Its values are in this process anyway.
        let scalar = session.read(pair.key, A::VALUE).or_else(|_| read_copy(session, pair.key, algorithm))?;
        return (scalar.len() != curve.coordinate_bytes())
            .then(|| create(session, template, algorithm, &scalar))
            .transpose();
    }
    let lacks_point = session.device.dialect.read().has(Adaptation::NssDb);
    lacks_point.then(|| copy(session, pair.key, &template)).transpose()
}
