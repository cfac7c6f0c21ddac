//! The blocking socket of an application, with or without TLS. Its thread shares it with the tasks that send keepalives
//! and close it.

use keyraft_client::tls_pipe::TlsSession;
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::frames::blocking::Pipe;
use rustix::io::{Errno, ioctl_fionbio, retry_on_intr};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{RecvFlags, SendFlags, Shutdown, recv, send, shutdown};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// Clones share it.
#[derive(Clone)]
pub(super) struct SlotSocket {
    pub raw: RawSocket,
    pub tls: Option<TlsSession>,
}

/// A socket below TLS.
#[derive(Clone)]
pub(super) struct RawSocket(Arc<OwnedFd>);

impl SlotSocket {
    /// Makes a socket blocking, with timeouts.
    pub fn new(socket: impl Into<OwnedFd>, tls: Option<TlsSession>) -> io::Result<Self> {
        let socket = socket.into();
        ioctl_fionbio(&socket, false)?;
        set_socket_timeout(&socket, Timeout::Send, Some(limits::WRITE_MAX))?;
        set_socket_timeout(&socket, Timeout::Recv, Some(limits::FRAME_TIME_MAX))?;
        Ok(Self { raw: RawSocket(Arc::new(socket)), tls })
    }

    /// Sends a short frame if that does not block. The connection's thread must not be writing.
    pub fn try_send(&self, frame: &[u8]) {
        let send = |bytes: &[u8]| {
            send(&self.raw, bytes, SendFlags::NOSIGNAL | SendFlags::DONTWAIT).map(|sent| sent == bytes.len())
        };
        // Neither a partial frame nor an encrypted record can be withdrawn.
        let is_intact = match &self.tls {
            None => matches!(send(frame), Ok(true) | Err(Errno::AGAIN)),
            Some(tls) => tls.encrypt(frame).is_ok_and(|records| send(&records) == Ok(true)),
        };
        if !is_intact {
            self.shut_down(Shutdown::Both);
        }
    }

    /// Ends the writing, and briefly discards what still arrives. Unread data would reset the connection, and the client
    /// would lose the last answer.
    pub fn linger(&self) {
        self.shut_down(Shutdown::Write);
        let (until, mut raw) = (Clock.now() + limits::CLOSE_GRACE, self.raw.clone());
        if set_socket_timeout(&raw, Timeout::Recv, Some(limits::CLOSE_GRACE)).is_ok() {
            while Clock.now() < until && matches!(raw.receive(&mut [0; 16 * 1024]), Ok(1..)) {}
        }
    }

    /// Ends the read of the connection's thread.
    pub fn shut_down(&self, how: Shutdown) {
        // This fails if the application has already disconnected.
        let _ = shutdown(&self.raw, how);
    }
}

impl AsFd for RawSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Pipe for RawSocket {
    fn send_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            bytes = &bytes[retry_on_intr(|| send(&self.0, bytes, SendFlags::NOSIGNAL))?..];
        }
        Ok(())
    }

    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        Ok(recv(&self.0, bytes, RecvFlags::empty())?.0)
    }
}
