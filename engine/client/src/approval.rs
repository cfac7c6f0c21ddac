//! Approves a request with an operator's TLS key.

use crate::tls::{self, OwnCertificate};
use keyraft_core::domain::{Approval, ApprovalRequest};
use rustls::{Error, SignatureScheme};

/// Signs a request.
///
/// # Errors
/// The key cannot be used.
pub fn sign(request: &ApprovalRequest, operator: &OwnCertificate) -> Result<Approval, Error> {
    let signer = operator.presented().key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]);
    let signer = signer.ok_or_else(|| Error::General("it is no P-256 key".into()))?;
    let signature =
        signer.sign(&request.signed_bytes().map_err(|error| Error::General(error.to_string()))?)?;
    Ok(Approval { public_key: tls::public_key(operator.first())?.to_vec(), signature })
}
