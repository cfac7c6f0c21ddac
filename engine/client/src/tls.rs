//! What members and applications share of TLS: version 1.3 only, aws-lc-rs, and no session resumption (every
//! connection authenticates again). The handshake proves only that the peer has the key in its certificate. Before
//! anything is sent or accepted, that key must be checked against a list: see docs/security/threat-model.md.

use arc_swap::ArcSwapOption;
use keyraft_core::domain::Fingerprint;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};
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

/// The public key of a certificate (DER).
pub fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    Ok(ParsedCertificate::try_from(&CertificateDer::from(certificate))?.subject_public_key_info())
}

/// The fingerprint of the key in a certificate (DER), read by the parser that verifies the handshake.
pub fn fingerprint(certificate: &[u8]) -> Result<Fingerprint, Error> {
    Ok(Fingerprint::of(&public_key(certificate)?))
}

/// The configuration of a client. It does not check whose key the server has.
pub fn client(own: Option<Arc<OwnCertificate>>) -> Result<Arc<ClientConfig>, Error> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KeyPossession(
            provider().signature_verification_algorithms,
        )));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    };
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// The configuration of a server. It does not check whose key the client has, or that it has one.
pub fn server(own: Arc<OwnCertificate>) -> Result<Arc<ServerConfig>, Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(KeyPossession(provider().signature_verification_algorithms)))
        .with_cert_resolver(own);
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(Arc::new(config))
}

/// The latest renewal of a certificate, if there was one. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Renewed(Arc<ArcSwapOption<Vec<u8>>>);

impl Renewed {
    /// True once there was a renewal.
    pub fn is_set(&self) -> bool {
        self.0.load().is_some()
    }
}

/// A TLS key with its certificates. A renewal applies to new connections, and leaves open ones alone.
#[derive(Debug)]
pub struct OwnCertificate {
    first: CertifiedKey,
    renewed: Renewed,
}

impl OwnCertificate {
    /// Combines a certificate (DER) with its key (DER), and checks that they belong together.
    pub fn new(certificate: &[u8], key: &[u8], renewed: Renewed) -> Result<Arc<Self>, Error> {
        let key = PrivateKeyDer::try_from(key).map_err(|why| Error::General(why.into()))?.clone_key();
        let first = CertifiedKey::from_der(vec![certificate.to_vec().into()], key, &provider())?;
        Ok(Arc::new(Self { first, renewed }))
    }

    /// The certificate that it was created with.
    pub fn first(&self) -> &[u8] {
        &self.first.cert[0]
    }

    /// Uses another certificate from now on. Refuses one for another key.
    pub fn renew(&self, certificate: &[u8]) -> Result<(), Error> {
        CertifiedKey::new(vec![certificate.to_vec().into()], self.first.key.clone()).keys_match()?;
        self.renewed.0.store(Some(Arc::new(certificate.to_vec())));
        Ok(())
    }

    /// The key with its newest certificate, followed by the first one for peers that know only that one's CA.
    pub fn presented(&self) -> Arc<CertifiedKey> {
        let renewed = self.renewed.0.load_full().map(|der| CertificateDer::from(der.to_vec()));
        let certificates = renewed.into_iter().chain(self.first.cert.iter().cloned()).collect();
        Arc::new(CertifiedKey::new(certificates, self.first.key.clone()))
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.presented())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.presented())
    }
}

/// Verifies the peer's signature of the handshake, and nothing else.
#[derive(Debug)]
struct KeyPossession(WebPkiSupportedAlgorithms);

/// The methods that the verifiers of clients and of servers have in common. rustls has no trait for them.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.0)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.0)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0.supported_schemes()
        }
    };
}

impl ServerCertVerifier for KeyPossession {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for KeyPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
