//! Checks keys, and gives them one form: named curves, uncompressed points, and all numbers of an RSA key.

use super::asn1::{self, Element};
use super::contents::{Content, KeyFile};
use super::problem::{Problem, Result, shown};
use const_oid::{ObjectIdentifier, db::rfc5912};
use der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use der::{Decode, Encode, Sequence};
use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::key_encoding::{PrivateKey, PublicKey, trim};
use keyraft_protocol::SecretBytes;
use openssl::bn::{BigNum, BigNumContext};
use openssl::ec::{EcGroup, EcKey, EcPoint, PointConversionForm};
use openssl::nid::Nid;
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

pub(super) fn unsupported_curve(name: &str) -> Problem {
    Problem::KeyType(format!("a key on the curve {}", shown(name)))
}

pub(super) fn multi_prime() -> Problem {
    Problem::KeyType("an RSA key with more than two primes".into())
}

pub(super) fn pkcs8(der: &[u8], file: &mut KeyFile) -> Result<Content> {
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

fn curve(parameters: AnyRef<'_>) -> Result<KeyAlgorithm> {
    if let Ok(oid) = parameters.decode_as() {
        return named_curve(&asn1::name(oid));
    }
    // OpenSSL names a curve if its field, coefficients, generator, order and cofactor are all those of a known one.
    // It decodes them only as a part of a key.
    let key =
        EcPrivateKey { version: 1, scalar: OctetStringRef::new(&[1])?, curve: Some(parameters), point: None };
    let nid = EcKey::private_key_from_der(&key.to_der()?).ok().and_then(|key| key.group().curve_name());
    let unknown = || Problem::KeyType("a key with the explicit parameters of an unknown curve".into());
    named_curve(nid.ok_or_else(unknown)?.short_name()?).map_err(|_| unknown())
}

/// A Weierstrass curve by OpenSSL's name.
pub(super) fn named_curve(name: &str) -> Result<KeyAlgorithm> {
    any_curve(name).filter(|it| matches!(it, KeyAlgorithm::Ec(_))).ok_or_else(|| unsupported_curve(name))
}

/// Any curve by OpenSSL's name.
pub(super) fn any_curve(name: &str) -> Option<KeyAlgorithm> {
    let has_name = |nid: Nid| nid.short_name().is_ok_and(|known| known.eq_ignore_ascii_case(name));
    KeyAlgorithm::supported().find(|algorithm| curve_nid(*algorithm).is_some_and(has_name))
}

fn curve_nid(algorithm: KeyAlgorithm) -> Option<Nid> {
    ObjectIdentifier::from_der(&algorithm.ec_params()?).ok().map(asn1::nid)
}

/// A public key from the bytes that a SubjectPublicKeyInfo has for it.
pub(super) fn public(algorithm: KeyAlgorithm, key: &[u8]) -> Result<PublicKey> {
    let key = match algorithm {
        KeyAlgorithm::Rsa { .. } => return pkcs1_public(key),
        KeyAlgorithm::Ec(_) => {
            let group = EcGroup::from_curve_name(curve_nid(algorithm).ok_or(NO_CURVE)?)?;
            let mut context = BigNumContext::new()?;
            let point = EcPoint::from_bytes(&group, key, &mut context)
                .map_err(|_| Problem::InvalidKey("its point is not on its curve"))?;
            PublicKey::from_point(
                algorithm,
                &point.to_bytes(&group, PointConversionForm::UNCOMPRESSED, &mut context)?,
            )
        }
        _ if algorithm.is_post_quantum() => PublicKey::from_value(algorithm, key),
        _ => PublicKey::from_point(algorithm, key),
    };
    key.ok_or(WRONG_LENGTH)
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
    let algorithm = rsa_public(n, e)?.algorithm();
    if given.iter().any(|number| number.len() > n.len()) {
        return Err(WRONG_NUMBERS);
    }
    if p.is_empty() || q.is_empty() {
        return Err(Problem::InvalidKey("it has no primes"));
    }
    let values = rsa_values([e, d, p, q]).map_err(|_| WRONG_NUMBERS)?;
    if given.iter().zip(&values).any(|(given, value)| !given.is_empty() && **given != value[..]) {
        return Err(WRONG_NUMBERS);
    }
    with_public_key(&PrivateKey { algorithm, values })
}

/// Computes the other numbers from the exponents and the primes. Secure numbers are wiped when they are dropped.
fn rsa_values(numbers: [&[u8]; 4]) -> Result<Vec<Zeroizing<Vec<u8>>>> {
    let new = BigNum::new_secure;
    let [e, d, p, q] = numbers.map(|bytes| new().and_then(|mut it| it.copy_from_slice(bytes).map(|()| it)));
    let (e, d, p, q) = (e?, d?, p?, q?);
    let (mut n, mut dp, mut dq, mut coefficient) = (new()?, new()?, new()?, new()?);
    let (mut context, one) = (BigNumContext::new_secure()?, BigNum::from_u32(1)?);
    n.checked_mul(&p, &q, &mut context)?;
    coefficient.mod_inverse(&q, &p, &mut context)?;
    for (prime, exponent) in [(&p, &mut dp), (&q, &mut dq)] {
        let (mut order, mut product) = (new()?, new()?);
        order.checked_sub(prime, &one)?;
        exponent.nnmod(&d, &order, &mut context)?;
        product.mod_mul(exponent, &e, &order, &mut context)?;
        if product != one {
            return Err(WRONG_NUMBERS);
        }
    }
    Ok([n, e, d, p, q, dp, dq, coefficient].map(|number| number.to_vec().into()).into())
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

fn with_public_key(key: &PrivateKey) -> Result<Content> {
    let (algorithm, pkcs8) = (key.algorithm, key.pkcs8().ok_or(WRONG_LENGTH)?);
    let mut public = None;
    if cfg!(feature = "post-quantum") || !algorithm.is_post_quantum() {
        let pair = PKey::private_key_from_pkcs8(&pkcs8)?;
        if matches!(algorithm, KeyAlgorithm::Ec(_)) {
            pair.ec_key()?.check_key()?;
        }
        public = Some(PublicKey::parse(&pair.public_key_to_der()?).ok_or(WRONG_LENGTH)?);
    }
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
