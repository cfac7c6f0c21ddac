//! Changes this member's cloning domains, and warns when those of the group overlap too little.

use super::Core;
use crate::admission::{Domain, DomainKey, DomainListError, DomainTable};
use crate::blocking;
use keyraft_core::domain::{DomainId, GroupId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, DomainChange, FailureKind};
use keyraft_state::{State, SyncState};
use tracing::{info, warn};

/// The domains of all members.
pub(super) fn member_domains(state: &State) -> DomainTable {
    DomainTable(state.members().map(|(id, row)| (id, row.info.domains.clone())).collect())
}

/// The domains of the members that can deliver the SMK.
pub(super) fn in_sync_domains(state: &State) -> DomainTable {
    let in_sync = state.members().filter(|(_, row)| row.sync_state == SyncState::InSync);
    DomainTable(in_sync.map(|(id, row)| (id, row.info.domains.clone())).collect())
}

/// Runs a key derivation, which is too slow for an async thread.
pub(super) async fn derive<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    blocking::spawn_blocking(work).await.map_err(|error| ApiError::new(FailureKind::Internal, error))
}

impl Core {
    /// The keys of this member's domains for a group.
    pub async fn domain_keys(&self, group: GroupId) -> Result<Vec<DomainKey>, ApiError> {
        let list = self.admission.domains.list();
        derive(move || list.iter().map(|domain| domain.key(group)).collect()).await
    }

    /// Adds or removes a domain of this member, and answers with the warnings that follow from it.
    pub(super) async fn change_domain(&self, change: DomainChange) -> Result<Answer, ApiError> {
        let store = &self.admission.domains;
        let _changing = store.changing.lock().await;
        self.wait_read_index_with_retry().await?;
        let mut list = store.list();
        let changed = match change {
            DomainChange::Add { name, secret } => {
                list.add(Domain::new(name, secret.0).map_err(|e| ApiError::new(FailureKind::BadRequest, e))?)
            }
            DomainChange::Remove(name) => list.remove(&name),
        };
        changed.map_err(|error| match error {
            DomainListError::NotFound(_) => ApiError::new(FailureKind::NotFound, error),
            _ => ApiError::new(FailureKind::Refused, error),
        })?;
        let (ids, list) = derive(move || (list.ids(), list)).await?;
        self.check_nobody_is_isolated(&ids)?;
        store.save(list, &self.local.token).await.map_err(|error| {
            ApiError::new(FailureKind::Internal, format!("the cloning domains cannot be stored: {error}"))
        })?;
        let domains: Vec<&str> = ids.iter().map(|id| id.name.as_str()).collect();
        info!(
            code = Event::DomainsChanged.code(),
            ?domains,
            "the cloning domains of this member were changed"
        );
        if !self.wait_until_announced(&ids).await {
            let text =
                "the change is stored, but the other members learn it only when a primary is reachable";
            return Ok(Answer::Findings(vec![text.into()]));
        }
        Ok(Answer::Findings(self.domain_warnings()))
    }

    /// Warnings about the overlap of the members' domains.
    pub(super) fn domain_warnings(&self) -> Vec<String> {
        self.state.read(member_domains).warnings()
    }

    /// Logs these warnings after a change of the members.
    pub(super) fn log_domain_warnings(&self) {
        for warning in self.domain_warnings() {
            warn!(code = Event::DomainsDoNotOverlap.code(), "{warning}");
        }
    }

    fn check_nobody_is_isolated(&self, own: &[DomainId]) -> Result<(), ApiError> {
        let mut table = self.state.read(member_domains);
        let before = table.isolated();
        table.0.insert(self.me, own.to_vec());
        let Some(member) = table.isolated().into_iter().find(|member| !before.contains(member)) else {
            return Ok(());
        };
        let text = format!(
            "{} would have no cloning domain in common with another member: add one with 'keyraft domain add' first",
            self.named(member)
        );
        Err(ApiError::new(FailureKind::Refused, text))
    }

    /// False if the member list does not show these domains for this member in time.
    async fn wait_until_announced(&self, own: &[DomainId]) -> bool {
        let mut applied = self.state.applied();
        let is_announced = |state: &State| state.member(self.me).is_some_and(|row| row.info.domains == own);
        let wait = async { while !self.state.read(is_announced) && applied.changed().await.is_ok() {} };
        tokio::time::timeout(limits::OVERALL / 2, wait).await.is_ok()
    }
}
