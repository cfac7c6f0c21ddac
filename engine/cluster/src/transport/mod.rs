//! Connections between processes: mutual TLS 1.3 between members, TLS with a pinned key for joining members, which have
//! no certificate yet, and a Unix socket with peer credentials for local clients. Many requests can be in progress on a
//! connection, each with its own deadline, and are answered in any order. The error of a call says whether it may have
//! been carried out.
//!
//! Invariants: only a member in the member list, with the TLS key listed there and a token that has decrypted the
//! envelope key, may send requests of members. A caller without a certificate may only join. The length of a frame is
//! checked before memory is allocated. Invalid data closes the connection of its sender and affects nobody else. A
//! dropped call leaves nothing behind.
//!
//! # TLS
//!
//! rustls is memory safe, and has secure defaults. Its provider aws-lc-rs takes longer to build than ring, but is fast,
//! has a FIPS build, and supports the hybrid key exchange X25519MLKEM768, which every connection prefers. Members send
//! each other wrapped keys and PINs, and traffic that is recorded today must stay unreadable once quantum computers
//! exist. The handshake grows by 2.3 KB, which does not matter for connections that last for days. Only the KMIP and HTTP ports
//! can also accept TLS 1.2.
//!
//! - A member's certificate contains the group and the member id in a URI. Its key must be listed, so no revocation list
//!   is needed.
//! - A member that was away may not know one that joined meanwhile. It asks the members that it does know.
//! - The TLS key is stored unencrypted on the disk. So both sides also prove that they have the envelope key, which only
//!   the token can decrypt. The proof is a MAC over key material that is exported from the TLS session.
//! - Sessions are never resumed, so every connection is authenticated.
//!
//! # Frames
//!
//! A frame consists of a length (u32, big-endian), followed by a request id and a body in bincode. The limit is 4 MiB for
//! members, and 64 KiB for unauthenticated callers.
//!
//! A member opens up to four connections to each other member: for heartbeats and votes, for entries and snapshots, for
//! relayed uses of keys, and for all other calls. Recovering a token and comparing histories use connections of their
//! own. With at most 32 members, their number is not a problem.
//!
//! gRPC would save some hundred lines of framing. But it would add a code generator, about forty crates and a second set
//! of types. An unauthenticated caller could reach all of HTTP/2's flow control and resets, which have had
//! vulnerabilities, and the priorities of its streams are only a recommendation. Applications in other languages load
//! the PKCS#11 module, so they need no client for this protocol.

pub mod client_certificate; // the certificates of KMIP clients
mod connection; // the requesting side of a connection
mod connection_limits; // limits the connections of each kind of caller
mod dialer; // looks names up, and tries their addresses
mod handshake; // checks the hello messages (pure)
mod join; // the connection of a joining member
mod keepalive; // tells applications that a long call is still in progress
mod listener; // accepts connections
mod monitored_stream; // reads and writes frames
mod other_epoch; // calls the members from before a restore
mod peer_auth; // checks that a called server is the member
mod peer_links; // connections to other members
pub mod pki; // certificates
mod random; // random bytes
mod refusals; // logs refused callers
mod reply; // encodes answers
mod server; // the answering side
mod slot_socket; // the blocking socket of an application
mod tcp_listeners; // listens at virtual addresses too
#[cfg(test)]
mod tests;
mod tls; // TLS configurations
mod token_proof; // binds a connection to the member's token (pure)
mod unix; // the Unix socket, and who may use it

pub use connection_limits::{CallInProgress, ConnectionSlot, Origin, check_open_files};
pub use join::{JoinClient, Pinned};
pub use keyraft_client::tls::Renewed;
pub use keyraft_policy::Caller;
pub use listener::{Listener, serve_port};
pub use other_epoch::call_former_member;
pub use peer_links::Links;
pub use random::random_bytes;
pub use server::http::{HttpConnection, ServeHttp};
pub use server::port::{PortCertificate, PortConfig, PortKind, PortListener, ThisMember};
pub use server::{serve_tcp, serve_unix};
pub use tcp_listeners::{TcpListeners, VirtualListeners, bind_tcp, is_address_missing};
pub use tls::{BackupSigner, own_certificate};
pub use unix::{SOCKET_PATH_MAX_BYTES, bind_unix, check_socket_path, find_inaccessible_directory};

use crate::envelope::EnvelopeKeys;
use futures::future::BoxFuture;
use keyraft_core::domain::{
    ClientCertificate, ClusterEpoch, FeatureLevel, Fingerprint, Generation, GroupId, MemberId, PartitionId,
};
use keyraft_protocol::{
    ApiError, ApiResult, Channel, FailureKind, JoinAnswer, JoinRequest, Request, Response, RetryAdvice,
};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use zeroize::Zeroizing;

/// True if both ends of such a connection run on Raft's thread. Requests for leases share the channel of heartbeats.
fn carries_raft(channel: Channel) -> bool {
    matches!(channel, Channel::Bulk | Channel::Heartbeat)
}

/// A member's TLS identity. The key is wiped on drop and never printed.
#[derive(Clone)]
pub struct Identity {
    /// The certificate from the member's admission, DER.
    pub certificate: Vec<u8>,
    /// Its latest certificate.
    pub renewed: Renewed,
    /// The member's TLS key, PKCS#8 DER.
    pub key: Zeroizing<Vec<u8>>,
    /// The envelope keys that the member's token has decrypted. None while its token is new: then other
    /// members only accept its request for readmission.
    pub envelope_keys: Option<Arc<EnvelopeKeys>>,
}

impl Identity {
    /// Checks whether certificate and key belong together. Called before they are used.
    pub fn check(&self) -> Result<pki::MemberSubject, pki::PkiError> {
        tls::server(self)?;
        tls::mutual(self)?;
        pki::member_subject(&self.certificate)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity(..)")
    }
}

/// An accepted connection, unique in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Answers requests. Calls run in parallel, including those of one connection.
pub trait Handler: Send + Sync + 'static {
    /// Answers a request. The future runs to completion even if the caller disconnects (for at most
    /// [`keyraft_core::limits::OVERALL`]). It is dropped when the listener stops.
    fn handle(
        &self,
        connection: ConnectionId,
        caller: Caller,
        request: Request,
    ) -> BoxFuture<'static, Response>;

    /// Answers a request on the calling thread if this does not require waiting for others. Otherwise returns
    /// the request. May block for as long as a call to the token.
    fn try_handle_inline(
        &self,
        _: ConnectionId,
        _: &Caller,
        request: Request,
    ) -> Result<Response, Box<Request>> {
        Err(Box::new(request))
    }

    /// True while calls of [`Handler::try_handle_inline`] may hang. Their callers receive an error instead.
    fn is_hung(&self) -> bool {
        false
    }

    /// A request was refused without a call of [`Handler::handle`], because its caller may not send it.
    fn record_forbidden(&self, _caller: &Caller, _request: &Request, _failure: &ApiError) {}

    /// A caller was accepted. `is_command` is false for the connections of the module, the library, KMIP and HTTP.
    fn opened(&self, _connection: ConnectionId, _caller: &Caller, _is_command: bool) {}

    /// An accepted caller is at the HTTP port.
    fn uses_http(&self, _connection: ConnectionId) {}

    /// A request has arrived.
    fn observe(&self, _connection: ConnectionId, _caller: &Caller, _request: &Request) {}

    /// The thread of a connection has sent an answer, and has time until the next request arrives.
    fn prepare_next_use(&self) {}

    /// The connection is closed, and none of its requests is in progress.
    fn closed(&self, _connection: ConnectionId) {}

    /// True if the member or the application is listed with this TLS key. Checked when a connection is
    /// opened, and again every [`keyraft_core::limits::PING_EVERY`], so that a removed member or application
    /// loses its connections.
    fn admits(&self, subject: &pki::CertSubject) -> bool;

    /// Why [`Handler::admits`] refuses a subject that the group still lists. None for any other.
    fn suspension(&self, _subject: &pki::CertSubject) -> Option<ApiError> {
        None
    }

    /// A caller at this address was refused as a member of a later epoch of this group. Anybody can claim that.
    fn note_later_epoch(&self, _origin: String) {}

    /// The client that has or had the key of a certificate at the KMIP port. [`Handler::admits`] decides about it.
    fn recognize_client(
        &self,
        _presented: ClientCertificate,
    ) -> BoxFuture<'_, Option<pki::ApplicationSubject>> {
        Box::pin(async { None })
    }

    /// Waits briefly until this member knows all applications and operators. False if no primary confirms that.
    fn confirm_lists(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    /// The settings of a KMIP client at the read index. None if no primary confirms them.
    fn kmip_settings<'a>(&'a self, _caller: &'a Caller) -> BoxFuture<'a, Option<keyraft_kmip::Settings>> {
        Box::pin(async { None })
    }

    /// Writes a KMIP client's message to the audit log.
    fn record_message<'a>(&'a self, _: &Caller, _: PartitionId, _: &'a str) -> BoxFuture<'a, ApiResult<()>> {
        Box::pin(async { Err(ApiError::new(FailureKind::Unsupported, "this server has no audit log")) })
    }

    /// The number of connections that this caller may have as an application, if it has a quota.
    fn connection_quota(&self, _caller: &Caller) -> Option<usize> {
        None
    }

    /// True while an invitation is open, so that callers without a certificate are expected.
    fn expects_joiners(&self) -> bool {
        true
    }

    /// The oldest generation with which a member may prove its token.
    fn oldest_proof(&self, _member: MemberId) -> Generation {
        Generation::default()
    }

    /// The group's feature level. Members that are too old for it are refused.
    fn group_level(&self) -> FeatureLevel {
        FeatureLevel::default()
    }

    /// When a member was removed, for messages, such as "12 min ago". None if it was not.
    fn removed(&self, _member: MemberId) -> Option<String> {
        None
    }
}

/// The addresses of the members.
pub trait Directory: Send + Sync + 'static {
    /// The `host:port` of a member and the fingerprint of its TLS key. None if it is not in the member list.
    fn address(&self, member: MemberId) -> Option<(String, Fingerprint)>;

    /// The oldest generation with which a member may prove its token to this one.
    fn oldest_proof(&self, _me: MemberId, _member: MemberId) -> Generation {
        Generation::default()
    }

    /// The group's feature level. Members that are too old for it are not called.
    fn group_level(&self) -> FeatureLevel {
        FeatureLevel::default()
    }
}

/// A request to a member that waits for its answer.
pub type PeerCall<'a> = BoxFuture<'a, Result<Response, LinkError>>;

/// Connections to the other members: [`Links`], or the network of a simulation.
pub trait Peers: Send + Sync + 'static {
    /// Sends a request to a member, and waits at most `deadline` for its answer. The future may be dropped at
    /// any time. The request may have been sent by then.
    fn call(&self, to: MemberId, channel: Channel, request: Request, deadline: Duration) -> PeerCall<'_>;

    /// Sends a request to a member at this address, over a connection of its own. The other connections, and what
    /// is known about the member, stay as they are.
    fn call_at<'a>(
        &'a self,
        to: MemberId,
        address: &'a str,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Response, NoContact>>;

    /// True if a member's process does not run: its machine refused the last connection attempt, and no other
    /// connection is open. False for a member that hangs or is unreachable.
    fn is_absent(&self, member: MemberId) -> bool;

    /// How long ago a member has shown its TLS key and then refused this one. None if it has accepted a connection since.
    fn refusal_age(&self, member: MemberId) -> Option<Duration>;

    /// Why a member's name cannot be looked up, if there is no connection to it.
    fn lookup_problem(&self, _member: MemberId) -> Option<String> {
        None
    }

    /// See [`Links::wait_for_lookup`].
    fn wait_for_lookup(&self, _member: MemberId) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Changes whenever a member becomes absent.
    fn absences(&self) -> watch::Receiver<u64>;

    /// Closes the connections to a member, and forgets its state: it was removed, or its address or key has
    /// changed.
    fn forget(&self, member: MemberId);

    /// Closes all connections. All further calls fail.
    fn close(&self);
}

/// Connections of a joining member: [`Pinned`], or the network of a simulation.
pub trait JoinConnector: Send + Sync {
    /// Connects to `host:port`. Trusts only the member with this TLS key. If the
    /// error suggests another member, nothing was sent.
    fn connect<'a>(
        &'a self,
        address: &'a str,
        key: Fingerprint,
    ) -> BoxFuture<'a, ApiResult<Box<dyn JoinTarget>>>;

    /// True if the member with this TLS key runs at the address, even with a release that cannot be talked to.
    fn is_running<'a>(&'a self, address: &'a str, key: Fingerprint) -> BoxFuture<'a, bool> {
        let connecting = self.connect(address, key);
        Box::pin(async move { connecting.await.is_ok() })
    }
}

/// The network of a machine that looks for its peers: [`Pinned`], or that of a simulation.
pub trait PeerNetwork: JoinConnector {
    /// Connects to whatever answers at `host:port`.
    fn connect_unverified<'a>(&'a self, address: &'a str) -> BoxFuture<'a, ApiResult<Box<dyn JoinTarget>>>;

    /// Serves callers without a certificate until the future is dropped. Resolves only if it cannot.
    fn listen(
        &self,
        address: std::net::SocketAddr,
        handler: Arc<dyn Handler>,
    ) -> BoxFuture<'_, std::io::Error>;
}

/// The connection of a joining member to a member. All steps of a join use the same one.
pub trait JoinTarget: Send + Sync {
    /// Sends a request, and waits at most `deadline` for the answer.
    fn call(&self, request: JoinRequest, deadline: Duration) -> BoxFuture<'_, ApiResult<JoinAnswer>>;

    /// The group and the epoch that its hello names, without proof. Empty peers and simulated members have none.
    fn claimed_group(&self) -> Option<(GroupId, ClusterEpoch)> {
        None
    }
}

/// Why a member has not answered at an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoContact {
    /// It is not there: nothing listens, or something else does.
    #[error("{0}")]
    Absent(String),
    /// It may be there.
    #[error("{0}")]
    Silent(String),
}

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// There is no connection, for this reason. The request was not sent.
    #[error("not reachable: {0}")]
    Unreachable(String),
    /// The connection was lost before the answer arrived: the request may have been executed.
    #[error("the connection was lost before the answer")]
    Lost,
    /// The call timed out: the request may have been executed, or may still be.
    #[error("no answer before the deadline")]
    Deadline,
    /// One side refuses the other, or the request is over a limit. It was not executed.
    #[error("refused: {0}")]
    Refused(String),
}

impl LinkError {
    /// Whether a retry can help. A new error has to be classified here.
    pub fn retry_advice(&self) -> RetryAdvice {
        match self {
            Self::Unreachable(_) | Self::Lost => RetryAdvice::RetryElsewhere,
            Self::Deadline => RetryAdvice::RetrySame,
            Self::Refused(_) => RetryAdvice::Fail,
        }
    }

    /// True if the request may have been executed. A change must be repeated with the same request id.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Self::Lost | Self::Deadline)
    }
}

impl From<LinkError> for ApiError {
    fn from(error: LinkError) -> Self {
        let kind = match &error {
            // Nothing was sent, so another member may execute the request.
            LinkError::Unreachable(_) => FailureKind::NotPrimary { primary: None },
            LinkError::Lost | LinkError::Deadline => FailureKind::Deadline,
            LinkError::Refused(_) => FailureKind::Forbidden,
        };
        Self::new(kind, error)
    }
}
