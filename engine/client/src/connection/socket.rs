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
        deadlines.wait(|limit| {
            sockopt::set_socket_timeout(&socket, Timeout::Send, Some(limit))?;
            match connect(&socket, address) {
                Err(Errno::ISCONN) => Ok(()),
                Err(Errno::INPROGRESS | Errno::ALREADY) => Err(Errno::AGAIN),
                result => result,
            }
        })?;
        Ok(socket)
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
    /// Repeats a system call, which gets its timeout, until it has a result or the time is over. On a socket that does not
    /// block, it times out at once, unless the deadline is nearer than `byte_timeout`.
    fn wait<T>(self, mut call: impl FnMut(Duration) -> Result<T, Errno>) -> io::Result<T> {
        // The time before the first signal is waited again. It may have passed while this process was stopped.
        let mut first_signal = None;
        loop {
            let now = Clock.now();
            let silence = now.saturating_duration_since(first_signal.unwrap_or(now));
            let silence_left = self.byte_timeout.saturating_sub(silence);
            let time_left = self.deadline.saturating_duration_since(now);
            if time_left.is_zero() || silence_left.is_zero() {
                break;
            }
            match call(time_left.min(silence_left)) {
                Err(Errno::INTR) => first_signal = first_signal.or(Some(Clock.now())),
                // The kernel counts ticks, which lag on a busy virtual machine, so its timeout can expire early. The
                // failover would take a timeout before the deadline for a silent member.
                Err(Errno::AGAIN) if time_left <= silence_left => {}
                Err(Errno::AGAIN) => break,
                result => return Ok(result?),
            }
        }
        // Not `WouldBlock`, which the TLS library takes for "no data yet".
        Err(io::ErrorKind::TimedOut.into())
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
        self.deadlines.wait(|limit| {
            self.send_timeout.set(&self.stream, Timeout::Send, limit)?;
            send(&self.stream, bytes, SendFlags::NOSIGNAL)
        })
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
        self.deadlines.wait(|limit| {
            self.receive_timeout.set(&self.stream, Timeout::Recv, limit)?;
            Ok(recv(&self.stream, &mut *bytes, RecvFlags::empty())?.0)
        })
    }
}

/// A socket's current timeout, so that the system call is made only if it changes.
#[derive(Debug, Default)]
struct SocketTimeout(Option<Duration>);

impl SocketTimeout {
    fn set(&mut self, socket: impl AsFd, kind: Timeout, remaining: Duration) -> Result<(), Errno> {
        if self.0 != Some(remaining) {
            sockopt::set_socket_timeout(socket, kind, Some(remaining))?;
            self.0 = Some(remaining);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The timeouts of the system calls in a wait that times out. Each call fails after the given time. All are in ms.
    fn timeouts(deadline: u64, byte_timeout: u64, calls: &[(u64, Errno)]) -> Vec<u128> {
        Clock.advance(Duration::ZERO);
        let deadline = Clock.now() + Duration::from_millis(deadline);
        let deadlines = Deadlines { deadline, byte_timeout: Duration::from_millis(byte_timeout) };
        let mut timeouts = Vec::new();
        let result = deadlines.wait::<()>(|limit| {
            let (time, errno) = calls[timeouts.len()];
            timeouts.push(limit.as_millis());
            Clock.advance(Duration::from_millis(time));
            Err(errno)
        });
        assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::TimedOut));
        timeouts
    }

    #[test]
    fn wait_lasts_until_the_deadline_although_the_kernel_ends_it_early() {
        assert_eq!(timeouts(40, 900, &[(38, Errno::AGAIN), (4, Errno::AGAIN)]), [40, 2]);
    }

    #[test]
    fn silence_ends_a_wait_and_only_the_first_signal_extends_it() {
        assert_eq!(timeouts(2000, 900, &[(0, Errno::AGAIN)]), [900]);
        let signals = [(1000, Errno::INTR), (500, Errno::INTR), (400, Errno::INTR)];
        assert_eq!(timeouts(5000, 900, &signals), [900, 900, 400]);
    }
}
