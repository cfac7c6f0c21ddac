//! What the ports for other protocols than our own share: KMIP and HTTP. Their clients are applications like those of the
//! module. They have the same names, keys and limits, and each of their calls goes through the failover to the same
//! handler. They cannot check the list of members, so each port presents a certificate that they can verify.

mod acceptor; // the TLS handshake
mod certificate; // what a port presents

pub(super) use acceptor::Acceptor;
pub use certificate::PortCertificate;

use super::{Server, accept_all};
use crate::blocking::spawn_blocking;
use crate::transport::connection_limits::{ConnectionSlot, Origin};
use crate::transport::tcp_listeners::{PortSockets, bind_tcp};
use futures::future::BoxFuture;
use keyraft_client::CallError;
use keyraft_client::failover::{Attempt, AttemptResult, ClientOptions, GroupClient, Io};
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiResult, ClientRequest};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum PortKind {
    /// KMIP.
    #[display("KMIP")]
    Kmip,
    /// OpenBao's API.
    #[display("HTTP")]
    Http,
}

impl PortKind {
    /// The key of its address in a configuration file. Its other keys begin with this one.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Kmip => "member.kmip",
            Self::Http => "member.http",
        }
    }
}

/// The settings of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortConfig {
    /// Its protocol.
    pub kind: PortKind,
    /// Where it listens.
    pub listen: SocketAddr,
    /// PEM files with a certificate chain and its key, to present instead of a certificate of the KMIP CA.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The host names and IP addresses in a certificate of the KMIP CA, besides the virtual addresses.
    pub names: Vec<String>,
    /// True if it also accepts TLS 1.2.
    pub tls12: bool,
}

/// An open port.
pub struct PortListener {
    pub(in crate::transport) sockets: PortSockets,
    acceptor: Arc<Acceptor>,
}

impl PortListener {
    /// Reads the certificate or creates its keys, and opens the port.
    pub async fn open(config: &PortConfig) -> io::Result<Self> {
        let (address, config) = (config.listen, config.clone());
        let certificate = spawn_blocking(|| PortCertificate::open(config)).await??;
        let acceptor = Acceptor::new(certificate.into()).map_err(io::Error::other)?.into();
        Ok(Self { sockets: bind_tcp(address).await?.into(), acceptor })
    }

    /// What the port presents.
    pub fn certificate(&self) -> Arc<PortCertificate> {
        self.acceptor.certificate.clone()
    }

    /// Serves clients until the server stops.
    pub(super) async fn serve(self, server: Arc<Server>) {
        let Self { sockets, acceptor } = self;
        accept_all(server, sockets, move |server, stream, origin, slot| {
            server.serve_port(acceptor.clone(), stream, origin, slot)
        })
        .await;
    }
}

impl Server {
    fn serve_port(
        self: Arc<Self>,
        acceptor: Arc<Acceptor>,
        stream: TcpStream,
        origin: Origin,
        unidentified: ConnectionSlot,
    ) -> BoxFuture<'static, ()> {
        match acceptor.certificate.config().kind {
            PortKind::Kmip => Box::pin(self.serve_kmip(acceptor, stream, origin, unidentified)),
            PortKind::Http => Box::pin(self.serve_http(acceptor, stream, origin, unidentified)),
        }
    }
}

/// This member, as the failover's only server. It passes calls on to other members.
pub struct ThisMember(Box<dyn Fn(ClientRequest) -> BoxFuture<'static, ApiResult<Answer>> + Send + Sync>);

impl ThisMember {
    /// A client that repeats a request as long as that can help. `execute` makes one attempt.
    pub fn client(
        execute: impl Fn(ClientRequest) -> BoxFuture<'static, ApiResult<Answer>> + Send + Sync + 'static,
    ) -> GroupClient<Self> {
        GroupClient::new(Self(Box::new(execute)), ClientOptions::new(1, limits::OVERALL))
    }
}

impl Io for ThisMember {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        // Locate makes thousands of calls that never wait, and other tasks need this thread too.
        tokio::task::coop::consume_budget().await;
        AttemptResult::done((self.0)(attempt.request.clone()).await.map_err(CallError::from))
    }

    async fn probe(&self, _member: usize, _limit: Duration, _may_wait: bool) -> Result<bool, CallError> {
        Ok(true)
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}
