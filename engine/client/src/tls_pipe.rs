//! TLS over a blocking socket after the handshake, for applications and for the member's threads that serve them. rustls
//! by itself would make a system call for every 4 KiB that it reads.

use keyraft_protocol::frames::blocking::Pipe;
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;

/// The bytes of one system call. The peer decrypts them while the next ones are encrypted.
const CHUNK_BYTES: usize = 64 * 1024;
/// Room for the headers and tags of a chunk's records, bytes.
const OVERHEAD_BYTES: usize = 256;

/// A TLS session. Clones share it. It is never locked while a socket blocks.
#[derive(Clone)]
pub struct TlsSession(Arc<Mutex<rustls::Connection>>);

impl TlsSession {
    /// Takes a session whose handshake is complete.
    pub fn new(mut session: rustls::Connection) -> Self {
        // Everything that is written is taken out at once.
        session.set_buffer_limit(None);
        Self(Arc::new(Mutex::new(session)))
    }

    /// Returns the records for these bytes. They have to be sent completely, and before any later ones.
    pub fn encrypt(&self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut session = self.0.lock();
        session.writer().write_all(bytes)?;
        let mut records = Vec::with_capacity(bytes.len() + OVERHEAD_BYTES);
        while session.wants_write() {
            session.write_tls(&mut records)?;
        }
        Ok(records)
    }
}

/// A socket with a TLS session.
pub struct TlsPipe<S> {
    pub socket: S,
    session: TlsSession,
    records: Vec<u8>,
    /// The part of `records` that the session does not have yet.
    unread: Range<usize>,
}

impl<S: AsFd> TlsPipe<S> {
    /// Continues a session on its socket.
    pub fn new(socket: S, session: TlsSession) -> Self {
        Self { socket, session, records: vec![0; CHUNK_BYTES + OVERHEAD_BYTES], unread: 0..0 }
    }

    /// False if the end of the connection has arrived. Does not block, and keeps any data for the next read.
    pub fn is_open(&mut self) -> bool {
        loop {
            while !self.unread.is_empty() {
                if !self.decrypt_more().is_ok_and(|state| !state.peer_has_closed()) {
                    return false;
                }
            }
            match recv(&self.socket, &mut self.records[..], RecvFlags::DONTWAIT) {
                Ok((0, _)) => return false,
                Ok((count, _)) => self.unread = 0..count,
                Err(error) => return error == Errno::AGAIN,
            }
        }
    }

    fn decrypt_more(&mut self) -> io::Result<rustls::IoState> {
        let mut session = self.session.0.lock();
        self.unread.start += session.read_tls(&mut &self.records[self.unread.clone()])?;
        session.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl<S: Pipe + AsFd> Pipe for TlsPipe<S> {
    fn send_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        bytes.chunks(CHUNK_BYTES).try_for_each(|chunk| self.socket.send_all(&self.session.encrypt(chunk)?))
    }

    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self.session.0.lock().reader().read(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
        if self.unread.is_empty() {
            self.unread = 0..self.socket.receive(&mut self.records)?;
        }
        // No bytes tell the session that the stream has ended.
        self.decrypt_more()?;
        // This lets the caller check its deadline even if a record arrives byte by byte.
        Err(io::ErrorKind::Interrupted.into())
    }
}
