//! A connection to a member's Unix socket. Every wait ends at a deadline set by the caller, even if signals
//! interrupt it.

use super::wait::{DeadlineStream, Deadlines};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with, sockopt};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

/// A connection to a member on this machine.
pub(super) type LocalStream = DeadlineStream<UnixStream>;

impl LocalStream {
    /// Connects. This can block if the member hangs and its queue of new connections is full.
    pub fn connect(path: &Path, deadlines: Deadlines) -> io::Result<Self> {
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let address = SocketAddrUnix::new(path)?;
        let mut limit = deadlines.begin();
        loop {
            sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(limit.remaining()?))?;
            match connect(&socket, &address) {
                Ok(()) | Err(Errno::ISCONN) => break,
                Err(Errno::INTR) => limit.interrupted(),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Self::new(UnixStream::from(socket), deadlines))
    }

    /// Connects without blocking. The stream stays non-blocking until [`LocalStream::set_blocking`].
    pub fn connect_nonblocking(path: &Path, deadlines: Deadlines) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        connect(&socket, &SocketAddrUnix::new(path)?)?;
        Ok(Self::new(UnixStream::from(socket), deadlines))
    }

    /// Makes the stream blocking again.
    pub fn set_blocking(&self) -> io::Result<()> {
        self.stream.set_nonblocking(false)
    }
}
