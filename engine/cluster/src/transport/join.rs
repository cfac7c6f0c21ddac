//! The connection of a joining member, which has no certificate yet and trusts only the keys in its invitation.
//!
//! The key is compared before the first byte of the protocol is sent. Otherwise a server in between would receive the
//! invitation's secret, and a proof with which to test guesses of the domain's secret. Only requests that are encrypted
//! with a join secret go to a server whose key is unknown.

use super::connection::{self, Connection, PeerMonitor};
use super::dialer::{Dialer, LOOKUP_WAIT_MAX, no_connection_in_time};
use super::pki::{self, MemberSubject};
use super::server::serve_tcp;
use super::tcp_listeners::bind_tcp;
use super::{Handler, Identity, JoinConnector, JoinTarget, LinkError, PeerNetwork, handshake, tls};
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_core::domain::{ClusterEpoch, Fingerprint, GroupId, MemberId};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, Hello, JoinAnswer, JoinRequest, Request, Response};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;

/// Connects to members over TLS, with the key in the invitation pinned.
pub struct Pinned;

impl JoinConnector for Pinned {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        key: Fingerprint,
    ) -> BoxFuture<'a, ApiResult<Box<dyn JoinTarget>>> {
        async move {
            let client = JoinClient::connect(address, key).await?;
            Ok(Box::new(client) as Box<dyn JoinTarget>)
        }
        .boxed()
    }

    fn is_running<'a>(&'a self, address: &'a str, key: Fingerprint) -> BoxFuture<'a, bool> {
        JoinClient::is_listening(address, key).boxed()
    }
}

impl PeerNetwork for Pinned {
    fn connect_unverified<'a>(&'a self, address: &'a str) -> BoxFuture<'a, ApiResult<Box<dyn JoinTarget>>> {
        async move { Ok(Box::new(JoinClient::open(address, None).await?) as Box<dyn JoinTarget>) }.boxed()
    }

    fn listen(&self, address: SocketAddr, handler: Arc<dyn Handler>) -> BoxFuture<'_, io::Error> {
        let serve = async move {
            let (listener, identity) =
                (bind_tcp(address).await?, temporary_identity().map_err(io::Error::other)?);
            serve_tcp(listener.into(), identity, Hello::anonymous(), handler, Default::default()).await;
            Ok(())
        };
        serve
            .map(|ended: io::Result<()>| {
                ended.err().unwrap_or_else(|| io::Error::other("the listener has ended"))
            })
            .boxed()
    }
}

/// TLS needs a certificate. Nobody lists the key of this one, so members and applications do not trust it.
fn temporary_identity() -> Result<Identity, pki::PkiError> {
    let (group, key) = (GroupId([0; 8]), pki::new_tls_key()?);
    let (authority, authority_key) = pki::new_authority(group)?;
    let certificate =
        pki::sign(&authority, &authority_key, &pki::signing_request(&key)?, MemberId(1), group)?;
    Ok(Identity { certificate, key, renewed: Default::default(), envelope_keys: None })
}

impl JoinTarget for JoinClient {
    fn call(&self, request: JoinRequest, deadline: Duration) -> BoxFuture<'_, ApiResult<JoinAnswer>> {
        async move {
            match self.connection.call(&Request::Join(request), Instant::now() + deadline).await? {
                Response::Join(answer) => Ok(answer),
                Response::Failed(failure) => Err(failure),
                Response::Member(_) | Response::Client(_) => {
                    Err(ApiError::new(FailureKind::Internal, "the member sent an unexpected answer"))
                }
            }
        }
        .boxed()
    }

    fn claimed_group(&self) -> Option<(GroupId, ClusterEpoch)> {
        Some((self.hello.group?, self.hello.epoch))
    }
}

/// The connection of a joining member to a member. All steps of a join use the same connection.
pub struct JoinClient {
    connection: Connection,
    member: MemberSubject,
    hello: Hello,
}

impl JoinClient {
    /// Connects to `host:port` within [`keyraft_core::limits::CONNECT`] after its lookup. Trusts only the member with
    /// this TLS key. If the error suggests another member, nothing was sent.
    pub async fn connect(address: &str, key: Fingerprint) -> ApiResult<Self> {
        Self::open(address, Some(key)).await.map_err(|error| {
            let failure = ApiError::from(error);
            ApiError::new(failure.kind, format!("{address}: {}", failure.message))
        })
    }

    /// The member that answers, according to its certificate.
    pub fn member(&self) -> MemberSubject {
        self.member
    }

    /// True if the member with this TLS key runs at the address, whatever its release is.
    pub async fn is_listening(address: &str, key: Fingerprint) -> bool {
        Dialer::of(address).connect(LOOKUP_WAIT_MAX, |stream| Self::open_tls(stream, Some(key))).await.is_ok()
    }

    async fn open_tls(
        stream: TcpStream,
        key: Option<Fingerprint>,
    ) -> Result<(tokio_rustls::client::TlsStream<TcpStream>, MemberSubject), LinkError> {
        let config = tls::anonymous().map_err(|e| LinkError::Refused(e.to_string()))?;
        let stream = TlsConnector::from(config)
            .connect(tls::server_name(), stream)
            .await
            .map_err(|e| connection::handshake_error(&e.into()))?;
        let peer = tls::peer(stream.get_ref().1.peer_certificates());
        let member = peer
            .map_err(|e| LinkError::Refused(e.to_string()))?
            .filter(|member| key.is_none_or(|key| member.tls == key))
            .ok_or_else(|| {
                LinkError::Refused("its key is not the one in the invitation: check the address".into())
            })?;
        Ok((stream, member))
    }

    async fn open(address: &str, key: Option<Fingerprint>) -> Result<Self, LinkError> {
        let dialed = Dialer::of(address).connect(LOOKUP_WAIT_MAX, |stream| Self::open_tls(stream, key)).await;
        let ((stream, member), deadline) = dialed.map_err(|failure| failure.error)?;
        let hello = Hello::anonymous();
        let opened = timeout_at(deadline, Connection::open(stream, &hello, PeerMonitor::Pings, None)).await;
        let (connection, theirs) = opened.map_err(|_| no_connection_in_time())??;
        handshake::check_anonymous(&theirs).map_err(LinkError::Refused)?;
        Ok(Self { connection, member, hello: theirs })
    }
}
