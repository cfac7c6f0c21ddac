//! Creates keys as session objects, and wraps them. Used for new keys and for the capability probe.

use super::backend::{Handle, Session};
use super::key_check;
use super::public_key::read_public;
use super::temp_objects::TempObjects;
use super::template::{self, Template};
use super::{Result, TokenError};
use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, Curve, KeyAlgorithm, Mechanism, ObjectClass,
};
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use zeroize::Zeroizing;

/// A temporary session key: its handle, and for key pairs its public attributes.
pub(super) struct GeneratedKey {
    pub key: Handle,
    pub public: Option<PublicKey>,
}

/// True if the temporary key needs a usage, because it was requested or because the check uses it.
fn is_needed(algorithm: KeyAlgorithm, requested: &Attributes, usage: A) -> bool {
    usage == key_check::usage(algorithm) || requested.get(&usage) == Some(&V::Bool(true))
}

/// Generates a key or key pair as temporary session objects that are extractable.
pub(super) fn generate(
    session: &Session,
    temporary: &mut TempObjects<'_>,
    algorithm: KeyAlgorithm,
    sensitive: bool,
) -> Result<GeneratedKey> {
    generate_as(session, temporary, algorithm, (sensitive, true))
}

/// A private key that can only sign, as a permanent session object, and its public key.
pub(super) fn generate_signer(session: &Session, algorithm: KeyAlgorithm) -> Result<(Handle, PublicKey)> {
    let mut temporary = TempObjects::new(session);
    let generated = generate_as(session, &mut temporary, algorithm, (true, false))?;
    let public = generated.public.ok_or(TokenError::BadInput("a signer is a pair"))?;
    temporary.release(generated.key);
    Ok((generated.key, public))
}

fn generate_as(
    session: &Session,
    temporary: &mut TempObjects<'_>,
    algorithm: KeyAlgorithm,
    (sensitive, extractable): (bool, bool),
) -> Result<GeneratedKey> {
    let class = algorithm.resident_class();
    let mechanism = Mechanism::plain(algorithm.generator());
    let base = template::key(algorithm, false, sensitive, extractable)
        .usages(class, |usage| is_needed(algorithm, &Attributes::new(), usage));
    if !algorithm.is_pair() {
        let key = session.generate(&mechanism, &base.extend(algorithm.size_attributes()))?;
        return Ok(GeneratedKey { key: temporary.add(key), public: None });
    }
    let public = template::object(ObjectClass::PublicKey, algorithm.key_type(), false)
        .flag(if key_check::usage(algorithm) == A::DECAPSULATE { A::ENCAPSULATE } else { A::VERIFY }, true)
        .extend(algorithm.size_attributes());
    let (public, key) = session.generate_pair(&mechanism, &public, &base)?;
    temporary.add(public);
    temporary.add(key);
    let public = read_public(session, public, algorithm)?;
    Ok(GeneratedKey { key, public: Some(public) })
}

/// Wraps a session key, unwraps it again as the members will, and checks with an operation that the result is
/// the same key.
pub(super) fn wrap_and_verify(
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
pub(super) fn recreate_and_verify(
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
    let copy = temporary.add(session.create(&with_value(template, algorithm, value)?)?);
    let flags = (session.read_flag(copy, A::SENSITIVE), session.read_flag(copy, A::EXTRACTABLE));
    if flags != (Some(is_verifiable), Some(!is_verifiable)) {
        return Err(TokenError::ProtectionNotEnforced);
    }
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
pub(super) fn from_value(
    session: &Session,
    temporary: &mut TempObjects<'_>,
    algorithm: KeyAlgorithm,
    value: &[u8],
    sensitive: bool,
) -> Result<GeneratedKey> {
    let is_classical_pair = algorithm.is_pair() && !algorithm.is_post_quantum();
    let mut public = if is_classical_pair { Some(public_of(algorithm, value)?) } else { None };
    let class = algorithm.resident_class();
    let base = template::key(algorithm, false, sensitive, true)
        .usages(class, |usage| is_needed(algorithm, &Attributes::new(), usage));
    let key = temporary.add(session.create(&with_value(base, algorithm, value)?)?);
    if algorithm.is_post_quantum() {
        // The token expands the seed anyway, so it also computes the public key.
        public = Some(read_public(session, key, algorithm)?);
    }
    Ok(GeneratedKey { key, public })
}

/// A value in the shortest form that [`with_value`] accepts.
pub(super) fn bare_value(algorithm: KeyAlgorithm, value: &[u8]) -> Zeroizing<Vec<u8>> {
    let bare = match algorithm {
        KeyAlgorithm::Ec(_) | KeyAlgorithm::Ed25519 => {
            PrivateKey::parse(value).and_then(|mut key| key.values.pop())
        }
        KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) => {
            PrivateKey::parse(value).and_then(|key| key.seed_only().pkcs8())
        }
        KeyAlgorithm::Aes { .. }
        | KeyAlgorithm::GenericSecret { .. }
        | KeyAlgorithm::Rsa { .. }
        | KeyAlgorithm::SlhDsa(_) => None,
    };
    bare.unwrap_or_else(|| Zeroizing::new(value.to_vec()))
}

/// Adds the attributes that contain a key's value.
pub(super) fn with_value(template: Template, algorithm: KeyAlgorithm, value: &[u8]) -> Result<Template> {
    let bare_fits = match algorithm {
        KeyAlgorithm::Aes { bits } => value.len() == usize::from(bits / 8),
        KeyAlgorithm::GenericSecret { bytes } => value.len() == usize::from(bytes),
        KeyAlgorithm::Rsa { .. }
        | KeyAlgorithm::MlDsa(_)
        | KeyAlgorithm::MlKem(_)
        | KeyAlgorithm::SlhDsa(_) => false,
        KeyAlgorithm::Ec(curve) => value.len() <= curve.coordinate_bytes(),
        KeyAlgorithm::Ed25519 => value.len() == 32,
    };
    let template = template.extend(algorithm.parameters_attribute());
    match PrivateKey::parse(value).filter(|_| algorithm.is_pair()) {
        Some(key) if key.algorithm == algorithm => {
            Ok(key.attributes().fold(template, |template, (part, value)| template.bytes(part, value)))
        }
        None if bare_fits => Ok(template.bytes(A::VALUE, value)),
        _ => Err(TokenError::BadInput("the value is not a key of this type")),
    }
}

/// The public key of an RSA, EC or Ed25519 key in PKCS#8.
fn public_of(algorithm: KeyAlgorithm, value: &[u8]) -> Result<PublicKey> {
    const INVALID: TokenError = TokenError::BadInput("the value is no PKCS#8 private key of this type");
    let spki = match algorithm {
        // The library does not read weak keys. The signature check with the token verifies them as well.
        KeyAlgorithm::Rsa { .. } if algorithm.is_weak() => {
            let key = PrivateKey::parse(value).filter(|key| key.algorithm == algorithm).ok_or(INVALID)?;
            return PublicKey::from_numbers(&key.values[0], &key.values[1]).ok_or(INVALID);
        }
        KeyAlgorithm::Rsa { .. } => {
            RsaKeyPair::from_pkcs8(value).ok().and_then(|pair| pair.public_key().as_der().ok())
        }
        KeyAlgorithm::Ec(curve) => {
            let scheme = match curve {
                Curve::P256 => &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
                Curve::P384 => &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
                Curve::P521 => &signature::ECDSA_P521_SHA512_FIXED_SIGNING,
            };
            EcdsaKeyPair::from_pkcs8(scheme, value).ok().and_then(|pair| pair.public_key().as_der().ok())
        }
        KeyAlgorithm::Ed25519 => Ed25519KeyPair::from_pkcs8_maybe_unchecked(value)
            .ok()
            .and_then(|pair| pair.public_key().as_der().ok()),
        _ => None,
    };
    let spki: PublicKeyX509Der<'_> = spki.ok_or(INVALID)?;
    PublicKey::parse(spki.as_ref()).filter(|key| key.algorithm() == algorithm).ok_or(INVALID)
}

/// The value of a readable session key, in the form that [`with_value`] expects.
pub(super) fn read_value(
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
