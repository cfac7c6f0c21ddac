//! `check` and `recover`: what a running member finds wrong.

use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, IsolatedService, ObjectId, PartitionId,
};
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, OwnList, TokenHealth};
use keyraft_state::SyncState;
use tokio::time::{sleep, timeout};

use super::Diagnostics;
use crate::admission::machine_secrets::private_key_finding;
use crate::blocking::spawn_blocking;
use crate::context::internal;
use crate::keyring::check_rewrappable;
use crate::reconciler::open_stored;
use crate::transport::find_inaccessible_directory;
use crate::virtual_slot::certificate;

impl Diagnostics {
    /// The checks that a running member can perform on itself.
    pub async fn check(&self) -> ApiResult<Answer> {
        if let Err(failure) = self.processes.check_not_copy() {
            return Ok(Answer::Findings(vec![failure.message]));
        }
        if let Some(findings) = Box::pin(self.conflict_findings()).await {
            return Ok(Answer::Findings(findings));
        }
        let mut findings = self.processes.copy_findings().await;
        findings
            .extend(self.cx.members_in_conflict().into_iter().map(|member| self.cx.conflict_advice(member)));
        if let TokenHealth::Failed(why) = self.progress.token() {
            findings.push(format!("the token failed: {why}"));
        } else if let Err(error) = self.token.check_health().await {
            findings.push(format!("the token's health check failed: {error}"));
        }
        // An election is no finding.
        if let Err(failure) = self.quorum.retry_read_index(self.quorum.quorum_patience(limits::ATTEMPT)).await
        {
            findings.push(format!("no quorum has confirmed this member's state: {failure}"));
        }
        if let Err(failure) = self.serving.check_may_answer() {
            findings.push(failure.message);
        }
        if self.cx.state.read(|state| state.lacks_locked_smk(self.cx.me)) {
            findings.push("the token lacks the locked SMK: 'keyraft ceremony request' asks for it".into());
        }
        findings.extend(self.key_file.as_deref().and_then(private_key_finding));
        findings.extend(self.primary.disk_finding());
        findings.extend(self.cx.consensus.postponed_erasure());
        findings.extend(self.audit.audit_finding());
        findings.extend(self.addresses.address_findings());
        findings.extend(self.cx.domain_warnings());
        findings.extend(self.differences_between_members().await);
        findings.extend(self.cx.check_formed().err().map(|failure| failure.message));
        findings.extend(self.shared_socket.as_deref().and_then(find_inaccessible_directory));
        let unconfirmed =
            self.cx.state.read(|s| s.fence().map(|f| f.unconfirmed.clone()).unwrap_or_default());
        if !unconfirmed.is_empty() {
            findings.push(self.primary.unconfirmed_text(&unconfirmed));
        }
        if let Some(changes) = self.local_changes.list().summary() {
            findings.push(format!(
                "{changes}: 'keyraft synchronize' undoes or adopts them, depending on the option \
                 direct_changes"
            ));
        }
        let rolled_back = self.cx.consensus.rolled_back_members().borrow().clone();
        for member in rolled_back.iter().filter(|m| self.cx.state.read(|state| state.member(**m).is_some())) {
            findings.push(format!(
                "the data directory of {} is older than what it has acknowledged, as after restoring a \
                 backup or a snapshot: its vote no longer counts, and the primary removes it. If there is no \
                 quorum for that, as in a group of two, restart this member, which has all data",
                self.cx.named(*member)
            ));
        }
        findings.extend(self.scrubber.findings());
        findings.extend(self.refused_keys_finding());
        for (id, failure) in self.unexpected_failures() {
            findings.push(format!("object {id}: {} (tried {} times)", failure.reason, failure.tries));
        }
        findings.extend(self.kept_keys_finding().await?);
        findings.extend(self.certificate_findings().await?);
        Ok(Answer::Findings(findings))
    }

    /// The deleted keys that hold up a rotation.
    async fn kept_keys_finding(&self) -> ApiResult<Option<String>> {
        let (pinned, keyring) = (self.cx.consensus.pin_applied(), self.keyring.clone());
        let search = spawn_blocking(move || {
            let state = &pinned.state;
            let tokens = Vec::from_iter(state.members().map(|(_, row)| &row.info.profile));
            let old = state
                .deleted()
                .kept_after(None)
                .filter(|row| Some(row.content.generation) < state.generation());
            match keyring.kept_keys(old) {
                Ok(keys) => check_rewrappable(&tokens, &keys).err(),
                Err(failure) => Some(format!("a deleted key that is kept cannot be read: {failure}")),
            }
        });
        search.await.map_err(internal)
    }

    /// The certificate objects that are no certificates. The reconciler reports those that cannot be read.
    async fn certificate_findings(&self) -> ApiResult<Vec<String>> {
        let (state, keys, group) = (self.cx.state.clone(), self.keys.clone(), self.cx.group);
        let search = spawn_blocking(move || {
            let open = |name| open_stored(&state, &keys, group, name).ok().map(|content| content.record);
            certificate::findings(&state.read(certificate::contents), open)
        });
        search.await.map_err(internal)
    }

    /// True if this member has left the in-sync set although its token works, or if that cannot be determined
    /// now: an operator may ask the group to readmit it. A member that was unreachable learns only by a read
    /// index request that it was removed from the set.
    pub async fn has_left_in_sync_set(&self) -> bool {
        if self.progress.token() != TokenHealth::Healthy {
            return false;
        }
        let read_index =
            tokio::time::timeout(limits::ATTEMPT, self.quorum.wait_read_index_with_retry()).await;
        let has_left = self.cx.state.read(|state| {
            state
                .member(self.cx.me)
                .is_some_and(|row| matches!(row.sync_state, SyncState::OutOfSync(Some(_))))
        });
        has_left || !matches!(read_index, Ok(Ok(_)))
    }

    pub fn recover(&self) -> ApiResult<Answer> {
        match self.progress.token() {
            TokenHealth::Healthy => Ok(Answer::Findings(Vec::new())),
            TokenHealth::Failed(why) => {
                let text = format!(
                    "the token of {} failed: {why}. Stop this member, repair or replace its token, run \
                     'keyraft recover' with its configuration, and start it again",
                    self.cx.named(self.cx.me)
                );
                Ok(Answer::Findings(vec![text]))
            }
        }
    }
}

// What a member without a quorum tells its operator about the objects.

impl Diagnostics {
    /// True once a quorum has confirmed this member's state. A primary that is merely slow is waited for, and an
    /// election briefly. A member that has long been isolated answers at once.
    pub async fn reaches_quorum(&self) -> bool {
        let gives_up = async {
            while self.cx.has_primary_contact() || self.serving.awaiting_quorum() {
                sleep(limits::RETRY_PAUSE).await;
            }
            sleep(self.quorum.quorum_patience(limits::FIND_WAIT)).await;
        };
        tokio::select! {
            biased;
            confirmed = self.quorum.wait_read_index_with_retry() => confirmed.is_ok(),
            () = gives_up => false,
        }
    }

    /// A page of the objects in this member's state.
    pub async fn own_objects(
        &self,
        partition: PartitionId,
        label: Option<String>,
        after: Option<ObjectId>,
    ) -> ApiResult<OwnList> {
        if self.cx.state.read(|state| state.options().isolated_service) == IsolatedService::Fence {
            return Ok(OwnList::Fenced);
        }
        // After a start, the index lacks objects until all envelopes were read.
        let (needed, mut scanned) = (self.cx.state.objects_changed(), self.progress.scanned());
        self.cx.state.hurry_changes();
        if !matches!(timeout(limits::ATTEMPT, scanned.wait_for(|at| *at >= needed)).await, Ok(Ok(_))) {
            let text = format!("{} is still reading its objects: try again", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::Busy, text));
        }
        let template: Attributes = label
            .map(|label| (AttributeType::LABEL, AttributeValue::Bytes(label.into())))
            .into_iter()
            .collect();
        let page = self.cx.state.read(|state| {
            let is_active = |id| state.content_in(partition, id).is_some();
            self.index.search(&template, true, after, limits::FOUND_MAX, is_active)
        });
        Ok(OwnList::Objects { objects: page.objects, more: page.more })
    }
}
