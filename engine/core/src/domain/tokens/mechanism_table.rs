//! The supported mechanisms in one table: the key type, the parameter, and the permitted functions of each.
//! Applications see no other mechanisms, and members pass no others to a token.
//!
//! PKCS#11 passes a parameter by address, and a token recognizes its structure only by its length. If the
//! parameter of a mechanism is not known here, for example that of a vendor, a token could interpret a number
//! from an application as an address. Such mechanisms are not supported. All key derivations in the table use
//! a one-way function, so that the derived key reveals no part of its base key. That excludes
//! CKM_CONCATENATE_*, CKM_XOR_BASE_AND_DATA and CKM_EXTRACT_KEY_FROM_KEY.

use crate::domain::attribute::{AttributeType, ObjectClass};
use crate::domain::mechanism::{CKM_KEYRAFT_AES_GCM, Mechanism, MechanismInfo, Parameters};
use crate::domain::operation::UseKind;
use crate::limits;
use cryptoki_sys::*;

/// The CKF_ flags of all functions. The other CKF_ flags describe a mechanism and permit nothing.
pub const FUNCTIONS: u64 = CKF_ENCRYPT
    | CKF_DECRYPT
    | CKF_DIGEST
    | CKF_SIGN
    | CKF_SIGN_RECOVER
    | CKF_VERIFY
    | CKF_VERIFY_RECOVER
    | CKF_GENERATE
    | CKF_GENERATE_KEY_PAIR
    | CKF_WRAP
    | CKF_UNWRAP
    | CKF_DERIVE
    | CKF_ENCAPSULATE
    | CKF_DECAPSULATE;

/// The parameter of a mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParameterShape {
    /// No parameter.
    None,
    /// An initialisation vector of this length, bytes.
    Iv(usize),
    /// An optional initialisation vector of this length, bytes.
    OptionalIv(usize),
    /// CK_MAC_GENERAL_PARAMS: the length of the MAC, at most this number of bytes.
    MacLength(u64),
    /// CK_RSA_PKCS_PSS_PARAMS
    Pss,
    /// CK_RSA_PKCS_OAEP_PARAMS
    Oaep,
    /// CK_RSA_AES_KEY_WRAP_PARAMS
    RsaAesWrap,
    /// CK_GCM_PARAMS
    Gcm,
    /// CK_CCM_PARAMS
    Ccm,
    /// CK_AES_CTR_PARAMS
    Ctr,
    /// CK_ECDH1_DERIVE_PARAMS
    Ecdh,
    /// CK_EDDSA_PARAMS, optional.
    Eddsa,
    /// CK_HKDF_PARAMS
    Hkdf,
    /// CK_AES_CBC_ENCRYPT_DATA_PARAMS
    CbcEncryptData,
    /// CK_KEY_DERIVATION_STRING_DATA
    StringData,
    /// CK_SIGN_ADDITIONAL_CONTEXT, optional.
    SignContext,
    /// CK_HASH_SIGN_ADDITIONAL_CONTEXT
    HashSignContext,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedMechanism {
    /// CKM_
    pub number: u64,
    pub name: &'static str,
    /// The CKK_ constant of its keys. See also [`SupportedMechanism::takes`].
    pub key_type: u64,
    pub parameter: ParameterShape,
    /// The permitted functions: CKF_ flags.
    pub functions: u64,
}

/// Why a mechanism is not passed to a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MechanismError {
    /// It is not in the table.
    #[error("mechanism {0:#x} is not supported")]
    NotSupported(u64),
    /// It does not support the requested function.
    #[error("{0} is not supported for this function")]
    WrongFunction(&'static str),
    /// Its parameter has another structure, or a value that is out of range.
    #[error("the parameter of {0} has the wrong structure, or a value out of range")]
    BadParameter(&'static str),
    /// The RSA modulus is too short for the data plus the overhead of the parameter's hash.
    #[error("the RSA key is too small for the hash that the parameter names: use SHA-256")]
    KeyTooSmall,
}

const SIGNS: u64 = CKF_SIGN | CKF_VERIFY;
const RECOVERS: u64 = CKF_SIGN_RECOVER | CKF_VERIFY_RECOVER;
const ENCRYPTS: u64 = CKF_ENCRYPT | CKF_DECRYPT;
/// The block and counter modes without padding cannot wrap keys: a part of a wrapped key could be unwrapped,
/// and then guessed.
const WRAPS: u64 = CKF_WRAP | CKF_UNWRAP;

use ParameterShape as P;

macro_rules! table {
    ($($number:ident: $key_type:ident, $parameter:expr, $functions:expr;)*) => {
        /// Sorted by number.
        const TABLE: &[SupportedMechanism] = &[$(SupportedMechanism {
            number: $number,
            name: stringify!($number),
            key_type: $key_type,
            parameter: $parameter,
            functions: $functions,
        },)*];
    };
}

table! {
    CKM_RSA_PKCS_KEY_PAIR_GEN: CKK_RSA, P::None, CKF_GENERATE_KEY_PAIR;
    CKM_RSA_PKCS: CKK_RSA, P::None, SIGNS | RECOVERS | ENCRYPTS | WRAPS;
    CKM_RSA_X_509: CKK_RSA, P::None, SIGNS | RECOVERS | ENCRYPTS;
    CKM_MD5_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA1_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_RSA_PKCS_OAEP: CKK_RSA, P::Oaep, ENCRYPTS | WRAPS;
    CKM_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_SHA1_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_ML_KEM_KEY_PAIR_GEN: CKK_ML_KEM, P::None, CKF_GENERATE_KEY_PAIR;
    CKM_ML_KEM: CKK_ML_KEM, P::None, CKF_ENCAPSULATE | CKF_DECAPSULATE;
    CKM_ML_DSA_KEY_PAIR_GEN: CKK_ML_DSA, P::None, CKF_GENERATE_KEY_PAIR;
    CKM_ML_DSA: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA: CKK_ML_DSA, P::HashSignContext, SIGNS;
    CKM_HASH_ML_DSA_SHA224: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHA256: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHA384: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHA512: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHA3_224: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHA3_256: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHA3_384: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHA3_512: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHAKE128: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_HASH_ML_DSA_SHAKE256: CKK_ML_DSA, P::SignContext, SIGNS;
    CKM_SLH_DSA_KEY_PAIR_GEN: CKK_SLH_DSA, P::None, CKF_GENERATE_KEY_PAIR;
    CKM_SLH_DSA: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA: CKK_SLH_DSA, P::HashSignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHA224: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHA256: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHA384: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHA512: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHA3_224: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHA3_256: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHA3_384: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHA3_512: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHAKE128: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_HASH_SLH_DSA_SHAKE256: CKK_SLH_DSA, P::SignContext, SIGNS;
    CKM_SHA256_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA384_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA512_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA256_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_SHA384_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_SHA512_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_SHA224_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA224_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_SHA512_224_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA512_224_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(28), SIGNS;
    CKM_SHA512_224_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA512_256_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA512_256_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(32), SIGNS;
    CKM_SHA512_256_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA3_256_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA3_384_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA3_512_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA3_256_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_SHA3_384_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_SHA3_512_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_SHA3_224_RSA_PKCS: CKK_RSA, P::None, SIGNS;
    CKM_SHA3_224_RSA_PKCS_PSS: CKK_RSA, P::Pss, SIGNS;
    CKM_MD5_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_MD5_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(16), SIGNS;
    CKM_SHA_1_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA_1_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(20), SIGNS;
    CKM_SHA256_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA256_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(32), SIGNS;
    CKM_SHA224_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA224_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(28), SIGNS;
    CKM_SHA384_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA384_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(48), SIGNS;
    CKM_SHA512_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA512_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(64), SIGNS;
    CKM_SHA3_256_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA3_256_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(32), SIGNS;
    CKM_SHA3_256_KEY_GEN: CKK_SHA3_256_HMAC, P::None, CKF_GENERATE;
    CKM_SHA3_224_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA3_224_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(28), SIGNS;
    CKM_SHA3_224_KEY_GEN: CKK_SHA3_224_HMAC, P::None, CKF_GENERATE;
    CKM_SHA3_384_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA3_384_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(48), SIGNS;
    CKM_SHA3_384_KEY_GEN: CKK_SHA3_384_HMAC, P::None, CKF_GENERATE;
    CKM_SHA3_512_HMAC: CKK_GENERIC_SECRET, P::None, SIGNS;
    CKM_SHA3_512_HMAC_GENERAL: CKK_GENERIC_SECRET, P::MacLength(64), SIGNS;
    CKM_SHA3_512_KEY_GEN: CKK_SHA3_512_HMAC, P::None, CKF_GENERATE;
    CKM_GENERIC_SECRET_KEY_GEN: CKK_GENERIC_SECRET, P::None, CKF_GENERATE;
    CKM_SHA1_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA256_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA384_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA512_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA224_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA3_256_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA3_224_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA3_384_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_SHA3_512_KEY_DERIVATION: CKK_GENERIC_SECRET, P::None, CKF_DERIVE;
    CKM_EC_KEY_PAIR_GEN: CKK_EC, P::None, CKF_GENERATE_KEY_PAIR;
    CKM_ECDSA: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA1: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA224: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA256: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA384: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA512: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA3_224: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA3_256: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA3_384: CKK_EC, P::None, SIGNS;
    CKM_ECDSA_SHA3_512: CKK_EC, P::None, SIGNS;
    CKM_ECDH1_DERIVE: CKK_EC, P::Ecdh, CKF_DERIVE;
    CKM_ECDH1_COFACTOR_DERIVE: CKK_EC, P::Ecdh, CKF_DERIVE;
    CKM_RSA_AES_KEY_WRAP: CKK_RSA, P::RsaAesWrap, WRAPS;
    CKM_EC_EDWARDS_KEY_PAIR_GEN: CKK_EC_EDWARDS, P::None, CKF_GENERATE_KEY_PAIR;
    CKM_EC_MONTGOMERY_KEY_PAIR_GEN: CKK_EC_MONTGOMERY, P::None, CKF_GENERATE_KEY_PAIR;
    CKM_EDDSA: CKK_EC_EDWARDS, P::Eddsa, SIGNS;
    CKM_AES_KEY_GEN: CKK_AES, P::None, CKF_GENERATE;
    CKM_AES_ECB: CKK_AES, P::None, ENCRYPTS;
    CKM_AES_CBC: CKK_AES, P::Iv(16), ENCRYPTS;
    CKM_AES_MAC: CKK_AES, P::None, SIGNS;
    CKM_AES_MAC_GENERAL: CKK_AES, P::MacLength(16), SIGNS;
    CKM_AES_CBC_PAD: CKK_AES, P::Iv(16), ENCRYPTS | WRAPS;
    CKM_AES_CTR: CKK_AES, P::Ctr, ENCRYPTS;
    CKM_AES_GCM: CKK_AES, P::Gcm, ENCRYPTS;
    CKM_AES_CCM: CKK_AES, P::Ccm, ENCRYPTS;
    CKM_AES_CTS: CKK_AES, P::Iv(16), ENCRYPTS;
    CKM_AES_CMAC: CKK_AES, P::None, SIGNS;
    CKM_AES_CMAC_GENERAL: CKK_AES, P::MacLength(16), SIGNS;
    CKM_AES_ECB_ENCRYPT_DATA: CKK_AES, P::StringData, CKF_DERIVE;
    CKM_AES_CBC_ENCRYPT_DATA: CKK_AES, P::CbcEncryptData, CKF_DERIVE;
    CKM_AES_OFB: CKK_AES, P::Iv(16), ENCRYPTS;
    CKM_AES_CFB8: CKK_AES, P::Iv(16), ENCRYPTS;
    CKM_AES_CFB128: CKK_AES, P::Iv(16), ENCRYPTS;
    CKM_AES_CFB1: CKK_AES, P::Iv(16), ENCRYPTS;
    CKM_AES_KEY_WRAP: CKK_AES, P::OptionalIv(8), ENCRYPTS | WRAPS;
    CKM_AES_KEY_WRAP_PAD: CKK_AES, P::OptionalIv(8), ENCRYPTS | WRAPS;
    CKM_AES_KEY_WRAP_KWP: CKK_AES, P::OptionalIv(4), ENCRYPTS | WRAPS;
    CKM_AES_KEY_WRAP_PKCS7: CKK_AES, P::OptionalIv(8), ENCRYPTS | WRAPS;
    CKM_SHA_1_KEY_GEN: CKK_SHA_1_HMAC, P::None, CKF_GENERATE;
    CKM_SHA224_KEY_GEN: CKK_SHA224_HMAC, P::None, CKF_GENERATE;
    CKM_SHA256_KEY_GEN: CKK_SHA256_HMAC, P::None, CKF_GENERATE;
    CKM_SHA384_KEY_GEN: CKK_SHA384_HMAC, P::None, CKF_GENERATE;
    CKM_SHA512_KEY_GEN: CKK_SHA512_HMAC, P::None, CKF_GENERATE;
    CKM_SHA512_224_KEY_GEN: CKK_SHA512_224_HMAC, P::None, CKF_GENERATE;
    CKM_SHA512_256_KEY_GEN: CKK_SHA512_256_HMAC, P::None, CKF_GENERATE;
    CKM_HKDF_DERIVE: CKK_GENERIC_SECRET, P::Hkdf, CKF_DERIVE;
    CKM_HKDF_DATA: CKK_GENERIC_SECRET, P::Hkdf, CKF_DERIVE;
    CKM_KEYRAFT_AES_GCM: CKK_AES, P::Gcm, CKF_ENCRYPT;
}

impl SupportedMechanism {
    /// The entry of a CKM_ constant. None if the mechanism is not supported.
    pub fn find(number: u64) -> Option<&'static Self> {
        TABLE.binary_search_by_key(&number, |row| row.number).ok().map(|at| &TABLE[at])
    }

    /// All entries, by number.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        TABLE.iter()
    }

    /// The entry with the name of a CKM_ constant.
    pub fn named(name: &str) -> Option<&'static Self> {
        TABLE.iter().find(|row| row.name == name)
    }

    /// True if it works with keys of this CKK_ type.
    pub fn takes(&self, key_type: u64) -> bool {
        let other = match self.number {
            CKM_ECDH1_DERIVE => CKK_EC_MONTGOMERY,
            CKM_MD5_HMAC | CKM_MD5_HMAC_GENERAL => CKK_MD5_HMAC,
            CKM_SHA_1_HMAC | CKM_SHA_1_HMAC_GENERAL => CKK_SHA_1_HMAC,
            CKM_SHA224_HMAC | CKM_SHA224_HMAC_GENERAL => CKK_SHA224_HMAC,
            CKM_SHA256_HMAC | CKM_SHA256_HMAC_GENERAL => CKK_SHA256_HMAC,
            CKM_SHA384_HMAC | CKM_SHA384_HMAC_GENERAL => CKK_SHA384_HMAC,
            CKM_SHA512_HMAC | CKM_SHA512_HMAC_GENERAL => CKK_SHA512_HMAC,
            CKM_SHA512_224_HMAC | CKM_SHA512_224_HMAC_GENERAL => CKK_SHA512_224_HMAC,
            CKM_SHA512_256_HMAC | CKM_SHA512_256_HMAC_GENERAL => CKK_SHA512_256_HMAC,
            CKM_SHA3_224_HMAC | CKM_SHA3_224_HMAC_GENERAL => CKK_SHA3_224_HMAC,
            CKM_SHA3_256_HMAC | CKM_SHA3_256_HMAC_GENERAL => CKK_SHA3_256_HMAC,
            CKM_SHA3_384_HMAC | CKM_SHA3_384_HMAC_GENERAL => CKK_SHA3_384_HMAC,
            CKM_SHA3_512_HMAC | CKM_SHA3_512_HMAC_GENERAL => CKK_SHA3_512_HMAC,
            _ => self.key_type,
        };
        key_type == self.key_type || key_type == other
    }

    /// True for the mechanisms that generate a key or a key pair.
    pub fn is_generator(&self) -> bool {
        self.functions & (CKF_GENERATE | CKF_GENERATE_KEY_PAIR) != 0
    }

    /// True for the mechanisms of ML-DSA, ML-KEM and SLH-DSA.
    pub fn is_post_quantum(&self) -> bool {
        matches!(self.key_type, CKK_ML_DSA | CKK_ML_KEM | CKK_SLH_DSA)
    }

    /// True if a part of a wrapped key can be unwrapped, as with CKM_AES_CBC_PAD, which checks only the
    /// padding.
    pub fn unwraps_partially(&self) -> bool {
        matches!(self.parameter, P::Iv(_))
    }

    /// Checks whether a mechanism may be passed to a token for a function (CKF_). Every mechanism from an
    /// application is checked here.
    ///
    /// # Errors
    /// The mechanism is not supported, not permitted for the function, or has an invalid parameter.
    pub fn check(mechanism: &Mechanism, function: u64) -> Result<(), MechanismError> {
        let found = Self::find(mechanism.number).ok_or(MechanismError::NotSupported(mechanism.number))?;
        if found.functions & function == 0 {
            return Err(MechanismError::WrongFunction(found.name));
        }
        let is_valid = match (found.number, &mechanism.parameters) {
            (CKM_KEYRAFT_AES_GCM, _) if !mechanism.has_zeroed_iv() => false,
            // The IV of RFC 5649. The longer one is for tokens on which this name means another format.
            (CKM_AES_KEY_WRAP_PAD, Parameters::Bytes(iv)) if iv.len() == 4 => true,
            (number, Parameters::Pss { hash, .. }) if pss_hash(number).is_some_and(|own| own != *hash) => {
                false
            }
            (_, parameters) => is_valid_parameter(found.parameter, parameters),
        };
        if !is_valid {
            return Err(MechanismError::BadParameter(found.name));
        }
        Ok(())
    }

    /// A token's mechanism, limited to the flags that hold for a group. None if no function is left.
    pub fn offer(info: MechanismInfo) -> Option<MechanismInfo> {
        let row = Self::find(info.number)?;
        let messages = match row.parameter {
            P::Gcm => CKF_MESSAGE_ENCRYPT | CKF_MESSAGE_DECRYPT | CKF_MULTI_MESSAGE,
            // A signed message cannot bring a parameter.
            P::None | P::Eddsa | P::SignContext if row.functions & SIGNS != 0 => {
                CKF_MESSAGE_SIGN | CKF_MESSAGE_VERIFY | CKF_MULTI_MESSAGE
            }
            _ => 0,
        };
        // Members read curves and points themselves, whatever else their tokens accept.
        let curves = match row.key_type {
            CKK_EC => CKF_EC_F_P | CKF_EC_OID | CKF_EC_UNCOMPRESS,
            CKK_EC_EDWARDS | CKK_EC_MONTGOMERY => CKF_EC_F_P | CKF_EC_OID | CKF_EC_CURVENAME,
            _ => 0,
        };
        let flags = info.flags & (row.functions | messages | curves | CKF_HW);
        (flags & FUNCTIONS != 0).then_some(MechanismInfo { flags, ..info })
    }
}

impl MechanismError {
    /// The CKR_ constant for the caller.
    pub fn code(self) -> u64 {
        match self {
            Self::NotSupported(_) | Self::WrongFunction(_) => CKR_MECHANISM_INVALID,
            Self::BadParameter(_) => CKR_MECHANISM_PARAM_INVALID,
            Self::KeyTooSmall => CKR_KEY_SIZE_RANGE,
        }
    }
}

/// The hash that a mechanism of PSS computes, and that its parameter has to name.
fn pss_hash(mechanism: u64) -> Option<u64> {
    Some(match mechanism {
        CKM_SHA1_RSA_PKCS_PSS => CKM_SHA_1,
        CKM_SHA224_RSA_PKCS_PSS => CKM_SHA224,
        CKM_SHA256_RSA_PKCS_PSS => CKM_SHA256,
        CKM_SHA384_RSA_PKCS_PSS => CKM_SHA384,
        CKM_SHA512_RSA_PKCS_PSS => CKM_SHA512,
        CKM_SHA3_224_RSA_PKCS_PSS => CKM_SHA3_224,
        CKM_SHA3_256_RSA_PKCS_PSS => CKM_SHA3_256,
        CKM_SHA3_384_RSA_PKCS_PSS => CKM_SHA3_384,
        CKM_SHA3_512_RSA_PKCS_PSS => CKM_SHA3_512,
        _ => return None,
    })
}

/// Overhead of RSA-OAEP in bytes: two hashes and two bytes (RFC 8017, 7.1.1). None for a mechanism without
/// OAEP.
pub fn oaep_overhead_bytes(mechanism: &Mechanism) -> Option<usize> {
    match mechanism.parameters {
        Parameters::Oaep { hash, .. } | Parameters::RsaAesWrap { hash, .. } => {
            hash_bytes(hash).map(|length| 2 * length + 2)
        }
        _ => None,
    }
}

/// True for operations that can take seconds: signatures with SLH-DSA.
pub fn is_slow_signature(kind: &UseKind, mechanism: &Mechanism) -> bool {
    *kind == UseKind::Sign
        && SupportedMechanism::find(mechanism.number).is_some_and(|row| row.key_type == CKK_SLH_DSA)
}

/// The usage attributes of keys of this class and CKK_ type. Only keys for encapsulation have those of PKCS#11
/// v3.2, because older tokens refuse them in a template.
pub fn usages_of(class: ObjectClass, key_type: u64) -> impl Iterator<Item = AttributeType> {
    let is_new = |usage| matches!(usage, AttributeType::ENCAPSULATE | AttributeType::DECAPSULATE);
    class.usages().iter().copied().filter(move |usage| !is_new(*usage) || key_type == CKK_ML_KEM)
}

/// True if keys of this class and CKK_ type can have a usage, because a supported mechanism exists for it.
pub fn can_have_usage(class: ObjectClass, key_type: u64, usage: AttributeType) -> bool {
    let needed = function(usage);
    class.usages().contains(&usage)
        && TABLE.iter().any(|row| row.functions & needed != 0 && row.takes(key_type))
}

/// True if keys of this class and CKK_ type have a usage by default: every one that they can have, except
/// CKA_DERIVE for AES keys and public keys.
pub fn has_usage(class: ObjectClass, key_type: u64, usage: AttributeType) -> bool {
    let is_derivation = usage == AttributeType::DERIVE;
    can_have_usage(class, key_type, usage)
        && !(is_derivation && (key_type == CKK_AES || class == ObjectClass::PublicKey))
}

/// The function (CKF_) that a usage permits.
pub fn function(usage: AttributeType) -> u64 {
    use AttributeType as A;
    match usage {
        A::ENCRYPT => CKF_ENCRYPT,
        A::DECRYPT => CKF_DECRYPT,
        A::SIGN => CKF_SIGN,
        A::SIGN_RECOVER => CKF_SIGN_RECOVER,
        A::VERIFY => CKF_VERIFY,
        A::VERIFY_RECOVER => CKF_VERIFY_RECOVER,
        A::WRAP => CKF_WRAP,
        A::UNWRAP => CKF_UNWRAP,
        A::DERIVE => CKF_DERIVE,
        A::ENCAPSULATE => CKF_ENCAPSULATE,
        A::DECAPSULATE => CKF_DECAPSULATE,
        _ => 0,
    }
}

/// True if a parameter has the required structure and all numbers in it are in range. The content of byte
/// strings is checked by the token.
fn is_valid_parameter(shape: ParameterShape, parameter: &Parameters) -> bool {
    let is_short = |bytes: &[u8]| bytes.len() <= limits::PARAMETER_MAX_BYTES;
    let is_context = |hedge: &u64, context: &[u8]| {
        matches!(*hedge, CKH_HEDGE_PREFERRED | CKH_HEDGE_REQUIRED | CKH_DETERMINISTIC_REQUIRED)
            && context.len() <= limits::SIGNATURE_CONTEXT_MAX_BYTES
    };
    match (shape, parameter) {
        (P::None | P::OptionalIv(_) | P::Eddsa | P::SignContext, Parameters::None) => true,
        (P::Iv(length) | P::OptionalIv(length), Parameters::Bytes(iv)) => iv.len() == length,
        (P::MacLength(max), Parameters::Number(bytes)) => (1..=max).contains(bytes),
        (P::Pss, Parameters::Pss { hash, mgf, salt_bytes }) => {
            is_hash(*hash) && is_mgf(*mgf) && *salt_bytes <= limits::PSS_SALT_MAX_BYTES
        }
        (P::Oaep, Parameters::Oaep { hash, mgf, label }) => is_hash(*hash) && is_mgf(*mgf) && is_short(label),
        (P::RsaAesWrap, Parameters::RsaAesWrap { aes_bits, hash, mgf, label }) => {
            matches!(aes_bits, 128 | 192 | 256) && is_hash(*hash) && is_mgf(*mgf) && is_short(label)
        }
        (P::Gcm, Parameters::Gcm { iv, aad, tag_bits }) => {
            (1..=limits::GCM_IV_MAX_BYTES).contains(&iv.len())
                && is_short(aad)
                && matches!(tag_bits, 32 | 64 | 96 | 104 | 112 | 120 | 128)
        }
        (P::Ccm, Parameters::Ccm { data_bytes, nonce, aad, mac_bytes }) => {
            *data_bytes <= limits::OPERATION_DATA_MAX_BYTES as u64
                && (7..=13).contains(&nonce.len())
                && is_short(aad)
                && matches!(mac_bytes, 4 | 6 | 8 | 10 | 12 | 14 | 16)
        }
        (P::Ctr, Parameters::Ctr { counter_bits, .. }) => (1..=128).contains(counter_bits),
        (P::Ecdh, Parameters::Ecdh { kdf, shared, public }) => {
            is_kdf(*kdf)
                && (*kdf != CKD_NULL || shared.is_empty())
                && is_short(shared)
                && (1..=limits::PEER_POINT_MAX_BYTES).contains(&public.len())
        }
        (P::Eddsa, Parameters::Eddsa { context, .. }) => context.len() <= limits::SIGNATURE_CONTEXT_MAX_BYTES,
        (P::SignContext, Parameters::SignContext { hedge, context }) => is_context(hedge, context),
        (P::HashSignContext, Parameters::HashSignContext { hedge, context, hash }) => {
            is_context(hedge, context) && is_hash(*hash) && *hash != CKM_SHA_1
        }
        (P::Hkdf, Parameters::Hkdf { extract, expand, hash, salt, info }) => {
            (*extract || *expand) && is_hash(*hash) && salt.as_deref().is_none_or(is_short) && is_short(info)
        }
        (P::CbcEncryptData, Parameters::CbcEncryptData { data, .. })
        | (P::StringData, Parameters::StringData(data)) => !data.is_empty() && is_short(data),
        _ => false,
    }
}

/// True for the CKM_ constant of a hash in a parameter.
fn is_hash(number: u64) -> bool {
    hash_bytes(number).is_some()
}

/// The length of a hash by its CKM_ constant: SHA-1, SHA-2, SHA-3.
pub fn hash_bytes(number: u64) -> Option<usize> {
    match number {
        CKM_SHA_1 => Some(20),
        CKM_SHA224 | CKM_SHA512_224 | CKM_SHA3_224 => Some(28),
        CKM_SHA256 | CKM_SHA512_256 | CKM_SHA3_256 => Some(32),
        CKM_SHA384 | CKM_SHA3_384 => Some(48),
        CKM_SHA512 | CKM_SHA3_512 => Some(64),
        _ => None,
    }
}

/// True for CKG_MGF1_ with one of these hashes.
fn is_mgf(number: u64) -> bool {
    (CKG_MGF1_SHA1..=CKG_MGF1_SHA3_512).contains(&number)
}

/// True for CKD_NULL, and for the CKD_ constant of a derivation with one of these hashes.
fn is_kdf(number: u64) -> bool {
    matches!(
        number,
        CKD_NULL
            | CKD_SHA1_KDF
            | CKD_SHA224_KDF..=CKD_SHA512_KDF
            | CKD_SHA3_224_KDF..=CKD_SHA3_512_KDF_SP800
    )
}

#[cfg(test)]
#[path = "../tests/mechanism_table.rs"]
mod tests;
