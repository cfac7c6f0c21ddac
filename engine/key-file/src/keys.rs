//! Checks keys, and gives them one form: named curves, uncompressed points, and all numbers of an RSA key.
//!
//! A private key whose parts contradict each other is refused, because a signature with it could reveal the key. So is
//! one that is stored with another key's public half, which would give it the wrong identity in the group.

use super::asn1::{self, Element};
use super::contents::{Content, KeyFile};
use super::problem::{Problem, Result, shown};
use const_oid::{ObjectIdentifier, db::rfc5912};
use der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use der::{Decode, Encode, Sequence, Tag, TagNumber, Tagged};
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::key_encoding::{PrivateKey, PublicKey, trim};
use keyraft_protocol::SecretBytes;
use keyraft_token::key_math;
use openssl::bn::{BigNum, BigNumContext};
use openssl::pkey::PKey;
use pkcs8::PrivateKeyInfoRef;
use spki::{AlgorithmIdentifierRef, SubjectPublicKeyInfoRef};
use zeroize::Zeroizing;

const WRONG_LENGTH: Problem = Problem::InvalidKey("its length or its encoding does not fit its type");
const WRONG_NUMBERS: Problem = Problem::InvalidKey("its RSA numbers do not belong together");
const NO_CURVE: Problem = Problem::InvalidKey("it does not name its curve");

/// RFC 5915. The type of the crate `sec1` has only named curves.
#[derive(Sequence)]
struct EcPrivateKey<'a> {
    version: u8,
    scalar: &'a OctetStringRef,
    #[asn1(context_specific = "0", optional = "true")]
    curve: Option<AnyRef<'a>>,
    #[asn1(context_specific = "1", optional = "true")]
    point: Option<BitStringRef<'a>>,
}

pub(super) fn unsupported(key_type: &str) -> Problem {
    Problem::KeyType(format!("a key of the type {}", shown(key_type)))
}

pub(super) fn multi_prime() -> Problem {
    Problem::KeyType("an RSA key with more than two primes".into())
}

pub(super) fn pkcs8(der: &[u8], file: &mut KeyFile) -> Result<Content> {
    let mut fields = Vec::<AnyRef<'_>>::from_der(der)?;
    // Before version 0.17, the library ring gave the public key an explicit tag.
    let tag = |constructed| Tag::ContextSpecific { constructed, number: TagNumber(1) };
    if let Some(public) = fields.last_mut().filter(|field| field.tag() == tag(true)) {
        *public = AnyRef::new(tag(false), AnyRef::from_der(public.value())?.value())?;
    }
    let der = &Zeroizing::new(fields.to_der()?);
    let info = PrivateKeyInfoRef::from_der(der)?;
    let (algorithm, inner) = (algorithm(info.algorithm, file)?, info.private_key.as_bytes());
    let key = match algorithm {
        KeyAlgorithm::Rsa { .. } => pkcs1(inner)?,
        KeyAlgorithm::Ec(_) => sec1(inner, Some(algorithm))?,
        _ => with_public_key(&PrivateKey::parse(der).ok_or(WRONG_LENGTH)?)?,
    };
    matching(key, info.public_key.map(|bits| public(algorithm, bits.raw_bytes())).transpose()?)
}

pub(super) fn pkcs1(der: &[u8]) -> Result<Content> {
    let fields = Element::parse(der).ok_or(WRONG_LENGTH)?.fields()?;
    if fields.last().is_some_and(|others| others.tag == asn1::SEQUENCE) {
        return Err(multi_prime());
    }
    match numbers::<9>(der)? {
        [[0], numbers @ ..] => rsa_private(numbers),
        _ => Err(Problem::InvalidKey("its version is unknown")),
    }
}

/// `outer` is the curve that PKCS#8 names.
pub(super) fn sec1(der: &[u8], outer: Option<KeyAlgorithm>) -> Result<Content> {
    let key = EcPrivateKey::from_der(der)?;
    let algorithm = key.curve.map(curve).transpose()?.or(outer).ok_or(NO_CURVE)?;
    if key.version != 1 || outer.is_some_and(|outer| outer != algorithm) {
        return Err(Problem::InvalidKey("it names two curves, or an unknown version"));
    }
    let public = key.point.map(|point| public(algorithm, point.raw_bytes())).transpose()?;
    matching(curve_private(algorithm, key.scalar.as_bytes())?, public)
}

pub(super) fn spki(der: &[u8], file: &mut KeyFile) -> Result<PublicKey> {
    let info = SubjectPublicKeyInfoRef::from_der(der)?;
    public(algorithm(info.algorithm, file)?, info.subject_public_key.as_bytes().ok_or(WRONG_LENGTH)?)
}

pub(super) fn pkcs1_public(der: &[u8]) -> Result<PublicKey> {
    let [modulus, exponent] = numbers(der)?;
    let key = rsa_public(modulus, exponent)?;
    // Nothing else tells the parameters of Diffie-Hellman from a key. One round of Fermat's test is enough for
    // that, and their generator is small.
    if exponent.len() == 1 {
        let (n, two, mut power) = (BigNum::from_slice(modulus)?, BigNum::from_u32(2)?, BigNum::new()?);
        power.mod_exp(&two, &n, &n, &mut *BigNumContext::new()?)?;
        if power == two {
            return Err(Problem::InvalidKey("its modulus is a prime, as in Diffie-Hellman parameters"));
        }
    }
    Ok(key)
}

fn numbers<const N: usize>(der: &[u8]) -> Result<[&[u8]; N]> {
    let numbers: [UintRef<'_>; N] = Vec::from_der(der)?.try_into().map_err(|_| WRONG_LENGTH)?;
    Ok(numbers.map(|number| number.as_bytes()))
}

/// The size of an RSA key is not known yet.
fn algorithm(identifier: AlgorithmIdentifierRef<'_>, file: &mut KeyFile) -> Result<KeyAlgorithm> {
    const RSA: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 0 };
    match identifier.oid {
        rfc5912::RSA_ENCRYPTION => Ok(RSA),
        rfc5912::ID_RSASSA_PSS => {
            file.skip("the restriction of a key to RSA-PSS. It becomes an ordinary RSA key").map(|()| RSA)
        }
        rfc5912::ID_EC_PUBLIC_KEY => curve(identifier.parameters.filter(|it| !it.is_null()).ok_or(NO_CURVE)?),
        oid => KeyAlgorithm::of_identifier(&AlgorithmIdentifierRef { oid, parameters: None })
            .ok_or_else(|| unsupported(&asn1::name(oid))),
    }
}

/// A Weierstrass curve by its OID or its explicit parameters.
fn curve(parameters: AnyRef<'_>) -> Result<KeyAlgorithm> {
    if let Ok(oid) = parameters.decode_as() {
        let curve = named_curve(&asn1::name(oid))?;
        return matches!(curve, KeyAlgorithm::Ec(_)).then_some(curve).ok_or(WRONG_LENGTH);
    }
    let curve = key_math::curve_of_parameters(&parameters.to_der()?).map(KeyAlgorithm::Ec);
    curve.ok_or_else(|| Problem::KeyType("a key with the explicit parameters of an unknown curve".into()))
}

/// Any curve by OpenSSL's name.
pub(super) fn named_curve(name: &str) -> Result<KeyAlgorithm> {
    let oid = |algorithm: KeyAlgorithm| ObjectIdentifier::from_der(&algorithm.ec_params()?).ok();
    KeyAlgorithm::supported()
        .find(|algorithm| oid(*algorithm).is_some_and(|oid| asn1::name(oid).eq_ignore_ascii_case(name)))
        .ok_or_else(|| Problem::KeyType(format!("a key on the curve {}", shown(name))))
}

/// A public key from the bytes that a SubjectPublicKeyInfo has for it.
pub(super) fn public(algorithm: KeyAlgorithm, key: &[u8]) -> Result<PublicKey> {
    match algorithm {
        KeyAlgorithm::Rsa { .. } => pkcs1_public(key),
        KeyAlgorithm::Ec(curve) => {
            key_math::point_on(curve, key).ok_or(Problem::InvalidKey("its point is not on its curve"))
        }
        _ if algorithm.is_post_quantum() => PublicKey::from_value(algorithm, key).ok_or(WRONG_LENGTH),
        _ => PublicKey::from_point(algorithm, key).ok_or(WRONG_LENGTH),
    }
}

/// The same from the coordinates of a point.
pub(super) fn point(curve: Curve, x: &[u8], y: &[u8]) -> Result<PublicKey> {
    const UNCOMPRESSED: &[u8] = &[4];
    let [x, y] = [x, y].map(|coordinate| padded(coordinate, curve.coordinate_bytes()));
    public(KeyAlgorithm::Ec(curve), &[UNCOMPRESSED, &x?, &y?].concat())
}

/// The bytes of a decimal integer.
pub(super) fn decimal(digits: &str) -> Result<Zeroizing<Vec<u8>>> {
    /// Enough for the largest RSA key. The conversion takes quadratic time.
    const DIGITS_MAX: usize = 2500;
    if digits.len() > DIGITS_MAX || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return Err(Problem::InvalidKey(
            "one of its numbers is not exact, as after a tool for JSON has rounded it",
        ));
    }
    let mut number = BigNum::from_dec_str(digits)?;
    let bytes = number.to_vec().into();
    number.clear();
    Ok(bytes)
}

pub(super) fn rsa_public(modulus: &[u8], exponent: &[u8]) -> Result<PublicKey> {
    let (n, e) = (BigNum::from_slice(modulus)?, BigNum::from_slice(exponent)?);
    let bits = n.num_bits().unsigned_abs();
    KeyAlgorithm::of_rsa(bits.into())
        .ok_or_else(|| Problem::KeyType(format!("an RSA key of {bits} bits")))?;
    let is_valid = n.is_odd() && e.is_odd() && e.num_bits() > 1 && e < n;
    let key = PublicKey::from_numbers(modulus, exponent).filter(|_| is_valid);
    key.ok_or(Problem::InvalidKey("its modulus or its exponent cannot be that of an RSA key"))
}

/// An RSA key from its numbers in the order of PKCS#1. After the first three, missing ones are empty or zero.
pub(super) fn rsa_private(numbers: [&[u8]; 8]) -> Result<Content> {
    let given @ [n, e, d, p, q, ..] = numbers.map(trim);
    rsa_public(n, e)?;
    if given.iter().any(|number| number.len() > n.len()) {
        return Err(WRONG_NUMBERS);
    }
    if p.is_empty() || q.is_empty() {
        return with_public_key(&key_math::complete_rsa(n, e, d).ok_or(WRONG_NUMBERS)?);
    }
    let key = key_math::rsa_from_primes([n, e, d, p, q]).ok_or(WRONG_NUMBERS)?;
    if given.iter().zip(&key.values).any(|(given, value)| !given.is_empty() && **given != value[..]) {
        return Err(WRONG_NUMBERS);
    }
    with_public_key(&key)
}

/// A private key on any curve.
pub(super) fn curve_private(algorithm: KeyAlgorithm, secret: &[u8]) -> Result<Content> {
    let value = match algorithm {
        KeyAlgorithm::Ec(curve) => padded(secret, curve.coordinate_bytes())?,
        _ => secret.to_vec().into(),
    };
    with_public_key(&PrivateKey { algorithm, values: vec![value] })
}

/// Some programs drop the leading zeros of a number, and some add one.
pub(super) fn padded(number: &[u8], length: usize) -> Result<Zeroizing<Vec<u8>>> {
    let zeros = vec![0; length.checked_sub(trim(number).len()).ok_or(WRONG_LENGTH)?];
    Ok([&zeros, trim(number)].concat().into())
}

pub(super) fn with_public_key(key: &PrivateKey) -> Result<Content> {
    let (algorithm, pkcs8) = (key.algorithm, key.pkcs8().ok_or(WRONG_LENGTH)?);
    let public = if !algorithm.is_post_quantum() {
        Some(key_math::public_of(&pkcs8).ok_or(Problem::InvalidKey("its private value is out of range"))?)
    } else if keyraft_token::HAS_POST_QUANTUM {
        PublicKey::parse(&PKey::private_key_from_pkcs8(&pkcs8)?.public_key_to_der()?)
    } else {
        None
    };
    Ok(Content::PrivateKey { pkcs8: SecretBytes(pkcs8), algorithm, public })
}

/// Refuses a private key that is stored with the public key of another.
pub(super) fn matching(key: Content, stored: Option<PublicKey>) -> Result<Content> {
    match (&key, stored) {
        (Content::PrivateKey { public: Some(public), .. }, Some(stored)) if *public != stored => {
            Err(Problem::InvalidKey("its public key does not belong to its private key"))
        }
        _ => Ok(key),
    }
}

/// A secret key. `key_type` is its CKK_ constant, if the file names one.
pub(super) fn secret(key_type: Option<u64>, value: &[u8]) -> Result<Content> {
    let algorithm = key_type.map(|it| KeyAlgorithm::of_secret(it, value.len() as u64).ok_or(WRONG_LENGTH));
    Ok(Content::Secret { value: SecretBytes(value.to_vec().into()), algorithm: algorithm.transpose()? })
}
