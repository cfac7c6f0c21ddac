//! The client side of TLS, for members and applications: TLS 1.3 only, aws-lc-rs, no session resumption
//! (every connection authenticates again), and trust only in the group's CA.

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer,
};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, Error, RootCertStore};
use std::sync::Arc;

/// The DNS name in every member's certificate, which clients use as server name. No other certificate has it.
pub const SERVER_NAME: &str = "member.keyraft.internal";

/// The server name that every client requests.
pub fn server_name() -> ServerName<'static> {
    ServerName::try_from(SERVER_NAME).expect("the constant is a DNS name")
}

/// The cryptography provider. It is passed to each configuration and never installed for the process, which
/// may have another one.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Trust in a single CA certificate (DER).
pub fn roots(authority: &[u8]) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(authority))?;
    Ok(Arc::new(roots))
}

/// Certificate and CA certificate (DER), as sent to the peer.
pub fn chain(certificate: &[u8], authority: &[u8]) -> Vec<CertificateDer<'static>> {
    [certificate, authority].map(|der| CertificateDer::from(der.to_vec())).to_vec()
}

/// The public key of a certificate (DER).
pub fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    Ok(ParsedCertificate::try_from(&CertificateDer::from(certificate))?.subject_public_key_info())
}

/// A private key (PKCS#8, DER) for rustls.
pub fn key(key: &[u8]) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.to_vec()))
}

/// The configuration of a client with a certificate of the group's CA.
pub fn mutual(certificate: &[u8], authority: &[u8], private: &[u8]) -> Result<Arc<ClientConfig>, Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots(authority)?)
        .with_client_auth_cert(chain(certificate, authority), key(private))?;
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}
