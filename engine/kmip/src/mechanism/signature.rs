//! The mechanisms of Sign and SignatureVerify.

use super::hash::{Hash, SHA1, SHA3_256, SHA256, SHA384, SHA512};
use crate::Tag;
use crate::failure::{Reason, Result};
use crate::mechanism::{NO_PADDING, PKCS1_V15, PSS, unsupported_with};
use crate::object::algorithm;
use crate::ttlv::Item;
use cryptoki_sys::{CKM_ECDSA, CKM_RSA_PKCS, CKM_RSA_PKCS_PSS};
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{KeyAlgorithm, Mechanism, Parameters, digest_info};
use keyraft_core::key_encoding::{PublicKey, bit_length, trim};
use keyraft_token::key_math;

/// The ways to sign a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    Pkcs1,
    Pss,
    Ecdsa,
}

/// The mechanism of Sign, and its input for the Data or Digested Data of the payload.
pub(crate) fn for_signing(
    parameters: &Item,
    key: KeyAlgorithm,
    payload: &Item,
) -> Result<(Mechanism, Vec<u8>)> {
    if matches!(scheme(parameters, key)?, Some((_, SHA1))) {
        return Err(Reason::UnsupportedCryptographicParameters
            .because("signatures with SHA-1 can be forged, and are only verified: use SHA-256"));
    }
    prepare(parameters, key, payload, |_, _| None)
}

/// The same for SignatureVerify. Without a Salt Length, PSS may have any.
pub(crate) fn for_verifying(
    parameters: &Item,
    key: KeyAlgorithm,
    payload: &Item,
    spki: &[u8],
) -> Result<(Mechanism, Vec<u8>)> {
    let signature = payload.require(Tag::SIGNATURE_DATA)?.bytes()?;
    prepare(parameters, key, payload, |hash, mask| {
        salt_bytes(&PublicKey::parse(spki)?, signature, hash, mask)
    })
}

fn prepare(
    parameters: &Item,
    key: KeyAlgorithm,
    payload: &Item,
    find_salt_bytes: impl FnOnce(&Hash, &Hash) -> Option<usize>,
) -> Result<(Mechanism, Vec<u8>)> {
    let digested = payload.get(Tag::DIGESTED_DATA).filter(|_| payload.get(Tag::DATA).is_none());
    let input = digested.map_or_else(|| payload.require(Tag::DATA), Ok)?.bytes()?;
    let Some((scheme, hash)) = scheme(parameters, key)? else {
        let named = NamedMechanism::default_for(key, Purpose::Sign).filter(|_| key.is_pair());
        let named = named.ok_or_else(|| unsupported_with("a signature", key, parameters))?;
        if digested.is_some() {
            let text = format!("{} signs Data, and no Digested Data", algorithm::name(key));
            return Err(Reason::InvalidField.because(text));
        }
        return Ok((named.mechanism(&[], &[]), input.to_vec()));
    };
    let hash = Hash::of_number(hash)?;
    if digested.is_some() && input.len() != hash.bytes() {
        let (name, bytes) = (Tag::HASHING_ALGORITHM.name_of(hash.number), hash.bytes());
        return Err(
            Reason::InvalidField.because(format!("with {name}, Digested Data must have {bytes} bytes"))
        );
    }
    Ok(match (scheme, digested) {
        (Scheme::Ecdsa, Some(_)) => (Mechanism::plain(CKM_ECDSA), input.to_vec()),
        (Scheme::Ecdsa, None) => (Mechanism::plain(CKM_ECDSA), (hash.digest)(input)),
        (Scheme::Pkcs1, Some(_)) => (Mechanism::plain(CKM_RSA_PKCS), digest_info(hash.oid, input)),
        (Scheme::Pkcs1, None) => (Mechanism::plain(hash.with_rsa()?.pkcs1), input.to_vec()),
        (Scheme::Pss, _) => {
            let (rsa, mask) = (hash.with_rsa()?, hash.for_mask(parameters)?);
            let salt = parameters.optional(Tag::SALT_LENGTH, Item::count)?;
            let salt_bytes = salt.or_else(|| find_salt_bytes(hash, mask)).unwrap_or(hash.bytes()) as u64;
            let parameters = Parameters::Pss { hash: rsa.hash, mgf: mask.with_rsa()?.mgf, salt_bytes };
            let number = if digested.is_some() { CKM_RSA_PKCS_PSS } else { rsa.pss };
            (Mechanism { number, parameters }, input.to_vec())
        }
    })
}

/// The scheme and the Hashing Algorithm that fit all parameters. None for keys that have no choice.
fn scheme(parameters: &Item, key: KeyAlgorithm) -> Result<Option<(Scheme, u32)>> {
    let read = |tag| parameters.optional(tag, Item::enumeration);
    let refusal = || Err(unsupported_with("a signature", key, parameters));
    let padding = read(Tag::PADDING_METHOD)?.filter(|padding| *padding != NO_PADDING);
    // Digital Signature Algorithm lists the hashes in the order of Hashing Algorithm.
    let (named, named_hash) = match read(Tag::DIGITAL_SIGNATURE_ALGORITHM)? {
        None => (None, None),
        Some(number @ 0x03..=0x07) => (Some(Scheme::Pkcs1), Some(SHA1 + number - 0x03)),
        Some(0x08) => (Some(Scheme::Pss), None),
        Some(number @ 0x0C..=0x10) => (Some(Scheme::Ecdsa), Some(SHA1 + number - 0x0C)),
        Some(number @ 0x11..=0x13) => (Some(Scheme::Pkcs1), Some(SHA3_256 + number - 0x11)),
        Some(_) => return refusal(),
    };
    let hash = read(Tag::HASHING_ALGORITHM)?.or(named_hash);
    let (scheme, default_hash) = match (key, named, padding) {
        _ if named_hash.is_some() && named_hash != hash => return refusal(),
        (KeyAlgorithm::Rsa { .. }, None | Some(Scheme::Pss), None | Some(PSS)) => (Scheme::Pss, SHA256),
        (KeyAlgorithm::Rsa { .. }, None | Some(Scheme::Pkcs1), None | Some(PKCS1_V15)) => {
            (Scheme::Pkcs1, SHA256)
        }
        (KeyAlgorithm::Ec(curve), None | Some(Scheme::Ecdsa), None) => match curve.bits() {
            256 => (Scheme::Ecdsa, SHA256),
            384 => (Scheme::Ecdsa, SHA384),
            _ => (Scheme::Ecdsa, SHA512),
        },
        (_, None, None) if hash.is_none() => return Ok(None),
        _ => return refusal(),
    };
    Ok(Some((scheme, hash.unwrap_or(default_hash))))
}

/// The length of the salt in a PSS signature (RFC 8017, 9.1.2), which a token has to be told. This verifies nothing.
fn salt_bytes(key: &PublicKey, signature: &[u8], hash: &Hash, mask: &Hash) -> Option<usize> {
    let bits = bit_length(key.rsa_numbers()?[0]) as usize - 1;
    let encoded = key_math::rsa_encoded_message(key, signature, bits.div_ceil(8))?;
    let (masked, rest) = encoded.split_at(encoded.len().checked_sub(hash.bytes() + 1)?);
    let mgf1 =
        (0u32..).flat_map(|counter| (mask.digest)(&[&rest[..hash.bytes()], &counter.to_be_bytes()].concat()));
    let mut block: Vec<u8> = masked.iter().zip(mgf1).map(|(byte, mask)| byte ^ mask).collect();
    *block.first_mut()? &= 0xFF >> (8 * encoded.len() - bits);
    trim(&block).strip_prefix(&[1]).map(<[u8]>::len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::Curve;

    const RSA: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 2048 };

    #[test]
    fn signature_scheme_fits_all_parameters_or_is_refused() {
        let (padding, hash, named) =
            (Tag::PADDING_METHOD, Tag::HASHING_ALGORITHM, Tag::DIGITAL_SIGNATURE_ALGORITHM);
        let payload = Tag::REQUEST_PAYLOAD.structure([Tag::DATA.bytes(b"a")]);
        for (key, fields, expected) in [
            (KeyAlgorithm::Ec(Curve::P384), vec![], Some(NamedMechanism::EcdsaSha384)),
            (KeyAlgorithm::Ec(Curve::P384), vec![(named, 0x0E)], Some(NamedMechanism::EcdsaSha256)),
            (RSA, vec![(padding, PKCS1_V15), (hash, SHA512)], Some(NamedMechanism::RsaPkcsSha512)),
            (RSA, vec![(named, 0x08), (hash, SHA384)], Some(NamedMechanism::RsaPssSha384)),
            (RSA, vec![(named, 0x05), (padding, PSS)], None),
            (RSA, vec![(named, 0x05), (hash, SHA384)], None),
            (RSA, vec![(hash, SHA1)], None),
            (KeyAlgorithm::Ed25519, vec![(hash, SHA256)], None),
            (KeyAlgorithm::GenericSecret { bytes: 32 }, vec![], None),
        ] {
            let items = fields.iter().map(|(tag, number)| tag.enumeration(*number));
            let found = for_signing(&Tag::CRYPTOGRAPHIC_PARAMETERS.structure(items), key, &payload);
            let expected = expected.map(|named| (named.mechanism(&[], &[]), named.token_input(b"a".into())));
            assert_eq!(found.ok(), expected, "{key} {fields:?}");
        }
    }
}
