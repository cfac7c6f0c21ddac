//! The PKCS#11 mechanisms for Cryptographic Parameters.

pub(crate) mod hash; // hash functions by their KMIP numbers (pure)
pub(crate) mod signature; // the mechanisms of signatures (pure)

use crate::Tag;
use crate::failure::{Failure, Reason, Result};
use crate::object::algorithm;
use crate::ttlv::Item;
use cryptoki_sys::*;
use hash::{Hash, SHA1};
use keyraft_core::domain::{KeyAlgorithm, Mechanism, Parameters};
use keyraft_core::limits;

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

#[cfg(test)]
mod tests {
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
}
