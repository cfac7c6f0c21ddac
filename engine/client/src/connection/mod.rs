//! A blocking connection to one member, over its Unix socket or over TLS with a client certificate. It
//! executes one call at a time. After an error its owner drops it and opens a new one.
//!
//! The connection lives in a process that keyraft does not own. So it starts no thread, every read and write has a
//! deadline, and it checks before a call that the application has not closed its descriptor and given the number to a
//! file of its own. A member sends signs of life during a long call, which lets a caller tell a slow token from a
//! dead member without a long timeout.

mod connector; // looks names up, and decides in which order addresses are tried
mod pending_connect; // connects without blocking
mod pool; // sends calls over the connections to one member
mod queue; // hands those connections out
mod remote; // TLS with a client certificate
mod socket; // a descriptor that the application may close
mod sockets; // the failover's `Io` over these connections

pub use connector::{Connector, Resolver, look_up};
pub use pending_connect::PendingConnect;
pub use remote::Credentials;
pub use sockets::Sockets;

use crate::CallError;
use keyraft_core::clock::Clock;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::compat::Codec;
use keyraft_protocol::frames::blocking::{FrameStream, Pipe};
use keyraft_protocol::frames::frame;
use keyraft_protocol::frames::frame::{NO_REQUEST, RequestFrame, ResponseFrame};
use keyraft_protocol::frames::spin::Spinning;
use keyraft_protocol::{Answer, ApiError, Channel, ClientRequest, FailureKind, Hello, Request, Response};
use remote::TlsStream;
use rustix::net::SocketAddrUnix;
use socket::{DeadlineStream, Deadlines, Socket};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// A connection that has just brought an answer is not tested before the next call. A member that ends within this time
/// counts as lost during that call, as it would a moment later.
const KNOWN_OPEN: Duration = Duration::from_micros(500);

#[derive(Clone, Debug, derive_more::Display)]
pub enum MemberAddress {
    /// A socket on this machine.
    #[display("{}", _0.display())]
    Socket(PathBuf),
    /// `host:port`, with the application's credentials.
    #[display("{_0}")]
    HostPort(String, Credentials),
}

/// Runs a future that only waits for [`Sockets`] to its end on this thread.
pub fn run_blocking<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    loop {
        // The first poll completes it, because every step blocks until it is done.
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        std::thread::yield_now();
    }
}

/// The two kinds of connection.
#[derive(Debug)]
enum Stream {
    Local(Spinning<DeadlineStream<Socket>>),
    Remote(Box<TlsStream>),
}

impl Stream {
    /// Connects to a member on this machine.
    fn local(
        path: &Path,
        deadlines: Deadlines,
        connect: impl FnOnce(&SocketAddrUnix) -> io::Result<Socket>,
    ) -> Result<Self, CallError> {
        let socket = SocketAddrUnix::new(path).map_err(io::Error::from).and_then(|address| connect(&address));
        let socket = socket.map_err(|error| not_connected(path, error))?;
        Ok(Self::Local(Spinning::new(DeadlineStream::new(socket, deadlines))))
    }

    fn set_deadlines(&mut self, deadlines: Deadlines) {
        match self {
            Self::Local(local) => local.socket.deadlines = deadlines,
            Self::Remote(remote) => remote.set_deadlines(deadlines),
        }
    }
}

impl Pipe for Stream {
    fn send_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Local(local) => local.send_all(bytes),
            Self::Remote(remote) => remote.send_all(bytes),
        }
    }

    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Local(local) => local.receive(bytes),
            Self::Remote(remote) => remote.receive(bytes),
        }
    }
}

/// One connection to one member.
#[derive(Debug)]
pub struct Connection {
    frames: FrameStream<Stream>,
    channel: Channel,
    next_id: u64,
    /// True if the member has closed it for a newer one, and has not executed the last request.
    was_evicted: bool,
    /// The member that has answered the hello.
    member: Option<MemberId>,
    codec: Codec,
    /// When the last successful answer has arrived.
    answered: Option<Instant>,
    /// The number of the thread that has last returned it to its pool.
    last_thread: usize,
}

impl Connection {
    /// Connects to the member at this socket, within `limit` and [`limits::CONNECT`], and with at most
    /// [`limits::MEMBER_DEAD`] between two bytes.
    ///
    /// # Errors
    /// No member listens there, or it refuses this process.
    pub fn open(path: &Path, limit: Duration) -> Result<Self, CallError> {
        Self::connect_local(path, handshake_deadlines(limit))
    }

    /// Connects for the command line, within [`limits::CONNECT`]. An operator does not count as an application
    /// then, and is served while applications use all their connections, or while the token hangs.
    ///
    /// # Errors
    /// No member listens there, or it refuses this process.
    pub fn open_for_commands(path: &Path) -> Result<Self, CallError> {
        let deadlines = Deadlines { byte_timeout: limits::CONNECT, ..handshake_deadlines(limits::CONNECT) };
        let local = Stream::local(path, deadlines, |address| Socket::connect(address, deadlines))?;
        Self { channel: Channel::Calls, ..Self::new(local) }.handshake(deadlines)
    }

    fn connect_local(path: &Path, deadlines: Deadlines) -> Result<Self, CallError> {
        let local = Stream::local(path, deadlines, |address| Socket::connect(address, deadlines))?;
        Self::new(local).handshake(deadlines)
    }

    /// Connects to the member at `host:port` with an application's credentials, within the same limits.
    /// Resolving the host name is not included in them.
    ///
    /// # Errors
    /// No member listens there, it is not a member of the group, or it refuses this application.
    pub fn open_remote(address: &str, credentials: &Credentials, limit: Duration) -> Result<Self, CallError> {
        let addresses = look_up(address).map_err(CallError::Unreachable)?;
        Self::connect_remote(&addresses, credentials, handshake_deadlines(limit), drop)
    }

    /// Connects to the first of these addresses at which a member listens. `failed` is told about the others.
    fn connect_remote(
        addresses: &[SocketAddr],
        credentials: &Credentials,
        deadlines: Deadlines,
        failed: impl Fn(SocketAddr),
    ) -> Result<Self, CallError> {
        let remote =
            TlsStream::connect(addresses, credentials, deadlines, failed).map_err(CallError::Unreachable)?;
        Self::new(Stream::Remote(Box::new(remote))).handshake(deadlines)
    }

    fn new(stream: Stream) -> Self {
        Self {
            frames: FrameStream::new(stream),
            channel: Channel::Slot,
            next_id: NO_REQUEST + 1,
            was_evicted: false,
            member: None,
            codec: Codec::default(),
            answered: None,
            last_thread: 0,
        }
    }

    fn socket(&self) -> &Socket {
        match self.frames.get_ref() {
            Stream::Local(local) => &local.socket.stream,
            Stream::Remote(remote) => remote.socket(),
        }
    }

    fn handshake(mut self, deadlines: Deadlines) -> Result<Self, CallError> {
        self.send_hello(deadlines)?;
        self.receive_welcome()?;
        Ok(self)
    }

    /// False if the application or the member has closed the connection since its last use. A request sent on it would
    /// go to a file of the application, or look as if the member had failed while processing it. If the member has closed
    /// a Unix socket, sending fails by itself.
    pub fn is_open(&mut self) -> bool {
        self.socket().is_owned()
            && match self.frames.stream() {
                Stream::Local(_) => true,
                Stream::Remote(remote) => {
                    remote.is_open(self.answered.take().is_some_and(|at| Clock.now() < at + KNOWN_OPEN))
                }
            }
    }

    fn send_hello(&mut self, deadlines: Deadlines) -> Result<(), CallError> {
        self.frames.stream().set_deadlines(deadlines);
        let hello = RequestFrame::<&Request>::Hello(Hello { channel: self.channel, ..Hello::anonymous() });
        let hello = frame::encode(NO_REQUEST, &hello, limits::FRAME_UNPROVEN_MAX_BYTES)
            .map_err(|e| CallError::Unreachable(io::Error::other(e.to_string())))?;
        self.frames.write(&hello).map_err(CallError::Unreachable)
    }

    fn receive_welcome(&mut self) -> Result<(), CallError> {
        match self.read().map_err(CallError::Unreachable)? {
            (_, ResponseFrame::Welcome(hello)) => {
                Hello::anonymous()
                    .check_peer(&hello)
                    .map_err(|why| ApiError::new(FailureKind::Forbidden, why))?;
                (self.member, self.codec) = (hello.member, Codec::new(hello.release.newest_level));
                Ok(())
            }
            (_, ResponseFrame::Refused(failure)) => Err(failure.into()),
            _ => Err(CallError::Unreachable(io::Error::other("the member did not answer the hello"))),
        }
    }

    /// Sends a request by `deadline`, with at most `byte_timeout` between two bytes. After [`CallError::Lost`] the
    /// connection cannot be used any more.
    ///
    /// # Errors
    /// See [`CallError`].
    pub fn send(
        &mut self,
        request: &ClientRequest,
        deadline: Instant,
        byte_timeout: Duration,
    ) -> Result<PendingRequest, CallError> {
        let request = self.codec.write_client_request(request)?;
        let id = self.next_id;
        self.next_id += 1;
        self.frames.stream().set_deadlines(Deadlines { deadline, byte_timeout });
        match self.frames.send(
            id,
            &RequestFrame::Request(RequestRef::Client(request)),
            limits::FRAME_MAX_BYTES,
        ) {
            Ok(()) => Ok(PendingRequest(id)),
            Err(frame::FrameError::Stream(error)) => Err(CallError::Lost(error)),
            Err(error) => Err(ApiError::new(FailureKind::BadRequest, error).into()),
        }
    }

    /// Sends a request and waits for the answer, each within `limit`.
    ///
    /// # Errors
    /// See [`CallError`].
    pub fn call(&mut self, request: &ClientRequest, limit: Duration) -> Result<Answer, CallError> {
        let deadline = Clock.now() + limit;
        let pending = self.send(request, deadline, limit)?;
        self.wait(pending, deadline, limit)
    }

    /// Like [`Self::receive`], but only returns with the answer.
    ///
    /// # Errors
    /// See [`CallError`].
    pub fn wait(
        &mut self,
        mut pending: PendingRequest,
        deadline: Instant,
        byte_timeout: Duration,
    ) -> Result<Answer, CallError> {
        loop {
            if let Received::Answer(answer) = self.receive(&mut pending, deadline, byte_timeout)? {
                return Ok(answer);
            }
        }
    }

    /// Waits until `deadline` for the answer or for a sign that the request is being processed, with at most
    /// `byte_timeout` between two bytes. A member sends such a sign every [`limits::WORKING_INTERVAL`], so a longer
    /// silence does not mean a long operation. After [`CallError::Lost`] the connection cannot be used any
    /// more, except to continue this wait after a timeout.
    ///
    /// # Errors
    /// See [`CallError`].
    pub fn receive(
        &mut self,
        pending: &mut PendingRequest,
        deadline: Instant,
        byte_timeout: Duration,
    ) -> Result<Received, CallError> {
        self.frames.stream().set_deadlines(Deadlines { deadline, byte_timeout });
        loop {
            match self.read().map_err(CallError::Lost)? {
                (id, ResponseFrame::Response(Response::Client(answer))) if id == pending.0 => {
                    self.answered = Some(Clock.now());
                    return Ok(Received::Answer(answer));
                }
                (id, ResponseFrame::Response(Response::Failed(failure))) if id == pending.0 => {
                    return Err(failure.into());
                }
                (id, ResponseFrame::Working) if id == pending.0 => return Ok(Received::Working),
                // The answer may arrive before an earlier sign of progress.
                (_, ResponseFrame::Pong | ResponseFrame::Working) => {}
                (_, ResponseFrame::Refused(failure)) => {
                    self.was_evicted = failure.kind == FailureKind::Busy;
                    return Err(failure.into());
                }
                _ => return Err(CallError::Lost(io::Error::other(ApiError::unexpected_answer()))),
            }
        }
    }

    fn read(&mut self) -> io::Result<(u64, ResponseFrame<Response>)> {
        match self.frames.read(limits::FRAME_MAX_BYTES) {
            Ok(Some(reply)) => Ok(reply),
            Ok(None) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(frame::FrameError::Stream(error)) => Err(error),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

/// Explains why a member's socket cannot be connected to.
fn not_connected(path: &Path, error: io::Error) -> CallError {
    match permission_advice(path, &error) {
        Some(text) => ApiError::new(FailureKind::Forbidden, text).into(),
        None => CallError::Unreachable(error),
    }
}

/// Advice for a user who lacks the permission for a member's socket. None for any other error. Retrying does
/// not help.
pub fn permission_advice(path: &Path, error: &io::Error) -> Option<String> {
    (error.kind() == io::ErrorKind::PermissionDenied).then(|| {
        format!(
            "user {} may not use {}: add the user to member.socket_users of that member, and give it access \
             to the socket's directory (chmod 711)",
            rustix::process::geteuid().as_raw(),
            path.display()
        )
    })
}

/// The timeouts for connecting and the exchange of hello frames.
fn handshake_deadlines(limit: Duration) -> Deadlines {
    Deadlines { deadline: Clock.now() + limit.min(limits::CONNECT), byte_timeout: limits::MEMBER_DEAD }
}

/// What a member sends while a request is in progress.
#[derive(Debug)]
pub enum Received {
    Answer(Answer),
    /// The request is being processed.
    Working,
}

/// A sent request. Its answer has the same id.
#[derive(Debug)]
pub struct PendingRequest(u64);

/// [`Request`] with a borrowed body. The order of the variants is the same.
#[derive(Debug, serde::Serialize)]
enum RequestRef<'a> {
    #[expect(dead_code, reason = "keeps the order of Request")]
    Member(()),
    Client(&'a ClientRequest),
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn user_without_socket_access_is_forbidden() {
        let path = Path::new("/run/keyraft.sock");
        let error = not_connected(path, Errno::ACCESS.into());
        let CallError::Failed(failure) = error else { panic!("{error:?}") };
        assert_eq!(failure.kind, FailureKind::Forbidden);
        assert!(failure.message.contains("member.socket_users"), "{failure}");
        assert!(matches!(not_connected(path, Errno::NOENT.into()), CallError::Unreachable(_)));
    }
}
