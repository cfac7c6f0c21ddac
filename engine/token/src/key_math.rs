//! Computations with classical key pairs outside of a token. They use OpenSSL, because aws-lc
//! lacks the brainpool curves, Ed448, X448 and large RSA exponents.
//!
//! Imported numbers are untrusted. Their sizes are checked before any arithmetic, so that an input cannot occupy a
//! thread, and numbers that contradict each other are refused, because an RSA signature with one wrong half reveals the
//! key. Private numbers are held in OpenSSL's secure numbers, which are wiped. The factoring is not constant-time: it
//! runs once, on a key that its sender already has.

use crate::TokenError;
use crate::error::Fault;
use cryptoki_sys::CKR_DEVICE_ERROR;
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::key_encoding::{PrivateKey, PublicKey, bit_length, trim};
use openssl::asn1::Asn1Object;
use openssl::bn::{BigNum, BigNumContext, BigNumRef};
use openssl::ec::{EcGroup, EcKey, EcPoint, EcPointRef, PointConversionForm};
use openssl::ecdsa::EcdsaSig;
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey};
use openssl::pkey_ctx::PkeyCtx;
use openssl::sign::Verifier;
use spki::der::{Decode, asn1::AnyRef};
use zeroize::Zeroizing;

/// Tells the embedded token's OpenSSL not to read its configuration file, which could load other libraries into this
/// process. Call it before any use of the `openssl` crate.
pub fn init() {
    // If it fails, so does every later call. The system's OpenSSL keeps its configuration, because the program and the
    // token's library share it.
    #[cfg(feature = "embedded")]
    crate::device::ffi::init_openssl();
}

/// A number that is wiped when dropped.
fn compute(
    operation: impl FnOnce(&mut BigNum, &mut BigNumContext) -> Result<(), ErrorStack>,
) -> Option<BigNum> {
    init();
    let mut result = BigNum::new_secure().ok()?;
    operation(&mut result, &mut BigNumContext::new_secure().ok()?).ok()?;
    result.set_const_time();
    Some(result)
}

fn number(bytes: &[u8]) -> Option<BigNum> {
    compute(|result, _| result.copy_from_slice(bytes))
}

fn predecessor(value: &BigNumRef) -> Option<BigNum> {
    let one = number(&[1])?;
    compute(|result, _| result.checked_sub(value, &one))
}

/// A new RSA or SLH-DSA key for the embedded token, in PKCS#8.
pub(super) fn generate(
    algorithm: KeyAlgorithm,
    exponent: Option<&[u8]>,
) -> crate::Result<Zeroizing<Vec<u8>>> {
    init();
    let generate = || {
        let key = match (algorithm, algorithm.parameter_set()) {
            (KeyAlgorithm::Rsa { bits }, _) => {
                let exponent = BigNum::from_slice(exponent.unwrap_or(&[1, 0, 1]))?;
                let mut context = PkeyCtx::new_id(Id::RSA)?;
                context.keygen_init()?;
                context.set_rsa_keygen_bits(bits.into())?;
                context.set_rsa_keygen_pubexp(&exponent)?;
                context.keygen()?
            }
            (_, set) => {
                let oid = Asn1Object::from_str(&set.map(|set| set.oid.to_string()).unwrap_or_default())?;
                let mut context = PkeyCtx::new_id(Id::from_raw(oid.nid().as_raw()))?;
                context.keygen_init()?;
                context.keygen()?
            }
        };
        key.private_key_to_pkcs8().map(Zeroizing::new)
    };
    let pkcs8 = generate().map_err(|_| Fault { call: "C_GenerateKeyPair", code: CKR_DEVICE_ERROR })?;
    let is_exact = PrivateKey::parse(&pkcs8).is_some_and(|key| key.algorithm == algorithm);
    if is_exact { Ok(pkcs8) } else { Err(TokenError::inexact_size(algorithm)) }
}

/// The RSA key with this modulus, public exponent and private exponent. None unless they form a key with two primes
/// and a supported size.
pub fn complete_rsa(n: &[u8], e: &[u8], d: &[u8]) -> Option<PrivateKey> {
    KeyAlgorithm::of_rsa(bit_length(n))?;
    if bit_length(e).max(bit_length(d)) > bit_length(n) {
        return None;
    }
    let (n, e, d) = (number(n)?, number(e)?, number(d)?);
    let (p, q) = factor(&n, &e, &d)?;
    rsa_key([&n, &e, &d, &p, &q])
}

/// The RSA key with this modulus, these exponents and these primes. None if they contradict each other.
pub fn rsa_from_primes([n, e, d, p, q]: [&[u8]; 5]) -> Option<PrivateKey> {
    KeyAlgorithm::of_rsa([n, e, d, p, q].map(bit_length).into_iter().max()?)?;
    rsa_key([&number(n)?, &number(e)?, &number(d)?, &number(p)?, &number(q)?])
}

/// The private exponent for this public exponent and these primes. None if there is none, or the size is not supported.
pub fn rsa_private_exponent(e: &[u8], p: &[u8], q: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    KeyAlgorithm::of_rsa(bit_length(e).max(bit_length(p) + bit_length(q)))?;
    let (e, p, q) = (number(e)?, predecessor(&*number(p)?)?, predecessor(&*number(q)?)?);
    let (product, divisor) =
        (compute(|r, cx| r.checked_mul(&p, &q, cx))?, compute(|r, cx| r.gcd(&p, &q, cx))?);
    let order = compute(|r, cx| r.checked_div(&product, &divisor, cx))?;
    Some(Zeroizing::new(compute(|r, cx| r.mod_inverse(&e, &order, cx))?.to_vec()))
}

/// What an RSA signature encodes, in this number of bytes (RFC 8017, 8.1.2). None if a length does not fit, and for
/// exponents beyond FIPS 186-5, which would take long.
pub fn rsa_encoded_message(public: &PublicKey, signature: &[u8], bytes: usize) -> Option<Vec<u8>> {
    let [n, e] = public.rsa_numbers().filter(|[n, e]| n.len() == signature.len() && bit_length(e) <= 256)?;
    let (n, e, s) = (number(n)?, number(e)?, number(signature)?);
    compute(|r, cx| r.mod_exp(&s, &e, &n, cx))?.to_vec_padded(bytes.try_into().ok()?).ok()
}

/// The primes of a modulus, by SP 800-56B Rev. 2, C.2. It needs no exponentiation, so wrong input costs no time. It
/// holds for public exponents below 2^256, as FIPS 186-5 requires, and far beyond.
fn factor(n: &BigNumRef, e: &BigNumRef, d: &BigNumRef) -> Option<(BigNum, BigNum)> {
    let product = |a: &BigNumRef, b: &BigNumRef| compute(|r, cx| r.checked_mul(a, b, cx));
    let quotient = |a: &BigNumRef, b: &BigNumRef| compute(|r, cx| r.checked_div(a, b, cx));
    let difference = |a: &BigNumRef, b: &BigNumRef| compute(|r, _| r.checked_sub(a, b));
    let mean = |a: &BigNumRef, b: &BigNumRef| {
        compute(|r, _| r.checked_add(a, b).and_then(|()| r.div_word(2).map(drop)))
    };
    let (k, below_n, one) = (predecessor(&*product(d, e)?)?, predecessor(n)?, number(&[1])?);
    // This is a small multiple of (p - 1)(q - 1), which is just below n.
    let multiple = product(&k, &*compute(|r, cx| r.gcd(&below_n, &k, cx))?)?;
    let mut times = quotient(&multiple, n)?;
    times.add_word(1).ok()?;
    let totient = quotient(&multiple, &times)?;
    let middle = mean(&*difference(n, &totient)?, &one)?;
    // The primes are middle ± root, where root² = middle² - n. Newton's method finds it from above.
    let square = difference(&*product(&middle, &middle)?, n).filter(|square| !square.is_negative())?;
    let mut root = compute(|r, _| r.set_bit(square.num_bits() / 2 + 1))?;
    while let Some(next) = mean(&root, &*quotient(&square, &root)?).filter(|next| *next < root) {
        root = next;
    }
    Some((compute(|r, _| r.checked_add(&middle, &root))?, difference(&middle, &root)?))
}

/// Adds the numbers for the Chinese remainder theorem. None if the given ones contradict each other.
fn rsa_key([n, e, d, p, q]: [&BigNum; 5]) -> Option<PrivateKey> {
    let one = number(&[1])?;
    let exponent = |prime: &BigNum| {
        let order = predecessor(prime)?;
        let reduced = compute(|r, cx| r.nnmod(d, &order, cx))?;
        (compute(|r, cx| r.mod_mul(&reduced, e, &order, cx))? == one).then_some(reduced)
    };
    if *e == one || compute(|r, cx| r.checked_mul(p, q, cx))? != *n {
        return None;
    }
    let (dp, dq, coefficient) = (exponent(p)?, exponent(q)?, compute(|r, cx| r.mod_inverse(q, p, cx))?);
    let values = [n, e, d, p, q, &dp, &dq, &coefficient].map(|value| Zeroizing::new(value.to_vec()));
    Some(PrivateKey { algorithm: KeyAlgorithm::of_rsa(bit_length(&values[0]))?, values: values.into() })
}

/// The public key of a private key in PKCS#8. None if its parts contradict each other, and for post-quantum keys.
pub fn public_of(pkcs8: &[u8]) -> Option<PublicKey> {
    init();
    let key = PrivateKey::parse(pkcs8)?;
    match (key.algorithm, &key.values[..]) {
        (KeyAlgorithm::Rsa { .. }, [n, e, d, p, q, ..]) => {
            let whole = rsa_from_primes([n, e, d, p, q].map(|value| value.as_slice()))?;
            PublicKey::from_numbers(n, e).filter(|_| whole.values == key.values)
        }
        (KeyAlgorithm::Ec(curve), _) => {
            let pair = PKey::private_key_from_pkcs8(pkcs8).and_then(|pair| pair.ec_key()).ok()?;
            pair.check_key().ok()?;
            encode_point(curve, pair.public_key())
        }
        (algorithm, [value]) => {
            let pair = PKey::private_key_from_raw_bytes(value, rfc8410_id(algorithm)?).ok()?;
            PublicKey::from_point(algorithm, &pair.raw_public_key().ok()?)
        }
        _ => None,
    }
}

fn rfc8410_id(algorithm: KeyAlgorithm) -> Option<Id> {
    match algorithm {
        KeyAlgorithm::Ed25519 => Some(Id::ED25519),
        KeyAlgorithm::Ed448 => Some(Id::ED448),
        KeyAlgorithm::X25519 => Some(Id::X25519),
        KeyAlgorithm::X448 => Some(Id::X448),
        _ => None,
    }
}

fn group(curve: Curve) -> Option<EcGroup> {
    init();
    let name = match curve {
        Curve::P256 => Nid::X9_62_PRIME256V1,
        Curve::P384 => Nid::SECP384R1,
        Curve::P521 => Nid::SECP521R1,
        Curve::Secp256k1 => Nid::SECP256K1,
        Curve::BrainpoolP256r1 => Nid::BRAINPOOL_P256R1,
        Curve::BrainpoolP384r1 => Nid::BRAINPOOL_P384R1,
        Curve::BrainpoolP512r1 => Nid::BRAINPOOL_P512R1,
    };
    EcGroup::from_curve_name(name).ok()
}

fn encode_point(curve: Curve, point: &EcPointRef) -> Option<PublicKey> {
    let (group, mut cx) = (group(curve)?, BigNumContext::new().ok()?);
    let bytes = point.to_bytes(&group, PointConversionForm::UNCOMPRESSED, &mut cx).ok()?;
    PublicKey::from_point(KeyAlgorithm::Ec(curve), &bytes)
}

fn decode_point(group: &EcGroup, point: &[u8]) -> Option<EcPoint> {
    EcPoint::from_bytes(group, point, &mut *BigNumContext::new().ok()?).ok()
}

/// The public key at a point, which may be compressed. None if it is not on the curve.
pub fn point_on(curve: Curve, point: &[u8]) -> Option<PublicKey> {
    encode_point(curve, &*decode_point(&group(curve)?, point)?)
}

/// The generator of a curve for ECDH. A private key that agrees with it shows its own public key.
pub(super) fn base_point(algorithm: KeyAlgorithm) -> Option<PublicKey> {
    match algorithm {
        KeyAlgorithm::Ec(curve) => encode_point(curve, group(curve)?.generator_opt()?),
        KeyAlgorithm::X25519 => PublicKey::from_point(algorithm, &[&[9][..], &[0; 31]].concat()),
        KeyAlgorithm::X448 => PublicKey::from_point(algorithm, &[&[5][..], &[0; 55]].concat()),
        _ => None,
    }
}

/// The curve that has exactly these explicit parameters (SpecifiedECDomain of SEC 1, in DER).
pub fn curve_of_parameters(der: &[u8]) -> Option<Curve> {
    let parts = Vec::<AnyRef<'_>>::from_der(der).ok()?;
    let [_version, field, equation, base, order, optional @ ..] = &parts[..] else { return None };
    let (field, equation): (Vec<AnyRef<'_>>, Vec<AnyRef<'_>>) =
        (field.decode_as().ok()?, equation.decode_as().ok()?);
    let given = [field.get(1)?, equation.first()?, equation.get(1)?, order].map(|part| trim(part.value()));
    let matches = |curve| {
        let (group, mut a, mut b) = (group(curve)?, number(&[])?, number(&[])?);
        let prime = compute(|prime, cx| group.components_gfp(prime, &mut a, &mut b, cx))?;
        let known = [prime, a, b, compute(|order, cx| group.order(order, cx))?].map(|value| value.to_vec());
        Some(known == given && point_on(curve, base.value())? == base_point(KeyAlgorithm::Ec(curve))?)
    };
    let has_prime_order = optional.first().is_none_or(|cofactor| cofactor.value() == [1]);
    Curve::ALL.into_iter().find(|curve| has_prime_order && matches(*curve) == Some(true))
}

/// True if this is the key's signature of `data` by CKM_RSA_PKCS, CKM_ECDSA or CKM_EDDSA.
pub(super) fn is_signature(public: &PublicKey, data: &[u8], signature: &[u8]) -> bool {
    init();
    let number = |bytes| BigNum::from_slice(bytes).ok();
    let verify = || match public.algorithm() {
        KeyAlgorithm::Rsa { .. } => {
            // OpenSSL's own function refuses long exponents for large keys, which tokens sign with.
            let [modulus, exponent] = public.rsa_numbers()?;
            let (n, e, s) = (number(modulus)?, number(exponent)?, number(signature)?);
            let padding = vec![0xFF; modulus.len().checked_sub(data.len() + 3)?];
            let signed = compute(|r, cx| r.mod_exp(&s, &e, &n, cx))?.to_vec();
            Some(signature.len() == modulus.len() && signed == [&[1], &padding[..], &[0], data].concat())
        }
        KeyAlgorithm::Ec(curve) => {
            let (group, (r, s)) = (group(curve)?, signature.split_at_checked(curve.coordinate_bytes())?);
            let key = EcKey::from_public_key(&group, &*decode_point(&group, public.key())?).ok()?;
            let numbers = EcdsaSig::from_private_components(number(r)?, number(s)?).ok()?;
            Some(r.len() == s.len() && numbers.verify(data, &key).ok()?)
        }
        algorithm => {
            let key = PKey::public_key_from_raw_bytes(public.key(), rfc8410_id(algorithm)?).ok()?;
            Verifier::new_without_digest(&key).ok()?.verify_oneshot(signature, data).ok()
        }
    };
    verify() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::known_answers::{RSA, fixed_value};

    #[test]
    fn rsa_key_is_refused_if_any_number_is_changed() {
        let original = || PrivateKey::parse(fixed_value(RSA)).unwrap();
        let completed = |key: &PrivateKey| complete_rsa(&key.values[0], &key.values[1], &key.values[2]);
        assert!(completed(&original()).unwrap().values[3..5].contains(&original().values[3]));
        for changed in 0..8 {
            let mut key = original();
            *key.values[changed].last_mut().unwrap() ^= 2;
            assert_eq!(public_of(&key.pkcs8().unwrap()), None, "{changed}");
            assert_eq!(completed(&key).is_none(), changed < 3, "{changed}");
        }
        for (e, d) in [(0, 0), (1, 1), (3, 0), (3, 1)] {
            assert!(complete_rsa(&original().values[0], &[e], &[d]).is_none());
        }
    }
}
