//! Password-based encryption: PBES1, PBES2, the schemes of PKCS#12, and that of OpenSSL's traditional PEM files.
//!
//! None of them is authenticated. A key counts as right only if the plaintext is one well-formed SEQUENCE, and what it
//! holds is checked afterwards like any other key.

use crate::asn1;
use crate::password::{Password, Passwords};
use crate::problem::{Problem, Result, shown};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, InnerIvInit};
use data_encoding::HEXUPPER_PERMISSIVE;
use der::asn1::{Any, OctetString};
use der::{Choice, Decode, DecodeValue, Sequence};
use openssl::asn1::Asn1Object;
use openssl::hash::{MessageDigest, hash};
use openssl::nid::Nid;
use openssl::symm;
use pkcs5::pbes2::{PBKDF2_OID, SCRYPT_OID, ScryptParams};
use pkcs5::scrypt;
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use pkcs12::pbe_params::{EncryptedPrivateKeyInfo, Pbes2Params, Pkcs12PbeParams};
use spki::AlgorithmIdentifierOwned;
use zeroize::Zeroizing;

type Plaintext = Zeroizing<Vec<u8>>;

/// The block of DES and RC2, and the salt of a PEM file, bytes.
const LEGACY_BLOCK_BYTES: usize = 8;

/// Decrypts an EncryptedPrivateKeyInfo.
pub(super) fn decrypt_pkcs8(der: &[u8], passwords: &mut Passwords<'_>) -> Result<Plaintext> {
    let info = EncryptedPrivateKeyInfo::from_der(der)?;
    decrypt(&info.encryption_algorithm, info.encrypted_data.as_bytes(), passwords)
}

/// Decrypts a SEQUENCE, and returns it in DER.
pub(super) fn decrypt(
    scheme: &AlgorithmIdentifierOwned,
    data: &[u8],
    passwords: &mut Passwords<'_>,
) -> Result<Plaintext> {
    let (md5, sha1) = (MessageDigest::md5(), MessageDigest::sha1());
    let (cipher, pbes1_digest) = match asn1::nid(scheme.oid) {
        Nid::PBES2 => return decrypt_pbes2(&parameters(scheme)?, data, passwords),
        Nid::PBEWITHMD5ANDDES_CBC => (Cipher::Des, Some(md5)),
        Nid::PBEWITHSHA1ANDDES_CBC => (Cipher::Des, Some(sha1)),
        Nid::PBEWITHMD5ANDRC2_CBC => (Cipher::Rc2(8), Some(md5)),
        Nid::PBEWITHSHA1ANDRC2_CBC => (Cipher::Rc2(8), Some(sha1)),
        Nid::PBE_WITHSHA1AND3_KEY_TRIPLEDES_CBC => (Cipher::named("DES-EDE3-CBC")?, None),
        Nid::PBE_WITHSHA1AND2_KEY_TRIPLEDES_CBC => (Cipher::TwoKeyDes, None),
        Nid::PBE_WITHSHA1AND128BITRC2_CBC => (Cipher::Rc2(16), None),
        Nid::PBE_WITHSHA1AND40BITRC2_CBC => (Cipher::Rc2(5), None),
        Nid::PBE_WITHSHA1AND128BITRC4 => (Cipher::Rc4(16), None),
        Nid::PBE_WITHSHA1AND40BITRC4 => (Cipher::Rc4(5), None),
        _ => return Err(Problem::Encryption(asn1::name(scheme.oid))),
    };
    let Pkcs12PbeParams { salt, iterations } = parameters(scheme)?;
    passwords.unlock(iterations.unsigned_abs().into(), |password| {
        if let Some(digest) = pbes1_digest {
            let derived = pbkdf1(digest, password, salt.as_bytes(), iterations.unsigned_abs())?;
            let (key, iv) = derived.split_at(cipher.key_bytes());
            return cipher.decrypt(key, &iv[..LEGACY_BLOCK_BYTES], data);
        }
        let kdf = Pkcs12Kdf { digest: sha1, salt: salt.as_bytes(), iterations };
        let key = kdf.derive(password, Pkcs12KeyType::EncryptionKey, cipher.key_bytes())?;
        cipher.decrypt(&key, &kdf.derive(password, Pkcs12KeyType::Iv, LEGACY_BLOCK_BYTES)?, data)
    })
}

/// RFC 8018, B.2.3.
#[derive(Sequence)]
struct Rc2Params {
    version: u16,
    iv: OctetString,
}

fn decrypt_pbes2(scheme: &Pbes2Params, data: &[u8], passwords: &mut Passwords<'_>) -> Result<Plaintext> {
    let (cipher, iv) = match asn1::name(scheme.encryption.oid).as_str() {
        "RC2-CBC" => match parameters(&scheme.encryption) {
            Ok(Rc2Params { version: 160, iv }) => (Cipher::Rc2(5), iv),
            Ok(Rc2Params { version: 120, iv }) => (Cipher::Rc2(8), iv),
            Ok(Rc2Params { version: 58, iv }) => (Cipher::Rc2(16), iv),
            _ => return Err(Problem::Encryption("RC2 with an unusual key length".into())),
        },
        name => (Cipher::named(name)?, parameters(&scheme.encryption)?),
    };
    let kdf = Kdf::new(&scheme.kdf)?;
    passwords.unlock(kdf.iterations(), |password| {
        cipher.decrypt(&kdf.derive(password, cipher.key_bytes())?, iv.as_bytes(), data)
    })
}

/// Decrypts a PEM block with this DEK-Info header.
pub(super) fn decrypt_pem(header: &str, data: &[u8], passwords: &mut Passwords<'_>) -> Result<Plaintext> {
    let (name, iv) = header.split_once(',').ok_or(INVALID)?;
    let cipher = Cipher::named(&shown(name).to_uppercase())?;
    let iv = HEXUPPER_PERMISSIVE.decode(iv.trim().as_bytes()).map_err(|_| INVALID)?;
    let salt = iv.get(..LEGACY_BLOCK_BYTES).ok_or(INVALID)?;
    passwords.unlock(1, |password| {
        // A shorter key is the start of the longest one.
        let (longest, md5) = (symm::Cipher::aes_256_cbc(), MessageDigest::md5());
        let key =
            Zeroizing::new(openssl::pkcs5::bytes_to_key(longest, md5, &password.bytes, Some(salt), 1)?.key);
        cipher.decrypt(key.get(..cipher.key_bytes()).ok_or(INVALID)?, &iv, data)
    })
}

/// The embedded OpenSSL has no legacy provider. The numbers are the lengths of keys, bytes.
#[derive(Clone, Copy)]
enum Cipher {
    OpenSsl(symm::Cipher),
    Des,
    TwoKeyDes,
    Rc2(usize),
    Rc4(usize),
}

impl Cipher {
    fn named(name: &str) -> Result<Self> {
        let is_known = ["AES-", "DES-EDE3-"].iter().any(|family| name.starts_with(family))
            && ["-CBC", "-CFB", "-OFB"].iter().any(|mode| name.ends_with(mode));
        let cipher = match name {
            "DES-CBC" => Some(Self::Des),
            "DES-EDE-CBC" => Some(Self::TwoKeyDes),
            "RC2-CBC" => Some(Self::Rc2(16)),
            _ if is_known => Asn1Object::from_str(name)
                .ok()
                .and_then(|it| symm::Cipher::from_nid(it.nid()))
                .map(Self::OpenSsl),
            _ => None,
        };
        cipher.ok_or_else(|| Problem::Encryption(name.into()))
    }

    fn key_bytes(self) -> usize {
        match self {
            Self::OpenSsl(cipher) => cipher.key_len(),
            Self::Des => 8,
            Self::TwoKeyDes => 16,
            Self::Rc2(bytes) | Self::Rc4(bytes) => bytes,
        }
    }

    /// None if the key is wrong. The padding alone would accept one wrong key in 256.
    fn decrypt(self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Option<Plaintext>> {
        let mut buffer = Zeroizing::new(data.to_vec());
        let plain = match self {
            Self::OpenSsl(cipher) if cipher.iv_len() != Some(iv.len()) => return Err(INVALID),
            Self::OpenSsl(cipher) => {
                buffer = symm::decrypt(cipher, key, Some(iv), data).unwrap_or_default().into();
                &buffer[..]
            }
            // Both are Triple DES with repeated keys.
            Self::Des | Self::TwoKeyDes => {
                let triple = Self::OpenSsl(symm::Cipher::des_ede3_cbc());
                return triple.decrypt(&Zeroizing::new(key.repeat(3))[..triple.key_bytes()], iv, data);
            }
            Self::Rc2(bytes) => {
                let mode =
                    cbc::Decryptor::inner_iv_slice_init(rc2::Rc2::new_with_eff_key_len(key, 8 * bytes), iv);
                mode.map_err(|_| INVALID)?.decrypt_padded::<Pkcs7>(&mut buffer).unwrap_or_default()
            }
            Self::Rc4(_) => rc4(key, &mut buffer),
        };
        Ok(asn1::to_der(plain).ok())
    }
}

fn rc4<'a>(key: &[u8], data: &'a mut [u8]) -> &'a [u8] {
    let mut state = Zeroizing::new((0..=u8::MAX).collect::<Vec<_>>());
    let mut j = 0u8;
    for (i, byte) in (0..state.len()).zip(key.iter().cycle()) {
        j = j.wrapping_add(state[i]).wrapping_add(*byte);
        state.swap(i, j.into());
    }
    j = 0;
    for (i, byte) in (0..state.len()).cycle().skip(1).zip(&mut *data) {
        j = j.wrapping_add(state[i]);
        state.swap(i, j.into());
        *byte ^= state[usize::from(state[i].wrapping_add(state[usize::from(j)]))];
    }
    data
}

// Derives keys from a password (RFC 8018, RFC 7914, and appendix B of RFC 7292).
//
// The file chooses the costs. The memory of scrypt is bounded here, and callers report the iterations to
// `Passwords::unlock` before they derive a key.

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

fn pbkdf1(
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
