//! TLS over a blocking TCP stream, for an application with a client certificate. Every wait ends at a
//! deadline set by the caller. A closed connection is an error and not a SIGPIPE, because the process belongs
//! to the application.

use super::Connector;
use super::socket::{DeadlineStream, Deadlines, Socket};
use crate::tcp;
use crate::tls::{self, OwnCertificate, Renewed};
use crate::tls_pipe::{TlsPipe, TlsSession};
use crate::topology::{Subscription, TopologyCache};
use crate::trust::{KnownMembers, Trust};
use keyraft_core::domain::{Fingerprint, Name};
use keyraft_core::text::pem_content;
use keyraft_protocol::TopologyVersion;
use keyraft_protocol::frames::blocking::Pipe;
use keyraft_protocol::frames::spin::Spinning;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ClientConnection};
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;

/// An application's certificate and key. Clones share them. Never printed.
#[derive(Clone)]
pub struct Credentials {
    config: Arc<ClientConfig>,
    certificate: Arc<OwnCertificate>,
    trust: Arc<Trust>,
}

impl Credentials {
    /// Reads the application's certificate, its unencrypted key and the complete file authority.pem, which
    /// also lists the keys of the members.
    ///
    /// # Errors
    /// One of them cannot be read, or they do not belong together.
    pub fn from_pem(certificate: &[u8], key: &[u8], authority: &[u8]) -> Result<Self, String> {
        let certificate = pem_content(certificate, "CERTIFICATE")
            .map_err(|e| format!("the certificate cannot be read: {e}"))?;
        let known =
            KnownMembers::from_pem(authority).map_err(|e| format!("the authority cannot be read: {e}"))?;
        let key = pem_content(key, "PRIVATE KEY").map_err(|e| format!("the key cannot be read: {e}"))?;
        let mismatch = |e| format!("certificate and key cannot be used together: {e}");
        let certificate = OwnCertificate::new(&certificate, &key, Renewed::default()).map_err(mismatch)?;
        let config = tls::client(Some(certificate.clone())).map_err(mismatch)?;
        Ok(Self { config, certificate, trust: Trust::new(known) })
    }

    /// A subscription that keeps these credentials up to date, with a cache in the user's directory.
    #[doc(hidden)]
    pub fn subscription(&self, seeds: Vec<String>, host_config: Option<Name>) -> Subscription {
        let cache =
            TopologyCache::new(TopologyCache::user_dir(), self.certificate.first(), host_config.as_ref());
        let certificate = Some(self.certificate.clone());
        Subscription {
            host_config,
            certificate,
            cache: Some(cache),
            ..Subscription::new(self.trust.clone(), seeds)
        }
    }

    /// The key and its certificates.
    #[doc(hidden)]
    pub fn certificate(&self) -> &OwnCertificate {
        &self.certificate
    }

    /// The servers that are accepted as members.
    #[doc(hidden)]
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// The same credentials for members with these keys only.
    pub(crate) fn trusting(self, keys: BTreeSet<Fingerprint>) -> Self {
        let known = KnownMembers { version: self.trust.known().version, keys, authority: None };
        Self { trust: Trust::without_authority(known), ..self }
    }
}

/// Refuses a server that is not a member, or not any more.
fn check_member(trust: &Trust, certificates: &[CertificateDer<'_>]) -> io::Result<()> {
    if trust.accepts(certificates) {
        return Ok(());
    }
    Err(io::Error::other(
        "its key is not in the list of members that this application has. If all members were replaced since its \
         last call, replace authority.pem with the output of 'keyraft client authority', and restart the \
         application. Operators run 'keyraft operator refresh' while a member that they know is left. After a restore, \
         use the folder that 'keyraft setup --restore' wrote, or get one on a member with 'keyraft client add NAME \
         --replace' or 'keyraft operator add NAME --replace'. If the backup predates a recovery, also delete \
         the application's cache, which is ~/.cache/keyraft by default",
    ))
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(..)")
    }
}

/// A handshake that has begun. Only [`TlsStream::finish_handshake`], which checks the server, can use it.
#[derive(Debug)]
pub(super) struct Handshake(ClientConnection);

/// A TLS connection to a member.
pub(super) struct TlsStream {
    tls: TlsPipe<Spinning<DeadlineStream<Socket>>>,
    certificates: Vec<CertificateDer<'static>>,
    trust: Arc<Trust>,
    /// The version of the member list with which the server was checked.
    checked: Option<TopologyVersion>,
}

impl fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsStream(..)")
    }
}

impl TlsStream {
    /// Connects to the first of these addresses that serves. Both sides authenticate.
    pub fn connect(
        addresses: &[SocketAddr],
        credentials: &Credentials,
        deadlines: Deadlines,
        failed: impl Fn(SocketAddr),
    ) -> io::Result<Self> {
        let mut last_error = io::ErrorKind::TimedOut.into();
        for (address, limit) in Connector::turns(addresses, deadlines.deadline) {
            let connected = Socket::connect(
                &address,
                Deadlines { byte_timeout: limit.min(deadlines.byte_timeout), ..deadlines },
            );
            match connected.and_then(|stream| Self::handshake(stream, credentials, deadlines)) {
                Ok(remote) => return Ok(remote),
                Err(error) => last_error = error,
            }
            failed(address);
        }
        Err(last_error)
    }

    /// Performs the TLS handshake over a connected stream.
    pub fn handshake(stream: Socket, credentials: &Credentials, deadlines: Deadlines) -> io::Result<Self> {
        let session = Self::begin_handshake(&stream, credentials, deadlines)?;
        Self::finish_handshake(stream, session, credentials, deadlines)
    }

    /// Sends the first message of the handshake, which fits into the buffer of a new socket.
    pub fn begin_handshake(
        stream: &Socket,
        credentials: &Credentials,
        deadlines: Deadlines,
    ) -> io::Result<Handshake> {
        tcp::prepare(stream)?;
        let mut session = ClientConnection::new(credentials.config.clone(), tls::server_name())
            .map_err(io::Error::other)?;
        session.write_tls(&mut DeadlineStream::new(stream, deadlines))?;
        Ok(Handshake(session))
    }

    /// Performs the rest of the handshake.
    pub fn finish_handshake(
        stream: Socket,
        Handshake(mut session): Handshake,
        credentials: &Credentials,
        deadlines: Deadlines,
    ) -> io::Result<Self> {
        let mut stream = DeadlineStream::new(stream, deadlines);
        while session.is_handshaking() {
            if session.complete_io(&mut stream)? == (0, 0) {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let (trust, checked) = (credentials.trust.clone(), credentials.trust.known().version);
        let certificates = session.peer_certificates().unwrap_or_default().to_vec();
        check_member(&trust, &certificates)?;
        let tls = TlsPipe::new(Spinning::new(stream), TlsSession::new(session.into()));
        Ok(Self { tls, certificates, trust, checked })
    }

    /// Sets the timeouts.
    pub fn set_deadlines(&mut self, deadlines: Deadlines) {
        self.tls.socket.socket.deadlines = deadlines;
    }

    /// False if the member was removed, or has closed the connection and this side has already received that.
    /// Any received data is kept for the next read. The socket is not asked if it `has_just_answered`.
    pub fn is_open(&mut self, has_just_answered: bool) -> bool {
        let version = self.trust.known().version;
        if version != self.checked && check_member(&self.trust, &self.certificates).is_err() {
            return false;
        }
        self.checked = version;
        has_just_answered || self.tls.is_open()
    }

    pub fn socket(&self) -> &Socket {
        &self.tls.socket.socket.stream
    }
}

impl Pipe for TlsStream {
    fn send_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tls.send_all(bytes)
    }

    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.tls.receive(bytes)
    }
}

/// The TLS library needs a reader and a writer.
impl Read for DeadlineStream<Socket> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.receive(bytes)
    }
}

impl<S: AsFd> Write for DeadlineStream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
