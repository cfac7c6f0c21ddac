//! Seals secrets with an RSA key of a device that need not be able to replicate. The device only decrypts with
//! RSA-OAEP: it is not probed, and no object is created in it.
//!
//! The secret is encrypted under a random key that is used once, and that key to the device. So a copy of the disk is
//! useless without the device. It does not protect a running machine, which can ask the device. A secret is decrypted
//! once before it is returned as sealed, so that a device that cannot do so loses nothing.

use crate::backend::{Handle, Module, Operation, Session, User};
use crate::device::key_uri::KeyUri;
use crate::device::template::Template;
use crate::device::{library, slot};
use crate::{ModuleSource, Pin, SlotChoice, TokenConfig, TokenError, TokenSettings};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::rsa::{
    OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OaepPublicEncryptingKey, PublicEncryptingKey,
};
use cryptoki_sys::{
    CKF_PROTECTED_AUTHENTICATION_PATH, CKF_TOKEN_INITIALIZED, CKG_MGF1_SHA1, CKG_MGF1_SHA256, CKK_RSA,
    CKM_RSA_PKCS_OAEP, CKM_SHA_1, CKM_SHA256, CKO_PRIVATE_KEY, CKO_PUBLIC_KEY,
    CKR_CRYPTOKI_ALREADY_INITIALIZED,
};
use keyraft_core::domain::{AttributeType as A, Mechanism, Parameters, TokenIdentity};
use keyraft_core::key_encoding::PublicKey;
use std::path::Path;
use zeroize::Zeroizing;

/// A secret as it is stored: the hash of OAEP (CKM_), the public key (SubjectPublicKeyInfo), an AES key that is
/// encrypted to it, and the secret in AES-256-GCM. The AES key is used once, so the nonce is zero.
pub type SealedSecret = (u64, Vec<u8>, Vec<u8>, Vec<u8>);

/// Why a device did not seal or unseal.
#[derive(Debug, thiserror::Error)]
pub enum PinKeyError {
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The library lists only the tokens with these labels.
    #[error("no token matches the URI: the library has {0:?}")]
    NoToken(Vec<String>),
    /// Waiting does not help.
    #[error("{0}")]
    Unusable(String),
}

type Result<T, E = PinKeyError> = std::result::Result<T, E>;

fn unusable(reason: impl Into<String>) -> PinKeyError {
    PinKeyError::Unusable(reason.into())
}

/// Finalises the library when dropped, because a card or a TPM may serve only one process at a time.
struct InitializedModule(&'static Module);

impl Drop for InitializedModule {
    fn drop(&mut self) {
        let _ = self.0.finalize();
    }
}

/// The device of a [`KeyUri`]. All methods block.
pub struct PinKeyDevice {
    pub identity: TokenIdentity,
    uri: KeyUri,
    slot: u64,
    /// Keeps the login, and is dropped before the module.
    login: Option<Session>,
    module: &'static Module,
    /// None if other parts of the process use the library.
    _initialized: Option<InitializedModule>,
}

impl PinKeyDevice {
    /// Finds the token, without a login.
    ///
    /// # Errors
    /// The library cannot be used, or not exactly one token matches.
    pub fn connect(uri: &KeyUri) -> Result<Self> {
        let path = || uri.module.clone();
        let module =
            Module::load(&uri.module).map_err(|reason| TokenError::Module { path: path(), reason })?;
        let module: &'static Module = Box::leak(Box::new(module));
        match module.initialize(None).map_err(|fault| fault.code) {
            Ok(()) => Self::find(uri, module, Some(InitializedModule(module))),
            Err(CKR_CRYPTOKI_ALREADY_INITIALIZED) => Self::find(uri, module, None),
            Err(code) => Err(TokenError::NotInitialized { path: path(), code }.into()),
        }
    }

    /// The same with a library that stays initialised, because a member's token may use it too.
    pub(crate) fn connect_shared(uri: &KeyUri) -> Result<Self> {
        Self::find(uri, library::load(&uri.module, None)?, None)
    }

    pub(crate) fn slot(&self) -> (&'static Module, u64) {
        (self.module, self.slot)
    }

    fn find(uri: &KeyUri, module: &'static Module, initialized: Option<InitializedModule>) -> Result<Self> {
        let tokens = module.slots().map_err(TokenError::from)?.into_iter().filter_map(|slot| {
            let info = module.token_info(slot).ok().filter(|info| info.flags & CKF_TOKEN_INITIALIZED != 0)?;
            Some((slot, slot::identity_of(info)))
        });
        let (mut matching, others): (Vec<_>, Vec<_>) =
            tokens.partition(|(slot, token)| uri.matches_token(*slot, token));
        match matching.pop() {
            None => Err(PinKeyError::NoToken(others.into_iter().map(|(_, token)| token.label).collect())),
            Some(_) if !matching.is_empty() => {
                Err(unusable("several tokens match the URI: add token or serial"))
            }
            Some((slot, identity)) => {
                Ok(Self { identity, uri: uri.clone(), slot, login: None, module, _initialized: initialized })
            }
        }
    }

    /// Tries the PIN once. Without one, it logs in only if the device asks for its PIN itself.
    ///
    /// # Errors
    /// The device refuses the PIN, or fails.
    pub fn log_in(&mut self, pin: Option<&Pin>) -> Result<(), TokenError> {
        let info = self.module.token_info(self.slot)?;
        if pin.is_some() || info.flags & CKF_PROTECTED_AUTHENTICATION_PATH != 0 {
            let config = TokenConfig {
                source: ModuleSource::Library { path: self.uri.module.clone() },
                slot: SlotChoice::Only,
                pin: pin.cloned(),
                residency: None,
                fips: None,
                settings: TokenSettings::default(),
            };
            self.login = Some(slot::open_user_session(self.module, self.slot, &info, &config)?);
        }
        Ok(())
    }

    /// Encrypts a secret, and proves that the device decrypts it.
    ///
    /// # Errors
    /// There is no such key, or it decrypts with neither hash.
    pub fn seal(&self, secret: &[u8]) -> Result<SealedSecret> {
        let (_, public) = self.find_key(&self.open()?)?;
        let mut failures = Vec::new();
        for (hash, name) in [(CKM_SHA256, "SHA-256"), (CKM_SHA_1, "SHA-1")] {
            let sealed = encrypt(hash, public.spki(), secret).ok_or_else(|| unusable(NEEDS_PUBLIC_KEY))?;
            match self.unseal(&sealed) {
                Ok(_) => return Ok(sealed),
                Err(error) => failures.push(format!("with {name}, {error}")),
            }
        }
        Err(unusable(format!("the key does not decrypt with CKM_RSA_PKCS_OAEP: {}", failures.join("; "))))
    }

    /// Decrypts the result of [`Self::seal`].
    ///
    /// # Errors
    /// The device fails, or has another key.
    pub fn unseal(&self, (hash, recipient, key, ciphertext): &SealedSecret) -> Result<Zeroizing<Vec<u8>>> {
        let session = self.open()?;
        let (private, public) = self.find_key(&session)?;
        if public.spki() != recipient {
            return Err(unusable("the PIN was sealed with another key"));
        }
        let mgf = if *hash == CKM_SHA256 { CKG_MGF1_SHA256 } else { CKG_MGF1_SHA1 };
        let parameters = Parameters::Oaep { hash: *hash, mgf, label: Vec::new() };
        let oaep = Mechanism { number: CKM_RSA_PKCS_OAEP, parameters };
        let key = session.run(Operation::Decrypt, &oaep, private, key).map_err(TokenError::from)?;
        decrypt(&key, ciphertext)
            .ok_or_else(|| unusable("the device's result does not decrypt the sealed PIN"))
    }

    pub(crate) fn open(&self) -> Result<Session, TokenError> {
        Ok(self.module.open(self.slot)?)
    }

    pub(crate) fn find_key(&self, session: &Session) -> Result<(Handle, PublicKey)> {
        let find = |class| {
            let mut template = Template::default().number(A::CLASS, class).number(A::KEY_TYPE, CKK_RSA);
            for (name, attribute) in [("object", A::LABEL), ("id", A::ID)] {
                if let Some(value) = self.uri.value(name) {
                    template = template.bytes(attribute, value);
                }
            }
            session.find(&template).map_err(TokenError::from)
        };
        let private = match find(CKO_PRIVATE_KEY)?[..] {
            [key] => key,
            [] if self.login.is_none() => {
                return Err(unusable("no private RSA key matches the URI without a login: add pin-source"));
            }
            [] => return Err(unusable("no private RSA key matches the URI")),
            _ => return Err(unusable("several private RSA keys match the URI: add object or id")),
        };
        let read = |key| -> Result<_, TokenError> {
            Ok(PublicKey::from_numbers(
                &session.read(key, A::MODULUS)?,
                &session.read(key, A::PUBLIC_EXPONENT)?,
            ))
        };
        // Some devices show the exponent only in the public key.
        let public = match read(private) {
            Ok(Some(public)) => Some(public),
            other => find(CKO_PUBLIC_KEY)?.first().map_or(other, |key| read(*key))?,
        };
        Ok((private, public.ok_or_else(|| unusable(NEEDS_PUBLIC_KEY))?))
    }
}

/// Replaces both PINs of the embedded token in `dir`, and keeps its keys. Blocks.
///
/// # Errors
/// The token cannot be opened, or refuses `old_so_pin`.
pub fn replace_pins(dir: &Path, old_so_pin: &Pin, so_pin: &Pin, pin: &Pin) -> Result<(), TokenError> {
    let (module, slot) = slot::embedded(dir)?;
    let stretching = crate::embedded::pin_stretching::Stretching::of_embedded(dir)?;
    let (old_so_pin, so_pin, pin) =
        (&stretching.apply(old_so_pin)?, &stretching.apply(so_pin)?, &stretching.apply(pin)?);
    let session = module.open(slot)?;
    slot::log_in(&session, User::SecurityOfficer, Some(old_so_pin))?;
    session.init_pin(pin.expose())?;
    session.set_pin(old_so_pin.expose(), so_pin.expose())?;
    session.logout()?;
    slot::log_in(&session, User::Normal, Some(pin))
}

const NEEDS_PUBLIC_KEY: &str =
    "the key needs 2,048 to 4,096 bits, and a readable modulus and public exponent";

fn encrypt(hash: u64, recipient: &[u8], secret: &[u8]) -> Option<SealedSecret> {
    let mut key = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *key).ok()?;
    let rsa = OaepPublicEncryptingKey::new(PublicEncryptingKey::from_der(recipient).ok()?).ok()?;
    let oaep = if hash == CKM_SHA256 { &OAEP_SHA256_MGF1SHA256 } else { &OAEP_SHA1_MGF1SHA1 };
    let encrypted_key = rsa.encrypt(oaep, &*key, &mut vec![0; rsa.ciphertext_size()], None).ok()?.to_vec();
    let (cipher, nonce) = cipher(&*key)?;
    let mut data = Zeroizing::new(secret.to_vec());
    let tag = cipher.seal_in_place_separate_tag(nonce, Aad::empty(), &mut data).ok()?;
    Some((hash, recipient.to_vec(), encrypted_key, [data.as_slice(), tag.as_ref()].concat()))
}

fn decrypt(key: &[u8], ciphertext: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (cipher, nonce) = cipher(key)?;
    let mut data = Zeroizing::new(ciphertext.to_vec());
    let length = cipher.open_in_place(nonce, Aad::empty(), &mut data).ok()?.len();
    data.truncate(length);
    Some(data)
}

fn cipher(key: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    Some((LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).ok()?), Nonce::assume_unique_for_key([0; 12])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_secret_is_gcm_with_a_zero_nonce() {
        // Test case 14 of the specification of GCM.
        let hex = b"cea7403d4d606b6e074ec5d3baf39d18d0d1c8a799996bf0265b98b5d48ab919";
        let ciphertext = data_encoding::HEXLOWER.decode(hex).expect("is hexadecimal");
        assert_eq!(decrypt(&[0; 32], &ciphertext).as_deref(), Some(&vec![0; 16]));
        assert!(decrypt(&[1; 32], &ciphertext).is_none() && decrypt(&[0; 31], &ciphertext).is_none());
        assert!(decrypt(&[0; 32], &ciphertext[..9]).is_none());
    }
}
