//! Generates a recovery key.
//!
//! It opens every backup that is made for it. The result is wiped when it is dropped, and the caller has
//! to keep it off the members' machines.

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::rsa::{KeySize, PrivateDecryptingKey};
use zeroize::Zeroizing;

/// A new private key, PKCS#8 in DER.
pub fn generate() -> Option<Zeroizing<Vec<u8>>> {
    let key: Pkcs8V1Der =
        PrivateDecryptingKey::generate(KeySize::Rsa3072).and_then(|key| key.as_der()).ok()?;
    Some(key.as_ref().to_vec().into())
}
