//! Connections that send exactly what they are given, without retries and without the checks of any client.

use keyraft_client::tls::{self, OwnCertificate, Renewed};
use keyraft_core::limits::FRAME_MAX_BYTES;
use keyraft_protocol::frames::frame::{self, RequestFrame, ResponseFrame};
use keyraft_protocol::{Answer, ApiResult, Hello, Request, Response};
use keyraft_tests::STEP_LIMIT;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

pub trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

/// Connects with the certificate in a client's or an operator's folder.
pub fn with_certificate(folder: &Path, address: &str) -> Box<dyn Stream> {
    let certificate = CertificateDer::from_pem_file(folder.join("certificate.pem")).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(folder.join("key.pem")).expect("a key");
    let own = OwnCertificate::new(&certificate, key.secret_der(), Renewed::default()).expect("they match");
    let config = tls::client(Some(own)).expect("is valid");
    let tcp = TcpStream::connect(address).expect("connects");
    tcp.set_nodelay(true).and_then(|()| tcp.set_read_timeout(Some(STEP_LIMIT))).expect("sets options");
    Box::new(rustls::StreamOwned::new(
        rustls::ClientConnection::new(config, tls::server_name()).expect("starts"),
        tcp,
    ))
}

/// The kernel reports the user who has connected a socket, so a child process does only that.
pub fn as_user(uid: u32, path: &Path) -> Box<dyn Stream> {
    let socket =
        rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)
            .expect("a socket");
    let mut child = Command::new("/usr/bin/python3");
    child.args(["-Ic", "import socket, sys; socket.socket(fileno=0).connect(sys.argv[1])"]).arg(path);
    assert!(child.uid(uid).stdin(socket.try_clone().expect("a copy")).status().expect("runs").success());
    let stream = UnixStream::from(socket);
    stream.set_read_timeout(Some(STEP_LIMIT)).expect("sets the timeout");
    Box::new(stream)
}

/// A connection in the members' own protocol.
pub struct Connection(RefCell<Box<dyn Stream>>);

impl Connection {
    pub fn open(stream: Box<dyn Stream>, hello: Hello) -> Self {
        let connection = Self(stream.into());
        let answer = connection.exchange(0, &RequestFrame::Hello(hello));
        assert!(matches!(answer, ResponseFrame::Welcome(_)), "{answer:?}");
        connection
    }

    pub fn send(&self, request: Request) -> ApiResult<Answer> {
        match self.exchange(1, &RequestFrame::Request(request)) {
            ResponseFrame::Response(Response::Client(answer)) => Ok(answer),
            ResponseFrame::Response(Response::Failed(failure)) => Err(failure),
            other => panic!("no client may get {other:?}"),
        }
    }

    fn exchange(&self, id: u64, request: &RequestFrame<Request>) -> ResponseFrame<Response> {
        let mut stream = self.0.borrow_mut();
        stream.write_all(&frame::encode(id, request, FRAME_MAX_BYTES).expect("encodes")).expect("sends");
        loop {
            let mut header = [0; 4];
            stream.read_exact(&mut header).unwrap_or_else(|error| panic!("{request:?}: {error}"));
            let mut body = vec![0; frame::body_length(header, FRAME_MAX_BYTES).expect("a length")];
            stream.read_exact(&mut body).expect("receives");
            match frame::decode(&body).expect("decodes").1 {
                ResponseFrame::Working => {}
                answer => return answer,
            }
        }
    }
}
