//! The mechanisms that wrap keys.

use cryptoki_sys::{
    CKG_MGF1_SHA256, CKM_AES_KEY_WRAP, CKM_AES_KEY_WRAP_KWP, CKM_RSA_AES_KEY_WRAP, CKM_SHA256,
};
use keyraft_client::domain::{Mechanism, Parameters};
use keyraft_client::objects::NamedMechanism;

/// How [`Key::wrap_key`](crate::Key::wrap_key) encrypts a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyWrap {
    /// AES key wrap (RFC 3394), for secret keys of at least 16 bytes whose length is a multiple of 8.
    AesKw,
    /// AES key wrap with padding (RFC 5649), for all keys.
    AesKwp,
    /// RSA-OAEP with SHA-1, for secret keys. SoftHSM supports no other hash.
    RsaOaep,
    /// RSA-OAEP with SHA-256, for secret keys.
    RsaOaepSha256,
    /// CKM_RSA_AES_KEY_WRAP, for all keys: RSA-OAEP with SHA-256 wraps a temporary AES-256 key, which wraps the key with
    /// padding.
    RsaAesSha256,
}

impl KeyWrap {
    pub(crate) fn for_token(self) -> Mechanism {
        match self {
            Self::AesKw => Mechanism::plain(CKM_AES_KEY_WRAP),
            Self::AesKwp => Mechanism::plain(CKM_AES_KEY_WRAP_KWP),
            Self::RsaOaep => NamedMechanism::RsaOaep.mechanism(&[], &[]),
            Self::RsaOaepSha256 => NamedMechanism::RsaOaepSha256.mechanism(&[], &[]),
            Self::RsaAesSha256 => {
                let (hash, mgf) = (CKM_SHA256, CKG_MGF1_SHA256);
                let parameters = Parameters::RsaAesWrap { aes_bits: 256, hash, mgf, label: Vec::new() };
                Mechanism { number: CKM_RSA_AES_KEY_WRAP, parameters }
            }
        }
    }
}
