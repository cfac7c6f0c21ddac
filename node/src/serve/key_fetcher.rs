//! The HTTPS client with which a member fetches the keys of issuers of JWTs. It uses no proxy, and follows no redirect.

use futures::future::BoxFuture;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::header::{HOST, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use keyraft_core::text::pem_contents;
use keyraft_engine::access_tokens::KeyFetcher;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const HTTPS_PORT: u16 = 443;
/// The CAs of one binding.
const AUTHORITIES_MAX: usize = 16;

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) struct HttpsFetcher;

impl KeyFetcher for HttpsFetcher {
    fn get<'a>(
        &'a self,
        url: &'a str,
        authority: Option<&'a str>,
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>> {
        Box::pin(
            async move { get(url, authority, max_bytes).await.map_err(|why| format!("GET {url}: {why}")) },
        )
    }
}

async fn get(url: &str, authority: Option<&str>, max_bytes: usize) -> Fallible<Vec<u8>> {
    let uri: Uri = url.parse()?;
    let server = uri.authority().ok_or("the address has no host")?;
    let host = server.host().trim_matches(['[', ']']);
    let (tls, name) = (tls_config(authority).await?, ServerName::try_from(host.to_string())?);
    let stream = TcpStream::connect((host, server.port_u16().unwrap_or(HTTPS_PORT))).await?;
    let stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, server.as_str())
        .header(USER_AGENT, "keyraft")
        .body(Empty::<Bytes>::new())?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        if response.status() != StatusCode::OK {
            return Err(format!("the answer is {}", response.status()).into());
        }
        Fallible::Ok(Limited::new(response.into_body(), max_bytes).collect().await?.to_bytes().to_vec())
    };
    // The exchange reports the errors of the connection too, and may have data left when that has ended.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        body = exchange => body,
        never = drive => never,
    }
}

/// The machine's CAs are read each time, so that a change of them needs no restart.
async fn tls_config(authority: Option<&str>) -> Fallible<ClientConfig> {
    let certificates = match authority {
        Some(pem) => {
            let all = pem_contents(pem.as_bytes(), "CERTIFICATE", AUTHORITIES_MAX)
                .map_err(|why| why.to_string())?;
            all.iter().map(|der| CertificateDer::from(der.to_vec())).collect()
        }
        None => tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await?.certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        return Err(
            "there is no CA to trust: install the machine's CA certificates, or bind with --ca".into()
        );
    }
    let builder = ClientConfig::builder_with_provider(keyraft_client::tls::provider());
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth())
}
