//! RSA operations outside of the token: encryption to a member's key or to the offline recovery key, and
//! decryption with the latter.

use super::dialect::OaepHash;
use super::{Result, TokenError, known_answers};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{
    KeySize, OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OaepAlgorithm, OaepPrivateDecryptingKey,
    OaepPublicEncryptingKey, PrivateDecryptingKey, PublicEncryptingKey,
};
use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::key_encoding::{PrivateKey, PublicKey};
use std::fmt;
use std::sync::LazyLock;
use zeroize::Zeroizing;

fn padding(hash: OaepHash) -> &'static OaepAlgorithm {
    match hash {
        OaepHash::Sha1 => &OAEP_SHA1_MGF1SHA1,
        OaepHash::Sha256 => &OAEP_SHA256_MGF1SHA256,
    }
}

/// Encrypts to an RSA public key (SubjectPublicKeyInfo) by OAEP.
pub(super) fn encrypt(recipient: &[u8], hash: OaepHash, plaintext: &[u8]) -> Result<Vec<u8>> {
    /// The maximum for RSA-2048 with OAEP, less a margin for a longer hash.
    const PLAINTEXT_MAX_BYTES: usize = 190;
    const INVALID: TokenError = TokenError::BadInput("no RSA public key (SubjectPublicKeyInfo, DER)");
    if plaintext.len() > PLAINTEXT_MAX_BYTES {
        return Err(TokenError::TooLong(plaintext.len()));
    }
    #[cfg(feature = "test-hooks")]
    if keyraft_core::simulation::is_on() {
        let key = PublicKey::parse(recipient).ok_or(INVALID)?;
        let [modulus, exponent] = key.rsa_numbers().ok_or(INVALID)?;
        return super::model::encrypt_rsa(modulus, exponent, plaintext).ok_or(INVALID);
    }
    let key = PublicEncryptingKey::from_der(recipient).map_err(|_| INVALID)?;
    let key = OaepPublicEncryptingKey::new(key).map_err(|_| INVALID)?;
    let mut out = vec![0; key.ciphertext_size()];
    let length = key.encrypt(padding(hash), plaintext, &mut out, None).map_err(|_| INVALID)?.len();
    out.truncate(length);
    Ok(out)
}

/// The private offline recovery key. It is read from a file, so it has to pass through this process. It is
/// wiped when dropped, and never printed.
pub struct RecoveryKey {
    pkcs8: Zeroizing<Vec<u8>>,
    public: PublicKey,
}

impl RecoveryKey {
    /// Reads a private key in DER: PKCS#8, or PKCS#1 as written by older versions of OpenSSL.
    ///
    /// # Errors
    /// It is not an RSA private key.
    pub fn from_der(bytes: &[u8]) -> Result<Self> {
        const INVALID: TokenError = TokenError::BadInput("no RSA private key (PKCS#8 or PKCS#1)");
        let key = PrivateKey::parse(bytes).or_else(|| PrivateKey::from_pkcs1(bytes)).ok_or(INVALID)?;
        let public = match (key.algorithm, &key.values[..]) {
            (KeyAlgorithm::Rsa { .. }, [modulus, exponent, ..]) => PublicKey::from_numbers(modulus, exponent),
            _ => None,
        };
        Ok(Self { public: public.ok_or(INVALID)?, pkcs8: key.pkcs8().ok_or(INVALID)? })
    }

    /// Its public key, SubjectPublicKeyInfo in DER.
    pub fn public(&self) -> &[u8] {
        self.public.spki()
    }

    pub(super) fn public_key(&self) -> &PublicKey {
        &self.public
    }

    /// A key that everybody knows, for tests of a token.
    pub(super) fn fixed() -> Result<&'static Self> {
        static KEY: LazyLock<Result<RecoveryKey>> = LazyLock::new(|| {
            RecoveryKey::from_der(known_answers::private_key(known_answers::RSA).unwrap_or_default())
        });
        KEY.as_ref().map_err(Clone::clone)
    }

    /// A key that only this process knows.
    pub(super) fn of_process() -> Result<&'static Self> {
        static KEY: LazyLock<Result<RecoveryKey>> = LazyLock::new(|| {
            let pkcs8 = PrivateDecryptingKey::generate(KeySize::Rsa2048).and_then(|key| key.as_der());
            RecoveryKey::from_der(
                pkcs8.map_err(|_| TokenError::BadInput("the system generates no RSA key"))?.as_ref(),
            )
        });
        KEY.as_ref().map_err(Clone::clone)
    }

    /// The key, PKCS#8 in DER, for a token that unwraps with it.
    pub(super) fn pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    /// Decrypts what was encrypted to its public key (RSA-OAEP).
    ///
    /// # Errors
    /// It was encrypted to another key, or altered.
    pub fn decrypt(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
        const INVALID: TokenError = TokenError::BadInput("the recovery key does not decrypt it");
        let key = PrivateDecryptingKey::from_pkcs8(&self.pkcs8).map_err(|_| INVALID)?;
        let key = OaepPrivateDecryptingKey::new(key).map_err(|_| INVALID)?;
        OaepHash::Sha1.or_other(|hash| {
            let mut out = Zeroizing::new(vec![0; key.min_output_size()]);
            let length = key.decrypt(padding(hash), ciphertext, &mut out, None).map_err(|_| INVALID)?.len();
            out.truncate(length);
            Ok(out)
        })
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
    use aws_lc_rs::rsa::KeySize;
    use pkcs8::PrivateKeyInfoRef;

    #[test]
    fn recovery_key_is_read_from_pkcs1_and_pkcs8() {
        let generated = PrivateDecryptingKey::generate(KeySize::Rsa2048).expect("creates a key");
        let public: PublicKeyX509Der = generated.public_key().as_der().expect("has a public key");
        let pkcs8: Pkcs8V1Der = generated.as_der().expect("is written");
        let info = PrivateKeyInfoRef::try_from(pkcs8.as_ref()).expect("is a PrivateKeyInfo");
        let pkcs1 = info.private_key.as_bytes();
        let ciphertext = encrypt(public.as_ref(), OaepHash::Sha1, b"an envelope key").expect("encrypts");
        for form in [pkcs8.as_ref(), pkcs1] {
            let key = RecoveryKey::from_der(form).expect("is read");
            assert_eq!(key.public(), public.as_ref());
            assert_eq!(key.decrypt(&ciphertext).expect("decrypts").as_slice(), b"an envelope key");
            assert!(key.decrypt(&ciphertext[1..]).is_err());
            assert_eq!(format!("{key:?}"), "RecoveryKey(..)");
        }
        for invalid in [public.as_ref(), b"", b"x"] {
            assert!(RecoveryKey::from_der(invalid).is_err());
        }
    }
}
