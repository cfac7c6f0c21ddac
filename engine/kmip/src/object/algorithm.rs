//! Key types by their Cryptographic Algorithm and Cryptographic Length.

use crate::Tag;
use crate::failure::{Reason, Result, unsupported};
use crate::ttlv::Item;
use cryptoki_sys::{CKK_AES, CKK_EC, CKK_EC_EDWARDS, CKK_GENERIC_SECRET, CKK_RSA};
use keyraft_core::domain::{Curve, HmacHash, KeyAlgorithm, RSA_BITS, RSA_MAX_BITS};
use keyraft_core::limits;

const AES: u32 = 0x03;
const RSA: u32 = 0x04;
const ECDSA: u32 = 0x06;
const HMAC_SHA256: u32 = 0x09;
const ECDH: u32 = 0x0E;
const EC: u32 = 0x1A;
const ED25519: u32 = 0x37;
const ED448: u32 = 0x38;

const HMACS: [(u32, HmacHash); 10] = [
    (0x07, HmacHash::Sha1),
    (0x08, HmacHash::Sha224),
    (HMAC_SHA256, HmacHash::Sha256),
    (0x0A, HmacHash::Sha384),
    (0x0B, HmacHash::Sha512),
    (0x0C, HmacHash::Md5),
    (0x23, HmacHash::Sha3_224),
    (0x24, HmacHash::Sha3_256),
    (0x25, HmacHash::Sha3_384),
    (0x26, HmacHash::Sha3_512),
];

/// The key types that have a Recommended Curve.
const CURVES: [(KeyAlgorithm, u32); 11] = [
    (KeyAlgorithm::Ec(Curve::P256), 0x07),
    (KeyAlgorithm::Ec(Curve::P384), 0x0A),
    (KeyAlgorithm::Ec(Curve::P521), 0x0D),
    (KeyAlgorithm::Ec(Curve::Secp256k1), 0x19),
    (KeyAlgorithm::Ec(Curve::BrainpoolP256r1), 0x3D),
    (KeyAlgorithm::Ec(Curve::BrainpoolP384r1), 0x41),
    (KeyAlgorithm::Ec(Curve::BrainpoolP512r1), 0x43),
    (KeyAlgorithm::Ed25519, 0x45),
    (KeyAlgorithm::Ed448, 0x46),
    (KeyAlgorithm::X25519, 0x45),
    (KeyAlgorithm::X448, 0x46),
];

/// The hash of a Cryptographic Algorithm that is an HMAC.
pub(crate) fn hmac_hash(number: u32) -> Option<HmacHash> {
    HMACS.into_iter().find_map(|(known, hash)| (known == number).then_some(hash))
}

/// The usual CKK_ type of a Cryptographic Algorithm.
pub(crate) fn key_type(number: u32) -> Result<u64> {
    match number {
        AES => Ok(CKK_AES),
        RSA => Ok(CKK_RSA),
        EC | ECDSA | ECDH => Ok(CKK_EC),
        ED25519 | ED448 => Ok(CKK_EC_EDWARDS),
        _ if hmac_hash(number).is_some() => Ok(CKK_GENERIC_SECRET),
        _ => Err(unsupported(Tag::CRYPTOGRAPHIC_ALGORITHM.name_of(number))),
    }
}

/// True if keys of this type can have the Cryptographic Algorithm.
pub(crate) fn fits(named: u32, key: KeyAlgorithm) -> Result<bool> {
    let key_type = key_type(named)?;
    Ok(match key {
        KeyAlgorithm::X25519 | KeyAlgorithm::X448 => matches!(named, EC | ECDH),
        KeyAlgorithm::Ec(_) => key_type == CKK_EC,
        // AES keys in the format Opaque can have any length.
        KeyAlgorithm::GenericSecret { .. } => matches!(key_type, CKK_GENERIC_SECRET | CKK_AES),
        _ => number(key) == Some(named),
    })
}

/// The Cryptographic Algorithm of a key, unless it was created with another one. None if KMIP has none.
pub(crate) fn number(key: KeyAlgorithm) -> Option<u32> {
    match key {
        KeyAlgorithm::Aes { .. } => Some(AES),
        KeyAlgorithm::Rsa { .. } => Some(RSA),
        KeyAlgorithm::Ec(_) => Some(EC),
        KeyAlgorithm::Ed25519 => Some(ED25519),
        KeyAlgorithm::Ed448 => Some(ED448),
        KeyAlgorithm::X25519 | KeyAlgorithm::X448 => Some(ECDH),
        KeyAlgorithm::GenericSecret { .. } => Some(HMAC_SHA256),
        KeyAlgorithm::Hmac { hash, .. } => {
            HMACS.into_iter().find_map(|(number, known)| (known == hash).then_some(number))
        }
        KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) | KeyAlgorithm::SlhDsa(_) => None,
    }
}

/// How messages name a key type.
pub(crate) fn name(key: KeyAlgorithm) -> String {
    match (key, number(key)) {
        (KeyAlgorithm::GenericSecret { .. }, _) => "HMAC".into(),
        (_, Some(number)) => Tag::CRYPTOGRAPHIC_ALGORITHM.value_name(number),
        (_, None) => key.to_string(),
    }
}

/// The Cryptographic Length of a key type.
pub(crate) fn bits(key: KeyAlgorithm) -> Option<usize> {
    match key {
        KeyAlgorithm::Rsa { bits } => Some(bits.into()),
        KeyAlgorithm::Ec(curve) => Some(curve.bits()),
        _ => key.secret_bytes().map(usize::from).or(key.point_bytes()).map(|bytes| 8 * bytes),
    }
}

/// True if clients give this Cryptographic Length to such a key. For a pair, some count the bits of its numbers, and
/// some those of their encoding.
pub(crate) fn has_length(key: KeyAlgorithm, length: usize) -> bool {
    match (key, length) {
        (KeyAlgorithm::Ed25519 | KeyAlgorithm::X25519, 253 | 255) | (KeyAlgorithm::Ed448, 448) => true,
        _ => bits(key).is_none_or(|bits| length == bits || length == bits.next_multiple_of(8)),
    }
}

/// The Recommended Curve of a key type.
pub(crate) fn curve_number(key: KeyAlgorithm) -> Option<u32> {
    CURVES.into_iter().find_map(|(known, number)| (known == key).then_some(number))
}

/// The curve of a transparent EC key.
pub(crate) fn curve(material: &Item) -> Result<Curve> {
    let number = material.require(Tag::RECOMMENDED_CURVE)?.enumeration()?;
    let found = Curve::ALL.into_iter().find(|curve| curve_number(KeyAlgorithm::Ec(*curve)) == Some(number));
    found.ok_or_else(|| {
        unsupported(format!("a transparent key with {}", Tag::RECOMMENDED_CURVE.name_of(number)))
    })
}

/// The type of the key that these attributes ask for.
pub(crate) fn requested(attributes: &Item) -> Result<KeyAlgorithm> {
    let number = attributes.require(Tag::CRYPTOGRAPHIC_ALGORITHM)?.enumeration()?;
    if !matches!(key_type(number)?, CKK_EC | CKK_EC_EDWARDS) {
        return of_length(number, attributes.require(Tag::CRYPTOGRAPHIC_LENGTH)?.count()?);
    }
    let in_domain = |tag| attributes.get(Tag::CRYPTOGRAPHIC_DOMAIN_PARAMETERS)?.get(tag);
    let curve = in_domain(Tag::RECOMMENDED_CURVE).map(Item::enumeration).transpose()?;
    let length =
        attributes.get(Tag::CRYPTOGRAPHIC_LENGTH).or(in_domain(Tag::QLENGTH).filter(|_| curve.is_none()));
    let length = length.map(Item::count).transpose()?;
    for (key, own_curve) in CURVES {
        // A length alone never chooses an unusual curve.
        let is_on_curve =
            curve.map_or(number == ED448 || !key.is_optional_curve(), |curve| curve == own_curve);
        if is_on_curve && fits(number, key)? && length.is_none_or(|length| has_length(key, length)) {
            return Ok(key);
        }
    }
    let mut named = vec![Tag::CRYPTOGRAPHIC_ALGORITHM.name_of(number)];
    named.extend(curve.map(|curve| Tag::RECOMMENDED_CURVE.name_of(curve)));
    named.extend(length.map(|length| format!("Cryptographic Length {length}")));
    Err(Reason::InvalidField.because(format!("the group has no keys with {}", named.join(" and "))))
}

/// The type of a key that is on no curve.
pub(crate) fn of_length(number: u32, bits: usize) -> Result<KeyAlgorithm> {
    let key_type = key_type(number)?;
    let secret = KeyAlgorithm::of_secret(key_type, bits as u64 / 8).filter(|_| bits.is_multiple_of(8));
    let (found, possible) = match key_type {
        CKK_RSA => (KeyAlgorithm::of_rsa(bits as u64), format!("{} to {RSA_MAX_BITS} bits", RSA_BITS[0])),
        CKK_AES => (secret, "128, 192 or 256 bits".into()),
        CKK_GENERIC_SECRET => (secret, format!("1 to {} whole bytes", limits::SECRET_MAX_BYTES)),
        _ => (None, "a Recommended Curve".into()),
    };
    found.ok_or_else(|| {
        let name = Tag::CRYPTOGRAPHIC_ALGORITHM.value_name(number);
        Reason::InvalidField.because(format!("{name} keys have {possible}, not Cryptographic Length {bits}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(algorithm: u32, length: i32, more: Option<Item>) -> Result<KeyAlgorithm> {
        let fields =
            [Tag::CRYPTOGRAPHIC_ALGORITHM.enumeration(algorithm), Tag::CRYPTOGRAPHIC_LENGTH.integer(length)];
        requested(&Tag::ATTRIBUTES.structure(fields.into_iter().chain(more)))
    }

    #[test]
    fn key_types_are_requested_as_they_are_reported() {
        for algorithm in KeyAlgorithm::classical() {
            let Some(number) = number(algorithm) else { continue };
            assert_eq!(request(number, bits(algorithm).expect("has a length") as i32, None), Ok(algorithm));
        }
    }

    #[test]
    fn other_lengths_and_curves_are_refused() {
        let curve = |number| {
            Some(Tag::CRYPTOGRAPHIC_DOMAIN_PARAMETERS.structure([Tag::RECOMMENDED_CURVE.enumeration(number)]))
        };
        assert_eq!(request(0x06, 384, curve(0x0A)), Ok(KeyAlgorithm::Ec(Curve::P384)));
        const SECP160R2: u32 = 0x16;
        for refused in [request(0x06, 256, curve(SECP160R2)), request(AES, 257, None), request(AES, -8, None)]
        {
            assert_eq!(refused.map_err(|failure| failure.reason), Err(Reason::InvalidField));
        }
    }
}
