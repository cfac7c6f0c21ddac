use super::Context;
use crate::raft::model_disk::ModelDisk;
use crate::raft::{Consensus, ConsensusError, LinkFailure, RaftTransport, Timings, samples};
use crate::transport::{LinkError, NoContact, PeerCall, Peers};
use futures::future::BoxFuture;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{Channel, RaftCall, Request, Response};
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

impl RaftTransport for CrashingPeers {
    fn call(
        &self,
        _: MemberId,
        _: Channel,
        _: RaftCall,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, LinkFailure>> {
        Box::pin(async { Err(LinkFailure::Deadline) })
    }
}

/// A leader sends an entry to its followers while it writes it.
#[test]
fn proposal_may_have_happened_if_raft_stopped_meanwhile() {
    let failed = ConsensusError::StoppedMeanwhile("the disk fails".into());
    assert!(super::consensus_failure(&failed).may_have_happened());
}

impl Context {
    /// The primary of a group of one, without a token, files or sockets.
    pub async fn of_single_primary() -> Arc<Self> {
        let disk = ModelDisk::default();
        let log = disk.log().expect("is blank");
        // Slower than the real timings, because several tests run at the same time.
        let timings = Timings {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_secs(1),
            election_max: Duration::from_secs(2),
        };
        let consensus = Consensus::start(MemberId(1), log, disk.store(), Arc::new(CrashingPeers), timings)
            .await
            .expect("starts");
        consensus.bootstrap(samples::bootstrap()).await.expect("bootstraps");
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
            frees_space_until: Default::default(),
        })
    }
}
