//! Round trips over TLS without keyraft: rustls with the members' configuration, blocking sockets, and a thread for
//! each connection.

use crate::Fallible;
use keyraft_client::tls::{self, OwnCertificate};
use keyraft_core::domain::GroupId;
use keyraft_engine::transport::pki;
use rustls::{ClientConnection, ServerConfig, ServerConnection, StreamOwned};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

/// Answers until this process ends.
pub fn serve() -> Fallible<SocketAddr> {
    let (certificate, key) = pki::new_authority(GroupId([1; 8]))?;
    let config = tls::server(OwnCertificate::new(&certificate, &key, Default::default())?)?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        while let Ok((socket, _)) = listener.accept() {
            let config = config.clone();
            std::thread::spawn(move || answer(config, socket));
        }
    });
    Ok(address)
}

/// Returns a function that makes one round trip with these numbers of bytes.
pub fn connect(address: SocketAddr, lengths: [usize; 2]) -> Fallible<impl FnMut() -> Fallible<()>> {
    let socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    let mut stream = StreamOwned::new(ClientConnection::new(tls::client(None)?, tls::server_name())?, socket);
    stream.write_all(lengths.map(usize::to_be_bytes).as_flattened())?;
    let [request, mut answer] = lengths.map(|length| vec![7; length]);
    Ok(move || {
        stream.write_all(&request)?;
        Ok(stream.read_exact(&mut answer)?)
    })
}

fn answer(config: Arc<ServerConfig>, socket: TcpStream) -> Fallible<()> {
    socket.set_nodelay(true)?;
    let mut stream = StreamOwned::new(ServerConnection::new(config)?, socket);
    let mut lengths = [[0; size_of::<usize>()]; 2];
    stream.read_exact(lengths.as_flattened_mut())?;
    let [mut request, answer] = lengths.map(|length| vec![7; usize::from_be_bytes(length)]);
    loop {
        stream.read_exact(&mut request)?;
        stream.write_all(&answer)?;
    }
}
