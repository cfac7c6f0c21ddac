//! The HTTP port of a simulated member: the product's translation, with sessions that last as long as the process. Sockets,
//! TLS and hyper's parser are left out. A request names its client in place of a token, because lives check tokens apart.

use crate::life::HttpPort;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use keyraft_core::domain::{LoginProof, Name, PartitionId, RingName, ValidToken};
use keyraft_core::limits::JWKS_CACHE_LIFE;
use keyraft_engine::member::Service;
use keyraft_engine::transport::{Caller, ConnectionId, Handler, ThisMember};
use keyraft_openbao::{Client, Connection, Health, Issuing, Jwks, Member, Sender, Sessions};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, Request, Response};
use std::sync::Arc;
use std::time::Duration;

/// For how long a call is repeated. Waiting costs a simulation as much as working.
const CALL_LIMIT: Duration = Duration::from_secs(3);
/// The network numbers its connections from 1.
const CONNECTION: ConnectionId = ConnectionId(0);

struct SimulatedMember(Service);

/// A new connection to the port.
pub(super) fn connect(service: Service, sessions: Arc<Sessions>) -> HttpPort {
    let tokens = service.access_tokens().clone();
    HttpPort { tokens, connection: Connection::new(Arc::new(SimulatedMember(service)), sessions).into() }
}

fn no_tokens<'a, T: Send + 'a>() -> BoxFuture<'a, ApiResult<T>> {
    ready(Err(ApiError::new(FailureKind::Forbidden, "a simulated port takes the name of a client"))).boxed()
}

impl Member for SimulatedMember {
    fn authenticate<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, ApiResult<Client>> {
        let Some(name) = token.and_then(|token| token.parse::<Name>().ok()) else { return no_tokens() };
        let (service, caller) = (self.0.clone(), Caller::Application(name.clone()));
        let failover = Arc::new(ThisMember::client(move |request| {
            let answer = |response| match response {
                Response::Client(answer) => Ok(answer),
                Response::Failed(failure) => Err(failure),
                Response::Member(_) | Response::Join(_) => Err(ApiError::unexpected_answer()),
            };
            match service.try_handle_inline(CONNECTION, &caller, Request::Client(request)) {
                Ok(response) => ready(answer(response)).boxed(),
                Err(request) => service.handle(CONNECTION, caller.clone(), *request).map(answer).boxed(),
            }
        }));
        let sender = Sender::new(move |request| {
            let failover = failover.clone();
            async move { failover.send_within(CALL_LIMIT, request).await }.boxed()
        });
        ready(Ok(Client { name, sender })).boxed()
    }

    fn log_in<'a>(&'a self, _: LoginProof<'a>) -> BoxFuture<'a, ApiResult<(Client, Issuing<'a>)>> {
        no_tokens()
    }

    fn look_up<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ApiResult<ValidToken>> {
        no_tokens()
    }

    fn renew<'a>(&'a self, _: &'a str, _: Option<u64>) -> BoxFuture<'a, ApiResult<ValidToken>> {
        no_tokens()
    }

    fn revoke<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ApiResult<()>> {
        no_tokens()
    }

    fn change_marker(&self) -> Option<u64> {
        self.0.change_marker()
    }

    fn ring_marker(&self, partition: PartitionId, ring: &RingName) -> Option<u64> {
        self.0.ring_marker(partition, ring)
    }

    fn health(&self) -> Health {
        Health { serves: self.0.serves() }
    }

    fn jwks<'a>(&'a self, partition: &'a Name, ring: &'a str) -> BoxFuture<'a, ApiResult<Option<Jwks>>> {
        let published = self.0.published_jwks(partition, ring);
        ready(published.map(|json| json.map(|json| Jwks { json, max_age: JWKS_CACHE_LIFE }))).boxed()
    }
}
