//! The requesting side of a connection: many requests in flight, each with its own deadline. One task reads,
//! writes and monitors the connection. All calls fail when it ends.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use keyraft_core::limits;
use keyraft_protocol::compat::Codec;
use keyraft_protocol::frames::frame::{self, Frame, FrameError, NO_REQUEST, RequestFrame, ResponseFrame};
use keyraft_protocol::{FailureKind, Hello, Request, Response};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

use super::LinkError;
use super::monitored_stream::{self, ActivityMonitor};
use crate::timer::ticks;
use crate::transport::token_proof::TokenProofs;

/// How a dead peer is detected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerMonitor {
    /// The kernel reports it immediately (Unix socket).
    #[cfg(test)]
    Kernel,
    /// By pings when the connection is idle.
    Pings,
}

/// An open connection. Dropping it closes it, and its calls fail with [`LinkError::Lost`].
pub(super) struct Connection {
    queue: mpsc::Sender<Frame>,
    calls: Arc<Calls>,
    in_flight: Semaphore,
    next: AtomicU64,
    task: AbortHandle,
    /// Closed when the task ends.
    alive: watch::Receiver<()>,
    codec: Codec,
}

/// The calls that are waiting for an answer.
#[derive(Default)]
struct Calls(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    closed: Option<String>,
    answers: HashMap<u64, oneshot::Sender<Response>>,
}

/// The entry of a waiting call, which is removed when the call is dropped.
struct Entry<'a> {
    calls: &'a Calls,
    id: u64,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.calls.0.lock().answers.remove(&self.id);
    }
}

impl Calls {
    fn register(&self, id: u64) -> Result<(Entry<'_>, oneshot::Receiver<Response>), LinkError> {
        let (sender, answer) = oneshot::channel();
        let mut waiting = self.0.lock();
        if let Some(why) = &waiting.closed {
            return Err(LinkError::Unreachable(why.clone()));
        }
        waiting.answers.insert(id, sender);
        Ok((Entry { calls: self, id }, answer))
    }

    /// Passes an answer to its call. The call may have been dropped, or may have timed out.
    fn complete(&self, id: u64, response: Response) {
        let waiting = self.0.lock().answers.remove(&id);
        if let Some(sender) = waiting {
            let _ = sender.send(response);
        }
    }

    fn close(&self, why: impl Into<String>) {
        let mut waiting = self.0.lock();
        waiting.closed.get_or_insert_with(|| why.into());
        waiting.answers.clear();
    }
}

/// Fails the waiting calls when the task ends, even if it is aborted.
struct CloseOnDrop(Arc<Calls>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close("the connection was closed");
    }
}

impl Connection {
    /// Starts the task of a connection whose greeting has succeeded.
    fn start(
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
        activity: ActivityMonitor,
        kind: PeerMonitor,
        codec: Codec,
    ) -> Self {
        let (queue, frames) = mpsc::channel(limits::FRAME_QUEUE_MAX);
        let calls = Arc::new(Calls::default());
        let reading = read_answers(reader, calls.clone());
        let writing = monitored_stream::write(writer, frames);
        let watching = watch_peer(activity, kind, queue.clone());
        let closing = CloseOnDrop(calls.clone());
        let (open_guard, alive) = watch::channel(());
        let task = tokio::spawn(async move {
            let why = tokio::select! {
                why = reading => why,
                ended = writing => ended.map_or_else(|e| e.to_string(), |()| "it was closed".into()),
                why = watching => why,
            };
            closing.0.close(why);
            drop(open_guard);
        });
        let in_flight = Semaphore::new(limits::IN_FLIGHT_MAX);
        let task = task.abort_handle();
        Self { queue, calls, in_flight, next: AtomicU64::new(NO_REQUEST + 1), task, alive, codec }
    }

    /// Like [`Self::call`], in the form that the other member's release can decode.
    pub(super) async fn call_member(
        &self,
        request: Request,
        deadline: Instant,
    ) -> Result<Response, LinkError> {
        match self.codec.write_request(request) {
            Ok(request) => self.call(&request, deadline).await,
            Err(refusal) => Ok(Response::Failed(refusal)),
        }
    }

    /// Sends a request, and waits for the answer until the deadline.
    pub(super) async fn call(&self, request: &Request, deadline: Instant) -> Result<Response, LinkError> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let frame = frame::encode(id, &RequestFrame::Request(request), limits::FRAME_MAX_BYTES)
            .map_err(|e| LinkError::Refused(format!("the request cannot be sent: {e}")))?;
        let busy = |_| LinkError::Unreachable("too many requests are in progress on this connection".into());
        let _permit = timeout_at(deadline, self.in_flight.acquire()).await.map_err(busy)?;
        let (_entry, answer) = self.calls.register(id)?;
        let sent = timeout_at(deadline, self.queue.send(frame)).await.map_err(busy)?;
        sent.map_err(|_| LinkError::Unreachable("the connection was closed".into()))?;
        match timeout_at(deadline, answer).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => Err(LinkError::Lost),
            Err(_) => Err(LinkError::Deadline),
        }
    }

    /// False once the connection is known to be lost.
    pub(super) fn is_open(&self) -> bool {
        self.calls.0.lock().closed.is_none()
    }

    /// Resolves when the connection has ended, for whatever reason. Does not keep it open.
    pub(super) fn ended(&self) -> impl Future<Output = ()> + use<> {
        let mut alive = self.alive.clone();
        async move { while alive.changed().await.is_ok() {} }
    }

    /// Closes the connection. Calls in progress fail with [`LinkError::Lost`].
    pub(super) fn close(&self, why: &str) {
        self.calls.close(why);
        self.task.abort();
    }

    #[cfg(test)]
    pub(super) fn waiting(&self) -> (usize, usize) {
        (self.calls.0.lock().answers.len(), limits::IN_FLIGHT_MAX - self.in_flight.available_permits())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close("the connection was closed");
    }
}

async fn read_answers<R: AsyncRead + Unpin>(mut reader: R, calls: Arc<Calls>) -> String {
    loop {
        match monitored_stream::read::<ResponseFrame<Response>, _>(&mut reader, limits::FRAME_MAX_BYTES).await
        {
            Ok(Some((id, ResponseFrame::Response(response)))) => calls.complete(id, response),
            Ok(Some((_, ResponseFrame::Pong | ResponseFrame::Working))) => {}
            Ok(Some((_, ResponseFrame::Refused(failure)))) => return failure.message,
            Ok(Some((_, ResponseFrame::Welcome(_) | ResponseFrame::Proof(_)))) => {
                return "it sent a second hello".into();
            }
            Ok(None) => return "the other side closed the connection".into(),
            Err(error) => return error.to_string(),
        }
    }
}

async fn watch_peer(activity: ActivityMonitor, monitor: PeerMonitor, queue: mpsc::Sender<Frame>) -> String {
    if monitor != PeerMonitor::Pings {
        return std::future::pending().await;
    }
    let mut tick = ticks(limits::PING_EVERY);
    loop {
        tick.tick().await;
        let silence = activity.silence();
        if silence > limits::SILENCE_MAX {
            return format!("it was silent for {} ms", silence.as_millis());
        }
        // Answers show as much as a ping would.
        if silence < limits::PING_EVERY / 2 {
            continue;
        }
        let ping =
            frame::encode(NO_REQUEST, &RequestFrame::<&Request>::Ping, limits::FRAME_UNPROVEN_MAX_BYTES);
        if let Ok(ping) = ping {
            // If the queue is full, the requests in it will be answered as well.
            let _ = queue.try_send(ping);
        }
    }
}

// Opens a connection: both sides send a hello, and members prove that they have the envelope key. No request can be
// sent before that.

/// The message if a member has the right certificate but not the token.
const NO_TOKEN_PROOF: &str = "it does not prove that it has the group's envelope key, as a member with its \
                          token does: a copy of that member's data directory may be in use there";

impl Connection {
    /// Sends the hello on a new stream, and starts the connection. Also returns the hello of the other side,
    /// which the caller has to check. If `proofs` is given, both sides prove that they have the envelope key,
    /// and a side that does not is refused. The caller sets a timeout.
    pub(in crate::transport) async fn open<S>(
        mut stream: S,
        hello: &Hello,
        kind: PeerMonitor,
        proofs: Option<&TokenProofs>,
    ) -> Result<(Self, Hello), LinkError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let encode = |request: &RequestFrame<&Request>| {
            frame::encode(NO_REQUEST, request, limits::FRAME_UNPROVEN_MAX_BYTES)
                .map_err(|e| LinkError::Refused(e.to_string()))
        };
        let mut first = encode(&RequestFrame::Hello(hello.clone()))?;
        if let Some(proofs) = proofs {
            // Sent in the same write as the hello, because a refusal could be lost if data were still unread.
            first.extend_from_slice(&encode(&RequestFrame::Proof(proofs.ours.clone()))?);
        }
        stream.write_all(&first).await.map_err(|e| handshake_error(&e.into()))?;
        stream.flush().await.map_err(|e| handshake_error(&e.into()))?;
        let (reader, writer) = tokio::io::split(stream);
        let (mut reader, activity) = monitored_stream::monitor(reader);
        let answer: Option<(u64, ResponseFrame<Response>)> =
            monitored_stream::read(&mut reader, limits::FRAME_UNPROVEN_MAX_BYTES)
                .await
                .map_err(|e| handshake_error(&e))?;
        let welcome = match answer {
            Some((_, ResponseFrame::Welcome(welcome))) => welcome,
            Some((_, ResponseFrame::Refused(failure))) => {
                return Err(match failure.kind {
                    FailureKind::Busy | FailureKind::Stopping => LinkError::Unreachable(failure.message),
                    _ => LinkError::Refused(failure.message),
                });
            }
            Some(_) => return Err(LinkError::Refused("it does not begin with a hello".into())),
            None => return Err(LinkError::Unreachable("it closed the connection before its hello".into())),
        };
        if let Some(proofs) = proofs {
            let proof = monitored_stream::read::<ResponseFrame<Response>, _>(
                &mut reader,
                limits::FRAME_UNPROVEN_MAX_BYTES,
            )
            .await;
            match proof.map_err(|e| handshake_error(&e))? {
                Some((_, ResponseFrame::Proof(theirs))) if proofs.accept(&theirs) => {}
                Some(_) => return Err(LinkError::Refused(NO_TOKEN_PROOF.into())),
                None => {
                    return Err(LinkError::Unreachable("it closed the connection before its proof".into()));
                }
            }
        }
        let codec = Codec::new(hello.release.newest_level.min(welcome.release.newest_level));
        Ok((Self::start(reader, writer, activity, kind, codec), welcome))
    }
}

/// The meaning of a failed handshake: a certificate was refused, or the connection was lost.
pub(in crate::transport) fn handshake_error(error: &FrameError) -> LinkError {
    let FrameError::Stream(io) = error else { return LinkError::Refused(error.to_string()) };
    let tls = io.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidCertificate(why)) => LinkError::Refused(format!(
            "its certificate is invalid ({why:?}): check the address and the invitation"
        )),
        Some(rustls::Error::AlertReceived(alert)) => LinkError::Refused(format!(
            "it does not accept this member's certificate ({alert:?}): another group answers at this address"
        )),
        Some(other) => LinkError::Refused(format!("it does not speak keyraft's protocol ({other})")),
        None => LinkError::Unreachable(io.to_string()),
    }
}
