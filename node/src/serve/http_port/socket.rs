//! Lets hyper use a blocking socket.
//!
//! hyper also tries to read while it has an answer to send, and a read that blocked then would wait for a client that waits
//! itself. So a read is first refused. It blocks only when it is repeated after hyper has returned, with nothing else to do.
//!
//! hyper also reads a body before the handler asks for it. A handler that waits for the group must go on meanwhile, because
//! it may hold a lock or a read barrier that other requests share. So that read never blocks.

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::frames::blocking::Pipe;
use std::cell::Cell;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use zeroize::Zeroizing;

/// A connection without a request for this long is closed. OpenBao has the same default.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// What the socket shares with the loop that polls hyper.
pub(super) struct Progress {
    read: Cell<Read>,
    /// True between requests, and while a handler waits for its body.
    awaits_client: Arc<AtomicBool>,
    /// When the request has to be complete, or the next one has to begin.
    deadline: Cell<Instant>,
    is_idle: Cell<bool>,
    /// Set by an answer: true if the connection stays open after it.
    answered: Cell<Option<bool>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Read {
    NotWanted,
    Refused,
    MayBlock,
}

impl Default for Progress {
    fn default() -> Self {
        let deadline = Cell::new(Clock.now() + limits::FRAME_TIME_MAX);
        Self {
            read: Cell::new(Read::NotWanted),
            awaits_client: Arc::new(AtomicBool::new(true)),
            deadline,
            is_idle: Cell::new(false),
            answered: Cell::new(None),
        }
    }
}

impl Progress {
    /// Lets the next read block if hyper waits for one. False if it or a handler waits for something else.
    pub fn allow_blocking_read(&self) -> bool {
        let is_wanted = self.read.get() == Read::Refused && self.awaits_client.load(Ordering::Relaxed);
        self.read.set(if is_wanted { Read::MayBlock } else { Read::NotWanted });
        is_wanted
    }

    /// Returns the body for the handler.
    pub fn begin_request(&self, body: Incoming) -> WatchedBody {
        self.answered.set(None);
        self.awaits_client.store(false, Ordering::Relaxed);
        // Its head may have been read together with the previous request.
        self.end_idling();
        WatchedBody { body, is_awaited: self.awaits_client.clone() }
    }

    fn end_idling(&self) {
        if self.is_idle.replace(false) {
            self.deadline.set(Clock.now() + limits::FRAME_TIME_MAX);
        }
    }

    pub fn set_answered(&self, stays_open: bool) {
        self.awaits_client.store(true, Ordering::Relaxed);
        self.answered.set(Some(stays_open));
        self.deadline.set(Clock.now() + IDLE_MAX);
        self.is_idle.set(true);
        // This answer has to be sent before any read.
        if self.read.get() == Read::MayBlock {
            self.read.set(Read::NotWanted);
        }
    }

    pub fn take_answered(&self) -> Option<bool> {
        self.answered.take()
    }
}

/// The body of a request, which tells whether its handler waits for it.
pub(super) struct WatchedBody {
    body: Incoming,
    is_awaited: Arc<AtomicBool>,
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Self { body, is_awaited } = self.get_mut();
        let frame = Pin::new(body).poll_frame(context);
        is_awaited.store(frame.is_pending(), Ordering::Relaxed);
        frame
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

pub(super) struct Socket<'a> {
    pub pipe: &'a mut dyn Pipe,
    pub progress: &'a Progress,
}

impl AsyncRead for Socket<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Socket { pipe, progress } = self.get_mut();
        if progress.read.replace(Read::Refused) != Read::MayBlock {
            return Poll::Pending;
        }
        progress.read.set(Read::NotWanted);
        let count = loop {
            if Clock.now() >= progress.deadline.get() {
                return Poll::Ready(Err(ErrorKind::TimedOut.into()));
            }
            match pipe.receive(buffer.initialize_unfilled()) {
                Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
                received => break received?,
            }
        };
        buffer.advance(count);
        progress.end_idling();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket<'_> {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.get_mut().pipe.send_all(bytes).map(|()| bytes.len()))
    }

    /// Sends head and body together. hyper would copy them into a buffer that it neither wipes nor shrinks.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut bytes = Zeroizing::new(Vec::with_capacity(parts.iter().map(|part| part.len()).sum()));
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        self.poll_write(context, &bytes)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The transport closes the socket.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
