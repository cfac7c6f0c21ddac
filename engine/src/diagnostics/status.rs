//! The members of the group, and which of them have which object.

use super::Diagnostics;
use crate::context::calls;
use crate::keyring::{may_pass_by_value, smk_status};
use keyraft_core::domain::{KeyAlgorithm, LeaveReason, MemberId, ObjectId, Role, UnsupportedReason};
use keyraft_core::limits;
use keyraft_protocol::compat::SEALED_PIN_MARK;
use keyraft_protocol::{
    Answer, ApiResult, CoverageCell, CoverageRow, CoverageState, GroupStatus, MemberStatus,
};
use keyraft_state::{Phase, SyncState};
use std::collections::BTreeMap;
use std::time::Duration;

/// The objects that a member could not import or delete. None if it did not answer.
pub(super) type MemberFailures = Option<BTreeMap<ObjectId, (String, u32)>>;

impl Diagnostics {
    pub fn status(&self) -> Answer {
        let leadership = self.cx.consensus.current_leadership();
        let is_refused = self.processes.check_not_copy().and_then(|()| self.cx.check_own_history()).is_err();
        let voters = self.cx.consensus.voters();
        let last_reports = self.primary.last_reports();
        let leader_changes = self.primary.leader_changes();
        self.update_known_members();
        let removed = self.removed.last(limits::REMOVED_MEMBERS_MAX, |_| true);
        Answer::Status(Box::new(self.cx.state.read(|state| {
            // Nobody misses a rare curve that no member has.
            let is_held =
                |kind| state.members().any(|(_, row)| row.info.profile.supports(kind, true).is_ok());
            let kinds = KeyAlgorithm::supported().filter(|kind| !kind.is_optional_curve() || is_held(*kind));
            let kinds: Vec<_> = kinds.map(|kind| (kind, may_pass_by_value(state, kind))).collect();
            let members = state
                .members()
                .map(|(member, row)| MemberStatus {
                    member,
                    name: row.info.name.clone(),
                    address: row.info.address.clone(),
                    domains: row.info.domains.clone(),
                    voter: voters.contains(&member),
                    in_sync: row.sync_state == SyncState::InSync,
                    reason: match &row.sync_state {
                        SyncState::OutOfSync(reason @ Some(LeaveReason::TokenFailed(_))) => reason.clone(),
                        SyncState::InSync => None,
                        // Whatever the log has recorded, waiting does not bring it back.
                        _ if state.lacks_locked_smk(member) => Some(LeaveReason::awaits_ceremony()),
                        SyncState::OutOfSync(reason) => reason.clone(),
                        _ => None,
                    },
                    reached: if member == self.cx.me {
                        Some(self.progress.reached())
                    } else {
                        last_reports.get(&member).map(|(_, reached)| *reached)
                    },
                    token: {
                        let id = &row.info.profile.identity;
                        let mode = if row.info.profile.fips { ", FIPS mode" } else { "" };
                        format!("{} {} ({}){mode}", id.manufacturer, id.model, id.label)
                    },
                    cannot: kinds
                        .iter()
                        .filter(|(kind, _)| !row.info.profile.has_not_announced(*kind))
                        .filter_map(|(kind, by_value)| {
                            Some((*kind, row.info.profile.supports(*kind, *by_value).err()?))
                        })
                        .collect(),
                    serving_role: self.serving.current_role(state, member, row),
                    awaits_operator: row.awaits_operator(&state.options()),
                    priority: row.priority,
                    weight: state.access().weight(member),
                    release: row.info.release,
                    has_sealed_pin: row.info.profile.identity.model.ends_with(SEALED_PIN_MARK),
                    has_private_recovery_key: !state.exposed_recovery_keys(member).is_empty(),
                })
                .collect();
            let active = state.active_count();
            let all = state.object_count();
            GroupStatus {
                answered_by: self.cx.me,
                group: self.cx.group,
                epoch: self.cx.epoch,
                label: state.group().map(|g| g.label.clone()).unwrap_or_default(),
                primary: leadership.leader.filter(|_| !is_refused),
                term: leadership.term,
                applied: state.applied(),
                objects: active as u64,
                pending: (all - active) as u64,
                options: state.options(),
                members,
                user_pin: state.pins().pin(Role::User).hash.is_some(),
                so_pin: state.pins().pin(Role::SecurityOfficer).hash.is_some(),
                recovery: state
                    .smks()
                    .flat_map(|smk| smk.recovery.iter().map(|copy| (smk.generation, copy.clone())))
                    .collect(),
                smk: smk_status(state),
                leader_changes,
                removed,
                feature_level: state.feature_level(),
                has_newer_values: state.has_values_newer_than_backup(),
                absent_machines: state.absent_machines(),
                suspended_clients: self.suspended_clients(state),
                suspended_operators: state.suspended_operators().cloned().collect(),
                other_epochs: self.other_epochs(),
                is_from_removed_member: state.has_removed(self.cx.me),
            }
        })))
    }

    pub async fn coverage(&self, after: Option<ObjectId>) -> ApiResult<Answer> {
        self.quorum.wait_read_index_with_retry().await?;
        let members = self.cx.members();
        let requests = members.iter().map(|member| self.reconcile_failures_of(*member, limits::ATTEMPT));
        let reconcile_failures = futures::future::join_all(requests).await;
        let reached = self.reached_by().await;
        let entries = self.index.page(after, limits::ROWS_MAX + 1);
        let mut more = entries.len() > limits::ROWS_MAX;
        let mut rows: Vec<CoverageRow> = self.cx.state.read(|state| {
            let row = |(object, entry): (ObjectId, std::sync::Arc<crate::virtual_slot::Entry>)| {
                let replicated = state.object(object).filter(|o| !matches!(o.phase, Phase::Deleting(_)))?;
                let cells = members.iter().zip(&reconcile_failures).map(|(member, reconcile_failures)| {
                    CoverageCell {
                        member: *member,
                        state: coverage_state(
                            replicated,
                            state.member(*member).and_then(|row| entry.unsupported_by(&row.info.profile)),
                            object,
                            *member,
                            reconcile_failures,
                            reached.get(member).copied(),
                        ),
                    }
                });
                Some(CoverageRow {
                    object,
                    class: entry.class,
                    label: entry.label.to_string(),
                    members: cells.collect(),
                })
            };
            entries.into_iter().take(limits::ROWS_MAX).filter_map(row).collect()
        });
        if !more {
            rows.extend(Box::pin(self.own_keys()).await.coverage(&members, after));
            more = rows.len() > limits::ROWS_MAX;
            rows.truncate(limits::ROWS_MAX);
        }
        Ok(Answer::Coverage { rows, more })
    }

    pub(super) async fn reconcile_failures_of(&self, member: MemberId, limit: Duration) -> MemberFailures {
        if member == self.cx.me {
            return Some(self.own_reconcile_failures());
        }
        let rows = self.cx.call_member(member, calls::failures(), limit).await.ok()?;
        Some(rows.into_iter().map(|(id, reason, tries)| (id, (reason, tries))).collect())
    }

    /// The objects that this member cannot import, and those that were deleted on this member only.
    pub fn own_reconcile_failures(&self) -> BTreeMap<ObjectId, (String, u32)> {
        let failed = self.progress.all_failures().into_iter().map(|(id, t)| (id, (t.reason, t.tries)));
        let why = "deleted on this member's own slot; 'keyraft synchronize' ends that";
        let deleted = self.local_changes.list();
        deleted.deleted().map(|id| (id, (why.to_string(), 0))).chain(failed).collect()
    }

    /// The log index that each member's reconciler has reached, as far as this member knows: its own, and at
    /// the primary those that others reported. In-sync members count as having reached all finalized objects.
    async fn reached_by(&self) -> BTreeMap<MemberId, u64> {
        let mut reached: BTreeMap<MemberId, u64> = self
            .primary
            .last_reports()
            .into_iter()
            .map(|(member, (_, reached))| (member, reached.0))
            .collect();
        reached.insert(self.cx.me, self.progress.reached().0);
        for member in self.cx.state.read(|state| state.in_sync()) {
            if member != self.cx.me {
                reached.insert(member, u64::MAX);
            }
        }
        reached
    }
}

pub(super) fn coverage_state(
    entry: &keyraft_state::Object,
    unsupported: Option<UnsupportedReason>,
    object: ObjectId,
    member: MemberId,
    reconcile_failures: &MemberFailures,
    reached: Option<u64>,
) -> CoverageState {
    if let Some(refusal) = entry.excluded.get(&member) {
        return CoverageState::Excluded { why: refusal.reason.clone() };
    }
    if let Some(reason) = unsupported {
        return CoverageState::Excluded { why: reason.for_existing_key() };
    }
    let Some(reconcile_failures) = reconcile_failures else { return CoverageState::Unknown };
    if let Some((why, tries)) = reconcile_failures.get(&object) {
        return CoverageState::Failed { why: why.clone(), tries: *tries };
    }
    match reached {
        Some(reached) if reached >= entry.index.0 => CoverageState::Present,
        _ => CoverageState::Pending,
    }
}
