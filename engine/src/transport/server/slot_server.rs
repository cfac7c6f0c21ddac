//! Serves the connection of an application: one call at a time, on a separate thread. The handler answers
//! on this thread if it can do so immediately. Other calls are passed to the async runtime.

use super::keepalive::{ConnectionTable, Keepalive};
use super::permissions::may_send;
use super::reply::encode;
use super::{Caller, ConnectionId, Handler};
use keyraft_core::domain::FeatureLevel;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::frames::blocking::FrameStream;
use keyraft_protocol::frames::frame::{RequestFrame, ResponseFrame};
use keyraft_protocol::frames::spin::Spinning;
use keyraft_protocol::{ApiError, FailureKind, Request, Response};
use std::io;
use std::os::unix::net::UnixStream as UnixSocket;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

/// Stack size of a connection's thread. Token libraries run on it.
const STACK_BYTES: usize = 1024 * 1024;

/// Serves one application until it disconnects or `shutdown` is cancelled.
pub(super) async fn serve(
    stream: UnixStream,
    connection: ConnectionId,
    (caller, level): (Caller, FeatureLevel),
    handler: Arc<dyn Handler>,
    connections: &ConnectionTable,
    shutdown: CancellationToken,
) {
    let blocking = || -> io::Result<_> {
        let stream = stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_write_timeout(Some(limits::WRITE_MAX))?;
        stream.set_read_timeout(Some(limits::FRAME_TIME_MAX))?;
        Ok((stream.try_clone()?, stream.try_clone()?, stream))
    };
    let (close_guard, keepalive, stream) = match blocking() {
        Ok((close_guard, keepalive, stream)) => {
            (CloseGuard(close_guard), connections.add(connection, keepalive), stream)
        }
        Err(error) => return debug!(%error, "an application's connection failed"),
    };
    let (done, mut ended) = oneshot::channel();
    let runtime = Handle::current();
    let serve_calls = {
        let handler = handler.clone();
        move || {
            let application = ApplicationConnection {
                connection,
                caller: caller.clone(),
                level,
                handler: &*handler,
                keepalive,
                runtime,
            };
            let why = application.run(FrameStream::new(Spinning::new(stream)));
            debug!(?caller, %why, "an application's connection ended");
            let _ = done.send(());
        }
    };
    let name = format!("slot-{}", connection.0);
    if let Err(error) = std::thread::Builder::new().name(name).stack_size(STACK_BYTES).spawn(serve_calls) {
        connections.remove(connection);
        return warn!(
            code = Event::ThreadNotStarted.code(), %error,
            "an application was refused: the operating system starts no thread"
        );
    }
    let is_stopping = tokio::select! {
        _ = &mut ended => false,
        () = shutdown.cancelled() => true,
    };
    if is_stopping {
        // Ends the thread's read. The answer of a call in progress is discarded.
        drop(close_guard);
        let _ = tokio::time::timeout(limits::CLOSE_GRACE, ended).await;
    }
    connections.remove(connection);
    handler.closed(connection);
}

/// Shuts the connection down when it is dropped, even if the task is aborted. This ends the thread's read.
struct CloseGuard(std::os::unix::net::UnixStream);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        // This fails if the application has already disconnected.
        let _ = self.0.shutdown(std::net::Shutdown::Both);
    }
}

/// The connection of an application, with its handler.
struct ApplicationConnection<'a> {
    connection: ConnectionId,
    caller: Caller,
    /// The highest feature level that the application supports.
    level: FeatureLevel,
    handler: &'a dyn Handler,
    keepalive: Arc<Keepalive>,
    runtime: Handle,
}

impl ApplicationConnection<'_> {
    /// Answers requests until the connection ends, and returns the reason.
    fn run(&self, mut frames: FrameStream<Spinning<UnixSocket>>) -> String {
        loop {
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
                Err(error) => return error.to_string(),
            };
            let response = if may_send(&self.caller, &request) {
                self.keepalive.begin(id);
                self.handler.observe(self.connection, &self.caller, self.level, &request);
                self.answer(request).at_level(self.level)
            } else {
                Response::Failed(ApiError::new(
                    FailureKind::Forbidden,
                    "this connection's caller may not send this request",
                ))
            };
            let frame = encode(id, ResponseFrame::Response(response));
            let _writing = self.keepalive.end();
            if let Err(error) = frames.write(&frame) {
                return error.to_string();
            }
        }
    }

    fn answer(&self, request: Request) -> Response {
        let (connection, caller, handler) = (self.connection, &self.caller, self.handler);
        let response = catch_unwind(AssertUnwindSafe(|| match handler.try_handle_inline(caller, request) {
            Ok(response) => response,
            Err(request) => {
                self.keepalive.allow_waiting();
                self.runtime.block_on(handler.handle(connection, caller.clone(), *request))
            }
        }));
        response.unwrap_or_else(|_| {
            error!(code = Event::HandlerPanicked.code(), ?caller, "a request's handler panicked");
            Response::Failed(ApiError::new(
                FailureKind::Internal,
                "an internal error of this member: see its log",
            ))
        })
    }
}
