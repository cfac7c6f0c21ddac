//! The addresses at which members are called.

use super::processes::ProcessTable;
use crate::raft::AppliedState;
use crate::transport::Directory;
use keyraft_core::domain::{FeatureLevel, Fingerprint, Generation, MemberId};
use keyraft_protocol::Roster;
use keyraft_state::State;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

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
