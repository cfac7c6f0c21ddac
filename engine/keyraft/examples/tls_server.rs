//! `tls_server LISTEN SOCKET...` is a TLS server whose private key stays in the tokens of a group.

use keyraft::{Group, KeySpec, SigningKey, offload_handshake, rcgen};
use std::{sync::Arc, time::Duration};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let listen = std::env::args().nth(1).ok_or("usage: tls_server LISTEN SOCKET...")?;
    let group = Group::connect(std::env::args().skip(2))?;
    let key = SigningKey::try_from(group.find_or_generate("tls_server", KeySpec::ec_p256()).await?)?;
    let certificate = rcgen::CertificateParams::new(["localhost".into()])?.self_signed(&key)?;
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(key.server_config(vec![certificate.into()])?));

    let listener = tokio::net::TcpListener::bind(listen).await?;
    println!("listening on {}", listener.local_addr()?);
    loop {
        let handshake = offload_handshake(acceptor.accept(listener.accept().await?.0));
        tokio::spawn(tokio::time::timeout(Duration::from_secs(30), async {
            let mut stream = handshake.await?;
            let _request_bytes = stream.read(&mut [0; 4096]).await?;
            stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 6\r\n\r\nhello\n").await?;
            stream.shutdown().await
        }));
    }
}
