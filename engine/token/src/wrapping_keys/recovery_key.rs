//! RSA operations outside of the token: encryption to a member's key or to the offline recovery key, and
//! decryption with the latter.
//!
//! The private recovery key opens every backup and store of its group, so only commands that an operator runs with it
//! have one. Anybody can encrypt to the public key, so a successful decryption says nothing about the author: callers
//! verify a MAC or a check value afterwards.

use crate::backend::{Handle, Operation, Session};
use crate::checks::known_answers;
use crate::device::dialect::OaepHash;
use crate::device::session::Device;
use crate::{KeyUri, Pin, PinKeyDevice, PinKeyError, Result, TokenError};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{
    KeySize, OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OaepAlgorithm, OaepPrivateDecryptingKey,
    OaepPublicEncryptingKey, PrivateDecryptingKey, PublicEncryptingKey,
};
use cryptoki_sys::{CKF_LOGIN_REQUIRED, CKF_PROTECTED_AUTHENTICATION_PATH, CKF_USER_PIN_FINAL_TRY};
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm};
use keyraft_core::key_encoding::{PrivateKey, PublicKey, trim};
use std::fmt;
use std::sync::{Arc, LazyLock, OnceLock};
use zeroize::Zeroizing;

fn padding(hash: OaepHash) -> &'static OaepAlgorithm {
    match hash {
        OaepHash::Sha1 => &OAEP_SHA1_MGF1SHA1,
        OaepHash::Sha256 => &OAEP_SHA256_MGF1SHA256,
    }
}

/// Encrypts to an RSA public key (SubjectPublicKeyInfo) by OAEP.
pub(crate) fn encrypt(recipient: &[u8], hash: OaepHash, plaintext: &[u8]) -> Result<Vec<u8>> {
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
        return crate::model::encrypt_rsa(modulus, exponent, plaintext).ok_or(INVALID);
    }
    let key = PublicEncryptingKey::from_der(recipient).map_err(|_| INVALID)?;
    let key = OaepPublicEncryptingKey::new(key).map_err(|_| INVALID)?;
    let mut out = vec![0; key.ciphertext_size()];
    let length = key.encrypt(padding(hash), plaintext, &mut out, None).map_err(|_| INVALID)?.len();
    out.truncate(length);
    Ok(out)
}

/// The private offline recovery key. One from a file is wiped when dropped, and never printed.
pub struct RecoveryKey {
    private: Private,
    public: PublicKey,
}

enum Private {
    Pkcs8(Zeroizing<Vec<u8>>),
    InToken(Box<RecoveryToken>),
}

/// The token that has a recovery key, logged in.
pub(crate) struct RecoveryToken {
    pub device: PinKeyDevice,
    pub key: Handle,
    /// Its dialect once it is tested, or None if it only decrypts.
    pub wrapping: OnceLock<Option<Arc<Device>>>,
    /// Some libraries keep a handle valid only while the session that found it is open.
    _session: Session,
}

const NOT_DECRYPTED: TokenError = TokenError::BadInput("the recovery key does not decrypt it");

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
        Ok(Self { public: public.ok_or(INVALID)?, private: Private::Pkcs8(key.pkcs8().ok_or(INVALID)?) })
    }

    /// Logs in to a token, and finds the key in it. The PIN is tried once. Blocks.
    ///
    /// # Errors
    /// The token refuses the PIN, not exactly one key matches, or it does not decrypt.
    pub fn in_token(uri: &KeyUri, pin: Option<&Pin>) -> Result<Self, PinKeyError> {
        let unusable = |reason: &str| PinKeyError::Unusable(reason.into());
        let mut device = PinKeyDevice::connect_shared(uri)?;
        // There may be no other copy of this key.
        if flags(&device)? & CKF_USER_PIN_FINAL_TRY != 0 {
            return Err(TokenError::LastPinTry.into());
        }
        device.log_in(pin).map_err(|error| match error {
            TokenError::PinLocked => {
                unusable("the token has locked its PIN: unlock it with the vendor's tool")
            }
            error => error.into(),
        })?;
        let session = device.open()?;
        let (key, public) = device.find_key(&session)?;
        if session.read_flag_if_present(key, A::DECRYPT) == Ok(Some(false)) {
            return Err(unusable("a recovery key needs CKA_DECRYPT, because it also decrypts envelope keys"));
        }
        let token = RecoveryToken { device, key, wrapping: OnceLock::new(), _session: session };
        Ok(Self { private: Private::InToken(Box::new(token)), public })
    }

    /// False if the token of a URI asks for its PIN itself, or needs none. Blocks.
    ///
    /// # Errors
    /// The library cannot be used, or not exactly one token matches.
    pub fn needs_pin(uri: &KeyUri) -> Result<bool, PinKeyError> {
        let flags = flags(&PinKeyDevice::connect_shared(uri)?)?;
        Ok(flags & (CKF_LOGIN_REQUIRED | CKF_PROTECTED_AUTHENTICATION_PATH) == CKF_LOGIN_REQUIRED)
    }

    /// Its public key, SubjectPublicKeyInfo in DER.
    pub fn public(&self) -> &[u8] {
        self.public.spki()
    }

    pub(crate) fn public_key(&self) -> &PublicKey {
        &self.public
    }

    /// A key that everybody knows, for tests of a token.
    pub(crate) fn fixed() -> Result<&'static Self> {
        static KEY: LazyLock<Result<RecoveryKey>> = LazyLock::new(|| {
            RecoveryKey::from_der(known_answers::private_key(known_answers::RSA).unwrap_or_default())
        });
        KEY.as_ref().map_err(Clone::clone)
    }

    /// A key that only this process knows.
    pub(crate) fn of_process() -> Result<&'static Self> {
        static KEY: LazyLock<Result<RecoveryKey>> = LazyLock::new(|| {
            let pkcs8 = PrivateDecryptingKey::generate(KeySize::Rsa2048).and_then(|key| key.as_der());
            RecoveryKey::from_der(
                pkcs8.map_err(|_| TokenError::BadInput("the system generates no RSA key"))?.as_ref(),
            )
        });
        KEY.as_ref().map_err(Clone::clone)
    }

    /// The key, PKCS#8 in DER, for a token that unwraps with it.
    pub(crate) fn pkcs8(&self) -> Result<&[u8]> {
        match &self.private {
            Private::Pkcs8(pkcs8) => Ok(pkcs8),
            Private::InToken(_) => Err(TokenError::BadInput(
                "a group that replicates by cloning is restored only with a recovery key from a file or from shares",
            )),
        }
    }

    pub(crate) fn token(&self) -> Option<&RecoveryToken> {
        if let Private::InToken(token) = &self.private { Some(token) } else { None }
    }

    /// Refuses what cannot be a ciphertext for this key, before a token sees it.
    pub(crate) fn check_length(&self, ciphertext: &[u8]) -> Result<()> {
        let fits =
            self.public.rsa_numbers().is_some_and(|[modulus, _]| trim(modulus).len() == ciphertext.len());
        if fits { Ok(()) } else { Err(NOT_DECRYPTED) }
    }

    /// Decrypts what was encrypted to its public key (RSA-OAEP).
    ///
    /// # Errors
    /// It was encrypted to another key, or altered.
    pub fn decrypt(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
        self.check_length(ciphertext)?;
        if let Some(RecoveryToken { device, key, .. }) = self.token() {
            return OaepHash::Sha1.or_other(|hash| {
                Ok(device.open()?.run(Operation::Decrypt, &hash.mechanism(), *key, ciphertext)?)
            });
        }
        let key = PrivateDecryptingKey::from_pkcs8(self.pkcs8()?).map_err(|_| NOT_DECRYPTED)?;
        let key = OaepPrivateDecryptingKey::new(key).map_err(|_| NOT_DECRYPTED)?;
        OaepHash::Sha1.or_other(|hash| {
            let mut out = Zeroizing::new(vec![0; key.min_output_size()]);
            let length =
                key.decrypt(padding(hash), ciphertext, &mut out, None).map_err(|_| NOT_DECRYPTED)?.len();
            out.truncate(length);
            Ok(out)
        })
    }
}

fn flags(device: &PinKeyDevice) -> Result<u64> {
    let (module, slot) = device.slot();
    Ok(module.token_info(slot)?.flags)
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
