//! The answering side: accepts connections, identifies the callers, and passes their requests to the handler,
//! many at once.
//!
//! A request is read only after the caller is identified, and a member only counts as one after it has proved the
//! envelope key. Until then, frames are small and connections are few, so strangers cannot exhaust the memory. A caller
//! is looked up in the lists again while it is connected, so that a removal ends its connections.

mod capacity; // accepts and counts connections, and closes stale ones
pub(super) mod http; // the HTTP port
mod kmip; // the KMIP port
pub(super) mod port; // what those two share
mod slot_server; // serves applications on separate threads

use std::io;
use std::os::fd::AsFd;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use keyraft_client::tcp;
use keyraft_client::tls_pipe::TlsSession;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::{ends_own_access, may_send};
use keyraft_protocol::compat::Codec;
use keyraft_protocol::frames::frame::{self, Frame, FrameError, NO_REQUEST, RequestFrame, ResponseFrame};
use keyraft_protocol::{ApiError, ApiResult, Channel, FailureKind, Hello, Request, Response};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error};

use super::connection_limits::{
    CallerLimits, ConnectionSlot, Origin, Ports, in_flight_max, open_files_limit,
};
use super::keepalive::ConnectionTable;
use super::monitored_stream::{self, ActivityMonitor};
use super::pki::CertSubject;
use super::refusals::{self, Refusals};
use super::reply::{after_panic, encode};
use super::slot_socket::SlotSocket;
use super::tcp_listeners::TcpListeners;
use super::token_proof::{Side, TokenProofs};
use super::unix::check_credentials;
use super::{Caller, ConnectionId, Handler, Identity, carries_raft, handshake, tls};
use crate::blocking::run_in;
use crate::envelope::EnvelopeKeys;
use crate::timer::next_tick;
use capacity::accept_all;

static CONNECTIONS: AtomicU64 = AtomicU64::new(1);

/// Serves all callers on the network until `shutdown` is cancelled. Then closes all
/// connections and waits for their tasks. If the identity is invalid ([`Identity::check`]), logs this and
/// returns immediately.
pub async fn serve_tcp(
    TcpListeners { own, ports, http, raft_runtime }: TcpListeners,
    identity: Identity,
    hello: Hello,
    handler: Arc<dyn Handler>,
    shutdown: CancellationToken,
) {
    let config = match tls::server(&identity) {
        Ok(config) => config,
        Err(error) => {
            return error!(
                code = Event::ListenerFailed.code(), %error,
                "this member cannot accept members and joining members"
            );
        }
    };
    let caller_limits = CallerLimits::new(Ports::Network, open_files_limit());
    let server = Server::new(handler, hello, identity.envelope_keys, shutdown, caller_limits);
    let server = Arc::new(Server { http, raft_runtime, ..server });
    let other_ports = ports.into_iter().map(|port| port.serve(server.clone()));
    let other_ports = futures::future::join_all(other_ports);
    let own_port = accept_all(server.clone(), own, move |server, stream, origin, slot| {
        server.serve_stream(config.clone(), stream, origin, slot).boxed()
    });
    tokio::join!(server.with_keepalives(own_port), other_ports);
}

/// Serves local clients of this process's user, root and the `allowed` users until `shutdown` is cancelled. Then closes all connections and waits for their tasks. Clients are identified by
/// the kernel.
pub async fn serve_unix(
    listener: UnixListener,
    handler: Arc<dyn Handler>,
    allowed: Vec<u32>,
    shutdown: CancellationToken,
) {
    let caller_limits = CallerLimits::new(Ports::Socket, open_files_limit());
    let server = Arc::new(Server::new(handler, Hello::anonymous(), None, shutdown, caller_limits));
    let allowed: Arc<[u32]> = allowed.into();
    let serving = accept_all(server.clone(), listener, move |server, stream, origin, slot| {
        server.serve_local(allowed.clone(), stream, origin, slot).boxed()
    });
    server.with_keepalives(serving).await;
}

#[derive(derive_new::new)]
struct Server {
    handler: Arc<dyn Handler>,
    hello: Hello,
    envelope_keys: Option<Arc<EnvelopeKeys>>,
    shutdown: CancellationToken,
    caller_limits: CallerLimits,
    #[new(default)]
    http: Option<http::ServeHttp>,
    #[new(default)]
    raft_runtime: Option<Handle>,
    #[new(default)]
    refusals: Refusals,
    /// The connections of the applications that have a thread.
    #[new(default)]
    connection_table: ConnectionTable,
}

/// The other end of a connection, and its permissions.
struct Peer {
    caller: Caller,
    /// The subject of its certificate, if it has one.
    subject: Option<CertSubject>,
    origin: Origin,
    slot: ConnectionSlot,
    codec: Codec,
}

/// Why a connection has ended.
enum End {
    /// The peer has closed or broken the connection, or was refused.
    Disconnected(String),
    /// This listener is stopping.
    Stopping,
}

/// Reads a member's proof that it has the envelope key. Returns this member's own proof, or None if the proof
/// is wrong. The proof arrives in the same write as the hello, so it has a shorter timeout than the complete
/// greeting, which leaves time for sending the refusal.
async fn check_proof<R: AsyncRead + Unpin>(
    reader: &mut R,
    proofs: Option<&TokenProofs>,
) -> Option<Vec<[u8; 32]>> {
    let proof = monitored_stream::read::<RequestFrame<Request>, _>(reader, limits::FRAME_UNPROVEN_MAX_BYTES);
    match timeout(limits::CONNECT / 2, proof).await {
        Ok(Ok(Some((_, RequestFrame::Proof(theirs))))) => {
            proofs.filter(|p| p.accept(&theirs)).map(|p| p.ours.clone())
        }
        _ => None,
    }
}

impl Server {
    async fn serve_stream(
        self: Arc<Self>,
        config: Arc<ServerConfig>,
        stream: TcpStream,
        origin: Origin,
        unidentified: ConnectionSlot,
    ) {
        let opening = timeout(limits::CONNECT, self.open_tls(config, stream, &origin));
        let Some(opened) = self.finish_handshake(&unidentified, opening).await else { return };
        drop(unidentified);
        match opened {
            Ok(Some((stream, Channel::Slot, peer @ Peer { caller: Caller::Application(_), .. }))) => {
                let (stream, session) = stream.into_inner();
                let tls = Some(TlsSession::new(session.into()));
                slot_server::serve(self, stream.into_std().and_then(|s| SlotSocket::new(s, tls)), peer).await
            }
            Ok(Some((mut stream, channel, peer))) => {
                let is_for_raft = carries_raft(channel) && matches!(peer.caller, Caller::Member(_));
                let runtime = self.raft_runtime.clone().filter(|_| is_for_raft);
                let serving = async move {
                    if is_for_raft {
                        move_to_this_runtime(stream.get_mut().0)?;
                    }
                    let (reader, writer) = tokio::io::split(stream);
                    let (reader, activity) = monitored_stream::monitor(reader);
                    self.serve_requests(reader, writer, Some(activity), peer).await;
                    io::Result::Ok(())
                };
                if let Ok(Err(error)) | Err(error) = run_in(runtime.as_ref(), serving.boxed()).await {
                    debug!(%error, "a member's connection failed");
                }
            }
            Ok(None) => {}
            Err(_) => debug!("a caller did not send its hello in time"),
        }
    }

    async fn open_tls(
        &self,
        config: Arc<ServerConfig>,
        stream: TcpStream,
        origin: &Origin,
    ) -> Option<(TlsStream<TcpStream>, Channel, Peer)> {
        let log = |error: &dyn std::fmt::Display| debug!(%error, "a connection failed before its hello");
        tcp::prepare(&stream).map_err(|e| log(&e)).ok()?;
        let stream = TlsAcceptor::from(config).accept(stream).await;
        let stream = stream.map_err(|e| self.refusals.log_tls_error(&e, origin)).ok()?;
        let session = stream.get_ref().1;
        let subject = tls::caller(session.peer_certificates());
        let subject =
            subject.map_err(|e| self.refusals.log_closed(Event::CertificateRefused, &e, origin)).ok()?;
        let proofs = self.envelope_keys.as_ref().map(|keys| TokenProofs::new(keys, session, Side::Listener));
        let proofs = proofs.transpose().map_err(|e| log(&e)).ok()?;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let theirs =
            self.read_hello(&mut reader).await.map_err(|e| self.refusals.log_frame_error(&e, origin)).ok()?;
        let mut checked = check_caller(&*self.handler, &self.hello, &theirs, subject.as_ref()).await;
        let (mut ours, mut event) = (None, None);
        if let Ok(Caller::Member(_) | Caller::Recovering(_)) = checked
            && let Err(why) = handshake::check_group_level(&theirs, self.handler.group_level())
        {
            (checked, event) =
                (Err(ApiError::new(FailureKind::Forbidden, why)), Some(Event::ConnectionRefused));
        }
        if let Ok(Caller::Member(member)) = checked {
            let proofs = proofs.map(|proofs| proofs.not_older_than(self.handler.oldest_proof(member)));
            ours = check_proof(&mut reader, proofs.as_ref()).await;
            if ours.is_none() {
                (checked, event) = (Err(handshake::not_proved(member)), Some(Event::TokenNotProved));
            }
        }
        let admitted =
            checked.and_then(|caller| self.count(&caller, origin, theirs.channel).map(|slot| (caller, slot)));
        if let Err(failure) = &admitted {
            let event =
                event.unwrap_or_else(|| refusals::event(&self.hello, &theirs, subject.is_some(), failure));
            self.refusals.log_refusal(&*self.handler, event, subject.as_ref(), failure, origin);
            if event == Event::OldEpochRefused && theirs.epoch > self.hello.epoch {
                self.handler.note_later_epoch(origin.to_string());
            }
        }
        let (caller, slot) = self.answer_hello(&mut writer, &theirs, admitted, ours).await?;
        let (origin, codec) = (origin.clone(), Codec::new(theirs.release.newest_level));
        // Its connection does not depend on the member list.
        let subject = subject.filter(|_| caller != Caller::Unproven);
        Some((reader.unsplit(writer), theirs.channel, Peer { caller, subject, origin, slot, codec }))
    }

    async fn serve_local(
        self: Arc<Self>,
        allowed: Arc<[u32]>,
        stream: UnixStream,
        origin: Origin,
        unidentified: ConnectionSlot,
    ) {
        let opening = async {
            let credentials = stream.peer_cred();
            let (mut reader, mut writer) = tokio::io::split(stream);
            let theirs = self.read_hello(&mut reader).await.ok()?;
            let checked = handshake::check_local(&theirs)
                .and_then(|()| check_credentials(credentials, &allowed))
                .and_then(|caller| self.count(&caller, &origin, theirs.channel).map(|slot| (caller, slot)));
            if let Err(failure) = &checked {
                self.refusals.log_refusal(&*self.handler, Event::ConnectionRefused, None, failure, &origin);
            }
            let (caller, slot) = self.answer_hello(&mut writer, &theirs, checked, None).await?;
            let (origin, codec) = (origin.clone(), Codec::new(theirs.release.newest_level));
            Some((reader, writer, theirs.channel, Peer { caller, subject: None, origin, slot, codec }))
        };
        let opened = self.finish_handshake(&unidentified, timeout(limits::CONNECT, opening)).await;
        drop(unidentified);
        let Some(Ok(Some((reader, writer, channel, peer)))) = opened else { return };
        if channel == Channel::Slot {
            let socket = reader.unsplit(writer).into_std().and_then(|stream| SlotSocket::new(stream, None));
            return slot_server::serve(self, socket, peer).await;
        }
        let (reader, _) = monitored_stream::monitor(reader);
        // The connection has no timeout for silence, because the kernel reports immediately when a local
        // process ends.
        self.serve_requests(reader, writer, None, peer).await;
    }

    async fn read_hello<R: AsyncRead + Unpin>(&self, reader: &mut R) -> Result<Hello, FrameError> {
        let first: Option<(u64, RequestFrame<Request>)> =
            monitored_stream::read(reader, limits::FRAME_UNPROVEN_MAX_BYTES).await?;
        match first {
            Some((_, RequestFrame::Hello(hello))) => Ok(hello),
            Some(_) => Err(io::Error::other("it does not begin with a hello").into()),
            None => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        }
    }

    /// Accepts or refuses the caller. A member also receives this member's proof that it has the envelope
    /// key.
    async fn answer_hello<W: AsyncWrite + Unpin>(
        &self,
        writer: &mut W,
        theirs: &Hello,
        checked: ApiResult<(Caller, ConnectionSlot)>,
        proof: Option<Vec<[u8; 32]>>,
    ) -> Option<(Caller, ConnectionSlot)> {
        let (reply, admitted) = match checked {
            Ok(admitted) => (
                ResponseFrame::Welcome(Hello { channel: theirs.channel, ..self.hello.clone() }),
                Some(admitted),
            ),
            Err(failure) => (ResponseFrame::Refused(failure), None),
        };
        let encode = |reply: &ResponseFrame<&Response>| {
            frame::encode(NO_REQUEST, reply, limits::FRAME_UNPROVEN_MAX_BYTES).ok()
        };
        let mut frame = encode(&reply)?;
        if let Some(proof) = proof.filter(|_| admitted.is_some()) {
            frame.extend_from_slice(&encode(&ResponseFrame::Proof(proof))?);
        }
        let written = async {
            writer.write_all(&frame).await?;
            writer.flush().await?;
            if admitted.is_none() { writer.shutdown().await } else { Ok(()) }
        };
        written.await.ok().and(admitted)
    }

    /// Answers requests until the peer disconnects, violates the protocol or is removed, or this listener
    /// stops.
    async fn serve_requests<R, W>(
        &self,
        mut reader: R,
        writer: W,
        activity: Option<ActivityMonitor>,
        peer: Peer,
    ) where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let connection = ConnectionId(CONNECTIONS.fetch_add(1, Ordering::Relaxed));
        self.handler.opened(connection, &peer.caller, true);
        let (queue, frames) = mpsc::channel(limits::FRAME_QUEUE_MAX);
        let mut writing = Box::pin(monitored_stream::write(writer, frames));
        let (mut calls, last_call) = (JoinSet::new(), Mutex::new(()));
        let shutdown = self.shutdown.child_token();
        peer.slot.set_idle(limits::MEMBER_DEAD);
        let end = tokio::select! {
            why = self.read_requests(&mut reader, connection, &peer, &mut calls, &last_call, &queue) => End::Disconnected(why),
            ended = &mut writing => End::Disconnected(ended.map_or_else(|e| e.to_string(), |()| "closed".into())),
            why = self.wait_until_stale(&peer.caller, activity) => End::Disconnected(why.into()),
            () = self.refuse_after_removal(&peer, &last_call, &queue), if peer.subject.is_some() => {
                End::Disconnected("it was removed".into())
            }
            () = refuse_after_eviction(&peer.slot, &queue) => End::Disconnected("it was closed for a newer connection".into()),
            () = shutdown.cancelled() => End::Stopping,
        };
        drop(queue);
        match end {
            End::Stopping => {
                // The queue ends with the last call that may be answered, and the writer ends with the queue.
                let answers = async { tokio::join!(finish(&mut calls), &mut writing) };
                let _ = timeout(limits::CLOSE_GRACE, answers).await;
            }
            End::Disconnected(why) => {
                debug!(caller = ?peer.caller, %why, "a connection ended");
                drop(writing);
                drop(reader);
                tokio::select! {
                    _ = timeout(limits::OVERALL, finish(&mut calls)) => {}
                    () = shutdown.cancelled() => {}
                }
            }
        }
        calls.shutdown().await;
        self.handler.closed(connection);
    }

    /// Holds `last_call` while it answers a request with which an operator ends its own access.
    async fn read_requests<R: AsyncRead + Unpin>(
        &self,
        reader: &mut R,
        connection: ConnectionId,
        peer @ Peer { caller, origin, codec, .. }: &Peer,
        calls: &mut JoinSet<()>,
        last_call: &Mutex<()>,
        queue: &mpsc::Sender<Frame>,
    ) -> String {
        let in_flight_max = in_flight_max(caller);
        let limit = match caller {
            Caller::Unproven | Caller::Recovering(_) => limits::FRAME_UNPROVEN_MAX_BYTES,
            _ => limits::FRAME_MAX_BYTES,
        };
        loop {
            let (id, request) = match monitored_stream::read::<RequestFrame<Request>, _>(reader, limit).await
            {
                Ok(Some((id, RequestFrame::Request(request)))) => (id, request),
                Ok(Some((_, RequestFrame::Ping))) => {
                    // This waits while the peer does not read. The writer closes the connection of such a
                    // peer.
                    let _ = queue.send(encode(NO_REQUEST, ResponseFrame::Pong)).await;
                    continue;
                }
                Ok(Some((_, RequestFrame::Hello(_) | RequestFrame::Proof(_)))) => {
                    return "it sent a second hello".into();
                }
                Ok(None) => return "it closed the connection".into(),
                Err(error) => {
                    self.refusals.log_frame_error(&error, origin);
                    return error.to_string();
                }
            };
            let Some(call) = peer.slot.count_call(Duration::ZERO) else { continue };
            while calls.try_join_next().is_some() {}
            let refusal = self.refusal(peer, &request).or_else(|| {
                let message = || format!("{in_flight_max} requests are in progress on this connection");
                (calls.len() >= in_flight_max).then(|| ApiError::new(FailureKind::Busy, message()))
            });
            if let Some(failure) = refusal {
                let _ = queue.send(encode(id, ResponseFrame::Response(Response::Failed(failure)))).await;
                continue;
            }
            // The connection outlasts the removal for this request, so no other one may be in progress beside it.
            let mut alone = None;
            if ends_own_access(caller, &request) {
                finish(calls).await;
                alone = Some(last_call.lock().await);
            }
            self.handler.observe(connection, caller, &request);
            let handler = self.handler.clone();
            let (caller, codec) = (caller.clone(), *codec);
            let queue = queue.clone();
            calls.spawn(async move {
                let handled = AssertUnwindSafe(async {
                    codec.write_response(handler.handle(connection, caller.clone(), request).await)
                });
                let response = answer_with_keepalives(id, &caller, &queue, handled.catch_unwind())
                    .await
                    .unwrap_or_else(|_| after_panic(&caller));
                // This fails if the caller has disconnected.
                let _ = queue.send(encode(id, ResponseFrame::Response(response))).await;
                drop(call);
            });
            if alone.is_some() {
                finish(calls).await;
            }
        }
    }

    /// Why the handler does not get a request.
    fn refusal(&self, peer: &Peer, request: &Request) -> Option<ApiError> {
        if !may_send(&peer.caller, request) {
            let failure =
                ApiError::new(FailureKind::Forbidden, "this connection's caller may not send this request");
            self.refusals.log_forbidden_request(&peer.caller, &peer.origin);
            self.handler.record_forbidden(&peer.caller, request, &failure);
            return Some(failure);
        }
        // Until its connection is closed, an old key would have the grants of the next client with its name.
        if matches!(peer.caller, Caller::Application(_)) { self.removal(peer) } else { None }
    }

    /// The error for a peer whose certificate is not listed any more.
    fn removal(&self, peer: &Peer) -> Option<ApiError> {
        peer.subject.as_ref().filter(|subject| !self.handler.admits(subject)).map(handshake::removed)
    }

    async fn wait_for_removal(&self, peer: &Peer) -> ApiError {
        loop {
            match self.removal(peer) {
                Some(failure) => return failure,
                None => next_tick(limits::PING_EVERY).await,
            }
        }
    }

    /// Returns when the peer is not listed any more. An operator that has replaced its own key first gets the answer:
    /// it has the new certificate, and the old one cannot ask again.
    async fn refuse_after_removal(&self, peer: &Peer, last_call: &Mutex<()>, queue: &mpsc::Sender<Frame>) {
        let failure = self.wait_for_removal(peer).await;
        let _answered = last_call.lock().await;
        // Each call in progress has a sender. Its caller would take a refusal to mean that nothing was executed.
        if queue.strong_count() == 1 {
            let refusal = encode(NO_REQUEST, ResponseFrame::Refused(failure));
            let _ = timeout(limits::CLOSE_GRACE, queue.send(refusal)).await;
        }
        // Leaves time for the writer, which runs at the same time.
        sleep(limits::ACCEPT_PAUSE).await;
    }
}

/// Otherwise a thread of the runtime that has accepted the connection would still be woken for each message.
fn move_to_this_runtime(stream: &mut TcpStream) -> io::Result<()> {
    *stream = TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

/// Returns when the connection has to be closed for another one.
async fn refuse_after_eviction(slot: &ConnectionSlot, queue: &mpsc::Sender<Frame>) {
    slot.evicted().await;
    if slot.has_given_way() && queue.try_send(idle_refusal()).is_ok() {
        // Leaves time for the writer, which runs at the same time.
        sleep(limits::ACCEPT_PAUSE).await;
    }
}

/// A request may be on its way. Without this answer it would count as one that has crashed the member.
fn idle_refusal() -> Frame {
    let text = "the connection was idle, and was closed for a newer one: connect again";
    encode(NO_REQUEST, ResponseFrame::Refused(ApiError::new(FailureKind::Busy, text)))
}

async fn finish(calls: &mut JoinSet<()>) {
    while calls.join_next().await.is_some() {}
}

// An application or operator that this member does not know may have been added a moment ago. So its refusal is
// final only at the read index.

/// Like [`handshake::check_caller`], but catches up before it refuses an unknown application or operator.
async fn check_caller(
    handler: &dyn Handler,
    ours: &Hello,
    theirs: &Hello,
    subject: Option<&CertSubject>,
) -> ApiResult<Caller> {
    let claimed = handshake::check_caller(ours, theirs, subject, |_| true)?;
    let is_unknown_client = matches!(claimed, Caller::Application(_) | Caller::Operator(..))
        && subject.is_some_and(|subject| !handler.admits(subject));
    let is_certain = !is_unknown_client || handler.confirm_lists().await;
    handshake::check_caller(ours, theirs, subject, |subject| handler.admits(subject)).map_err(|refusal| {
        let refusal = subject.and_then(|subject| handler.suspension(subject)).unwrap_or(refusal);
        if is_certain { refusal } else { ApiError { kind: FailureKind::NotInSync, ..refusal } }
    })
}

// Tells callers that their requests are still in progress.

impl Server {
    async fn with_keepalives(&self, serving: impl Future<Output = ()>) {
        tokio::select! {
            () = serving => {}
            () = self.connection_table.send_keepalives(|| self.handler.is_hung()) => {}
        }
    }
}

/// Waits for an answer. Meanwhile, applications and operators receive keepalives. Members use pings for
/// that.
async fn answer_with_keepalives<T>(
    id: u64,
    caller: &Caller,
    queue: &mpsc::Sender<Frame>,
    answer: impl Future<Output = T>,
) -> T {
    let (Caller::Application(_) | Caller::Operator(..)) = caller else { return answer.await };
    tokio::pin!(answer);
    loop {
        match timeout(limits::WORKING_INTERVAL, &mut answer).await {
            Ok(answer) => return answer,
            // If the queue is full, the application already has something to read.
            Err(_) => drop(queue.try_send(encode(id, ResponseFrame::Working))),
        }
    }
}
