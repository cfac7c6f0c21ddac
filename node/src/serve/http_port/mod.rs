//! The HTTP port: HTTP/1.1 for the translation in `engine/openbao`. The transport has done the TLS handshake, and has
//! given the connection a thread.
//!
//! The use of a key takes less time than waking another thread, so a request is read, executed and answered on that one
//! thread, with blocking calls and without a timer. hyper is polled there, and only ever blocks when it has nothing else
//! to do.

mod member; // the member, as the translation reaches it
mod socket; // lets hyper use a blocking socket

use futures::FutureExt;
use http_body_util::Full;
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, EXPECT, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use keyraft_core::events::Event;
use keyraft_engine::member::{HttpServer, Service};
use keyraft_engine::transport::HttpConnection;
use keyraft_openbao::{Connection, Sessions};
use keyraft_protocol::frames::blocking::Pipe;
use member::{LargeBodies, ThisConnection};
use socket::{Progress, Socket};
use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{RwLock, RwLockWriteGuard};

/// The first line and the headers of a request.
const HEAD_MAX_BYTES: usize = 64 * 1024;
/// A refused body of up to this size is skipped. After a longer one, the connection is closed.
const SKIPPED_BODY_MAX_BYTES: u64 = 4 * 1024;
/// How long a member that stops waits for the requests in progress.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// What the connections of one run of a member share.
#[derive(Default)]
pub(super) struct HttpPort {
    sessions: Arc<Sessions>,
    large_bodies: Arc<LargeBodies>,
    /// Each request of a client is a reader. That of a stranger is none, or anybody could hold up a member that stops.
    in_progress: Arc<RwLock<()>>,
}

impl HttpPort {
    /// Waits for the requests in progress, and refuses new ones until the result is dropped. A change needs the whole
    /// member, and its client knows no other one at which it could repeat it.
    pub async fn drain(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        let drained = tokio::time::timeout(DRAIN_MAX, self.in_progress.write()).await.ok();
        if drained.is_none() {
            let code = Event::TaskNotStopped.code();
            tracing::warn!(code, "HTTP requests have not ended within {DRAIN_MAX:?}, and are cut off");
        }
        drained
    }
}

impl HttpServer for HttpPort {
    fn serve(&self, service: &Service, connection: Arc<HttpConnection>, pipe: &mut dyn Pipe) {
        let member = Arc::new(ThisConnection::new(service.clone(), connection.clone(), self));
        let translation = Connection::new(member.clone(), self.sessions.clone());
        let progress = Progress::default();
        let requests = Requests {
            port: self,
            connection: &connection,
            member: &member,
            translation,
            progress: &progress,
        };
        let mut serving = pin!(
            http1::Builder::new()
                // Otherwise hyper would look for the end of the connection during a request, and drop the request.
                .half_close(true)
                .header_read_timeout(None)
                .max_buf_size(HEAD_MAX_BYTES)
                .serve_connection(
                    TokioIo::new(Socket { pipe, progress: &progress }),
                    service_fn(|request| requests.answer(request).map(Ok::<_, Infallible>)),
                )
        );
        connection.block_on(poll_fn(|context| {
            if let Poll::Ready(result) = serving.as_mut().poll(context) {
                tracing::debug!(from = %connection.origin, ?result, "an HTTP connection ended");
                return Poll::Ready(());
            }
            if progress.allow_blocking_read() {
                match progress.take_answered() {
                    Some(false) => return Poll::Ready(()),
                    Some(true) => {
                        // A large body keeps its turn until the answer is sent, which can be as large.
                        member.end_request();
                        connection.end_request();
                    }
                    None => {}
                }
                context.waker().wake_by_ref();
            }
            Poll::Pending
        }));
    }
}

/// The requests of one connection.
struct Requests<'a> {
    port: &'a HttpPort,
    connection: &'a HttpConnection,
    member: &'a ThisConnection,
    translation: Connection,
    progress: &'a Progress,
}

impl Requests<'_> {
    async fn answer(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let length = request.body().size_hint().upper().unwrap_or(u64::MAX);
        // A client that waits for `100 Continue` does not send a refused body.
        let is_skippable = length <= SKIPPED_BODY_MAX_BYTES && !request.headers().contains_key(EXPECT);
        let request = request.map(|body| self.progress.begin_request(body));
        let is_open = self.port.in_progress.try_read().is_ok() && self.connection.begin_request();
        let mut response = if is_open {
            self.member.begin_request(length);
            let answer = AssertUnwindSafe(async { self.translation.answer(request).await }).catch_unwind();
            answer.await.unwrap_or_else(|_| {
                let from = &self.connection.origin;
                tracing::error!(code = Event::HandlerPanicked.code(), %from, "a request's handler panicked");
                failure(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "the request's handler panicked: see the member's log",
                )
            })
        } else {
            failure(
                StatusCode::SERVICE_UNAVAILABLE,
                "nothing was done, because the member is stopping or has closed this idle connection: connect again",
            )
        };
        let may_be_unread = !is_skippable && !response.status().is_success();
        let stays_open = is_open && !may_be_unread && self.connection.is_kept_alive();
        if !stays_open {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        self.progress.set_answered(stays_open);
        response
    }
}

fn failure(status: StatusCode, why: &str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(serde_json::json!({ "errors": [why] }).to_string()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
