//! A socket with deadlines as the reader and writer that the TLS library needs.

use super::socket::Socket;
use super::wait::DeadlineStream;
use keyraft_protocol::frames::blocking::Pipe;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;

/// The kernel reports a timeout as `WouldBlock`, which the TLS library takes for "no data yet".
pub(super) fn timeout_error(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::WouldBlock { io::ErrorKind::TimedOut.into() } else { error }
}

impl Read for DeadlineStream<Socket> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.receive(bytes).map_err(timeout_error)
    }
}

impl<S: AsFd> Write for DeadlineStream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(bytes).map_err(timeout_error)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
