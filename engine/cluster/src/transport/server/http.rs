//! The connections of the HTTP port. Each has a thread, so that the use of a key needs no other thread, and a slow token
//! does not hold up the async runtime. The program supplies the protocol, which members inside other programs do not need.
//!
//! Callers are named by the token of each request, and a proxy sends those of many clients over one connection. So a
//! connection counts as unidentified at first, and then for the client of its latest valid token.

use super::port::Acceptor;
use super::slot_server::{CloseGuard, STACK_BYTES};
use super::{CONNECTIONS, Server};
use crate::timer::next_tick;
use crate::transport::connection_limits::{ConnectionSlot, Origin};
use crate::transport::slot_socket::SlotSocket;
use crate::transport::{Caller, ConnectionId};
use keyraft_client::tls_pipe::{TlsPipe, TlsSession};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::frames::blocking::Pipe;
use keyraft_protocol::frames::spin::Spinning;
use keyraft_protocol::{ApiError, ApiResult, Channel, FailureKind};
use parking_lot::Mutex;
use rustix::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

/// Answers the requests of a connection until it ends. It may block. A read of the pipe fails after
/// [`limits::FRAME_TIME_MAX`] of silence, and can then be repeated.
pub type ServeHttp = Arc<dyn Fn(Arc<HttpConnection>, &mut dyn Pipe) + Send + Sync>;

/// A connection to the HTTP port, apart from its bytes.
pub struct HttpConnection {
    /// Where it comes from.
    pub origin: Origin,
    /// The certificate (DER) whose key the caller has proved. Nobody has looked it up.
    pub certificate: Option<Vec<u8>>,
    id: ConnectionId,
    server: Arc<Server>,
    /// Whom it counts for, and its place among the connections of that caller.
    counted: Mutex<(Option<Caller>, ConnectionSlot)>,
    is_in_token: AtomicBool,
    runtime: Handle,
    /// The request in progress is dropped.
    closed: CancellationToken,
}

impl HttpConnection {
    /// Keeps the connection from giving way as an idle one. False if it has given way already.
    pub fn begin_request(&self) -> bool {
        self.counted.lock().1.begin_call()
    }

    /// The answer was sent.
    pub fn end_request(&self) {
        self.counted.lock().1.set_idle(Duration::ZERO);
        self.server.handler.prepare_next_use();
    }

    /// True if it stays open after this request. Strangers do not keep the few connections that they share with members
    /// that are connecting.
    pub fn is_kept_alive(&self) -> bool {
        self.counted.lock().0.is_some() && !self.server.shutdown.is_cancelled()
    }

    /// Counts the connection for this caller from now on, if the limits allow it.
    pub fn count_for(&self, caller: &Caller) -> ApiResult<()> {
        let (counted_for, slot) = &mut *self.counted.lock();
        if counted_for.as_ref() == Some(caller) {
            return Ok(());
        }
        if self.closed.is_cancelled() {
            return Err(ApiError::new(FailureKind::Busy, "the connection was closed for a newer one"));
        }
        let Server { handler, refusals, .. } = &*self.server;
        slot.move_to(self.server.count(caller, &self.origin, Channel::Slot).inspect_err(|failure| {
            refusals.log_refusal(&**handler, Event::ConnectionRefused, None, failure, &self.origin);
        })?);
        if counted_for.replace(caller.clone()).is_some() {
            handler.closed(self.id);
        }
        handler.opened(self.id, caller, false);
        handler.uses_http(self.id);
        Ok(())
    }

    /// Logs why a token was refused, but only once in a while.
    pub fn log_refused_token(&self, failure: &ApiError) {
        self.server.refusals.log_refused_token(failure, &self.origin);
    }

    /// Runs a request on this thread. None if the connection has given way, or the listener has stopped.
    pub fn block_on<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        self.runtime.block_on(self.closed.run_until_cancelled(request))
    }

    /// Calls the token on this thread. If it hangs, the connection is closed, so that the client tries again.
    pub fn call_token<T>(&self, call: impl FnOnce() -> T) -> T {
        self.is_in_token.store(true, Ordering::Relaxed);
        let result = call();
        self.is_in_token.store(false, Ordering::Relaxed);
        result
    }

    async fn wait_until_hung(&self) {
        while !(self.is_in_token.load(Ordering::Relaxed) && self.server.handler.is_hung()) {
            next_tick(limits::PING_EVERY).await;
        }
    }

    /// Strangers could otherwise hold any number of threads with requests that wait.
    fn drop_request_of_stranger(&self) {
        let counted = self.counted.lock();
        if counted.0.is_none() {
            self.closed.cancel();
        }
    }
}

impl Server {
    pub(super) async fn serve_http(
        self: Arc<Self>,
        acceptor: Arc<Acceptor>,
        stream: TcpStream,
        origin: Origin,
        unidentified: ConnectionSlot,
    ) {
        let stopping = self.shutdown.child_token();
        let accepted = self.finish_handshake(&unidentified, acceptor.accept(stream, &origin)).await;
        let (Some(stream), Some(serve)) = (accepted.flatten(), self.http.clone()) else { return };
        let (stream, session) = stream.into_inner();
        let socket = match stream.into_std().and_then(|stream| SlotSocket::new(stream, None)) {
            Ok(socket) => socket,
            Err(error) => return debug!(%error, "an HTTP connection failed"),
        };
        let evicted = unidentified.evicted();
        let connection = Arc::new(HttpConnection {
            origin,
            certificate: session.peer_certificates().and_then(<[_]>::first).map(|first| first.to_vec()),
            id: ConnectionId(CONNECTIONS.fetch_add(1, Ordering::Relaxed)),
            server: self.clone(),
            counted: Mutex::new((None, unidentified)),
            is_in_token: AtomicBool::new(false),
            runtime: Handle::current(),
            closed: CancellationToken::new(),
        });
        let close_guard = CloseGuard(socket.clone(), connection.closed.clone());
        let (done, mut ended) = oneshot::channel::<()>();
        let (served, own_socket) = (connection.clone(), socket.clone());
        let serve_requests = move || {
            let tls = TlsSession::new(session.into());
            serve(served, &mut TlsPipe::new(Spinning::new(own_socket.raw.clone()), tls));
            own_socket.linger();
            drop(done);
        };
        let thread = std::thread::Builder::new().name(format!("http-{}", connection.id.0));
        if let Err(error) = thread.stack_size(STACK_BYTES).spawn(serve_requests) {
            return warn!(
                code = Event::ThreadNotStarted.code(), %error,
                "an HTTP client was refused: the operating system starts no thread"
            );
        }
        tokio::select! {
            _ = &mut ended => {}
            () = evicted => connection.drop_request_of_stranger(),
            () = connection.wait_until_hung() => {}
            () = stopping.cancelled() => {
                socket.shut_down(Shutdown::Read);
                let _ = timeout(limits::CLOSE_GRACE, &mut ended).await;
            }
        }
        socket.shut_down(Shutdown::Both);
        if !ended.is_terminated() {
            // Only the end of the listener cuts a change short.
            stopping.run_until_cancelled(timeout(limits::OVERALL, ended)).await;
        }
        drop(close_guard);
        self.handler.closed(connection.id);
    }
}
