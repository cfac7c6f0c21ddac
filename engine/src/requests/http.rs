//! What the HTTP port needs of its member. The program speaks the protocol, and finds each request's client by its
//! access token. From there on, a call takes the way of any application's call.

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, ready};
use keyraft_core::domain::{Name, PartitionId, RingName};
use keyraft_protocol::frames::blocking::Pipe;
use keyraft_protocol::{Answer, ApiError, ApiResult, ClientRequest, FailureKind, InDoubt, Request};

use super::Service;
use crate::transport::{Caller, HttpConnection, ServeHttp, ThisMember};

/// The `process` of all calls. Many clients connect anew for each request, and nothing shows which connections belong
/// together.
const HTTP_PROCESS: u64 = 1;

/// The protocol of the HTTP port.
pub trait HttpServer: Send + Sync {
    /// See [`ServeHttp`].
    fn serve(&self, service: &Service, connection: Arc<HttpConnection>, pipe: &mut dyn Pipe);
}

impl Service {
    pub(crate) fn serve_http_with(&self, server: Arc<dyn HttpServer>) -> ServeHttp {
        let service = self.clone();
        Arc::new(move |connection: Arc<HttpConnection>, pipe: &mut dyn Pipe| {
            server.serve(&service, connection, pipe)
        })
    }

    /// Executes the calls of a client whose token was accepted, and repeats them if that can help. It blocks for the use of
    /// a key, so only the connection's thread may call it.
    pub fn sender_for(
        &self,
        caller: Caller,
        connection: Arc<HttpConnection>,
    ) -> impl Fn(ClientRequest) -> BoxFuture<'static, ApiResult<Answer>> + Send + Sync + use<> {
        let (service, executing) = (self.clone(), (self.clone(), caller.clone()));
        let failover = Arc::new(ThisMember::client(move |request| {
            let (service, caller) = executing.clone();
            async move { service.execute_for_token(&caller, request).await }.boxed()
        }));
        move |mut request| {
            if let ClientRequest::Slot(call) = &mut request {
                call.process = HTTP_PROCESS;
            }
            if let Some(result) =
                connection.call_token(|| service.execute_inline(&caller, None, &mut request))
            {
                return ready(result).boxed();
            }
            let (failover, quorum) = (failover.clone(), service.0.quorum.clone());
            Box::pin(async move {
                let is_change = request.in_doubt() != InDoubt::Nothing;
                let answer = failover.send_within(keyraft_core::limits::OVERALL, request);
                // Its client holds a thread for each request, and can repeat it through a load balancer.
                if is_change { quorum.fail_after_lost_quorum(answer).await } else { answer.await }
            })
        }
    }

    /// The login was recorded when the token was issued, so a connection adds no record.
    async fn execute_for_token(&self, caller: &Caller, request: ClientRequest) -> ApiResult<Answer> {
        let mut request = Request::Client(request);
        self.0.quotas.limit_call_rate(caller, &mut request).await?;
        let Request::Client(mut request) = request else {
            return Err(ApiError::new(FailureKind::Internal, "the quota has changed the kind of a request"));
        };
        let client = self.admit(caller, &mut request)?;
        self.0.execute_and_record(client, request).boxed().await
    }

    /// A number that grows with clients, grants and partitions, but not with objects or access tokens. None if another
    /// member may have answered such a change that this one has not applied.
    pub fn change_marker(&self) -> Option<u64> {
        self.0.serving.check_may_answer().ok()?;
        Some(self.0.cx.state.read(|state| state.access().changed().0))
    }

    /// The same for the versions of one key ring.
    pub fn ring_marker(&self, partition: PartitionId, ring: &RingName) -> Option<u64> {
        self.0.objects.lookup.read_rings(|rings| rings.marker(partition, ring))
    }

    /// The JWKS of a key ring that is published, which needs no login and no quorum.
    pub fn published_jwks(&self, partition: &Name, ring: &str) -> ApiResult<Option<String>> {
        self.0.objects.published_jwks(partition, ring)
    }

    /// True if it executes the uses of keys, or passes them on as a standby member.
    pub fn serves(&self) -> bool {
        self.0.diagnostics.refusal_reason().is_none()
    }
}
