//! The connections of the KMIP port. A client is recognized by its certificate when it connects.

use super::port::{Acceptor, ThisMember};
use super::{CONNECTIONS, Server};
use crate::transport::connection_limits::{ConnectionSlot, Origin};
use crate::transport::pki::CertSubject;
use crate::transport::{Caller, ConnectionId, Handler, client_certificate, handshake};
use futures::FutureExt;
use keyraft_core::clock::Clock;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_kmip::{Session, Slot, ttlv};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Channel, ClientRequest, FailureKind, Request, Response, SecretBytes,
};
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tracing::{debug, error};
use zeroize::Zeroizing;

/// A connection whose request takes longer than this is closed.
const KMIP_REQUEST_MAX: Duration = Duration::from_secs(120);
/// A connection without a request for this long is closed.
const KMIP_IDLE_MAX: Duration = Duration::from_secs(3600);

/// A client's connection.
#[derive(Clone)]
struct Connection {
    id: ConnectionId,
    caller: Caller,
    subject: CertSubject,
    handler: Arc<dyn Handler>,
}

impl Connection {
    async fn execute(self, request: ClientRequest) -> ApiResult<Answer> {
        if !self.handler.admits(&self.subject) {
            return Err(handshake::removed(&self.subject));
        }
        match self.handler.handle(self.id, self.caller, Request::Client(request)).await {
            Response::Client(answer) => Ok(answer),
            Response::Failed(failure) => Err(failure),
            _ => Err(ApiError::new(FailureKind::Internal, "the handler sent an unexpected answer")),
        }
    }

    fn slot(&self) -> Slot {
        let executing = self.clone();
        let client = Arc::new(ThisMember::client(move |request| executing.clone().execute(request).boxed()));
        let (this, logging) = (self.clone(), self.clone());
        Slot::new(move |request| {
            let client = client.clone();
            async move { client.send_within(limits::OVERALL, request).await }.boxed()
        })
        .with_settings(move |patience| this.clone().settings(patience).boxed())
        .with_log(move |(partition, text)| {
            let Self { handler, caller, .. } = logging.clone();
            async move { handler.record_message(&caller, partition, &text).await }.boxed()
        })
        .with_timer(|time| sleep(time).boxed())
    }

    async fn settings(self, patience: Duration) -> Option<keyraft_kmip::Settings> {
        let until = Clock.now() + patience;
        loop {
            let settings = self.handler.kmip_settings(&self.caller).await;
            if settings.is_some() || Clock.now() >= until {
                return settings;
            }
            sleep(limits::RETRY_PAUSE).await;
        }
    }

    async fn wait_until_removed(&self) {
        while self.handler.admits(&self.subject) {
            sleep(limits::PING_EVERY).await;
        }
    }
}

impl Server {
    pub(super) async fn serve_kmip(
        self: Arc<Self>,
        acceptor: Arc<Acceptor>,
        stream: TcpStream,
        origin: Origin,
        unidentified: ConnectionSlot,
    ) {
        let opened = self.finish_handshake(&unidentified, self.open_kmip(&acceptor, stream, &origin)).await;
        drop(unidentified);
        let Some((mut stream, connection, slot)) = opened.flatten() else { return };
        self.handler.opened(connection.id, &connection.caller, false);
        let stopped = async {
            self.shutdown.child_token().cancelled().await;
            sleep(limits::CLOSE_GRACE).await;
        };
        let answering =
            AssertUnwindSafe(self.answer_kmip(&mut stream, &connection, &origin, &slot)).catch_unwind();
        tokio::select! {
            ended = answering => match ended {
                Ok(why) => debug!(caller = ?connection.caller, ?why, "a KMIP connection ended"),
                Err(_) => error!(
                    code = Event::HandlerPanicked.code(), caller = ?connection.caller,
                    "a request's handler panicked"
                ),
            },
            () = stopped => {}
        }
        self.handler.closed(connection.id);
        drop(slot);
        let _ = timeout(limits::CLOSE_GRACE, stream.shutdown()).await;
    }

    /// KMIP has no message for a refused connection, so only the log has the reason.
    async fn open_kmip(
        &self,
        acceptor: &Acceptor,
        stream: TcpStream,
        origin: &Origin,
    ) -> Option<(TlsStream<TcpStream>, Connection, ConnectionSlot)> {
        let stream = acceptor.accept(stream, origin).await?;
        let subject =
            client_certificate::kmip_subject(&*self.handler, stream.get_ref().1.peer_certificates()).await;
        let subject =
            subject.map_err(|e| self.refusals.log_closed(Event::CertificateRefused, &e, origin)).ok()?;
        let log = |event, failure| {
            self.refusals.log_refusal(&*self.handler, event, subject.as_ref(), &failure, origin)
        };
        let caller =
            handshake::check_kmip_caller(&self.hello, subject.as_ref(), |named| self.handler.admits(named));
        let suspension = || subject.as_ref().and_then(|subject| self.handler.suspension(subject));
        let caller =
            caller.map_err(|failure| log(Event::CertificateRefused, suspension().unwrap_or(failure))).ok()?;
        let counted = self.count(&caller, origin, Channel::Slot);
        let slot = counted.map_err(|failure| log(Event::ConnectionRefused, failure)).ok()?;
        let id = ConnectionId(CONNECTIONS.fetch_add(1, Ordering::Relaxed));
        Some((stream, Connection { id, caller, subject: subject?, handler: self.handler.clone() }, slot))
    }

    /// Answers one request after another, until the client disconnects, is removed or exceeds a limit, or the connection gives way.
    async fn answer_kmip(
        &self,
        stream: &mut TlsStream<TcpStream>,
        connection: &Connection,
        origin: &Origin,
        slot: &ConnectionSlot,
    ) -> io::Result<()> {
        let mut session = Session::new(connection.slot());
        // It was probably opened for a request, which is on its way.
        slot.set_idle(limits::MEMBER_DEAD);
        loop {
            let request = tokio::select! {
                request = self.read_kmip(stream, origin) => request?,
                () = connection.wait_until_removed() => return Ok(()),
                () = slot.evicted() => return Ok(()),
            };
            let Some(_call) = slot.count_call(Duration::ZERO) else { return Ok(()) };
            let response =
                SecretBytes(timeout(KMIP_REQUEST_MAX, session.answer(&request.0, Clock.unix())).await?);
            let write = async {
                stream.write_all(&response.0).await?;
                stream.flush().await
            };
            timeout(limits::WRITE_MAX, write).await??;
        }
    }

    async fn read_kmip(&self, stream: &mut TlsStream<TcpStream>, origin: &Origin) -> io::Result<SecretBytes> {
        let mut header = [0; ttlv::HEADER_BYTES];
        timeout(KMIP_IDLE_MAX, stream.read_exact(&mut header[..1])).await??;
        let rest = async {
            stream.read_exact(&mut header[1..]).await?;
            let length = ttlv::request_bytes(header).map_err(|error| {
                self.refusals.log_closed(Event::InvalidDataReceived, &error, origin);
                io::Error::other(error)
            })?;
            let mut request = Zeroizing::new(vec![0; length]);
            request[..header.len()].copy_from_slice(&header);
            stream.read_exact(&mut request[header.len()..]).await?;
            Ok::<_, io::Error>(SecretBytes(request))
        };
        timeout(limits::FRAME_TIME_MAX, rest).await?
    }
}
