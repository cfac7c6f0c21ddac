//! What a simulated token in FIPS mode, or one with little memory, refuses. The rules are independent of
//! keyraft's own table, so that tests can find mistakes in it.

use cryptoki_sys::*;
use std::sync::OnceLock;

/// The restrictions of the simulated token.
pub(crate) struct Restrictions {
    pub is_fips: bool,
    /// The most token and session objects together.
    pub objects_max: Option<usize>,
}

impl Restrictions {
    /// The restrictions for this process, as configured in its environment.
    pub(crate) fn own() -> &'static Self {
        static OWN: OnceLock<Restrictions> = OnceLock::new();
        OWN.get_or_init(|| Self {
            is_fips: std::env::var_os("KEYRAFT_SHIM_FIPS").is_some(),
            objects_max: std::env::var("KEYRAFT_SHIM_OBJECTS")
                .ok()
                .map(|count| count.parse().expect("KEYRAFT_SHIM_OBJECTS is a number")),
        })
    }

    /// True if a mechanism is refused for a function (CKF_).
    pub(crate) fn refuses_mechanism(&self, mechanism: u64, function: u64) -> bool {
        self.is_fips
            && match mechanism {
                CKM_MD5_HMAC | CKM_MD5_RSA_PKCS | CKM_RSA_X_509 => true,
                CKM_AES_ECB_ENCRYPT_DATA | CKM_AES_CBC_ENCRYPT_DATA => true,
                CKM_SHA1_RSA_PKCS | CKM_SHA1_RSA_PKCS_PSS | CKM_ECDSA_SHA1 => function == CKF_SIGN,
                CKM_RSA_PKCS => function != CKF_SIGN && function != CKF_VERIFY,
                CKM_AES_CBC_PAD => function == CKF_WRAP,
                _ => false,
            }
    }

    /// True if a key is refused, by the length of its modulus or its value. 0 means that it has none.
    pub(crate) fn refuses_key(&self, modulus_bytes: u64, value_bytes: u64) -> bool {
        self.is_fips && ((1..256).contains(&modulus_bytes) || (1..14).contains(&value_bytes))
    }
}

/// Reports a refusal, so that a test can check that the token was never asked. Returns `code`.
pub(crate) fn refuse(what: &str, code: u64) -> u64 {
    eprintln!("keyraft-shim: refused {what}");
    code
}
