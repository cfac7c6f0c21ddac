//! Checks whether a member is back without waiting for it: one call starts a connection, and later calls look
//! how far it got. So no call has to wait for a member that is down.

use super::connector::share;
use super::remote::{Handshake, TlsStream};
use super::socket::{Deadlines, Socket};
use super::{Connection, Credentials, Stream, handshake_deadlines};
use crate::CallError;
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use rustix::io::Errno;
use rustix::net::{RecvFlags, connect, recv};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

/// A member closes a connection without a hello after a while. After this time, a new connection is opened.
const STALE: Duration = Duration::from_millis(500);

/// A connection attempt in progress.
#[derive(Debug)]
pub struct PendingConnect(Stage);

#[derive(Debug)]
enum Stage {
    /// The hello is sent.
    Greeting(Box<Connection>),
    /// The machine has not answered yet.
    Connecting(Connecting),
    /// The machine has answered, and the TLS handshake has begun. The process has not answered yet.
    Handshaking(Connecting, Box<Handshake>),
    Finished,
}

#[derive(Debug)]
struct Connecting {
    stream: Socket,
    address: SocketAddr,
    started: Instant,
    other_addresses: Vec<SocketAddr>,
    credentials: Credentials,
}

impl PendingConnect {
    /// Starts to connect to a socket of this machine.
    ///
    /// # Errors
    /// Nobody serves there, or the member accepts no connections now.
    pub fn to_socket(path: &Path) -> Result<Self, CallError> {
        let deadlines = handshake_deadlines(limits::CONNECT);
        let mut connection = Connection::new(Stream::local(path, deadlines, Socket::connect_nonblocking)?);
        connection.send_hello(deadlines)?;
        Ok(Self(Stage::Greeting(Box::new(connection))))
    }

    /// Starts to connect to the first reachable one of these addresses.
    ///
    /// # Errors
    /// Nobody serves there.
    pub fn to_addresses(addresses: Vec<SocketAddr>, credentials: &Credentials) -> Result<Self, CallError> {
        Ok(Self(connecting(addresses, credentials.clone())?))
    }

    /// See [`Socket::is_owned`].
    pub(super) fn is_owned(&self) -> bool {
        match &self.0 {
            Stage::Greeting(connection) => connection.socket().is_owned(),
            Stage::Connecting(started) | Stage::Handshaking(started, _) => started.stream.is_owned(),
            Stage::Finished => false,
        }
    }

    /// Continues, and returns the connection once it is established. Waits at most `limit`, and only for a
    /// member that has already answered, or if the last poll was long ago.
    ///
    /// # Errors
    /// Nobody serves there, or the member refuses this process.
    pub fn poll(&mut self, limit: Duration) -> Result<Option<Connection>, CallError> {
        match std::mem::replace(&mut self.0, Stage::Finished) {
            Stage::Greeting(mut connection) => {
                connection.frames.stream().set_deadlines(handshake_deadlines(limits::CONNECT));
                match connection.receive_welcome() {
                    Err(error) if error.is_timeout() => {
                        self.0 = Stage::Greeting(connection);
                        Ok(None)
                    }
                    Ok(()) => {
                        connection.socket().set_blocking().map_err(CallError::Unreachable)?;
                        Ok(Some(*connection))
                    }
                    Err(error) => Err(error),
                }
            }
            Stage::Connecting(started) => match connect(&started.stream, &started.address) {
                Ok(()) | Err(Errno::ISCONN) if started.is_stale() => {
                    started.reconnect(handshake_deadlines(limit)).map(Some)
                }
                Ok(()) | Err(Errno::ISCONN) => {
                    let deadlines = handshake_deadlines(limit);
                    let session =
                        TlsStream::begin_handshake(&started.stream, &started.credentials, deadlines);
                    self.0 = Stage::Handshaking(started, Box::new(session.map_err(CallError::Unreachable)?));
                    Ok(None)
                }
                Err(Errno::ALREADY | Errno::INPROGRESS | Errno::INTR) if !started.has_had_its_turn() => {
                    self.0 = Stage::Connecting(started);
                    Ok(None)
                }
                Err(_) if !started.other_addresses.is_empty() => {
                    self.0 = connecting(started.other_addresses, started.credentials)?;
                    Ok(None)
                }
                Err(errno) => Err(CallError::Unreachable(errno.into())),
            },
            Stage::Handshaking(started, session) => {
                match recv(&started.stream, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
                    Err(Errno::AGAIN | Errno::INTR) => {
                        self.0 = Stage::Handshaking(started, session);
                        Ok(None)
                    }
                    _ if started.is_stale() => started.reconnect(handshake_deadlines(limit)).map(Some),
                    Ok(_) => started.finish(*session, handshake_deadlines(limit)).map(Some),
                    Err(errno) => Err(CallError::Unreachable(errno.into())),
                }
            }
            Stage::Finished => Err(CallError::Unreachable(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl Connecting {
    fn is_stale(&self) -> bool {
        Clock.now().saturating_duration_since(self.started) >= STALE
    }

    /// True if the next address is due. The last one is tried until the attempt is cancelled.
    fn has_had_its_turn(&self) -> bool {
        let turn = share(limits::CONNECT, 1 + self.other_addresses.len());
        !self.other_addresses.is_empty() && Clock.now().saturating_duration_since(self.started) >= turn
    }

    fn reconnect(self, deadlines: Deadlines) -> Result<Connection, CallError> {
        Connection::connect_remote(&[self.address], &self.credentials, deadlines, drop)
    }

    /// The member has answered.
    fn finish(self, session: Handshake, deadlines: Deadlines) -> Result<Connection, CallError> {
        self.stream.set_blocking().map_err(CallError::Unreachable)?;
        let remote = TlsStream::finish_handshake(self.stream, session, &self.credentials, deadlines)
            .map_err(CallError::Unreachable)?;
        Connection::new(Stream::Remote(Box::new(remote))).handshake(deadlines)
    }
}

/// Starts to connect to the first address for which that is possible.
fn connecting(addresses: Vec<SocketAddr>, credentials: Credentials) -> Result<Stage, CallError> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "there is no address");
    let mut addresses = addresses.into_iter();
    while let Some(address) = addresses.next() {
        match Socket::connect_nonblocking(&address) {
            Ok(stream) => {
                let (started, other_addresses) = (Clock.now(), addresses.collect());
                return Ok(Stage::Connecting(Connecting {
                    stream,
                    address,
                    started,
                    other_addresses,
                    credentials,
                }));
            }
            Err(error) => last_error = error,
        }
    }
    Err(CallError::Unreachable(last_error))
}
