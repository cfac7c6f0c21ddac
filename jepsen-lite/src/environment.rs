//! What observers and the workers in tenants need of a run. The rest of their code is the same for simulated and real
//! members.

use keyraft_client::objects::SendRequest;
use keyraft_protocol::{Answer, ApiResult, ClientRequest, GroupStatus, typed};
use std::time::Duration;

pub trait Environment: Sync {
    /// The longest pause between two calls in tenants, milliseconds.
    const PAUSE_MAX_MS: u64;

    /// The user id that members see at their sockets.
    fn uid(&self) -> u32;
    /// Sends a request once, to the socket of a member.
    fn send(
        &self,
        member: usize,
        request: ClientRequest,
        limit: Duration,
    ) -> impl Future<Output = ApiResult<Answer>> + Send;
    fn sleep(time: Duration) -> impl Future<Output = ()> + Send;
    /// The time since some fixed moment.
    fn now() -> Duration;
}

/// The socket of one member, with a time limit for each request.
pub struct Socket<'a, E>(pub &'a E, pub usize, pub Duration);

impl<E: Environment> SendRequest for Socket<'_, E> {
    async fn send(&self, request: ClientRequest) -> ApiResult<Answer> {
        self.0.send(self.1, request, self.2).await
    }
}

impl<E: Environment> Socket<'_, E> {
    pub async fn status(self) -> ApiResult<GroupStatus> {
        let status = typed::status();
        (status.read)(self.send(status.request).await?)
    }
}
