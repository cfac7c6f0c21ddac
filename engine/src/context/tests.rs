use super::Context;
use crate::transport::{LinkError, NoContact, PeerCall, Peers};
use futures::future::BoxFuture;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{Channel, Request, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Other members that crash under every request.
struct CrashingPeers;

impl Peers for CrashingPeers {
    fn call(&self, _: MemberId, _: Channel, _: Request, _: Duration) -> PeerCall<'_> {
        Box::pin(async { Err(LinkError::Lost) })
    }
    fn call_at(
        &self,
        _: MemberId,
        _: &str,
        _: Request,
        _: Duration,
    ) -> BoxFuture<'_, Result<Response, NoContact>> {
        Box::pin(std::future::pending())
    }
    fn is_absent(&self, _: MemberId) -> bool {
        false
    }
    fn refusal_age(&self, _: MemberId) -> Option<Duration> {
        None
    }
    fn absences(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }
    fn forget(&self, _: MemberId) {}
    fn close(&self) {}
}

impl Context {
    /// The primary of a group of one, without a token, files or sockets.
    pub async fn of_single_primary() -> Arc<Self> {
        let consensus = crate::raft::tests::single_node().await;
        consensus.leadership().wait_for(|now| now.ready).await.expect("leads");
        let (state, links) = (consensus.state().clone(), Arc::new(CrashingPeers));
        let (group, epoch) =
            state.read(|state| state.group().map(|row| (row.id, row.epoch))).expect("exists");
        Arc::new(Self {
            me: MemberId(1),
            group,
            epoch,
            clock: Default::default(),
            consensus,
            state,
            links,
            timeouts: Default::default(),
            formation: None,
        })
    }
}
