//! The simulated environment of the workers in tenants.

use super::network::Network;
use super::simulation::send_operator_request;
use crate::history::Event;
use crate::tenants::Environment;
use keyraft_protocol::{Answer, ApiResult, ClientRequest};
use std::time::Duration;

/// The members' sockets, and the receiver of events.
pub struct TenantSockets<R>(pub Network, pub R);

impl<R: Fn(Event)> Environment for TenantSockets<R> {
    const PAUSE_MAX_MS: u64 = 500;

    fn uid(&self) -> u32 {
        0
    }

    async fn send(&mut self, member: usize, request: ClientRequest, limit: Duration) -> ApiResult<Answer> {
        send_operator_request(self.0.clone(), member, request, limit).await
    }

    async fn sleep(time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn record(&self, event: Event) {
        self.1(event);
    }
}
