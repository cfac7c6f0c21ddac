//! The PKCS#11 mechanisms for Cryptographic Parameters.

use crate::failure::{Reason, Result, unsupported};
use crate::ttlv::Item;
use crate::{Tag, algorithm};
use cryptoki_sys::*;
use keyraft_client::objects::{NamedMechanism as Named, Purpose};
use keyraft_core::domain::{KeyAlgorithm, Mechanism, Parameters};

// Block Cipher Mode
const CBC: u32 = 0x01;
const ECB: u32 = 0x02;
const CTR: u32 = 0x06;
const CMAC: u32 = 0x07;
const GCM: u32 = 0x09;
const KEY_WRAP_WITH_PADDING: u32 = 0x0C;
const KEY_WRAP: u32 = 0x0D;
// Padding Method
const NO_PADDING: u32 = 0x01;
const OAEP: u32 = 0x02;
const PKCS5: u32 = 0x03;
const PKCS1_V15: u32 = 0x08;
const PSS: u32 = 0x0A;
// Hashing Algorithm
const SHA1: u32 = 4;
const SHA256: u32 = 6;
const SHA384: u32 = 7;
const SHA512: u32 = 8;

const BLOCK_BYTES: usize = 16;
const GCM_IV_BYTES: usize = 12;

/// A hash function in both standards.
struct Hash {
    number: u32,
    /// The Cryptographic Algorithm of its HMAC.
    hmac_number: u32,
    mechanism: u64,
    mgf: u64,
    hmac: u64,
}

const HASHES: [Hash; 5] = [
    Hash { number: SHA1, hmac_number: 7, mechanism: CKM_SHA_1, mgf: CKG_MGF1_SHA1, hmac: CKM_SHA_1_HMAC },
    Hash { number: 5, hmac_number: 8, mechanism: CKM_SHA224, mgf: CKG_MGF1_SHA224, hmac: CKM_SHA224_HMAC },
    Hash {
        number: SHA256,
        hmac_number: 9,
        mechanism: CKM_SHA256,
        mgf: CKG_MGF1_SHA256,
        hmac: CKM_SHA256_HMAC,
    },
    Hash {
        number: SHA384,
        hmac_number: 10,
        mechanism: CKM_SHA384,
        mgf: CKG_MGF1_SHA384,
        hmac: CKM_SHA384_HMAC,
    },
    Hash {
        number: SHA512,
        hmac_number: 11,
        mechanism: CKM_SHA512,
        mgf: CKG_MGF1_SHA512,
        hmac: CKM_SHA512_HMAC,
    },
];

/// Each way to sign: the key type, Padding Method, Hashing Algorithm and Digital Signature Algorithm.
const SIGNATURES: [(u64, Option<u32>, u32, u32, Named); 9] = [
    (CKK_RSA, Some(PSS), SHA256, 0x08, Named::RsaPssSha256),
    (CKK_RSA, Some(PSS), SHA384, 0x08, Named::RsaPssSha384),
    (CKK_RSA, Some(PSS), SHA512, 0x08, Named::RsaPssSha512),
    (CKK_RSA, Some(PKCS1_V15), SHA256, 0x05, Named::RsaPkcsSha256),
    (CKK_RSA, Some(PKCS1_V15), SHA384, 0x06, Named::RsaPkcsSha384),
    (CKK_RSA, Some(PKCS1_V15), SHA512, 0x07, Named::RsaPkcsSha512),
    (CKK_EC, None, SHA256, 0x0E, Named::EcdsaSha256),
    (CKK_EC, None, SHA384, 0x0F, Named::EcdsaSha384),
    (CKK_EC, None, SHA512, 0x10, Named::EcdsaSha512),
];

fn hash(number: u32) -> Result<&'static Hash> {
    HASHES
        .iter()
        .find(|hash| hash.number == number)
        .ok_or_else(|| unsupported(format!("Hashing Algorithm {number}")))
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
        // It only describes the key.
        Tag::KEY_ROLE_TYPE,
    ])?;
    if parameters.optional(Tag::MASK_GENERATOR, Item::enumeration)?.is_some_and(|number| number != MGF1) {
        return Err(unsupported("a Mask Generator other than MGF1"));
    }
    match parameters.optional(Tag::CRYPTOGRAPHIC_ALGORITHM, Item::enumeration)? {
        Some(number) if algorithm::key_type(number)? != key.key_type() => {
            Err(Reason::InvalidField
                .because(format!("Cryptographic Algorithm does not fit a key of type {key}")))
        }
        _ => Ok(()),
    }
}

/// The length of the IV that the server chooses, if the mode has one.
pub(crate) fn iv_bytes(parameters: &Item) -> Result<Option<usize>> {
    Ok(match parameters.optional(Tag::BLOCK_CIPHER_MODE, Item::enumeration)? {
        Some(GCM) => Some(GCM_IV_BYTES),
        Some(CBC | CTR) => Some(BLOCK_BYTES),
        _ => None,
    })
}

/// The length of the authentication tag after the ciphertext. It is 0 except for GCM.
pub(crate) fn tag_bytes(mechanism: &Mechanism) -> usize {
    if let Parameters::Gcm { tag_bits, .. } = mechanism.parameters { tag_bits as usize / 8 } else { 0 }
}

/// The mechanism of Encrypt and Decrypt.
pub(crate) fn for_cipher(
    parameters: &Item,
    key: KeyAlgorithm,
    iv: &[u8],
    aad: Option<&[u8]>,
) -> Result<Mechanism> {
    let mechanism = match key {
        KeyAlgorithm::Aes { .. } => for_aes(parameters, iv, aad.unwrap_or_default())?,
        KeyAlgorithm::Rsa { .. } => for_rsa(parameters)?,
        _ => return Err(Reason::InvalidField.because(format!("keys of type {key} do not encrypt"))),
    };
    if aad.is_some() && mechanism.number != CKM_AES_GCM {
        return Err(Reason::InvalidField.because("only GCM authenticates additional data"));
    }
    Ok(mechanism)
}

fn for_aes(parameters: &Item, iv: &[u8], aad: &[u8]) -> Result<Mechanism> {
    let mode = parameters.require(Tag::BLOCK_CIPHER_MODE)?.enumeration()?;
    let padding = parameters.optional(Tag::PADDING_METHOD, Item::enumeration)?.unwrap_or(NO_PADDING);
    let (number, parameters) = match (mode, padding) {
        (GCM, NO_PADDING) => {
            let tag_bits =
                8 * parameters.optional(Tag::TAG_LENGTH, Item::count)?.unwrap_or(BLOCK_BYTES) as u64;
            (CKM_AES_GCM, Parameters::Gcm { iv: iv.to_vec(), aad: aad.to_vec(), tag_bits })
        }
        (CBC, NO_PADDING) => (CKM_AES_CBC, Parameters::Bytes(iv.to_vec())),
        (CBC, PKCS5) => (CKM_AES_CBC_PAD, Parameters::Bytes(iv.to_vec())),
        (ECB, NO_PADDING) => (CKM_AES_ECB, Parameters::None),
        (CTR, NO_PADDING) => {
            let block =
                iv.try_into().map_err(|_| Reason::InvalidField.because("the counter must have 16 bytes"))?;
            (CKM_AES_CTR, Parameters::Ctr { counter_bits: 128, block })
        }
        _ => return Err(unsupported(format!("Block Cipher Mode {mode} with Padding Method {padding}"))),
    };
    Ok(Mechanism { number, parameters })
}

fn for_rsa(parameters: &Item) -> Result<Mechanism> {
    match parameters.require(Tag::PADDING_METHOD)?.enumeration()? {
        PKCS1_V15 => Ok(Mechanism::plain(CKM_RSA_PKCS)),
        OAEP => {
            let hash = hash(parameters.optional(Tag::HASHING_ALGORITHM, Item::enumeration)?.unwrap_or(SHA1))?;
            let mgf = requested_mgf(parameters)?.unwrap_or(hash.mgf);
            let label = parameters.optional(Tag::P_SOURCE, Item::bytes)?.unwrap_or_default().to_vec();
            let parameters = Parameters::Oaep { hash: hash.mechanism, mgf, label };
            Ok(Mechanism { number: CKM_RSA_PKCS_OAEP, parameters })
        }
        other => Err(unsupported(format!("RSA with Padding Method {other}"))),
    }
}

fn requested_mgf(parameters: &Item) -> Result<Option<u64>> {
    let number = parameters.optional(Tag::MASK_GENERATOR_HASHING_ALGORITHM, Item::enumeration)?;
    number.map(|number| Ok(hash(number)?.mgf)).transpose()
}

/// The mechanism of Sign and SignatureVerify, and its input for the Data or Digested Data of the payload.
pub(crate) fn for_signature(
    parameters: &Item,
    key: KeyAlgorithm,
    payload: &Item,
) -> Result<(Mechanism, Vec<u8>)> {
    let named = signature_scheme(parameters, key)?;
    let (mut mechanism, input) = match payload.optional(Tag::DIGESTED_DATA, Item::bytes)? {
        Some(digest) if payload.get(Tag::DATA).is_none() => named.for_digest(digest).ok_or_else(|| {
            Reason::InvalidField.because(format!("Digested Data does not fit {}", named.name()))
        })?,
        _ => (named.mechanism(&[], &[]), named.token_input(payload.require(Tag::DATA)?.bytes()?.to_vec())),
    };
    if let Parameters::Pss { mgf, salt_bytes, .. } = &mut mechanism.parameters {
        *mgf = requested_mgf(parameters)?.unwrap_or(*mgf);
        *salt_bytes =
            parameters.optional(Tag::SALT_LENGTH, Item::count)?.map_or(*salt_bytes, |bytes| bytes as u64);
    }
    Ok((mechanism, input))
}

fn signature_scheme(parameters: &Item, key: KeyAlgorithm) -> Result<Named> {
    let read = |tag| parameters.optional(tag, Item::enumeration);
    let padding = read(Tag::PADDING_METHOD)?.filter(|padding| *padding != NO_PADDING);
    let (hash, scheme) = (read(Tag::HASHING_ALGORITHM)?, read(Tag::DIGITAL_SIGNATURE_ALGORITHM)?);
    let found = if (padding, hash, scheme) == (None, None, None) {
        Named::default_for(key, Purpose::Sign).filter(|_| key.is_pair())
    } else {
        let fits = |row: &(u64, Option<u32>, u32, u32, Named)| {
            row.0 == key.key_type()
                && (padding.is_none() || padding == row.1)
                && hash.is_none_or(|hash| hash == row.2)
                && scheme.is_none_or(|scheme| scheme == row.3)
        };
        SIGNATURES.into_iter().find(fits).map(|(.., named)| named)
    };
    found.ok_or_else(|| unsupported(format!("a signature with these parameters by a key of type {key}")))
}

/// The mechanism of MAC. `of_key` is the key's own Cryptographic Algorithm.
pub(crate) fn for_mac(parameters: &Item, of_key: Option<u32>) -> Result<Mechanism> {
    let read = |tag| parameters.optional(tag, Item::enumeration);
    let found = match (read(Tag::CRYPTOGRAPHIC_ALGORITHM)?, read(Tag::HASHING_ALGORITHM)?) {
        _ if of_key == Some(algorithm::AES) => {
            read(Tag::BLOCK_CIPHER_MODE)?.is_none_or(|mode| mode == CMAC).then_some(CKM_AES_CMAC)
        }
        (None, Some(number)) => Some(hash(number)?.hmac),
        (number, _) => {
            HASHES.iter().find(|hash| Some(hash.hmac_number) == number.or(of_key)).map(|hash| hash.hmac)
        }
    };
    found.map(Mechanism::plain).ok_or_else(|| unsupported("a MAC other than HMAC and AES-CMAC"))
}

/// The mechanism for a Key Wrapping Specification.
pub(crate) fn for_wrapping(specification: &Item) -> Result<Mechanism> {
    const ENCRYPT: u32 = 1;
    const NO_ENCODING: u32 = 1;
    specification.allow_only(&[
        Tag::WRAPPING_METHOD,
        Tag::ENCRYPTION_KEY_INFORMATION,
        Tag::ENCODING_OPTION,
    ])?;
    if specification.require(Tag::WRAPPING_METHOD)?.enumeration()? != ENCRYPT {
        return Err(unsupported("a Wrapping Method other than Encrypt"));
    }
    // A token wraps only the key itself, and not a TTLV structure around it.
    if specification.optional(Tag::ENCODING_OPTION, Item::enumeration)? != Some(NO_ENCODING) {
        return Err(unsupported("an Encoding Option other than No Encoding"));
    }
    let parameters =
        specification.require(Tag::ENCRYPTION_KEY_INFORMATION)?.require(Tag::CRYPTOGRAPHIC_PARAMETERS)?;
    match parameters.optional(Tag::BLOCK_CIPHER_MODE, Item::enumeration)? {
        Some(KEY_WRAP) => Ok(Mechanism::plain(CKM_AES_KEY_WRAP)),
        Some(KEY_WRAP_WITH_PADDING) => Ok(Mechanism::plain(CKM_AES_KEY_WRAP_KWP)),
        Some(other) => Err(unsupported(format!("wrapping with Block Cipher Mode {other}"))),
        None => for_rsa(parameters),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::Curve;

    const RSA: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 2048 };

    fn parameters(fields: &[(Tag, u32)]) -> Item {
        Tag::CRYPTOGRAPHIC_PARAMETERS.structure(fields.iter().map(|(tag, number)| tag.enumeration(*number)))
    }

    #[test]
    fn signature_scheme_fits_all_parameters_or_is_refused() {
        let (padding, hash, scheme) =
            (Tag::PADDING_METHOD, Tag::HASHING_ALGORITHM, Tag::DIGITAL_SIGNATURE_ALGORITHM);
        for (key, fields, expected) in [
            (KeyAlgorithm::Ec(Curve::P384), vec![], Some(Named::EcdsaSha384)),
            (KeyAlgorithm::Ec(Curve::P384), vec![(scheme, 0x0E)], Some(Named::EcdsaSha256)),
            (RSA, vec![(padding, PKCS1_V15), (hash, SHA512)], Some(Named::RsaPkcsSha512)),
            (RSA, vec![(scheme, 0x08), (hash, SHA384)], Some(Named::RsaPssSha384)),
            (RSA, vec![(scheme, 0x05), (padding, PSS)], None),
            (RSA, vec![(hash, SHA1)], None),
            (KeyAlgorithm::Ed25519, vec![(hash, SHA256)], None),
            (KeyAlgorithm::GenericSecret { bytes: 32 }, vec![], None),
        ] {
            assert_eq!(signature_scheme(&parameters(&fields), key).ok(), expected, "{key} {fields:?}");
        }
    }

    #[test]
    fn additional_data_is_never_ignored() {
        let with_aad = |mode| {
            let parameters = parameters(&[(Tag::BLOCK_CIPHER_MODE, mode)]);
            for_cipher(&parameters, KeyAlgorithm::Aes { bits: 128 }, &[0; 16], Some(b"a"))
                .map_err(|e| e.reason)
        };
        assert_eq!(with_aad(GCM).map(|mechanism| tag_bytes(&mechanism)), Ok(16));
        assert_eq!(with_aad(CBC), Err(Reason::InvalidField));
    }
}
