//! The PKCS#11 mechanisms for Cryptographic Parameters.

pub(crate) mod hash; // hash functions by their KMIP numbers (pure)

use cryptoki_sys::{CKM_ECDSA, CKM_RSA_PKCS, CKM_RSA_PKCS_PSS, *};
use keyraft_client::objects::{NamedMechanism, Purpose};
use keyraft_core::domain::{KeyAlgorithm, Mechanism, Parameters, digest_info};
use keyraft_core::key_encoding::{PublicKey, bit_length, trim};
use keyraft_core::limits;
use keyraft_token::key_math;

use crate::Tag;
use crate::failure::{Failure, Reason, Result};
use crate::object::algorithm;
use crate::ttlv::Item;
use hash::{Hash, SHA1, SHA3_256, SHA256, SHA384, SHA512};

// Block Cipher Mode
const CBC: u32 = 0x01;
const ECB: u32 = 0x02;
const CFB: u32 = 0x04;
const OFB: u32 = 0x05;
const CTR: u32 = 0x06;
const CMAC: u32 = 0x07;
const GCM: u32 = 0x09;
const KEY_WRAP_WITH_PADDING: u32 = 0x0C;
const KEY_WRAP: u32 = 0x0D;
// Padding Method
pub(crate) const NO_PADDING: u32 = 0x01;
const OAEP: u32 = 0x02;
const PKCS5: u32 = 0x03;
pub(crate) const PKCS1_V15: u32 = 0x08;
pub(crate) const PSS: u32 = 0x0A;

pub(crate) const BLOCK_BYTES: usize = 16;
pub(crate) const GCM_IV_BYTES: usize = 12;

/// The error for parameters that a key cannot be used with. It names them.
pub(crate) fn unsupported_with(what: &str, key: KeyAlgorithm, parameters: &Item) -> Failure {
    let named =
        parameters.fields().iter().filter_map(|field| Some(field.tag.name_of(field.enumeration().ok()?)));
    let named: Vec<_> = [format!("{} keys", algorithm::name(key))].into_iter().chain(named).collect();
    Reason::UnsupportedCryptographicParameters
        .because(format!("{what} is not supported with {}", named.join(", ")))
}

fn bad(text: impl std::fmt::Display) -> Failure {
    Reason::BadCryptographicParameters.because(text)
}

/// Refuses parameters that are unknown, or that name another type of key.
pub(crate) fn check(parameters: &Item, key: KeyAlgorithm) -> Result<()> {
    const MGF1: u32 = 1;
    parameters.allow_only(&[
        Tag::BLOCK_CIPHER_MODE,
        Tag::PADDING_METHOD,
        Tag::HASHING_ALGORITHM,
        Tag::DIGITAL_SIGNATURE_ALGORITHM,
        Tag::CRYPTOGRAPHIC_ALGORITHM,
        Tag::RANDOM_IV,
        Tag::IV_LENGTH,
        Tag::TAG_LENGTH,
        Tag::SALT_LENGTH,
        Tag::MASK_GENERATOR,
        Tag::MASK_GENERATOR_HASHING_ALGORITHM,
        Tag::P_SOURCE,
        Tag::TRAILER_FIELD,
        Tag::COUNTER_LENGTH,
        Tag::INITIAL_COUNTER_VALUE,
        // They only describe the key, and how the client makes its IVs.
        Tag::KEY_ROLE_TYPE,
        Tag::FIXED_FIELD_LENGTH,
        Tag::INVOCATION_FIELD_LENGTH,
    ])?;
    let read = |tag| parameters.optional(tag, Item::enumeration);
    if read(Tag::MASK_GENERATOR)?.is_some_and(|number| number != MGF1) {
        return Err(Reason::UnsupportedCryptographicParameters.because("the Mask Generator must be MGF1"));
    }
    // These may only repeat what the standards of the modes say.
    let is_gcm = read(Tag::BLOCK_CIPHER_MODE)? == Some(GCM);
    for field in parameters.fields() {
        let is_standard = match field.tag {
            // PKCS#1 gives the byte 0xBC the number 1.
            Tag::TRAILER_FIELD => matches!(field.integer()?, 1 | 0xBC),
            Tag::COUNTER_LENGTH => field.integer()? == if is_gcm { 32 } else { 128 },
            Tag::INITIAL_COUNTER_VALUE => is_gcm && field.integer()? == 1,
            _ => true,
        };
        if !is_standard {
            let text = format!("{} {} is not supported", field.tag, field.integer()?);
            return Err(Reason::UnsupportedCryptographicParameters.because(text));
        }
    }
    match (read(Tag::CRYPTOGRAPHIC_ALGORITHM)?, key) {
        (Some(number), KeyAlgorithm::Aes { .. }) if algorithm::hmac_hash(number).is_some() => Ok(()),
        (Some(number), _) if !algorithm::fits(number, key)? => {
            let named = Tag::CRYPTOGRAPHIC_ALGORITHM.name_of(number);
            Err(bad(format!("{named} does not fit {} keys", algorithm::name(key))))
        }
        _ => Ok(()),
    }
}

/// The length of the IV that the server has to choose. None if the mode has no IV, or the client chooses it.
pub(crate) fn random_iv_bytes(parameters: &Item, is_given: bool) -> Result<Option<usize>> {
    let is_random = parameters.optional(Tag::RANDOM_IV, Item::boolean)?.unwrap_or(!is_given);
    let possible = match parameters.optional(Tag::BLOCK_CIPHER_MODE, Item::enumeration)? {
        // A shorter one would soon repeat.
        Some(GCM) if is_random => GCM_IV_BYTES..=limits::GCM_IV_MAX_BYTES,
        Some(CBC | CFB | OFB | CTR) if is_random => BLOCK_BYTES..=BLOCK_BYTES,
        _ => return Ok(None),
    };
    if is_given {
        return Err(bad(format!("the request has both Random IV and {}", Tag::IV_COUNTER_NONCE)));
    }
    let usual = *possible.start();
    match parameters.optional(Tag::IV_LENGTH, Item::count)?.unwrap_or(usual) {
        // The specification counts bits, and some clients count bytes.
        bytes if bytes == usual => Ok(Some(bytes)),
        bits if bits.is_multiple_of(8) && possible.contains(&(bits / 8)) => Ok(Some(bits / 8)),
        bits => Err(Reason::UnsupportedCryptographicParameters
            .because(format!("a Random IV cannot have IV Length {bits} in this mode: use {}", 8 * usual))),
    }
}

/// True for ECB with PKCS5, for which PKCS#11 has no mechanism.
pub(crate) fn needs_padding(mechanism: &Mechanism, parameters: &Item) -> bool {
    mechanism.number == CKM_AES_ECB && parameters.fields().contains(&Tag::PADDING_METHOD.enumeration(PKCS5))
}

/// The length of the authentication tag after the ciphertext. It is 0 except for GCM.
pub(crate) fn tag_bytes(mechanism: &Mechanism) -> usize {
    if let Parameters::Gcm { tag_bits, .. } = mechanism.parameters { tag_bits as usize / 8 } else { 0 }
}

/// The mechanism of Encrypt and Decrypt.
pub(crate) fn for_cipher(
    parameters: &Item,
    key: KeyAlgorithm,
    iv: Option<&[u8]>,
    aad: Option<&[u8]>,
) -> Result<Mechanism> {
    let named = parameters.optional(Tag::CRYPTOGRAPHIC_ALGORITHM, Item::enumeration)?;
    let mechanism = match key {
        _ if named.and_then(algorithm::hmac_hash).is_some() => return Err(bad("HMAC does not encrypt")),
        KeyAlgorithm::Aes { .. } => for_aes(parameters, key, iv, aad.unwrap_or_default())?,
        KeyAlgorithm::Rsa { .. } => for_rsa(parameters)?,
        _ => return Err(bad(format!("{} keys do not encrypt", algorithm::name(key)))),
    };
    if aad.is_some() && mechanism.number != CKM_AES_GCM {
        return Err(Reason::InvalidField.because("only GCM authenticates additional data"));
    }
    Ok(mechanism)
}

/// The profiles' mandatory test cases prescribe the reasons for a missing IV and a wrong Tag Length, also in KMIP 2.
fn for_aes(parameters: &Item, key: KeyAlgorithm, iv: Option<&[u8]>, aad: &[u8]) -> Result<Mechanism> {
    const IV: Tag = Tag::IV_COUNTER_NONCE;
    let mode = parameters.require(Tag::BLOCK_CIPHER_MODE)?.enumeration()?;
    let padding = parameters.optional(Tag::PADDING_METHOD, Item::enumeration)?.unwrap_or(NO_PADDING);
    let needs_iv = || format!("{} needs an {IV}", Tag::BLOCK_CIPHER_MODE.name_of(mode));
    let iv = || iv.ok_or_else(|| Reason::InvalidMessage.because(needs_iv()));
    let wrong_iv = |bytes: String| Reason::InvalidField.because(format!("{} of {bytes} bytes", needs_iv()));
    let block = || <[u8; BLOCK_BYTES]>::try_from(iv()?).map_err(|_| wrong_iv(BLOCK_BYTES.to_string()));
    let (number, parameters) = match (mode, padding) {
        (GCM, NO_PADDING) => {
            let tag_bytes = parameters.optional(Tag::TAG_LENGTH, Item::count)?.unwrap_or(BLOCK_BYTES);
            if !matches!(tag_bytes, 4 | 8 | 12..=16) {
                let text = format!("the Tag Length of GCM is 12 to 16, 8 or 4 bytes, not {tag_bytes}");
                return Err(Reason::GeneralFailure.because(text));
            }
            if !(1..=limits::GCM_IV_MAX_BYTES).contains(&iv()?.len()) {
                return Err(wrong_iv(format!("1 to {}", limits::GCM_IV_MAX_BYTES)));
            }
            let aad = parameter(Tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA, aad)?;
            (CKM_AES_GCM, Parameters::Gcm { iv: iv()?.to_vec(), aad, tag_bits: 8 * tag_bytes as u64 })
        }
        (CBC, NO_PADDING) => (CKM_AES_CBC, Parameters::Bytes(block()?.into())),
        (CBC, PKCS5) => (CKM_AES_CBC_PAD, Parameters::Bytes(block()?.into())),
        (CFB, NO_PADDING) => (CKM_AES_CFB128, Parameters::Bytes(block()?.into())),
        (OFB, NO_PADDING) => (CKM_AES_OFB, Parameters::Bytes(block()?.into())),
        (CTR, NO_PADDING) => (CKM_AES_CTR, Parameters::Ctr { counter_bits: 128, block: block()? }),
        (ECB, NO_PADDING | PKCS5) => (CKM_AES_ECB, Parameters::None),
        _ => return Err(unsupported_with("encryption", key, parameters)),
    };
    Ok(Mechanism { number, parameters })
}

fn for_rsa(parameters: &Item) -> Result<Mechanism> {
    match parameters.require(Tag::PADDING_METHOD)?.enumeration()? {
        PKCS1_V15 => Ok(Mechanism::plain(CKM_RSA_PKCS)),
        OAEP => {
            let hash = Hash::of_number(
                parameters.optional(Tag::HASHING_ALGORITHM, Item::enumeration)?.unwrap_or(SHA1),
            )?;
            let mgf = hash.for_mask(parameters)?.with_rsa()?.mgf;
            let label = parameter(
                Tag::P_SOURCE,
                parameters.optional(Tag::P_SOURCE, Item::bytes)?.unwrap_or_default(),
            )?;
            let parameters = Parameters::Oaep { hash: hash.with_rsa()?.hash, mgf, label };
            Ok(Mechanism { number: CKM_RSA_PKCS_OAEP, parameters })
        }
        other => Err(Reason::UnsupportedCryptographicParameters
            .because(format!("RSA does not encrypt with {}: use OAEP", Tag::PADDING_METHOD.name_of(other)))),
    }
}

fn parameter(tag: Tag, bytes: &[u8]) -> Result<Vec<u8>> {
    if bytes.len() > limits::PARAMETER_MAX_BYTES {
        return Err(Reason::InvalidField
            .because(format!("{tag} has more than {} bytes", limits::PARAMETER_MAX_BYTES)));
    }
    Ok(bytes.to_vec())
}

pub(crate) enum Mac {
    InToken(Mechanism),
    HmacWithAesKey(&'static Hash),
}

/// `of_key` is the key's own Cryptographic Algorithm.
pub(crate) fn for_mac(parameters: &Item, key: KeyAlgorithm, of_key: Option<u32>) -> Result<Mac> {
    let read = |tag| parameters.optional(tag, Item::enumeration);
    let named = read(Tag::CRYPTOGRAPHIC_ALGORITHM)?;
    let found = match (key, named.and_then(algorithm::hmac_hash), read(Tag::HASHING_ALGORITHM)?) {
        _ if key.is_pair() => None,
        (KeyAlgorithm::Aes { .. }, Some(hash), _) => {
            let found = Hash::of_kind(hash).map(Mac::HmacWithAesKey);
            return found.ok_or_else(|| unsupported_with("a MAC", key, parameters));
        }
        (KeyAlgorithm::Aes { .. }, ..) => {
            read(Tag::BLOCK_CIPHER_MODE)?.is_none_or(|mode| mode == CMAC).then_some(CKM_AES_CMAC)
        }
        (_, None, _) if named.is_some() => None,
        (_, None, Some(number)) => Some(Hash::of_number(number)?.kind.mechanism()),
        (_, Some(hash), _) | (KeyAlgorithm::Hmac { hash, .. }, ..) => Some(hash.mechanism()),
        _ => of_key.and_then(algorithm::hmac_hash).map(|hash| hash.mechanism()),
    };
    found.map(Mechanism::plain).map(Mac::InToken).ok_or_else(|| unsupported_with("a MAC", key, parameters))
}

/// The mechanism that wraps and unwraps.
pub(crate) fn for_wrapping(parameters: &Item) -> Result<Mechanism> {
    match parameters.optional(Tag::BLOCK_CIPHER_MODE, Item::enumeration)? {
        Some(KEY_WRAP) => Ok(Mechanism::plain(CKM_AES_KEY_WRAP)),
        Some(KEY_WRAP_WITH_PADDING) => Ok(Mechanism::plain(CKM_AES_KEY_WRAP_KWP)),
        Some(other) => Err(Reason::UnsupportedCryptographicParameters.because(format!(
            "{} does not wrap keys: use NISTKeyWrap",
            Tag::BLOCK_CIPHER_MODE.name_of(other)
        ))),
        None => for_rsa(parameters),
    }
}

// The mechanisms of Sign and SignatureVerify.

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
    use keyraft_core::domain::Curve;

    use super::*;

    #[test]
    fn additional_data_is_never_ignored() {
        let with_aad = |mode| {
            let parameters =
                Tag::CRYPTOGRAPHIC_PARAMETERS.structure([Tag::BLOCK_CIPHER_MODE.enumeration(mode)]);
            for_cipher(&parameters, KeyAlgorithm::Aes { bits: 128 }, Some(&[0; 16]), Some(b"a"))
                .map_err(|e| e.reason)
        };
        assert_eq!(with_aad(GCM).map(|mechanism| tag_bytes(&mechanism)), Ok(16));
        assert_eq!(with_aad(CBC), Err(Reason::InvalidField));
    }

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
