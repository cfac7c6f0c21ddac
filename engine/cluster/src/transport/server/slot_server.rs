//! Serves the connection of an application: one call at a time, on a separate thread. The handler answers
//! on this thread if it can do so immediately. Other calls are passed to the async runtime.

use super::{CONNECTIONS, Peer, Server, idle_refusal};
use crate::transport::ConnectionId;
use crate::transport::keepalive::Keepalive;
use crate::transport::reply::{self, encode};
use crate::transport::slot_socket::SlotSocket;
use keyraft_client::tls_pipe::TlsPipe;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::frames::blocking::{FrameStream, Pipe};
use keyraft_protocol::frames::frame::{NO_REQUEST, RequestFrame, ResponseFrame};
use keyraft_protocol::frames::spin::Spinning;
use keyraft_protocol::{Request, Response};
use rustix::net::Shutdown;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

/// Stack size of a connection's thread. Token libraries run on it.
pub(super) const STACK_BYTES: usize = 1024 * 1024;

/// Serves one application until it disconnects or is removed, or the listener stops.
pub(super) async fn serve(server: Arc<Server>, socket: io::Result<SlotSocket>, peer: Peer) {
    let socket = match socket {
        Ok(socket) => socket,
        Err(error) => return debug!(%error, "an application's connection failed"),
    };
    let connection = ConnectionId(CONNECTIONS.fetch_add(1, Ordering::Relaxed));
    server.handler.opened(connection, &peer.caller, false);
    let (peer, connections) = (Arc::new(peer), &server.connection_table);
    let (closing, closed) = (server.shutdown.child_token(), CancellationToken::new());
    let close_guard = CloseGuard(socket.clone(), closed.clone());
    let application = ApplicationConnection {
        connection,
        peer: peer.clone(),
        server: server.clone(),
        keepalive: connections.add(connection, socket.clone()),
        runtime: Handle::current(),
        closing: closing.clone(),
        closed,
    };
    let (done, mut ended) = oneshot::channel();
    let SlotSocket { raw, tls } = socket.clone();
    let serve_calls = move || {
        let why = match tls {
            Some(session) => application.run(FrameStream::new(TlsPipe::new(Spinning::new(raw), session))),
            None => application.run(FrameStream::new(Spinning::new(raw))),
        };
        debug!(caller = ?application.peer.caller, %why, "an application's connection ended");
        drop(application);
        let _ = done.send(());
    };
    let name = format!("slot-{}", connection.0);
    if let Err(error) = std::thread::Builder::new().name(name).stack_size(STACK_BYTES).spawn(serve_calls) {
        connections.remove(connection);
        server.handler.closed(connection);
        return warn!(
            code = Event::ThreadNotStarted.code(), %error,
            "an application was refused: the operating system starts no thread"
        );
    }
    tokio::select! {
        _ = &mut ended => {}
        () = closing.cancelled() => {}
        _ = server.wait_for_removal(&peer), if peer.subject.is_some() => closing.cancel(),
        () = peer.slot.evicted() => closing.cancel(),
    }
    if peer.slot.has_given_way() {
        socket.try_send(&idle_refusal());
    }
    if !ended.is_terminated() {
        // Over TLS, a call in progress is still answered, because the application may know no other member.
        socket.shut_down(if socket.tls.is_some() { Shutdown::Read } else { Shutdown::Both });
        let _ = tokio::time::timeout(limits::CLOSE_GRACE, &mut ended).await;
    }
    if let Some(refusal) = server.removal(&peer).filter(|_| ended.is_terminated()) {
        socket.try_send(&encode(NO_REQUEST, ResponseFrame::Refused(refusal)));
    }
    socket.shut_down(Shutdown::Both);
    if !ended.is_terminated() {
        // Only the end of the listener cuts a change short.
        server.shutdown.run_until_cancelled(tokio::time::timeout(limits::OVERALL, ended)).await;
    }
    drop(close_guard);
    connections.remove(connection);
    server.handler.closed(connection);
}

/// Ends the thread's read and its call when it is dropped, even if the task is aborted.
pub(super) struct CloseGuard(pub SlotSocket, pub CancellationToken);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.0.shut_down(Shutdown::Both);
        self.1.cancel();
    }
}

/// What the thread of a connection needs.
struct ApplicationConnection {
    connection: ConnectionId,
    peer: Arc<Peer>,
    server: Arc<Server>,
    keepalive: Arc<Keepalive>,
    runtime: Handle,
    /// No further request is read. TCP delivers them even after a shutdown.
    closing: CancellationToken,
    /// The call in progress is dropped.
    closed: CancellationToken,
}

impl ApplicationConnection {
    /// Answers requests until the connection ends, and returns the reason.
    fn run(&self, mut frames: FrameStream<impl Pipe>) -> String {
        let Peer { caller, codec, origin, slot, .. } = &*self.peer;
        // It was probably opened for a call, which is on its way.
        slot.set_idle(limits::MEMBER_DEAD);
        while !self.closing.is_cancelled() {
            let (id, request) = match frames.read::<RequestFrame<Request>>(limits::FRAME_MAX_BYTES) {
                Ok(Some((id, RequestFrame::Request(request)))) => (id, request),
                Ok(Some((id, RequestFrame::Ping))) => match frames.write(&encode(id, ResponseFrame::Pong)) {
                    Ok(()) => continue,
                    Err(error) => return error.to_string(),
                },
                Ok(Some((_, RequestFrame::Hello(_) | RequestFrame::Proof(_)))) => {
                    return "it sent a second hello".into();
                }
                Ok(None) => return "it closed the connection".into(),
                // The application is idle.
                Err(error) if error.is_timeout() && frames.is_between_frames() => continue,
                Err(error) => {
                    self.server.refusals.log_frame_error(&error, origin);
                    return error.to_string();
                }
            };
            if !slot.begin_call() {
                break;
            }
            let response = if let Some(refusal) = self.server.refusal(&self.peer, &request) {
                Response::Failed(refusal)
            } else {
                self.keepalive.begin(id);
                self.server.handler.observe(self.connection, caller, &request);
                let Some(response) = self.answer(request) else { break };
                codec.write_response(response)
            };
            let _writing = self.keepalive.end();
            if let Err(error) = reply::send(&mut frames, id, response) {
                return error.to_string();
            }
            slot.set_idle(Duration::ZERO);
            self.server.handler.prepare_next_use();
        }
        "this member closed it".into()
    }

    /// None if the connection was closed first.
    fn answer(&self, request: Request) -> Option<Response> {
        let (connection, caller, handler) = (self.connection, &self.peer.caller, &self.server.handler);
        let response =
            catch_unwind(AssertUnwindSafe(|| match handler.try_handle_inline(connection, caller, request) {
                Ok(response) => Some(response),
                Err(request) => {
                    self.keepalive.allow_waiting();
                    let handled = handler.handle(connection, caller.clone(), *request);
                    self.runtime.block_on(self.closed.run_until_cancelled(handled))
                }
            }));
        response.unwrap_or_else(|_| Some(reply::after_panic(caller)))
    }
}
