//! The ways in which a key derives a secret.

use crate::Error;
use cryptoki_sys::{CKD_NULL, CKM_ECDH1_DERIVE, CKM_HKDF_DERIVE, CKM_SHA256};
use keyraft_client::domain::{KeyAlgorithm, Mechanism, Parameters};
use keyraft_client::key_encoding::PublicKey;

/// A mechanism with its inputs, for [`Key::derive_key`](crate::Key::derive_key) and
/// [`Key::derive_secret`](crate::Key::derive_secret).
#[derive(Clone, Debug)]
pub struct Derivation(Inputs);

#[derive(Clone, Debug)]
enum Inputs {
    Ecdh { spki: Vec<u8> },
    Hkdf { salt: Vec<u8>, info: Vec<u8> },
}

impl Derivation {
    /// ECDH, X25519 or X448 with the other party's public key, which is a SubjectPublicKeyInfo in DER. The result is the
    /// raw shared secret. Ask for all of it, such as 32 bytes for P-256, and pass it through HKDF before you use it.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let own = group.generate(keyraft::KeySpec::ec_p384().derives())?;
    /// # let other = group.generate(keyraft::KeySpec::ec_p384())?;
    /// # let others_public_key = other.public_key().ok_or("no pair")?;
    /// let secret = own.derive_secret(keyraft::Derivation::ecdh(others_public_key), 48)?;
    /// assert_eq!(secret.len(), 48);
    /// # Ok(()) });
    /// ```
    pub fn ecdh(public_key: impl Into<Vec<u8>>) -> Self {
        Self(Inputs::Ecdh { spki: public_key.into() })
    }

    /// HKDF with SHA-256 (RFC 5869), for a key from [`KeySpec::hmac`](crate::KeySpec::hmac). `info` names the purpose of
    /// the result. Both inputs may be empty, and have at most 64 KiB.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let master = group.generate(keyraft::KeySpec::hmac(32).derives())?;
    /// let secret = |purpose| master.derive_secret(keyraft::Derivation::hkdf_sha256("", purpose), 32);
    /// assert_ne!(secret("cookies")?, secret("links")?);
    /// # Ok(()) });
    /// ```
    pub fn hkdf_sha256(salt: impl Into<Vec<u8>>, info: impl Into<Vec<u8>>) -> Self {
        Self(Inputs::Hkdf { salt: salt.into(), info: info.into() })
    }

    /// The mechanism for a base key of this type.
    pub(crate) fn for_token(self, base: KeyAlgorithm) -> Result<Mechanism, Error> {
        let (number, parameters) = match self.0 {
            Inputs::Ecdh { spki } => {
                let Some(other) = PublicKey::parse(&spki).filter(|other| other.algorithm() == base) else {
                    let text =
                        format!("the other party's key is no SubjectPublicKeyInfo (DER) of the type {base}");
                    return Err(Error::Refused(text));
                };
                let public = other.key().to_vec();
                (CKM_ECDH1_DERIVE, Parameters::Ecdh { kdf: CKD_NULL, shared: Vec::new(), public })
            }
            Inputs::Hkdf { salt, info } => {
                let salt = (!salt.is_empty()).then_some(salt);
                (
                    CKM_HKDF_DERIVE,
                    Parameters::Hkdf { extract: true, expand: true, hash: CKM_SHA256, salt, info },
                )
            }
        };
        Ok(Mechanism { number, parameters })
    }
}
