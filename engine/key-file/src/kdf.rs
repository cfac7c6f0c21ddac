//! Derives keys from a password (RFC 8018, RFC 7914, and appendix B of RFC 7292).
//!
//! The file chooses the costs. The memory of scrypt is bounded here, and callers report the iterations to
//! `Passwords::unlock` before they derive a key.

use super::asn1;
use super::password::Password;
use super::problem::{Problem, Result};
use der::asn1::{Any, OctetString};
use der::{Choice, DecodeValue, Sequence};
use openssl::hash::{MessageDigest, hash};
use pkcs5::pbes2::{PBKDF2_OID, SCRYPT_OID, ScryptParams};
use pkcs5::scrypt;
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use spki::AlgorithmIdentifierOwned;
use zeroize::Zeroizing;

pub(super) const INVALID: Problem = Problem::Damaged("the description of the file's encryption");
/// The memory of scrypt, in its blocks of 128 bytes: 256 MiB.
const SCRYPT_BLOCKS_MAX: u64 = 1 << 21;

/// The type of the crate `pkcs5` has no room for the salts of NSS.
#[derive(Sequence)]
pub(super) struct Pbkdf2Params {
    salt: OctetString,
    iterations: u32,
    key_bytes: Option<u8>,
    hmac: Option<AlgorithmIdentifierOwned>,
}

/// The key derivation of PBES2 and PBMAC1.
pub(super) enum Kdf {
    Pbkdf2(Pbkdf2Params, MessageDigest),
    Scrypt(ScryptParams),
}

impl Kdf {
    pub fn new(algorithm: &AlgorithmIdentifierOwned) -> Result<Self> {
        match algorithm.oid {
            PBKDF2_OID => {
                let params: Pbkdf2Params = parameters(algorithm)?;
                let digest = params.hmac.as_ref().map_or(Ok(MessageDigest::sha1()), digest)?;
                Ok(Self::Pbkdf2(params, digest))
            }
            SCRYPT_OID => {
                let params: ScryptParams = parameters(algorithm)?;
                let rows = params.cost_parameter.saturating_add(params.parallelization.into());
                if rows.saturating_mul(params.block_size.into()) > SCRYPT_BLOCKS_MAX {
                    return Err(Problem::TooExpensive);
                }
                params.cost_parameter.is_power_of_two().then_some(Self::Scrypt(params)).ok_or(INVALID)
            }
            oid => Err(Problem::Encryption(asn1::name(oid))),
        }
    }

    /// Its work, in iterations of PBKDF2.
    pub fn iterations(&self) -> u64 {
        match self {
            Self::Pbkdf2(params, _) => params.iterations.into(),
            Self::Scrypt(it) => it.cost_parameter * u64::from(it.block_size) * u64::from(it.parallelization),
        }
    }

    /// The length of the key, for algorithms that have no fixed one.
    pub fn key_bytes(&self) -> Option<usize> {
        match self {
            Self::Pbkdf2(params, _) => params.key_bytes.map(usize::from),
            Self::Scrypt(params) => params.key_length.map(usize::from),
        }
    }

    pub fn derive(&self, password: &Password, length: usize) -> Result<Zeroizing<Vec<u8>>> {
        let (mut key, password) = (Zeroizing::new(vec![0; length]), &password.bytes);
        match self {
            Self::Pbkdf2(Pbkdf2Params { salt, iterations, .. }, digest) => {
                openssl::pkcs5::pbkdf2_hmac(
                    password,
                    salt.as_bytes(),
                    *iterations as usize,
                    *digest,
                    &mut key,
                )
                .map_err(|_| INVALID)?;
            }
            Self::Scrypt(params) => {
                let costs = params.try_into().map_err(|_| INVALID)?;
                scrypt::scrypt(password, params.salt.as_bytes(), &costs, &mut key).map_err(|_| INVALID)?;
            }
        }
        Ok(key)
    }
}

pub(super) fn pbkdf1(
    digest: MessageDigest,
    password: &Password,
    salt: &[u8],
    iterations: u32,
) -> Result<Zeroizing<Vec<u8>>> {
    let first = Zeroizing::new([&password.bytes, salt].concat());
    (0..iterations.max(1)).try_fold(first, |value, _| Ok(hash(digest, &value)?.to_vec().into()))
}

pub(super) struct Pkcs12Kdf<'a> {
    pub digest: MessageDigest,
    pub salt: &'a [u8],
    pub iterations: i32,
}

impl Pkcs12Kdf<'_> {
    pub fn derive(
        &self,
        password: &Password,
        purpose: Pkcs12KeyType,
        length: usize,
    ) -> Result<Zeroizing<Vec<u8>>> {
        let derive = match self.digest.type_().short_name()? {
            "MD5" => derive_key::<md5::Md5>,
            "SHA1" => derive_key::<sha1::Sha1>,
            "SHA224" => derive_key::<sha2::Sha224>,
            "SHA256" => derive_key::<sha2::Sha256>,
            "SHA384" => derive_key::<sha2::Sha384>,
            "SHA512" => derive_key::<sha2::Sha512>,
            "SHA512-224" => derive_key::<sha2::Sha512_224>,
            "SHA512-256" => derive_key::<sha2::Sha512_256>,
            other => return Err(Problem::Encryption(other.into())),
        };
        Ok(derive(&password.wide, self.salt, purpose, self.iterations, length)?.into())
    }
}

/// The hash function that an algorithm names, alone or in an HMAC.
pub(super) fn digest(algorithm: &AlgorithmIdentifierOwned) -> Result<MessageDigest> {
    let name = asn1::name(algorithm.oid);
    MessageDigest::from_name(name.rsplit("hmacWith").next().unwrap_or_default())
        .ok_or(Problem::Encryption(name))
}

pub(super) fn parameters<'a, T: Choice<'a> + DecodeValue<'a>>(
    algorithm: &'a AlgorithmIdentifierOwned,
) -> Result<T> {
    algorithm.parameters.as_ref().and_then(|it| Any::decode_as(it).ok()).ok_or(INVALID)
}
