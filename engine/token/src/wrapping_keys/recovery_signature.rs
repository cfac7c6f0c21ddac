//! Signatures of the recovery key, with which it approves a request in place of the operators.

use crate::backend::Operation;
use crate::{RecoveryKey, Result, TokenError};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use const_oid::db::rfc5912::ID_SHA_256;
use cryptoki_sys::{CKM_RSA_PKCS, CKM_RSA_X_509};
use keyraft_core::domain::{Fingerprint, Mechanism, digest_info};
use keyraft_core::key_encoding::trim;

const CANNOT_SIGN: TokenError = TokenError::BadInput("the recovery key cannot sign");

impl RecoveryKey {
    /// Signs by PKCS#1 v1.5 with SHA-256. Blocks.
    ///
    /// # Errors
    /// Its token lets it neither sign, nor decrypt without padding.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>> {
        let [modulus, _] = self.public_key().rsa_numbers().ok_or(CANNOT_SIGN)?;
        let length = trim(modulus).len();
        let Some(token) = self.token() else {
            let (key, mut signature) =
                (RsaKeyPair::from_pkcs8(self.pkcs8()?).map_err(|_| CANNOT_SIGN)?, vec![0; length]);
            key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature)
                .map_err(|_| CANNOT_SIGN)?;
            return Ok(signature);
        };
        let run = |operation, mechanism, input: &[u8]| -> Result<Vec<u8>> {
            let output =
                token.device.open()?.run(operation, &Mechanism::plain(mechanism), token.key, input)?;
            Ok([&vec![0; length.saturating_sub(output.len())], &output[..]].concat())
        };
        let info = digest_info(ID_SHA_256, &Fingerprint::of(message).0);
        // A recovery key needs only CKA_DECRYPT. Decrypting the padded digest is the same computation as signing it.
        let padded = [&[0, 1][..], &vec![0xFF; length.saturating_sub(info.len() + 3)], &[0], &info].concat();
        run(Operation::Sign, CKM_RSA_PKCS, &info)
            .or_else(|refusal| run(Operation::Decrypt, CKM_RSA_X_509, &padded).map_err(|_| refusal))
    }
}
