//! Changes this member's cloning domains, and says what that means for the other members.

use super::Admission;
use crate::blocking;
use crate::context::{internal, member_domains};
use keyraft_core::domain::{DomainId, GroupId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::admission::{Domain, DomainKey, DomainListError};
use keyraft_protocol::{Answer, ApiError, ApiResult, DomainChange, FailureKind};
use keyraft_state::State;
use tracing::info;

/// Runs a key derivation, which is too slow for an async thread.
pub(super) async fn derive<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> ApiResult<T> {
    blocking::spawn_blocking(work).await.map_err(internal)
}

impl Admission {
    /// The keys of this member's domains for a group.
    pub async fn domain_keys(&self, group: GroupId) -> ApiResult<Vec<DomainKey>> {
        let list = self.domains.list();
        derive(move || list.iter().map(|domain| domain.key(group)).collect()).await
    }

    /// Adds or removes a domain of this member, and answers with the warnings that follow from it.
    pub async fn change_domain(&self, change: DomainChange) -> ApiResult<Answer> {
        let store = &self.domains;
        let _changing = store.changing.lock().await;
        self.quorum.wait_read_index_with_retry().await?;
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
        store
            .save(list, &self.token)
            .await
            .map_err(|error| internal(format!("the cloning domains cannot be stored: {error}")))?;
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
        Ok(Answer::Findings(self.cx.domain_warnings()))
    }

    pub(super) fn check_nobody_is_isolated(&self, own: &[DomainId]) -> ApiResult<()> {
        let mut table = self.cx.state.read(member_domains);
        let before = table.isolated();
        table.0.insert(self.cx.me, own.to_vec());
        let Some(member) = table.isolated().into_iter().find(|member| !before.contains(member)) else {
            return Ok(());
        };
        let text = format!(
            "{} would have no cloning domain in common with another member: add one with 'keyraft domain add' first",
            self.cx.named(member)
        );
        Err(ApiError::new(FailureKind::Refused, text))
    }

    /// False if the member list does not show these domains for this member in time.
    pub(super) async fn wait_until_announced(&self, own: &[DomainId]) -> bool {
        let mut applied = self.cx.state.applied();
        let is_announced =
            |state: &State| state.member(self.cx.me).is_some_and(|row| row.info.domains == own);
        let wait = async { while !self.cx.state.read(is_announced) && applied.changed().await.is_ok() {} };
        tokio::time::timeout(limits::OVERALL / 2, wait).await.is_ok()
    }
}
