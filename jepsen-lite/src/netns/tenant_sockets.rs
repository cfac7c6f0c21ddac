//! The real environment of the workers in tenants. Each has its own thread, which it blocks.

use super::member_client::MemberClient;
use crate::history::Event;
use crate::tenants::Environment;
use keyraft_protocol::{Answer, ApiResult, ClientRequest};
use std::path::PathBuf;
use std::time::Duration;

/// The members' sockets, and the receiver of events.
pub struct TenantSockets<R>(Vec<MemberClient>, R);

impl<R> TenantSockets<R> {
    pub fn new(sockets: &[PathBuf], record: R) -> Self {
        Self(sockets.iter().cloned().map(MemberClient::new).collect(), record)
    }
}

impl<R: Fn(Event)> Environment for TenantSockets<R> {
    const PAUSE_MAX_MS: u64 = 60;

    fn uid(&self) -> u32 {
        rustix::process::geteuid().as_raw()
    }

    async fn send(&mut self, member: usize, request: ClientRequest, limit: Duration) -> ApiResult<Answer> {
        self.0[member].request(&request, limit)
    }

    async fn sleep(time: Duration) {
        std::thread::sleep(time);
    }

    fn record(&self, event: Event) {
        self.1(event);
    }
}
