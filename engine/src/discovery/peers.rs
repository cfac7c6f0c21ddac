//! How this process calls other members: at which addresses, and under which name.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use keyraft_core::domain::{FeatureLevel, Fingerprint, Generation, MemberId};
use keyraft_protocol::{Channel, ProcessRequest, Request, Response, Roster};
use keyraft_state::State;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Discovery;
use super::processes::ProcessTable;
use crate::raft::AppliedState;
use crate::transport::{Directory, LinkError, NoContact, PeerCall, Peers};

// Names this process in all of its requests to other members. A copy sends none.

/// The connections of this process to the other members.
pub struct ProcessPeers {
    pub links: Arc<dyn Peers>,
    pub discovery: Arc<Discovery>,
}

impl Peers for ProcessPeers {
    fn call(&self, to: MemberId, channel: Channel, request: Request, deadline: Duration) -> PeerCall<'_> {
        let process = self.discovery.own.read().describe();
        if process.is_copy {
            return Box::pin(async { Err(LinkError::Refused("this process is a copy of a member".into())) });
        }
        let request = match request {
            Request::Member(request) if channel != Channel::Comparison => {
                Request::Process(ProcessRequest::Call(process, request))
            }
            other => other,
        };
        self.links.call(to, channel, request, deadline)
    }

    fn call_at<'a>(
        &'a self,
        to: MemberId,
        address: &'a str,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Response, NoContact>> {
        self.links.call_at(to, address, request, deadline)
    }

    fn is_absent(&self, member: MemberId) -> bool {
        self.links.is_absent(member)
    }

    fn refusal_age(&self, member: MemberId) -> Option<Duration> {
        self.links.refusal_age(member)
    }

    fn lookup_problem(&self, member: MemberId) -> Option<String> {
        self.links.lookup_problem(member)
    }

    fn absences(&self) -> watch::Receiver<u64> {
        self.links.absences()
    }

    fn forget(&self, member: MemberId) {
        self.links.forget(member);
    }

    fn close(&self) {
        self.links.close();
    }
}

// The addresses at which members are called.

/// The addresses of the members when this one joined.
pub struct SeedAddresses(pub Roster);

impl Directory for SeedAddresses {
    fn address(&self, member: MemberId) -> Option<(String, Fingerprint)> {
        self.0.0.iter().find(|row| row.member == member).map(|row| (row.address.clone(), row.tls))
    }
}

/// The address of a member's accepted process, or else that in the member list. Clones refer to the same one.
#[derive(Clone)]
pub struct MemberDirectory {
    /// The accepted processes.
    pub processes: Arc<Mutex<ProcessTable>>,
    seeds: Arc<SeedAddresses>,
    state: Arc<OnceLock<Arc<AppliedState>>>,
}

impl MemberDirectory {
    pub(super) fn new(seeds: SeedAddresses) -> Self {
        Self { processes: Arc::default(), seeds: Arc::new(seeds), state: Arc::default() }
    }

    /// Uses the replicated member list from now on.
    pub fn follow(&self, state: Arc<AppliedState>) {
        let _ = self.state.set(state);
    }

    /// The entry in the replicated member list, or the seed address as long as there is none.
    pub fn listed(&self, member: MemberId) -> Option<(String, Fingerprint)> {
        let state = self.state.get().and_then(|state| {
            state.read(|state| state.member(member).map(|row| (row.info.address.clone(), row.info.tls)))
        });
        state.or_else(|| self.seeds.address(member))
    }
}

impl Directory for MemberDirectory {
    fn address(&self, member: MemberId) -> Option<(String, Fingerprint)> {
        let (listed, tls) = self.listed(member)?;
        Some((self.processes.lock().address(member).unwrap_or(listed), tls))
    }

    fn oldest_proof(&self, me: MemberId, member: MemberId) -> Generation {
        self.state
            .get()
            .map(|state| state.read(|state| state.oldest_proof_between(me, member)))
            .unwrap_or_default()
    }

    fn group_level(&self) -> FeatureLevel {
        self.state.get().map(|state| state.read(State::feature_level)).unwrap_or_default()
    }
}
