//! Blocking HTTP/1.1 over TLS, for members and for OpenBao. The callers of a benchmark share the processors with the
//! servers, so a general client would take time from them. This one writes prepared bytes, and reads into buffers that
//! it keeps.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{BufRead, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The address of all servers, which their certificates name.
pub const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A client that trusts the certificates in a PEM file. `own` are the PEM files of its certificate and its key.
pub fn client_config(authority: &Path, own: Option<(&Path, &Path)>) -> Fallible<ClientConfig> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(authority)? {
        roots.add(certificate?)?;
    }
    let builder = ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let Some((certificate, key)) = own else { return Ok(builder.with_no_client_auth()) };
    let chain = vec![CertificateDer::from_pem_file(certificate)?];
    Ok(builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key)?)?)
}

/// The text of a request to OpenBao's API.
pub fn format_request(method: &str, path: &str, token: &str, body: &str) -> String {
    format_request_with(method, path, &[("X-Vault-Token", token)], body)
}

/// The same with any headers.
pub fn format_request_with(method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> String {
    let headers = String::from_iter(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
    let length = body.len();
    format!(
        "{method} /v1/{path} HTTP/1.1\r\nHost: {LOOPBACK}\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    )
}

/// A connection that is kept between requests.
pub struct Connection {
    stream: StreamOwned<ClientConnection, TcpStream>,
    response: Response,
}

impl Connection {
    /// Connects, and completes the handshake. The timeout applies to each read.
    pub fn open(tls: Arc<ClientConfig>, port: u16, timeout: Duration) -> Fallible<Self> {
        let mut socket = TcpStream::connect((LOOPBACK, port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        let mut tls = ClientConnection::new(tls, LOOPBACK.into())?;
        tls.complete_io(&mut socket)?;
        Ok(Self { stream: StreamOwned::new(tls, socket), response: Response::default() })
    }

    /// Returns the status and the body of the response. After an error, the connection cannot be used again.
    pub fn send(&mut self, request: &str) -> Fallible<(u16, &str)> {
        self.write(request)?;
        self.read()
    }

    /// Sends a request or a part of one, and does not wait.
    pub fn write(&mut self, request: &str) -> Fallible<()> {
        Ok(self.stream.write_all(request.as_bytes())?)
    }

    /// Waits for the next response.
    pub fn read(&mut self) -> Fallible<(u16, &str)> {
        self.response.read(&mut self.stream)
    }

    /// The header lines of the last response.
    pub fn headers(&self) -> &str {
        &self.response.headers
    }
}

#[derive(Default)]
struct Response {
    line: String,
    headers: String,
    body: Vec<u8>,
}

impl Response {
    fn read(&mut self, input: &mut impl BufRead) -> Fallible<(u16, &str)> {
        let status = self.read_line(input)?.split(' ').nth(1).ok_or("a response has no status")?.parse()?;
        let (mut length, mut is_chunked) = (0, false);
        self.headers.clear();
        while let Some((name, value)) = self.read_line(input)?.split_once(": ") {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.parse()?;
            }
            is_chunked |= name.eq_ignore_ascii_case("transfer-encoding") && value == "chunked";
            self.headers.push_str(&self.line);
        }
        self.body.clear();
        self.append_to_body(input, length)?;
        while is_chunked {
            let length = usize::from_str_radix(self.read_line(input)?, 16)?;
            self.append_to_body(input, length)?;
            self.read_line(input)?;
            is_chunked = length > 0;
        }
        Ok((status, str::from_utf8(&self.body)?))
    }

    fn read_line(&mut self, input: &mut impl BufRead) -> Fallible<&str> {
        self.line.clear();
        input.read_line(&mut self.line)?;
        Ok(self.line.strip_suffix("\r\n").ok_or("the server has closed the connection")?)
    }

    fn append_to_body(&mut self, input: &mut impl Read, length: usize) -> Fallible<()> {
        let start = self.body.len();
        self.body.resize(start + length, 0);
        Ok(input.read_exact(&mut self.body[start..])?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "HTTP/1.1 200 OK\r\nDate: today\r\nContent-Length: 2\r\n\r\n{}";
    const EMPTY: &str = "HTTP/1.1 204 No Content\r\n\r\n";
    const CHUNKED: &str =
        "HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\na\r\n0123456789\r\n1\r\nx\r\n0\r\n\r\n";

    #[test]
    fn reads_consecutive_responses() {
        let (text, mut response) = ([CHUNKED, EMPTY, PLAIN].concat(), Response::default());
        let mut input = text.as_bytes();
        for expected in [(503, "0123456789x"), (204, ""), (200, "{}")] {
            assert_eq!(response.read(&mut input).expect("is complete"), expected);
        }
    }

    #[test]
    fn truncated_response_is_an_error() {
        for text in [PLAIN, EMPTY, CHUNKED] {
            for length in 0..text.len() {
                assert!(
                    Response::default().read(&mut &text.as_bytes()[..length]).is_err(),
                    "{length} of {text}"
                );
            }
        }
    }
}
