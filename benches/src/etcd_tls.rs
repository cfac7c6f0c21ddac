//! Mutual TLS for etcd, between its members and for its clients. All of them use one self-signed certificate.

use crate::Fallible;
use crate::certificate::{CertificateFiles, LOOPBACK};
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::Service;
use tonic::transport::Uri;

/// Opens the connections of a client.
#[derive(Clone)]
pub struct Connector(TlsConnector);

/// Writes a new certificate and its key into a directory. Returns etcd's arguments for them, and the clients' connector.
pub fn prepare(dir: &Path) -> Fallible<(Vec<String>, Connector)> {
    let files = CertificateFiles::create(dir)?;
    let CertificateFiles { certificate, key } = &files;
    let arguments = ["--", "--peer-"].map(|prefix| {
        [
            format!("{prefix}cert-file={}", certificate.display()),
            format!("{prefix}key-file={}", key.display()),
            format!("{prefix}trusted-ca-file={}", certificate.display()),
            format!("{prefix}client-cert-auth"),
        ]
    });
    let mut config = files.client_config()?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok((arguments.concat(), Connector(Arc::new(config).into())))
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
