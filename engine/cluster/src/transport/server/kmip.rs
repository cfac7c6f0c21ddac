//! The KMIP port. Its clients are applications like those of the module: they have the same certificates and share
//! their limits, and each of their calls goes through the failover to the same handler.

mod acceptor; // the TLS handshake
mod certificate; // what the port presents

pub use certificate::KmipCertificate;

use super::{CONNECTIONS, Server, accept_all};
use crate::blocking::spawn_blocking;
use crate::transport::connection_limits::{ConnectionSlot, Origin};
use crate::transport::pki::CertSubject;
use crate::transport::{Caller, ConnectionId, Handler, client_certificate, handshake};
use acceptor::Acceptor;
use futures::FutureExt;
use keyraft_client::failover::{Attempt, AttemptResult, ClientOptions, GroupClient, Io};
use keyraft_client::{CallError, tcp};
use keyraft_core::clock::Clock;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_kmip::{Session, Slot, ttlv};
use keyraft_protocol::{ApiError, Channel, FailureKind, Request, Response};
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tracing::{debug, error};
use zeroize::Zeroizing;

/// A connection whose request takes longer than this is closed.
const KMIP_REQUEST_MAX: Duration = Duration::from_secs(120);
/// A connection without a request for this long is closed.
const KMIP_IDLE_MAX: Duration = Duration::from_secs(3600);

/// The settings of the KMIP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KmipConfig {
    /// Where it listens.
    pub listen: SocketAddr,
    /// PEM files with a certificate chain and its key, to present instead of a certificate of the KMIP CA.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The host names and IP addresses in a certificate of the KMIP CA, besides the virtual addresses.
    pub names: Vec<String>,
    /// True if it also accepts TLS 1.2.
    pub tls12: bool,
}

/// An open KMIP port.
pub struct KmipListener {
    listener: TcpListener,
    acceptor: Arc<Acceptor>,
}

impl KmipListener {
    /// Reads the certificate or creates its keys, and opens the port.
    pub async fn open(config: &KmipConfig) -> io::Result<Self> {
        let (address, config) = (config.listen, config.clone());
        let certificate = spawn_blocking(|| KmipCertificate::open(config)).await??;
        let acceptor = Acceptor::new(certificate.into()).map_err(io::Error::other)?.into();
        Ok(Self { listener: crate::transport::bind_tcp(address).await?, acceptor })
    }

    /// What the port presents.
    pub fn certificate(&self) -> Arc<KmipCertificate> {
        self.acceptor.certificate.clone()
    }
}

/// Serves KMIP clients until the server stops.
pub(super) async fn serve(server: Arc<Server>, port: Option<KmipListener>) {
    let Some(KmipListener { listener, acceptor }) = port else { return };
    accept_all(server, listener, move |server, stream, origin, slot| {
        server.serve_kmip(acceptor.clone(), stream, origin, slot).boxed()
    })
    .await;
}

/// A client's connection, as the failover's only server. The handler passes calls on to other members.
#[derive(Clone)]
struct Connection {
    id: ConnectionId,
    caller: Caller,
    subject: CertSubject,
    handler: Arc<dyn Handler>,
}

impl Io for Connection {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        // Locate makes thousands of calls that never wait, and other tasks need this thread too.
        tokio::task::coop::consume_budget().await;
        let response = if self.handler.admits(&self.subject) {
            self.handler.handle(self.id, self.caller.clone(), Request::Client(attempt.request.clone())).await
        } else {
            Response::Failed(handshake::removed(&self.subject))
        };
        AttemptResult::done(match response {
            Response::Client(answer) => Ok(answer),
            Response::Failed(failure) => Err(failure.into()),
            _ => Err(ApiError::new(FailureKind::Internal, "the handler sent an unexpected answer").into()),
        })
    }

    async fn probe(&self, _member: usize, _limit: Duration, _may_wait: bool) -> Result<bool, CallError> {
        Ok(true)
    }

    async fn sleep(&self, time: Duration) {
        sleep(time).await;
    }
}

impl Connection {
    fn slot(&self) -> Slot {
        let client = Arc::new(GroupClient::new(self.clone(), ClientOptions::new(1, limits::OVERALL)));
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
    async fn serve_kmip(
        self: Arc<Self>,
        acceptor: Arc<Acceptor>,
        stream: TcpStream,
        origin: Origin,
        unidentified: ConnectionSlot,
    ) {
        let shutdown = self.shutdown.child_token();
        let opened = tokio::select! {
            opened = self.open_kmip(&acceptor, stream, &origin) => opened,
            () = unidentified.evicted() => return,
            () = shutdown.cancelled() => return,
        };
        drop(unidentified);
        let Some((mut stream, connection, slot)) = opened else { return };
        self.handler.opened(connection.id, &connection.caller, false);
        let stopped = async {
            shutdown.cancelled().await;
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
        tcp::prepare(&stream).map_err(|error| debug!(%error, "a KMIP connection failed")).ok()?;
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
            let response = timeout(KMIP_REQUEST_MAX, session.answer(&request, Clock.unix())).await?;
            let write = async {
                stream.write_all(&response).await?;
                stream.flush().await
            };
            timeout(limits::WRITE_MAX, write).await??;
        }
    }

    async fn read_kmip(
        &self,
        stream: &mut TlsStream<TcpStream>,
        origin: &Origin,
    ) -> io::Result<Zeroizing<Vec<u8>>> {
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
            Ok::<_, io::Error>(request)
        };
        timeout(limits::FRAME_TIME_MAX, rest).await?
    }
}
