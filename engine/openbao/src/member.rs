//! What the translation needs of the member that has accepted a connection.

use futures::future::BoxFuture;
use keyraft_client::objects::SendRequest;
use keyraft_core::domain::{ApplicationName, LoginProof, Name, PartitionId, RingName, ValidToken};
use keyraft_protocol::{Answer, ApiResult, ClientRequest, Issuing};
use std::sync::Arc;
use std::time::Duration;

/// A member, as one connection reaches it.
pub trait Member: Send + Sync {
    /// The client that has sent this token, or none.
    ///
    /// # Errors
    /// `Forbidden` if that proves no client.
    fn authenticate<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, ApiResult<Client>>;

    /// The client that a proof names, and its new token. Either step fails with `Forbidden` if the proof is refused.
    fn log_in<'a>(&'a self, proof: LoginProof<'a>) -> BoxFuture<'a, ApiResult<(Client, Issuing<'a>)>>;

    /// What the group knows about a valid token.
    fn look_up<'a>(&'a self, token: &'a str) -> BoxFuture<'a, ApiResult<ValidToken>>;

    /// Lets a token last for this long from now, or by default for its lifetime.
    fn renew<'a>(
        &'a self,
        token: &'a str,
        increment_seconds: Option<u64>,
    ) -> BoxFuture<'a, ApiResult<ValidToken>>;

    /// Ends a token at all members.
    fn revoke<'a>(&'a self, token: &'a str) -> BoxFuture<'a, ApiResult<()>>;

    /// A number that grows whenever this member applies a change of clients, grants or partitions. None while it may lack
    /// such a change that has been answered. It is read for each request.
    fn change_marker(&self) -> Option<u64>;

    /// The same for the versions of one key ring. It counts only while there is a [`Self::change_marker`].
    fn ring_marker(&self, partition: PartitionId, ring: &RingName) -> Option<u64>;

    /// Whether it serves, from its own state.
    fn health(&self) -> Health;

    /// The public keys of a ring. None unless the ring exists and is published. Anybody may ask, so it must be cheap.
    fn jwks<'a>(&'a self, partition: &'a Name, ring: &'a str) -> BoxFuture<'a, ApiResult<Option<Jwks>>>;
}

/// A client that has proven its name.
#[derive(Clone)]
pub struct Client {
    pub name: ApplicationName,
    pub sender: Sender,
}

/// What anybody may know about a member.
#[derive(Clone, Copy, Debug)]
pub struct Health {
    /// True if it executes the uses of keys, or passes them on.
    pub serves: bool,
}

/// The public keys of a published ring.
#[derive(Clone, Debug)]
pub struct Jwks {
    /// A JWK Set (RFC 7517).
    pub json: String,
    /// For how long a verifier may keep it.
    pub max_age: Duration,
}

/// Reaches the virtual slot under a client's name.
#[derive(Clone)]
pub struct Sender(Arc<SendFunction>);

type SendFunction = dyn Fn(ClientRequest) -> BoxFuture<'static, ApiResult<Answer>> + Send + Sync;

impl Sender {
    /// `send` executes a request, and repeats it if that can help.
    pub fn new(
        send: impl Fn(ClientRequest) -> BoxFuture<'static, ApiResult<Answer>> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(send))
    }
}

impl SendRequest for Sender {
    fn send(&self, request: ClientRequest) -> impl Future<Output = ApiResult<Answer>> + Send {
        (self.0)(request)
    }
}
