//! The cloning domains of the group's members, and the warnings about their overlap.

use super::Context;
use keyraft_core::domain::DomainTable;
use keyraft_core::events::Event;
use keyraft_state::{State, SyncState};
use tracing::warn;

pub(crate) fn member_domains(state: &State) -> DomainTable {
    DomainTable(state.members().map(|(id, row)| (id, row.info.domains.clone())).collect())
}

/// The domains of the members that can deliver the SMK.
pub(crate) fn in_sync_domains(state: &State) -> DomainTable {
    let in_sync = state.members().filter(|(_, row)| row.sync_state == SyncState::InSync);
    DomainTable(in_sync.map(|(id, row)| (id, row.info.domains.clone())).collect())
}

impl Context {
    /// Warnings about the overlap of the members' domains.
    pub fn domain_warnings(&self) -> Vec<String> {
        self.state.read(member_domains).warnings()
    }

    /// Logs these warnings after a change of the members.
    pub fn log_domain_warnings(&self) {
        for warning in self.domain_warnings() {
            warn!(code = Event::DomainsDoNotOverlap.code(), "{warning}");
        }
    }
}
