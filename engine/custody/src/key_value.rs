//! Converts a key's value from its PKCS#11 attributes into the encoded form for tokens and envelopes.
//!
//! These are keys that an application sends in clear. Their parts must belong together: a token that signs with one
//! wrong RSA number reveals the key, and a point off its curve attacks the key that it is used with. Encoded values are
//! wiped when they are dropped, and errors name the attribute, never its value.

use cryptoki_sys::{
    CKR_ATTRIBUTE_VALUE_INVALID, CKR_CURVE_NOT_SUPPORTED, CKR_KEY_SIZE_RANGE,
    CKR_PARAMETER_SET_NOT_SUPPORTED, CKR_TEMPLATE_INCOMPLETE, CKR_TEMPLATE_INCONSISTENT,
};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, RSA_NUMBERS};
use keyraft_core::key_encoding::bit_length;
use keyraft_protocol::{ApiError, ApiResult};
use keyraft_token::{PrivateKey, PublicKey, key_math, trim};
use zeroize::Zeroizing;

const RSA_SIZES: &str = "RSA keys have 2048 to 8192 bits, weak ones at least 1024";
/// The reason to refuse a class and type of key.
pub const UNKNOWN_TYPE: &str =
    "the group has no keys of this class and type. DES, DSA and DH are not supported";
/// FIPS 186-5, A.1.1.
const GENERATED_EXPONENT_MAX_BITS: u64 = 256;

type Value = Zeroizing<Vec<u8>>;

pub fn invalid(attribute: A, why: &str) -> ApiError {
    ApiError::pkcs11(CKR_ATTRIBUTE_VALUE_INVALID, format!("{attribute}: {why}"))
}

/// A required byte array.
pub fn required_bytes(template: &Attributes, attribute: A) -> ApiResult<&[u8]> {
    match template.get(&attribute) {
        Some(V::Bytes(bytes)) => Ok(bytes),
        _ => Err(ApiError::pkcs11(CKR_TEMPLATE_INCOMPLETE, format!("{attribute} is missing"))),
    }
}

/// A required number.
pub fn number(template: &Attributes, attribute: A) -> ApiResult<u64> {
    match template.get(&attribute) {
        Some(V::Number(number)) => Ok(*number),
        _ => Err(ApiError::pkcs11(CKR_TEMPLATE_INCOMPLETE, format!("{attribute} is missing"))),
    }
}

/// The type of a secret of this length.
pub fn secret_kind(key_type: u64, bytes: u64) -> ApiResult<KeyAlgorithm> {
    if KeyAlgorithm::of_type(key_type).is_none_or(KeyAlgorithm::is_pair) {
        return Err(invalid(A::KEY_TYPE, UNKNOWN_TYPE));
    }
    KeyAlgorithm::of_secret(key_type, bytes)
        .ok_or_else(|| ApiError::pkcs11(CKR_KEY_SIZE_RANGE, format!("no key of this type has {bytes} bytes")))
}

/// The type of an RSA key of this size.
pub fn rsa_kind(bits: u64) -> ApiResult<KeyAlgorithm> {
    KeyAlgorithm::of_rsa(bits).ok_or_else(|| ApiError::pkcs11(CKR_KEY_SIZE_RANGE, RSA_SIZES))
}

/// The CKA_PUBLIC_EXPONENT for a new RSA key, without leading zeros.
pub fn new_exponent(given: &[u8]) -> ApiResult<V> {
    if !is_odd(given) || !(2..=GENERATED_EXPONENT_MAX_BITS).contains(&bit_length(given)) {
        return Err(invalid(A::PUBLIC_EXPONENT, "it must be odd, at least 3, and below 2^256"));
    }
    Ok(V::Bytes(trim(given).to_vec()))
}

fn is_odd(number: &[u8]) -> bool {
    number.last().is_some_and(|last| last & 1 == 1)
}

/// True if an application may ask for a key by this CKK_ type. Those that were written for SoftHSM take X25519 and X448
/// for Edwards curves.
pub fn has_type(algorithm: KeyAlgorithm, key_type: u64) -> bool {
    algorithm.key_type() == key_type || algorithm.is_montgomery() && key_type == cryptoki_sys::CKK_EC_EDWARDS
}

/// The type that CKA_EC_PARAMS defines: a curve by its OID, its name or its explicit parameters.
pub fn curve_kind(params: &[u8]) -> ApiResult<KeyAlgorithm> {
    let explicit = || key_math::curve_of_parameters(params).map(KeyAlgorithm::Ec);
    KeyAlgorithm::of_ec_params(params).or_else(explicit).ok_or_else(|| {
        let names: Vec<_> =
            KeyAlgorithm::supported().filter_map(|key| key.curve_names().first().copied()).collect();
        let text = format!("the curve is none of {}", names.join(", "));
        ApiError::pkcs11(CKR_CURVE_NOT_SUPPORTED, text)
    })
}

/// The template of a search in the form in which keys are stored. Unlike the module, this knows explicit parameters too.
pub fn search_form(template: &Attributes) -> Attributes {
    let mut template = template.clone();
    keyraft_core::key_encoding::normalize_search(&mut template);
    if let Some(V::Bytes(params)) = template.get(&A::EC_PARAMS) {
        let stored = curve_kind(params).ok().and_then(KeyAlgorithm::parameters_attribute);
        template.extend(stored);
    }
    template
}

/// The type of a post-quantum key that CKA_PARAMETER_SET defines.
pub fn parameter_set_kind(key_type: u64, template: &Attributes) -> ApiResult<KeyAlgorithm> {
    let set = number(template, A::PARAMETER_SET)?;
    KeyAlgorithm::of_parameter_set(key_type, set).ok_or_else(|| {
        ApiError::pkcs11(CKR_PARAMETER_SET_NOT_SUPPORTED, format!("this key type has no parameter set {set}"))
    })
}

/// The type of a key pair, from the attributes that define it. The size of an RSA key is not among them.
fn pair_kind(key_type: u64, template: &Attributes) -> ApiResult<KeyAlgorithm> {
    match KeyAlgorithm::of_type(key_type) {
        Some(rsa @ KeyAlgorithm::Rsa { .. }) => Ok(rsa),
        Some(
            KeyAlgorithm::Ec(_)
            | KeyAlgorithm::Ed25519
            | KeyAlgorithm::Ed448
            | KeyAlgorithm::X25519
            | KeyAlgorithm::X448,
        ) => {
            let algorithm = curve_kind(required_bytes(template, A::EC_PARAMS)?)?;
            if has_type(algorithm, key_type) {
                return Ok(algorithm);
            }
            let text = "CKA_KEY_TYPE and CKA_EC_PARAMS name different key types";
            Err(ApiError::pkcs11(CKR_TEMPLATE_INCONSISTENT, text))
        }
        Some(KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) | KeyAlgorithm::SlhDsa(_)) => {
            parameter_set_kind(key_type, template)
        }
        Some(KeyAlgorithm::Aes { .. } | KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. })
        | None => Err(invalid(A::KEY_TYPE, UNKNOWN_TYPE)),
    }
}

pub fn secret(key_type: u64, template: &Attributes) -> ApiResult<(KeyAlgorithm, Value)> {
    let value = required_bytes(template, A::VALUE)?;
    let algorithm = secret_kind(key_type, value.len() as u64)
        .map_err(|error| ApiError::pkcs11(CKR_ATTRIBUTE_VALUE_INVALID, error.message))?;
    Ok((algorithm, Zeroizing::new(value.to_vec())))
}

/// A private key's PKCS#8 from its attributes.
pub fn private(key_type: u64, template: &Attributes) -> ApiResult<(KeyAlgorithm, Value)> {
    let algorithm = match pair_kind(key_type, template)? {
        KeyAlgorithm::Rsa { .. } => return rsa_private(template),
        other if other.is_post_quantum() => return Ok((other, post_quantum_private(other, template)?)),
        other => other,
    };
    let values = vec![private_value(algorithm, required_bytes(template, A::VALUE)?)?];
    let pkcs8 = PrivateKey { algorithm, values }.pkcs8();
    Ok((algorithm, pkcs8.ok_or_else(|| invalid(A::VALUE, "no private key of this type"))?))
}

/// The PKCS#8 of an RSA key. All numbers after the private exponent are optional.
fn rsa_private(template: &Attributes) -> ApiResult<(KeyAlgorithm, Value)> {
    let given = RSA_NUMBERS.map(|part| required_bytes(template, part).map(trim));
    let [n, e, d, p, q, ..] = given.clone();
    let n = n?;
    let algorithm = KeyAlgorithm::of_rsa(bit_length(n)).ok_or_else(|| invalid(A::MODULUS, RSA_SIZES))?;
    let key = match (p, q) {
        (Ok(p @ [_, ..]), Ok(q @ [_, ..])) => key_math::rsa_from_primes([n, e?, d?, p, q]),
        _ => key_math::complete_rsa(n, e?, d?),
    };
    let has_given = |key: &PrivateKey| {
        given.iter().flatten().all(|part| part.is_empty() || key.values.iter().any(|own| own[..] == **part))
    };
    let pkcs8 = key.filter(has_given).and_then(|key| key.pkcs8());
    let why = "it and the other numbers do not form an RSA key with two primes";
    Ok((algorithm, pkcs8.ok_or_else(|| invalid(A::PRIVATE_EXPONENT, why))?))
}

/// The PKCS#8 of a post-quantum key, from its CKA_SEED or its CKA_VALUE or both.
fn post_quantum_private(algorithm: KeyAlgorithm, template: &Attributes) -> ApiResult<Value> {
    let (seed, value) = match (required_bytes(template, A::SEED), required_bytes(template, A::VALUE)) {
        (Err(_), Err(missing)) => return Err(missing),
        (seed, value) => (seed.unwrap_or_default(), value.unwrap_or_default()),
    };
    let pkcs8 = PrivateKey::post_quantum(algorithm, seed, value).and_then(|key| key.pkcs8());
    pkcs8.ok_or_else(|| invalid(A::VALUE, &format!("it or CKA_SEED has the wrong length for {algorithm}")))
}

/// The value of a private key on a curve, with the length that PKCS#8 requires.
fn private_value(algorithm: KeyAlgorithm, value: &[u8]) -> ApiResult<Value> {
    match algorithm {
        KeyAlgorithm::Ec(curve) => {
            let scalar = trim(value);
            let padding = curve
                .coordinate_bytes()
                .checked_sub(scalar.len())
                .ok_or_else(|| invalid(A::VALUE, "the scalar is longer than the curve's order"))?;
            Ok(Zeroizing::new([&vec![0; padding], scalar].concat()))
        }
        _ if algorithm.point_bytes() != Some(value.len()) => {
            Err(invalid(A::VALUE, &format!("no {algorithm} key has {} bytes", value.len())))
        }
        _ => Ok(Zeroizing::new(value.to_vec())),
    }
}

/// The type and the attributes of a public key, from its attributes or its SubjectPublicKeyInfo.
pub fn public(key_type: u64, template: &Attributes) -> ApiResult<(KeyAlgorithm, Attributes)> {
    let parts = [A::MODULUS, A::EC_POINT, A::VALUE].iter().any(|part| template.contains_key(part));
    let key = match template.get(&A::PUBLIC_KEY_INFO) {
        Some(V::Bytes(spki)) if !parts => PublicKey::parse(spki),
        _ => {
            PublicKey::from_attributes(pair_kind(key_type, template)?, |part| required_bytes(template, part))?
        }
    };
    let key = key
        .filter(|key| has_type(key.algorithm(), key_type))
        .ok_or_else(|| invalid(A::KEY_TYPE, "the attributes do not form a public key of this type"))?;
    check_numbers(&key)?;
    if template.contains_key(&A::PARAMETER_SET) && parameter_set_kind(key_type, template)? != key.algorithm()
    {
        return Err(ApiError::pkcs11(CKR_TEMPLATE_INCONSISTENT, "CKA_PARAMETER_SET is not that of the key"));
    }
    Ok((key.algorithm(), key.attributes()))
}

/// Refuses values that are invalid for every token: numbers that no RSA key has, and points that are not on
/// their curve.
fn check_numbers(key: &PublicKey) -> ApiResult<()> {
    if let Some([modulus, exponent]) = key.rsa_numbers() {
        if !is_odd(modulus) {
            return Err(invalid(A::MODULUS, "it is even"));
        }
        if !is_odd(exponent) || *exponent == [1] || exponent.len() >= modulus.len() {
            return Err(invalid(A::PUBLIC_EXPONENT, "RSA keys do not have this exponent"));
        }
    }
    if let KeyAlgorithm::Ec(curve) = key.algorithm()
        && key_math::point_on(curve, key.key()).is_none()
    {
        return Err(invalid(A::EC_POINT, "the point does not lie on the curve"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use aws_lc_rs::encoding::{AsBigEndian, AsDer, EcPrivateKeyBin, PublicKeyX509Der};
    use aws_lc_rs::signature::{ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use cryptoki_sys::{CKK_AES, CKK_EC, CKK_EC_EDWARDS, CKK_GENERIC_SECRET, CKK_RSA};
    use keyraft_core::domain::Curve;
    use keyraft_protocol::FailureKind;

    fn code<T>(result: ApiResult<T>) -> u64 {
        match result.map(|_| ()).expect_err("refused").kind {
            FailureKind::Pkcs11 { code } => code,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn ec_private_key_is_imported_from_its_attributes() {
        let pair = EcdsaKeyPair::generate(&ECDSA_P384_SHA384_FIXED_SIGNING).expect("a pair");
        let scalar: EcPrivateKeyBin<'_> = pair.private_key().as_be_bytes().expect("a scalar");
        let mut template = Attributes::from([
            (A::EC_PARAMS, V::Bytes(KeyAlgorithm::Ec(Curve::P384).ec_params().expect("a curve"))),
            (A::VALUE, V::Bytes(scalar.as_ref().to_vec())),
        ]);
        let (algorithm, value) = private(CKK_EC, &template).expect("a key");
        assert_eq!(algorithm, KeyAlgorithm::Ec(Curve::P384));
        let same = EcdsaKeyPair::from_pkcs8(&ECDSA_P384_SHA384_FIXED_SIGNING, &value).expect("PKCS#8");
        assert_eq!(same.public_key().as_ref(), pair.public_key().as_ref());
        assert_eq!(code(private(CKK_EC_EDWARDS, &template)), CKR_TEMPLATE_INCONSISTENT);

        let spki: PublicKeyX509Der<'_> = pair.public_key().as_der().expect("SPKI");
        for point in [pair.public_key().as_ref().to_vec(), [&[4, 97], pair.public_key().as_ref()].concat()] {
            template.insert(A::EC_POINT, V::Bytes(point));
            let (_, public_attributes) = public(CKK_EC, &template).expect("a public key");
            assert_eq!(public_attributes.get(&A::PUBLIC_KEY_INFO), Some(&V::Bytes(spki.as_ref().to_vec())));
        }
        template.insert(A::EC_POINT, V::Bytes(vec![4; 65]));
        assert_eq!(code(public(CKK_EC, &template)), CKR_ATTRIBUTE_VALUE_INVALID);
        let mut off_curve = pair.public_key().as_ref().to_vec();
        off_curve[96] ^= 1;
        template.insert(A::EC_POINT, V::Bytes(off_curve));
        assert_eq!(code(public(CKK_EC, &template)), CKR_ATTRIBUTE_VALUE_INVALID, "not on the curve");
    }

    #[test]
    fn unusable_rsa_public_keys_are_refused() {
        let rsa = |modulus: &[u8], exponent: &[u8]| {
            let (modulus, exponent) = (V::Bytes(modulus.to_vec()), V::Bytes(exponent.to_vec()));
            let template = Attributes::from([(A::MODULUS, modulus), (A::PUBLIC_EXPONENT, exponent)]);
            public(CKK_RSA, &template)
        };
        assert!(rsa(&[0xFF; 64], &[1, 0, 1]).is_ok());
        let even = [&[0xFF; 255][..], &[0xFE]].concat();
        for (modulus, exponent) in [
            (&even[..], &[1, 0, 1][..]),
            (&[0xFF; 256], &[4]),
            (&[0xFF; 256], &[1]),
            (&[0xFF; 256], &[0xFF; 256]),
        ] {
            assert_eq!(code(rsa(modulus, exponent)), CKR_ATTRIBUTE_VALUE_INVALID, "{exponent:?}");
        }
    }

    #[test]
    fn missing_or_invalid_values_return_the_matching_ckr_code() {
        let none = Attributes::new();
        assert_eq!(code(private(CKK_RSA, &none)), CKR_TEMPLATE_INCOMPLETE);
        assert_eq!(code(secret(CKK_AES, &none)), CKR_TEMPLATE_INCOMPLETE);
        let short = Attributes::from([(A::VALUE, V::Bytes(vec![1; 15]))]);
        assert_eq!(code(secret(CKK_AES, &short)), CKR_ATTRIBUTE_VALUE_INVALID);
        assert_eq!(
            secret(CKK_GENERIC_SECRET, &short).expect("any length").0,
            KeyAlgorithm::GenericSecret { bytes: 15 }
        );
        assert_eq!(code(curve_kind(&[6, 1, 1])), CKR_CURVE_NOT_SUPPORTED);
        assert_eq!(code(rsa_kind(512)), CKR_KEY_SIZE_RANGE);
        assert_eq!((bit_length(&[0, 1, 0]), bit_length(&[])), (9, 0));
    }
}
