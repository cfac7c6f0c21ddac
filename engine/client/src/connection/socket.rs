//! A socket in the process of an application. The application may close its descriptor at any time, as daemons do, and
//! give the number to a file of its own.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use keyraft_core::clock::Clock;
use keyraft_protocol::frames::blocking::Pipe;
use rustix::fs::fstat;
use rustix::io::{Errno, fcntl_dupfd_cloexec, ioctl_fionbio};
use rustix::net::addr::SocketAddrArg;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketFlags, SocketType, connect, recv, send,
    socket_with,
};

/// A program that has closed its standard streams may still print, or open them again.
const FIRST_DESCRIPTOR: RawFd = 3;

/// What a socket can connect to.
pub(super) trait Address: SocketAddrArg {
    fn family(&self) -> AddressFamily;
}

impl Address for SocketAddrUnix {
    fn family(&self) -> AddressFamily {
        AddressFamily::UNIX
    }
}

impl Address for SocketAddr {
    fn family(&self) -> AddressFamily {
        if self.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 }
    }
}

/// A stream socket. Whoever keeps it between two calls of the application asks [`Socket::is_owned`] before using it.
#[derive(Debug)]
pub(super) struct Socket {
    /// None only while it is dropped.
    descriptor: Option<OwnedFd>,
    /// Its device and inode.
    file: (u64, u64),
}

impl Socket {
    /// Connects. Every wait ends at the deadline, even if signals interrupt it.
    pub fn connect(address: &impl Address, deadlines: Deadlines) -> io::Result<Self> {
        let socket = Self::new(address.family(), SocketFlags::empty())?;
        let mut limit = deadlines.begin();
        loop {
            sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(limit.remaining()?))?;
            match connect(&socket, address) {
                Ok(()) | Err(Errno::ISCONN) => return Ok(socket),
                Err(Errno::INTR) => limit.interrupted(),
                Err(Errno::INPROGRESS | Errno::ALREADY) => return Err(io::ErrorKind::TimedOut.into()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Starts to connect. The socket stays non-blocking until [`Socket::set_blocking`].
    pub fn connect_nonblocking(address: &impl Address) -> io::Result<Self> {
        let socket = Self::new(address.family(), SocketFlags::NONBLOCK)?;
        match connect(&socket, address) {
            Ok(()) | Err(Errno::INPROGRESS | Errno::INTR) => Ok(socket),
            Err(error) => Err(error.into()),
        }
    }

    pub fn set_blocking(&self) -> io::Result<()> {
        Ok(ioctl_fionbio(self, false)?)
    }

    /// False if the application has closed the descriptor.
    pub fn is_owned(&self) -> bool {
        fstat(self).is_ok_and(|file| (file.st_dev, file.st_ino) == self.file)
    }

    fn new(family: AddressFamily, flags: SocketFlags) -> io::Result<Self> {
        let mut descriptor = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC | flags, None)?;
        if descriptor.as_raw_fd() < FIRST_DESCRIPTOR {
            descriptor = fcntl_dupfd_cloexec(&descriptor, FIRST_DESCRIPTOR)?;
        }
        let file = fstat(&descriptor)?;
        Ok(Self { descriptor: Some(descriptor), file: (file.st_dev, file.st_ino) })
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_ref().expect("is not dropped").as_fd()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if !self.is_owned() {
            std::mem::forget(self.descriptor.take());
        }
    }
}

// Timeouts of a blocking connection: a deadline for the whole call, and a limit for the time between two
// bytes.

/// The deadline of a call, and the timeout for each byte.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadlines {
    pub deadline: Instant,
    /// The longest time between two bytes.
    pub byte_timeout: Duration,
}

impl Deadlines {
    /// Starts to wait for the next byte.
    pub fn begin(self) -> WaitLimit {
        WaitLimit { deadlines: self, first_signal: None }
    }
}

/// A wait for one byte.
#[derive(Debug)]
pub(super) struct WaitLimit {
    deadlines: Deadlines,
    /// Set once a signal interrupted the wait: before that, no time needs to be measured.
    first_signal: Option<Instant>,
}

impl WaitLimit {
    /// The remaining time. An error once none is left.
    pub fn remaining(&self) -> io::Result<Duration> {
        let now = Clock.now();
        let byte_timeout = self.first_signal.map_or(self.deadlines.byte_timeout, |first_signal| {
            self.deadlines.byte_timeout.saturating_sub(now.saturating_duration_since(first_signal))
        });
        let remaining = self.deadlines.deadline.saturating_duration_since(now).min(byte_timeout);
        if remaining.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(remaining) }
    }

    /// Called after a signal: the wait continues for the remaining time. The time before the first signal is
    /// waited again, so that calls without signals need not read the clock.
    pub fn interrupted(&mut self) {
        self.first_signal.get_or_insert_with(|| Clock.now());
    }
}

/// A blocking socket whose waits end at deadlines, even if signals interrupt them.
#[derive(Debug)]
pub(super) struct DeadlineStream<S> {
    pub stream: S,
    pub deadlines: Deadlines,
    receive_timeout: SocketTimeout,
    send_timeout: SocketTimeout,
}

impl<S: AsFd> DeadlineStream<S> {
    pub fn new(stream: S, deadlines: Deadlines) -> Self {
        let (receive_timeout, send_timeout) = (SocketTimeout::default(), SocketTimeout::default());
        Self { stream, deadlines, receive_timeout, send_timeout }
    }

    /// Sends a part of the data, and returns its length. A closed connection is an error and not a SIGPIPE.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut limit = self.deadlines.begin();
        loop {
            self.send_timeout.set(&self.stream, Timeout::Send, limit.remaining()?)?;
            match send(&self.stream, bytes, SendFlags::NOSIGNAL) {
                Err(Errno::INTR) => limit.interrupted(),
                sent => return Ok(sent?),
            }
        }
    }
}

impl<S: AsFd> AsFd for DeadlineStream<S> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl<S: AsFd> Pipe for DeadlineStream<S> {
    fn send_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let sent = self.send(bytes)?;
            bytes = bytes.get(sent..).unwrap_or_default();
        }
        Ok(())
    }

    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut limit = self.deadlines.begin();
        loop {
            self.receive_timeout.set(&self.stream, Timeout::Recv, limit.remaining()?)?;
            match recv(&self.stream, &mut *bytes, RecvFlags::empty()) {
                Err(Errno::INTR) => limit.interrupted(),
                received => return Ok(received?.0),
            }
        }
    }
}

/// A socket's current timeout, so that the system call is made only if it changes.
#[derive(Debug, Default)]
struct SocketTimeout(Option<Duration>);

impl SocketTimeout {
    fn set(&mut self, socket: impl AsFd, kind: Timeout, remaining: Duration) -> io::Result<()> {
        if self.0 != Some(remaining) {
            sockopt::set_socket_timeout(socket, kind, Some(remaining))?;
            self.0 = Some(remaining);
        }
        Ok(())
    }
}
