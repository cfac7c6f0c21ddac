//! TLS configurations of members and joining members. The common part with applications is in
//! `engine/client/src/tls.rs`.
//!
//! None of them checks an issuer, because a removed member knows the CA's key. A connection is worth nothing until its
//! user has compared the peer's key with a list, as each function says.

use super::Identity;
use super::pki::{self, CertSubject, MemberSubject, PkiError};
use keyraft_client::tls::OwnCertificate;
pub(super) use keyraft_client::tls::server_name;
use keyraft_core::events::Event;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, Error, ServerConfig};
use std::sync::Arc;

/// Completes the handshake with any caller. `handshake::check_caller` then looks its key up in the replicated lists.
pub(super) fn server(identity: &Identity) -> Result<Arc<ServerConfig>, PkiError> {
    keyraft_client::tls::server(own_certificate(identity)?).map_err(identity_error)
}

/// A member that connects to a member. It must compare the key of [`peer`] with the member list.
pub(super) fn mutual(identity: &Identity) -> Result<Arc<ClientConfig>, PkiError> {
    keyraft_client::tls::client(Some(own_certificate(identity)?)).map_err(identity_error)
}

/// A joining member, which has no certificate. It must compare the key of [`peer`] with its invitation.
pub(super) fn anonymous() -> Result<Arc<ClientConfig>, PkiError> {
    keyraft_client::tls::client(None).map_err(identity_error)
}

/// A member's key with its certificates.
pub fn own_certificate(identity: &Identity) -> Result<Arc<OwnCertificate>, PkiError> {
    OwnCertificate::new(&identity.certificate, &identity.key, identity.renewed.clone())
        .map_err(identity_error)
}

/// Signs backups with a member's TLS key.
pub struct BackupSigner(pub Arc<OwnCertificate>);

impl keyraft_custody::backup::Signer for BackupSigner {
    fn public_key(&self) -> Option<Vec<u8>> {
        Some(keyraft_client::tls::public_key(self.0.presented().cert.first()?).ok()?.to_vec())
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.0
            .presented()
            .key
            .choose_scheme(&[rustls::SignatureScheme::ECDSA_NISTP256_SHA256])?
            .sign(message)
            .ok()
    }
}

/// The member named in the peer's certificate. None if it sent none.
pub(super) fn peer(presented: Option<&[CertificateDer<'_>]>) -> Result<Option<MemberSubject>, PkiError> {
    presented.and_then(<[_]>::first).map(|certificate| pki::member_subject(certificate)).transpose()
}

/// The subject of a caller's certificate. None if it sent none.
pub(super) fn caller(presented: Option<&[CertificateDer<'_>]>) -> Result<Option<CertSubject>, PkiError> {
    presented.and_then(<[_]>::first).map(|certificate| pki::cert_subject(certificate)).transpose()
}

fn identity_error(error: Error) -> PkiError {
    PkiError::Identity(error.to_string())
}

/// Why this side has refused a handshake. None if the caller has ended it, or the connection was lost.
pub(super) fn refusal_event(error: &std::io::Error) -> Option<Event> {
    match error.get_ref()?.downcast_ref()? {
        Error::AlertReceived(_) => None,
        Error::InvalidCertificate(_) => Some(Event::CertificateRefused),
        _ => Some(Event::InvalidDataReceived),
    }
}
