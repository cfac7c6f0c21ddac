//! The lengths that a key and a mechanism permit for each input. Members check them before a token sees the input:
//! given a wrong length, some tokens end their process, and others return a result that cannot be reversed.
//!
//! Every function expects a key of the mechanism's type, and a mechanism that [`SupportedMechanism::check`] accepts.

use crate::domain::key_types::KeyAlgorithm;
use crate::domain::mechanism::{Mechanism, Parameters};
use crate::domain::mechanism_table::{ParameterShape, SupportedMechanism, hash_bytes, oaep_overhead_bytes};
use crate::domain::operation::UseKind;
use crate::limits::{CIPHERTEXT_MAX_BYTES, OPERATION_DATA_MAX_BYTES, WRAPPED_KEY_MAX_BYTES};
use cryptoki_sys::*;
use std::fmt;

/// The block of AES, bytes.
const BLOCK: usize = 16;
/// The unit of AES key wrap (NIST SP 800-38F), bytes.
const SEMIBLOCK: usize = 8;
/// The shortest padding of PKCS#1 v1.5 (RFC 8017, 7.2.1), bytes.
const PKCS1_OVERHEAD_BYTES: usize = 11;

/// An input whose length does not fit the key or the mechanism.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct LengthError {
    /// The CKR_ constant for the caller.
    pub code: u64,
    text: String,
}

/// The multiples of `step` from `min` to `max`, bytes.
#[derive(Clone, Copy)]
struct Lengths {
    min: usize,
    max: usize,
    step: usize,
}

impl Lengths {
    const ANY: Self = Self::at_least(0, 1);

    const fn at_least(min: usize, step: usize) -> Self {
        Self { min, max: usize::MAX, step }
    }

    const fn at_most(max: usize) -> Self {
        Self { min: 0, max, step: 1 }
    }

    const fn exactly(bytes: usize) -> Self {
        Self { min: bytes, max: bytes, step: 1 }
    }

    /// The error has `code`, and calls the input `name`.
    fn check(self, name: &str, bytes: usize, code: u64) -> Result<(), LengthError> {
        if (self.min..=self.max).contains(&bytes) && bytes.is_multiple_of(self.step) {
            return Ok(());
        }
        let text = format!("{name} has {bytes} bytes, but this key and mechanism take {self}");
        Err(LengthError { code, text })
    }
}

impl fmt::Display for Lengths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self { min, max, .. } if min == max => write!(f, "exactly {min}"),
            Self { min: 0, max, step: 1 } => write!(f, "at most {max}"),
            Self { min, step: 1, .. } => write!(f, "at least {min}"),
            Self { min: 0, step, .. } => write!(f, "a multiple of {step}"),
            Self { min, step, .. } => write!(f, "a multiple of {step}, and at least {min}"),
        }
    }
}

/// The most data of one operation, bytes.
pub fn data_max_bytes(kind: &UseKind) -> usize {
    if *kind == UseKind::Decrypt { CIPHERTEXT_MAX_BYTES } else { OPERATION_DATA_MAX_BYTES }
}

/// True if AES-CTR can process this many bytes from this counter block on. After an overflow of its
/// `counter_bits`, the counter would repeat, and with it the key stream.
pub fn fits_counter(block: [u8; BLOCK], counter_bits: u64, bytes: u128) -> bool {
    let last = if counter_bits >= 128 { u128::MAX } else { (1 << counter_bits) - 1 };
    let steps_left = last - (u128::from_be_bytes(block) & last);
    bytes.div_ceil(BLOCK as u128).saturating_sub(1) <= steps_left
}

/// Checks the data of an operation, and the signature of a verification.
///
/// # Errors
/// A length does not fit.
pub fn check_use(
    key: KeyAlgorithm,
    kind: &UseKind,
    mechanism: &Mechanism,
    data_bytes: usize,
) -> Result<(), LengthError> {
    let max = data_max_bytes(kind);
    if data_bytes > max {
        let text = format!("more than {max} bytes in one operation");
        return Err(LengthError { code: CKR_DATA_LEN_RANGE, text });
    }
    check_parameters(key, mechanism, data_bytes)?;
    let check_data = || clear_data(key, mechanism).check("the data", data_bytes, CKR_DATA_LEN_RANGE);
    let check_signature =
        |bytes| signature(key, mechanism).check("the signature", bytes, CKR_SIGNATURE_LEN_RANGE);
    match kind {
        UseKind::Sign | UseKind::SignRecover | UseKind::Encrypt => check_data(),
        UseKind::Verify(signature) => check_signature(signature.len()).and_then(|()| check_data()),
        UseKind::VerifyRecover => check_signature(data_bytes),
        UseKind::Decrypt => {
            ciphertext(key, mechanism).check("the ciphertext", data_bytes, CKR_ENCRYPTED_DATA_LEN_RANGE)
        }
    }
}

/// Checks that a mechanism can wrap `key` with the key `wrapping`.
///
/// # Errors
/// A length does not fit.
pub fn check_wrap(
    wrapping: KeyAlgorithm,
    mechanism: &Mechanism,
    key: KeyAlgorithm,
) -> Result<(), LengthError> {
    check_parameters(wrapping, mechanism, 0)
        .map_err(|error| LengthError { code: CKR_WRAPPING_KEY_SIZE_RANGE, ..error })?;
    let fitting = clear_data(wrapping, mechanism);
    let bytes = match (key, &mechanism.parameters) {
        // RSA encrypts a temporary AES key, which wraps a key of any length.
        (_, Parameters::RsaAesWrap { aes_bits, .. }) => *aes_bits as usize / 8,
        (KeyAlgorithm::Aes { bits }, _) => usize::from(bits / 8),
        (KeyAlgorithm::GenericSecret { bytes } | KeyAlgorithm::Hmac { bytes, .. }, _) => usize::from(bytes),
        // Its modulus, private exponent, primes and their exponents alone take that much.
        (KeyAlgorithm::Rsa { bits }, _) if modulus_bytes(wrapping).is_some() => usize::from(bits / 2),
        // Only the token knows the length of the PKCS#8 that it makes of a private key.
        _ => return Ok(()),
    };
    fitting.check("the key to wrap", bytes, CKR_KEY_SIZE_RANGE)
}

/// Checks a wrapped key.
///
/// # Errors
/// A length does not fit.
pub fn check_unwrap(key: KeyAlgorithm, mechanism: &Mechanism, bytes: usize) -> Result<(), LengthError> {
    check_parameters(key, mechanism, bytes)
        .map_err(|error| LengthError { code: CKR_UNWRAPPING_KEY_SIZE_RANGE, ..error })?;
    if let (CKM_RSA_AES_KEY_WRAP, Some(modulus)) = (mechanism.number, modulus_bytes(key)) {
        let rest = bytes.saturating_sub(modulus);
        Lengths::at_least(2 * SEMIBLOCK, SEMIBLOCK).check(
            "the part after the AES key",
            rest,
            CKR_WRAPPED_KEY_LEN_RANGE,
        )?;
    }
    [Lengths::at_most(WRAPPED_KEY_MAX_BYTES), ciphertext(key, mechanism)]
        .iter()
        .try_for_each(|lengths| lengths.check("the wrapped key", bytes, CKR_WRAPPED_KEY_LEN_RANGE))
}

/// Checks the inputs of a derivation, and that it yields the bytes of CKA_VALUE_LEN.
///
/// # Errors
/// A length does not fit.
pub fn check_derive(
    base: KeyAlgorithm,
    mechanism: &Mechanism,
    value_len: Option<u64>,
) -> Result<(), LengthError> {
    let output_bytes = match (&mechanism.parameters, base) {
        (Parameters::Ecdh { kdf, public, .. }, KeyAlgorithm::Ec(curve)) => {
            check_point(curve.coordinate_bytes(), public.len())?;
            (*kdf == CKD_NULL).then_some(curve.coordinate_bytes())
        }
        // The u-coordinate of X25519 or X448, which may be in a DER OCTET STRING.
        (Parameters::Ecdh { kdf, public, .. }, _) => {
            let bytes = base.point_bytes().unwrap_or_default();
            if public.len() != bytes + 2 {
                Lengths::exactly(bytes).check(
                    "the public point",
                    public.len(),
                    CKR_MECHANISM_PARAM_INVALID,
                )?;
            }
            (*kdf == CKD_NULL).then_some(bytes)
        }
        (Parameters::CbcEncryptData { data, .. } | Parameters::StringData(data), _) => {
            Lengths::at_least(BLOCK, BLOCK).check("the data", data.len(), CKR_MECHANISM_PARAM_INVALID)?;
            Some(data.len())
        }
        (Parameters::Hkdf { expand: false, hash, .. }, _) => hash_bytes(*hash),
        _ => derivation_hash(mechanism.number).and_then(hash_bytes),
    };
    let requested = value_len.map_or(0, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    let possible = output_bytes.map_or(Lengths::ANY, Lengths::at_most);
    possible.check("the value to derive", requested, CKR_TEMPLATE_INCONSISTENT)
}

/// The other party's point of ECDH may be compressed, and may be in a DER OCTET STRING.
fn check_point(coordinate_bytes: usize, bytes: usize) -> Result<(), LengthError> {
    let in_der = |point: usize| point + if point < 128 { 2 } else { 3 };
    let (compressed, uncompressed) = (1 + coordinate_bytes, 1 + 2 * coordinate_bytes);
    if [compressed, in_der(compressed), in_der(uncompressed)].contains(&bytes) {
        return Ok(());
    }
    Lengths::exactly(uncompressed).check("the public point", bytes, CKR_MECHANISM_PARAM_INVALID)
}

/// Checks the lengths in a parameter that depend on the key, on the data, or on each other. Before there is data,
/// `data_bytes` is 0.
///
/// # Errors
/// A length does not fit.
pub fn check_parameters(
    key: KeyAlgorithm,
    mechanism: &Mechanism,
    data_bytes: usize,
) -> Result<(), LengthError> {
    match (&mechanism.parameters, modulus_bytes(key)) {
        (Parameters::Oaep { .. } | Parameters::RsaAesWrap { .. }, Some(modulus)) => {
            let overhead = oaep_overhead_bytes(mechanism).unwrap_or_default();
            Lengths::at_most(modulus).check("the padding with this hash", overhead, CKR_KEY_SIZE_RANGE)
        }
        // RFC 8017, 9.1.1.
        (Parameters::Pss { hash, salt_bytes, .. }, Some(modulus)) => {
            // The encoded message has one bit less than the modulus.
            let lost = usize::from(matches!(key, KeyAlgorithm::Rsa { bits } if bits % 8 == 1));
            let room = modulus.saturating_sub(lost + hash_bytes(*hash).unwrap_or_default() + 2);
            Lengths::at_most(room).check("the salt", *salt_bytes as usize, CKR_MECHANISM_PARAM_INVALID)
        }
        // The nonce and the length of the data share 15 bytes (RFC 3610, 2).
        (Parameters::Ccm { data_bytes, nonce, .. }, _) => {
            let length_bytes = BLOCK.saturating_sub(1 + nonce.len()) as u32;
            let max = 256usize.checked_pow(length_bytes).map_or(usize::MAX, |count| count - 1);
            Lengths::at_most(max).check("the data", *data_bytes as usize, CKR_MECHANISM_PARAM_INVALID)
        }
        (Parameters::Ctr { counter_bits, block }, _)
            if !fits_counter(*block, *counter_bits, data_bytes as u128) =>
        {
            let text = format!("{data_bytes} bytes would overflow the counter of {counter_bits} bits");
            Err(LengthError { code: CKR_DATA_LEN_RANGE, text })
        }
        _ => Ok(()),
    }
}

/// What can be signed, encrypted or wrapped.
fn clear_data(key: KeyAlgorithm, mechanism: &Mechanism) -> Lengths {
    let modulus_less = |overhead| Lengths::at_most(modulus_bytes(key).unwrap_or(0).saturating_sub(overhead));
    match (mechanism.number, &mechanism.parameters) {
        (CKM_RSA_X_509, _) => modulus_less(0),
        (CKM_RSA_PKCS, _) => modulus_less(PKCS1_OVERHEAD_BYTES),
        (CKM_RSA_PKCS_OAEP | CKM_RSA_AES_KEY_WRAP, _) => {
            modulus_less(oaep_overhead_bytes(mechanism).unwrap_or_default())
        }
        (CKM_RSA_PKCS_PSS, Parameters::Pss { hash, .. }) | (_, Parameters::HashSignContext { hash, .. }) => {
            Lengths::exactly(hash_bytes(*hash).unwrap_or_default())
        }
        (_, Parameters::Ccm { data_bytes, .. }) => Lengths::exactly(*data_bytes as usize),
        (CKM_AES_ECB | CKM_AES_CBC, _) => Lengths::at_least(0, BLOCK),
        (CKM_AES_CTS, _) => Lengths::at_least(BLOCK, 1),
        (CKM_AES_KEY_WRAP, _) => Lengths::at_least(2 * SEMIBLOCK, SEMIBLOCK),
        (CKM_AES_KEY_WRAP_PKCS7, _) => Lengths::at_least(SEMIBLOCK, 1),
        (CKM_AES_KEY_WRAP_PAD | CKM_AES_KEY_WRAP_KWP, _) => Lengths::at_least(1, 1),
        // The others hash or pad their data. CKM_ECDSA truncates it.
        _ => Lengths::ANY,
    }
}

/// What can be decrypted or unwrapped.
fn ciphertext(key: KeyAlgorithm, mechanism: &Mechanism) -> Lengths {
    match (mechanism.number, &mechanism.parameters, modulus_bytes(key)) {
        (CKM_RSA_AES_KEY_WRAP, _, Some(modulus)) => Lengths::at_least(modulus, 1),
        (_, _, Some(modulus)) => Lengths::exactly(modulus),
        (_, Parameters::Gcm { tag_bits, .. }, _) => Lengths::at_least(*tag_bits as usize / 8, 1),
        (_, Parameters::Ccm { data_bytes, mac_bytes, .. }, _) => {
            Lengths::exactly(data_bytes.saturating_add(*mac_bytes) as usize)
        }
        (CKM_AES_CBC_PAD, ..) => Lengths::at_least(BLOCK, BLOCK),
        (CKM_AES_KEY_WRAP | CKM_AES_KEY_WRAP_PKCS7, ..) => Lengths::at_least(3 * SEMIBLOCK, SEMIBLOCK),
        (CKM_AES_KEY_WRAP_PAD | CKM_AES_KEY_WRAP_KWP, ..) => Lengths::at_least(2 * SEMIBLOCK, SEMIBLOCK),
        // The other modes keep the length.
        _ => clear_data(key, mechanism),
    }
}

/// What can be verified.
fn signature(key: KeyAlgorithm, mechanism: &Mechanism) -> Lengths {
    let bytes = match key {
        KeyAlgorithm::Aes { .. } | KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. } => {
            mac_bytes(mechanism)
        }
        KeyAlgorithm::Rsa { .. } => modulus_bytes(key),
        KeyAlgorithm::Ec(curve) => Some(2 * curve.coordinate_bytes()),
        KeyAlgorithm::Ed25519 | KeyAlgorithm::Ed448 => key.point_bytes().map(|bytes| 2 * bytes),
        KeyAlgorithm::X25519 | KeyAlgorithm::X448 => None,
        KeyAlgorithm::MlDsa(_) | KeyAlgorithm::MlKem(_) | KeyAlgorithm::SlhDsa(_) => {
            key.parameter_set().map(|set| set.output_bytes)
        }
    };
    Lengths::exactly(bytes.unwrap_or_default())
}

/// True for the mechanisms whose data may be longer than one call: MACs and AES-GCM.
pub fn can_stream(mechanism: &Mechanism) -> bool {
    Mechanism::standard_number(mechanism.number) == CKM_AES_GCM || mac_bytes(mechanism).is_some()
}

/// The length of a MAC. None for other mechanisms.
pub fn mac_bytes(mechanism: &Mechanism) -> Option<usize> {
    match (mechanism.number, &mechanism.parameters) {
        (_, Parameters::Number(bytes)) => Some(*bytes as usize),
        (CKM_AES_MAC, _) => Some(BLOCK / 2),
        // The next number is always the _GENERAL form of a MAC, whose longest output is that of the MAC.
        (number, _) => match SupportedMechanism::find(number.checked_add(1)?)?.parameter {
            ParameterShape::MacLength(bytes) => Some(bytes as usize),
            _ => None,
        },
    }
}

fn modulus_bytes(key: KeyAlgorithm) -> Option<usize> {
    if let KeyAlgorithm::Rsa { bits } = key { Some(usize::from(bits).div_ceil(8)) } else { None }
}

/// The hash of a derivation that only hashes the base key.
fn derivation_hash(mechanism: u64) -> Option<u64> {
    Some(match mechanism {
        CKM_SHA1_KEY_DERIVATION => CKM_SHA_1,
        CKM_SHA224_KEY_DERIVATION => CKM_SHA224,
        CKM_SHA256_KEY_DERIVATION => CKM_SHA256,
        CKM_SHA384_KEY_DERIVATION => CKM_SHA384,
        CKM_SHA512_KEY_DERIVATION => CKM_SHA512,
        CKM_SHA512_224_KEY_DERIVATION => CKM_SHA512_224,
        CKM_SHA512_256_KEY_DERIVATION => CKM_SHA512_256,
        CKM_SHA3_224_KEY_DERIVATION => CKM_SHA3_224,
        CKM_SHA3_256_KEY_DERIVATION => CKM_SHA3_256,
        CKM_SHA3_384_KEY_DERIVATION => CKM_SHA3_384,
        CKM_SHA3_512_KEY_DERIVATION => CKM_SHA3_512,
        _ => return None,
    })
}

#[cfg(test)]
#[path = "../tests/input_lengths.rs"]
mod tests;
