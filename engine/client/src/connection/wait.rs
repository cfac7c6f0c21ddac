//! Timeouts of a blocking connection: a deadline for the whole call, and a limit for the time between two
//! bytes.

use keyraft_core::clock::Clock;
use keyraft_protocol::frames::blocking::Pipe;
use rustix::io::Errno;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{RecvFlags, SendFlags, recv, send};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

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
