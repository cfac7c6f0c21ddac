//! The TLS handshake of a port. Its clients rarely say why one has failed, so the log does.
//!
//! Sessions are never resumed, so each connection proves its key. The handshake also succeeds without a certificate:
//! a KMIP client is refused afterwards, unless its key is listed, and an HTTP client needs one only to log in with it.

use super::{PortCertificate, PortKind};
use crate::log_throttle::LogThrottle;
use crate::transport::client_certificate;
use crate::transport::connection_limits::Origin;
use keyraft_client::tcp;
use keyraft_core::clock::Clock;
use keyraft_core::events::Event;
use keyraft_core::limits;
use rustls::server::NoServerSessionStorage;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription as Alert, Error, PeerIncompatible as Lacks, ServerConfig};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::info;

/// The TLS handshake. Management controllers and busy JVMs need several seconds.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The answer to a request without TLS, whose client could not read an alert.
const USE_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n\
    {\"errors\":[\"this port needs TLS: use an address with https://, and revoke any token that was sent\"]}\n";

pub struct Acceptor {
    tls: TlsAcceptor,
    pub certificate: Arc<PortCertificate>,
    failures: LogThrottle<(&'static str, Origin)>,
}

impl Acceptor {
    /// All cipher suites that rustls has for TLS 1.2 use ECDHE and an AEAD.
    pub fn new(certificate: Arc<PortCertificate>) -> Result<Self, Error> {
        let versions = if certificate.config().tls12 { vec![&TLS13, &TLS12] } else { vec![&TLS13] };
        let mut config = ServerConfig::builder_with_provider(keyraft_client::tls::provider())
            .with_protocol_versions(&versions)?
            .with_client_cert_verifier(client_certificate::verifier())
            .with_cert_resolver(certificate.clone());
        // Every connection proves its key again.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        if certificate.config().kind == PortKind::Http {
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
        }
        Ok(Self { tls: Arc::new(config).into(), certificate, failures: LogThrottle::default() })
    }

    /// Completes the handshake, or logs why it has failed.
    pub async fn accept(&self, mut stream: TcpStream, origin: &Origin) -> Option<TlsStream<TcpStream>> {
        let kind = self.certificate.config().kind;
        let handshake = async {
            tcp::prepare(&stream).ok()?;
            let mut first = [0_u8];
            // A health check disconnects without a byte.
            stream.peek(&mut first).await.ok().filter(|bytes| *bytes > 0)?;
            if kind == PortKind::Http && first[0].is_ascii_uppercase() {
                self.log("the client sent HTTP without TLS", "its address must begin with https://", origin);
                stream.write_all(USE_HTTPS).await.ok()?;
                stream.shutdown().await.ok()?;
                // Unread data would reset the connection, and the client would lose the answer.
                let _ =
                    timeout(limits::CLOSE_GRACE, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
                return None;
            }
            let _ = timeout(limits::CONNECT, self.certificate.wait_until_issued()).await;
            Some(self.tls.accept(stream).await)
        };
        match timeout(HANDSHAKE_MAX, handshake).await {
            Ok(Some(Ok(stream))) => {
                if kind == PortKind::Kmip && stream.get_ref().1.peer_certificates().is_none() {
                    self.log("the client sent no certificate", "see 'keyraft client add --help'", origin);
                }
                return Some(stream);
            }
            Ok(Some(Err(error))) => self.log(explain(&error), &error.to_string(), origin),
            Ok(None) => {}
            Err(_) => {
                let limit = format!("the timeout is {} s", HANDSHAKE_MAX.as_secs());
                self.log("it timed out, because the client was silent or too slow", &limit, origin);
            }
        }
        None
    }

    fn log(&self, reason: &'static str, detail: &str, origin: &Origin) {
        if self.failures.should_log_for(&reason, origin.clone(), Clock.now()) {
            let kind = self.certificate.config().kind;
            let why = format!("{} ({detail})", reason.replace(PORT, &kind.to_string().to_lowercase()));
            info!(
                code = Event::PortHandshakeFailed.code(), from = %origin, %why,
                "a TLS handshake failed at the {kind} port"
            );
        }
    }
}

/// Stands for `kmip` or `http` in a reason.
const PORT: &str = "{port}";

fn explain(error: &io::Error) -> &'static str {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return "the client disconnected. It may not trust the port's CA, or expect another host name";
    };
    match error {
        Error::PeerIncompatible(Lacks::SupportedVersionsExtensionRequired | Lacks::Tls12NotOfferedOrEnabled) => {
            "the client offers no TLS version of this port. For TLS 1.2, set member.{port}_tls12 = true"
        }
        Error::PeerIncompatible(Lacks::Tls12NotOffered | Lacks::SignatureAlgorithmsExtensionRequired) => {
            "the client's TLS version is too old. It needs TLS 1.3, or TLS 1.2 with member.{port}_tls12 = true"
        }
        Error::PeerIncompatible(_) => {
            "there is no common cipher suite, curve or signature. The client needs ECDHE, AES-GCM or ChaCha20, and \
             the key type of the port's certificate"
        }
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the client does not trust the port's CA. Give it that of member.{port}_certificate, or else the output \
             of 'keyraft client authority --{port}'"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the port's certificate has expired by the client's clock: see 'keyraft status'"
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate)
        // Some clients send that alert of TLS 1.3 with other keys than the server expects.
        | Error::DecryptError => {
            "the client refuses the port's certificate. Check that it has the CA, and that the certificate has the \
             host name that it uses (member.{port}_names)"
        }
        Error::AlertReceived(_) => "the client ended it with an alert",
        Error::InvalidCertificate(_) => "the client's certificate cannot be used, or does not match its key",
        Error::NoApplicationProtocol => "the client offers no protocol of this port, which speaks HTTP/1.1",
        Error::InvalidMessage(_) => "the client sent data that is not TLS",
        Error::General(_) => "the port has no certificate yet: see 'keyraft status'",
        _ => "the client does not follow the TLS protocol",
    }
}
