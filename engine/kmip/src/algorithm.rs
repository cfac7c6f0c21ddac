//! Key types by their Cryptographic Algorithm and Cryptographic Length.

use crate::Tag;
use crate::failure::{Reason, Result, unsupported};
use crate::ttlv::Item;
use cryptoki_sys::{CKK_AES, CKK_EC, CKK_EC_EDWARDS, CKK_GENERIC_SECRET, CKK_RSA};
use keyraft_core::domain::{Curve, HmacHash, KeyAlgorithm};

pub(crate) const AES: u32 = 0x03;
pub(crate) const HMAC_SHA256: u32 = 0x09;

/// Each Cryptographic Algorithm with its CKK_ type. A key has the first one of its type, unless it was created with
/// another one.
const ALGORITHMS: [(u32, u64); 11] = [
    (AES, CKK_AES),
    (0x04, CKK_RSA),
    (0x1A, CKK_EC),
    (0x06, CKK_EC), // ECDSA
    (0x0E, CKK_EC), // ECDH
    (0x37, CKK_EC_EDWARDS),
    (HMAC_SHA256, CKK_GENERIC_SECRET),
    (0x07, CKK_GENERIC_SECRET), // HMAC-SHA1
    (0x08, CKK_GENERIC_SECRET), // HMAC-SHA224
    (0x0A, CKK_GENERIC_SECRET), // HMAC-SHA384
    (0x0B, CKK_GENERIC_SECRET), // HMAC-SHA512
];

/// The key types that have a Recommended Curve, with that and their length in bits.
const CURVES: [(KeyAlgorithm, u32, usize); 4] = [
    (KeyAlgorithm::Ec(Curve::P256), 0x07, 256),
    (KeyAlgorithm::Ec(Curve::P384), 0x0A, 384),
    (KeyAlgorithm::Ec(Curve::P521), 0x0D, 521),
    (KeyAlgorithm::Ed25519, 0x45, 256),
];

/// The CKK_ type of a Cryptographic Algorithm.
pub(crate) fn key_type(number: u32) -> Result<u64> {
    let found = ALGORITHMS.iter().find(|(known, _)| *known == number).map(|(_, key_type)| *key_type);
    found.ok_or_else(|| unsupported(format!("Cryptographic Algorithm {number:#04x}")))
}

/// The Cryptographic Algorithm of a key type. None if KMIP has none.
pub(crate) fn number(algorithm: KeyAlgorithm) -> Option<u32> {
    use HmacHash::{Md5, Sha1, Sha224, Sha256, Sha384, Sha512};
    match algorithm {
        KeyAlgorithm::Ed448 => Some(0x38),
        KeyAlgorithm::Hmac { hash, .. } => (0x07..)
            .zip([Sha1, Sha224, Sha256, Sha384, Sha512, Md5])
            .find_map(|(number, known)| (known == hash).then_some(number)),
        _ => ALGORITHMS
            .iter()
            .find(|(_, key_type)| *key_type == algorithm.key_type())
            .map(|(number, _)| *number),
    }
}

/// The Cryptographic Length of a key type.
pub(crate) fn bits(algorithm: KeyAlgorithm) -> Option<usize> {
    match algorithm {
        KeyAlgorithm::Aes { bits } | KeyAlgorithm::Rsa { bits } => Some(bits.into()),
        KeyAlgorithm::Ec(curve) => Some(curve.bits()),
        KeyAlgorithm::Ed448 => Some(456),
        KeyAlgorithm::GenericSecret { bytes } | KeyAlgorithm::Hmac { bytes, .. } => {
            Some(usize::from(bytes) * 8)
        }
        _ => CURVES.iter().find(|(known, ..)| *known == algorithm).map(|(.., bits)| *bits),
    }
}

/// The type of the key that these attributes ask for.
pub(crate) fn requested(attributes: &Item) -> Result<KeyAlgorithm> {
    let key_type = key_type(attributes.require(Tag::CRYPTOGRAPHIC_ALGORITHM)?.enumeration()?)?;
    let length = attributes.optional(Tag::CRYPTOGRAPHIC_LENGTH, Item::count)?;
    let found = if matches!(key_type, CKK_EC | CKK_EC_EDWARDS) {
        let domain = attributes.get(Tag::CRYPTOGRAPHIC_DOMAIN_PARAMETERS);
        let curve = domain.and_then(|domain| domain.get(Tag::RECOMMENDED_CURVE));
        let curve = curve.map(Item::enumeration).transpose()?;
        let fits = |(algorithm, number, bits): &(KeyAlgorithm, u32, usize)| {
            algorithm.key_type() == key_type
                && curve.is_none_or(|curve| curve == *number)
                && length.is_none_or(|length| length == *bits)
        };
        CURVES.into_iter().find(fits).map(|(algorithm, ..)| algorithm)
    } else {
        let bits = attributes.require(Tag::CRYPTOGRAPHIC_LENGTH)?.count()? as u64;
        match key_type {
            CKK_RSA => KeyAlgorithm::of_rsa(bits),
            _ => KeyAlgorithm::of_secret(key_type, bits / 8).filter(|_| bits.is_multiple_of(8)),
        }
    };
    found
        .ok_or_else(|| Reason::InvalidField.because("the group has no keys of this length, or on this curve"))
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
        const SECP256K1: u32 = 0x16;
        for refused in [request(0x06, 256, curve(SECP256K1)), request(AES, 257, None), request(AES, -8, None)]
        {
            assert_eq!(refused.map_err(|failure| failure.reason), Err(Reason::InvalidField));
        }
    }
}
