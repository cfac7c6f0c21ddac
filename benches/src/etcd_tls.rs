//! Mutual TLS for etcd, between its members and for its clients. All of them use one self-signed certificate.

use crate::members::write_private;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use keyraft_node::exit::CommandError;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::Service;
use tonic::transport::Uri;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Opens the connections of a client.
#[derive(Clone)]
pub struct Connector(TlsConnector);

/// Writes a new certificate and its key into a directory. Returns etcd's arguments for them, and the clients' connector.
pub fn prepare(dir: &Path) -> Result<(Vec<String>, Connector), CommandError> {
    let own = rcgen::generate_simple_self_signed([LOOPBACK.to_string()]).map_err(CommandError::unexpected)?;
    let (certificate, key) = (dir.join("certificate.pem"), dir.join("key.pem"));
    write_private(&certificate, &own.cert.pem())?;
    write_private(&key, &own.signing_key.serialize_pem())?;
    let arguments = ["--", "--peer-"].map(|prefix| {
        [
            format!("{prefix}cert-file={}", certificate.display()),
            format!("{prefix}key-file={}", key.display()),
            format!("{prefix}trusted-ca-file={}", certificate.display()),
            format!("{prefix}client-cert-auth"),
        ]
    });
    let config = client_config(&own).map_err(CommandError::unexpected)?;
    Ok((arguments.concat(), Connector(Arc::new(config).into())))
}

fn client_config(own: &rcgen::CertifiedKey<rcgen::KeyPair>) -> Result<ClientConfig, rustls::Error> {
    let (certificate, mut roots) = (own.cert.der().clone(), RootCertStore::empty());
    roots.add(certificate.clone())?;
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let mut config =
        ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let tls = self.0.clone();
        Box::pin(async move {
            let port = url.port_u16().ok_or_else(|| io::Error::other(format!("{url} has no port")))?;
            let socket = TcpStream::connect((LOOPBACK, port)).await?;
            socket.set_nodelay(true)?;
            Ok(TokioIo::new(tls.connect(LOOPBACK.into(), socket).await?))
        })
    }
}
