//! Converts a key's value from its PKCS#11 attributes into the encoded form for tokens and envelopes.

use cryptoki_sys::{
    CKM_RSA_PKCS, CKM_RSA_PKCS_OAEP, CKM_RSA_PKCS_PSS, CKM_RSA_X_509, CKR_ATTRIBUTE_VALUE_INVALID,
    CKR_CURVE_NOT_SUPPORTED, CKR_KEY_SIZE_RANGE, CKR_PARAMETER_SET_NOT_SUPPORTED, CKR_TEMPLATE_INCOMPLETE,
    CKR_TEMPLATE_INCONSISTENT,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, MechanismInfo,
    ObjectClass,
};
use keyraft_protocol::{ApiError, ApiResult};
use keyraft_token::{PrivateKey, PublicKey, key_math, trim};
use zeroize::Zeroizing;

const RSA_SIZES: &str = "RSA keys have 2048, 3072 or 4096 bits, weak ones 1024";

type Value = Zeroizing<Vec<u8>>;

fn invalid(attribute: A, why: &str) -> ApiError {
    ApiError::pkcs11(CKR_ATTRIBUTE_VALUE_INVALID, format!("{attribute}: {why}"))
}

/// A required byte array.
pub(super) fn required_bytes(template: &Attributes, attribute: A) -> ApiResult<&[u8]> {
    match template.get(&attribute) {
        Some(V::Bytes(bytes)) => Ok(bytes),
        _ => Err(ApiError::pkcs11(CKR_TEMPLATE_INCOMPLETE, format!("{attribute} is missing"))),
    }
}

/// A required number.
pub(super) fn number(template: &Attributes, attribute: A) -> ApiResult<u64> {
    match template.get(&attribute) {
        Some(V::Number(number)) => Ok(*number),
        _ => Err(ApiError::pkcs11(CKR_TEMPLATE_INCOMPLETE, format!("{attribute} is missing"))),
    }
}

/// The type of a secret of this length.
pub(super) fn secret_kind(key_type: u64, bytes: u64) -> ApiResult<KeyAlgorithm> {
    if KeyAlgorithm::of_type(key_type).is_none_or(KeyAlgorithm::is_pair) {
        return Err(invalid(A::KEY_TYPE, "the group supports no secret keys of this type"));
    }
    KeyAlgorithm::of_secret(key_type, bytes)
        .ok_or_else(|| ApiError::pkcs11(CKR_KEY_SIZE_RANGE, format!("no key of this type has {bytes} bytes")))
}

/// The type of an RSA key of this size.
pub(super) fn rsa_kind(bits: u64) -> ApiResult<KeyAlgorithm> {
    KeyAlgorithm::of_rsa(bits).ok_or_else(|| ApiError::pkcs11(CKR_KEY_SIZE_RANGE, RSA_SIZES))
}

/// The type that CKA_EC_PARAMS defines: a curve by its OID, or Ed25519 by OID or name.
pub(super) fn curve_kind(params: &[u8]) -> ApiResult<KeyAlgorithm> {
    KeyAlgorithm::of_ec_params(params).ok_or_else(|| {
        let text = "the curve is none of P-256, P-384, P-521 and Ed25519, named by its OID";
        ApiError::pkcs11(CKR_CURVE_NOT_SUPPORTED, text)
    })
}

/// The type of a post-quantum key that CKA_PARAMETER_SET defines.
pub(super) fn parameter_set_kind(key_type: u64, template: &Attributes) -> ApiResult<KeyAlgorithm> {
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
            if algorithm.key_type() == key_type {
                return Ok(algorithm);
            }
            let text = "CKA_KEY_TYPE and CKA_EC_PARAMS name different key types";
            Err(ApiError::pkcs11(CKR_TEMPLATE_INCONSISTENT, text))
        }
        Some(KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) | KeyAlgorithm::SlhDsa(_)) => {
            parameter_set_kind(key_type, template)
        }
        Some(KeyAlgorithm::Aes { .. } | KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. })
        | None => Err(invalid(A::KEY_TYPE, "the group supports no key pairs of this type")),
    }
}

/// A secret key from its CKA_VALUE.
pub(super) fn secret(key_type: u64, template: &Attributes) -> ApiResult<(KeyAlgorithm, Value)> {
    let value = required_bytes(template, A::VALUE)?;
    let algorithm = secret_kind(key_type, value.len() as u64)
        .map_err(|_| invalid(A::VALUE, "no secret key of this type has this length"))?;
    Ok((algorithm, Zeroizing::new(value.to_vec())))
}

/// A private key's PKCS#8 from its attributes.
pub(super) fn private(key_type: u64, template: &Attributes) -> ApiResult<(KeyAlgorithm, Value)> {
    let algorithm = match pair_kind(key_type, template)? {
        KeyAlgorithm::Rsa { .. } => KeyAlgorithm::of_rsa(bits(required_bytes(template, A::MODULUS)?))
            .ok_or_else(|| invalid(A::MODULUS, RSA_SIZES))?,
        other if other.is_post_quantum() => return Ok((other, post_quantum_private(other, template)?)),
        other => other,
    };
    let value = |attribute: &A| {
        let value = required_bytes(template, *attribute)?;
        private_value(algorithm, *attribute, value)
    };
    let values = algorithm.value_attributes().iter().map(value).collect::<ApiResult<_>>()?;
    let pkcs8 = PrivateKey { algorithm, values }.pkcs8();
    Ok((algorithm, pkcs8.ok_or_else(|| invalid(A::VALUE, "no private key of this type"))?))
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

/// One of the values of a private key, with the length that PKCS#8 requires.
fn private_value(algorithm: KeyAlgorithm, attribute: A, value: &[u8]) -> ApiResult<Value> {
    match algorithm {
        KeyAlgorithm::Rsa { bits } if trim(value).len() > usize::from(bits.div_ceil(8)) => {
            Err(invalid(attribute, "it is longer than the modulus"))
        }
        KeyAlgorithm::Ec(curve) => {
            let scalar = trim(value);
            let padding = curve
                .coordinate_bytes()
                .checked_sub(scalar.len())
                .ok_or_else(|| invalid(attribute, "the scalar is longer than the curve's order"))?;
            Ok(Zeroizing::new([&vec![0; padding], scalar].concat()))
        }
        KeyAlgorithm::Ed25519 if value.len() != 32 => Err(invalid(attribute, "an Ed25519 key has 32 bytes")),
        _ => Ok(Zeroizing::new(value.to_vec())),
    }
}

/// The type and the attributes of a public key, from its attributes or its SubjectPublicKeyInfo.
pub(super) fn public(key_type: u64, template: &Attributes) -> ApiResult<(KeyAlgorithm, Attributes)> {
    let parts = [A::MODULUS, A::EC_POINT, A::VALUE].iter().any(|part| template.contains_key(part));
    let key = match template.get(&A::PUBLIC_KEY_INFO) {
        Some(V::Bytes(spki)) if !parts => PublicKey::parse(spki),
        _ => {
            PublicKey::from_attributes(pair_kind(key_type, template)?, |part| required_bytes(template, part))?
        }
    };
    let key = key
        .filter(|key| key.algorithm().key_type() == key_type)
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
    let is_odd = |number: &[u8]| number.last().is_some_and(|last| last & 1 == 1);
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

/// Refuses an RSA public key of a size that no member's token supports.
///
/// # Errors
/// ATTRIBUTE_VALUE_INVALID.
pub fn check_usable<'a>(
    record: &AttributeRecord,
    mut members: impl Iterator<Item = &'a [MechanismInfo]>,
) -> ApiResult<()> {
    const RSA: [u64; 4] = [CKM_RSA_PKCS, CKM_RSA_X_509, CKM_RSA_PKCS_OAEP, CKM_RSA_PKCS_PSS];
    let (ObjectClass::PublicKey, Some(KeyAlgorithm::Rsa { bits })) = (record.class, record.algorithm) else {
        return Ok(());
    };
    let supports = |info: &MechanismInfo| {
        RSA.contains(&info.number) && (info.min_key..=info.max_key).contains(&u64::from(bits))
    };
    if members.any(|mechanisms| mechanisms.iter().any(supports)) {
        return Ok(());
    }
    Err(invalid(A::MODULUS, &format!("no member's token uses RSA keys of {bits} bits")))
}

/// The length of a modulus, bits.
pub(super) fn bits(modulus: &[u8]) -> u64 {
    let digits = trim(modulus);
    digits.first().map_or(0, |first| digits.len() as u64 * 8 - u64::from(first.leading_zeros()))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use aws_lc_rs::encoding::{AsBigEndian, AsDer, EcPrivateKeyBin, PublicKeyX509Der};
    use aws_lc_rs::signature::{ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use cryptoki_sys::{CKK_AES, CKK_EC, CKK_EC_EDWARDS, CKK_GENERIC_SECRET, CKK_RSA};
    use keyraft_core::domain::Curve;
    use keyraft_protocol::FailureKind;

    pub(crate) fn code<T>(result: ApiResult<T>) -> u64 {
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
        let (algorithm, attributes) = rsa(&[0xFF; 64], &[1, 0, 1]).expect("numbers of a key");
        let record =
            AttributeRecord { class: ObjectClass::PublicKey, algorithm: Some(algorithm), attributes };
        let mechanism = |number, min_key, max_key| MechanismInfo { number, min_key, max_key, flags: 0 };
        let check = |members: &[&[MechanismInfo]]| check_usable(&record, members.iter().copied());
        let (large, other, small) =
            ([mechanism(1, 1024, 4096)], [mechanism(2, 0, 9999)], [mechanism(1, 512, 4096)]);
        assert_eq!(code(check(&[])), CKR_ATTRIBUTE_VALUE_INVALID);
        assert_eq!(code(check(&[&large, &other])), CKR_ATTRIBUTE_VALUE_INVALID);
        assert_eq!(check(&[&large, &small]), Ok(()));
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
        assert_eq!((bits(&[0, 1, 0]), bits(&[])), (9, 0));
    }
}
