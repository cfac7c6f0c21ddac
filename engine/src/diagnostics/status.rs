//! Requests of operators: status, coverage, invitations, members, options, leadership transfer.

use super::exclusions::may_pass_by_value;
use super::{Core, consensus_failure};
use crate::admission::Invitation;
use crate::blocking::spawn_blocking;
use crate::reconciler::open_stored;
use crate::transport::{find_inaccessible_directory, random_bytes};
use crate::virtual_slot::certificate;
use keyraft_core::domain::{GroupOption, InviteId, KeyAlgorithm, MemberId, ObjectId, Role, ServingRole};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, CoverageCell, CoverageRow, CoverageState, FailureKind, GroupStatus, MemberAnswer,
    MemberRequest, MemberStatus, TokenHealth,
};
use keyraft_state::{Command, Phase, SyncState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use zeroize::Zeroizing;

/// The objects that a member could not import or delete. None if it did not answer.
pub(super) type MemberFailures = Option<BTreeMap<ObjectId, (String, u32)>>;

impl Core {
    pub(super) fn status(&self) -> Answer {
        let leadership = self.consensus.current_leadership();
        let is_copy = self.check_not_copy().is_err();
        let voters = self.consensus.voters();
        let last_reports = self.primary.reports.lock().latest.clone();
        let leader_changes = self.primary.leaders.lock().changes(self.clock.now());
        let leader_changes = u32::try_from(leader_changes).unwrap_or(u32::MAX);
        self.update_known_members();
        let removed = self.telemetry.removed.last(limits::REMOVED_MEMBERS_MAX, |_| true);
        Answer::Status(Box::new(self.state.read(|state| {
            // Members at a lower level could not decode the newer types.
            let kinds =
                KeyAlgorithm::supported().filter(|kind| kind.feature_level() <= state.feature_level());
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
                        SyncState::OutOfSync(reason) => reason.clone(),
                        _ => None,
                    },
                    reached: if member == self.me {
                        Some(self.local.progress.reached())
                    } else {
                        last_reports.get(&member).map(|h| h.reached)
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
                    serving_role: self.current_role(state, member, row),
                    awaits_operator: row.awaits_operator(&state.options()),
                    priority: row.priority,
                    weight: state.access().weight(member),
                    release: row.info.release,
                })
                .collect();
            let active = state.active_count();
            let all = state.object_count();
            GroupStatus {
                answered_by: self.me,
                group: self.group,
                epoch: self.epoch,
                label: state.group().map(|g| g.label.clone()).unwrap_or_default(),
                primary: leadership.leader.filter(|_| !is_copy),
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
                    .filter_map(|smk| smk.recovery.clone().map(|copy| (smk.generation, copy)))
                    .collect(),
                smk: super::rotation::smk_status(state),
                leader_changes,
                removed,
                feature_level: state.feature_level(),
            }
        })))
    }

    pub(super) async fn coverage(&self, after: Option<ObjectId>) -> Result<Answer, ApiError> {
        self.wait_read_index_with_retry().await?;
        let members: Vec<MemberId> = self.state.read(|state| state.members().map(|(id, _)| id).collect());
        let requests = members.iter().map(|member| self.reconcile_failures_of(*member, limits::ATTEMPT));
        let reconcile_failures = futures::future::join_all(requests).await;
        let reached = self.reached_by().await;
        let entries = self.local.index.page(after, limits::ROWS_MAX + 1);
        let more = entries.len() > limits::ROWS_MAX;
        let rows = self.state.read(|state| {
            let row = |(object, entry): (ObjectId, std::sync::Arc<crate::virtual_slot::Entry>)| {
                let replicated = state.object(object).filter(|o| !matches!(o.phase, Phase::Deleting(_)))?;
                let cells = members.iter().zip(&reconcile_failures).map(|(member, reconcile_failures)| {
                    CoverageCell {
                        member: *member,
                        state: coverage_state(
                            replicated,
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
        Ok(Answer::Coverage { rows, more })
    }

    pub(super) async fn reconcile_failures_of(&self, member: MemberId, limit: Duration) -> MemberFailures {
        if member == self.me {
            return Some(self.own_reconcile_failures());
        }
        match self.call_member(member, MemberRequest::Failures, limit).await {
            Ok(MemberAnswer::Failures(rows)) => {
                Some(rows.into_iter().map(|(id, reason, tries)| (id, (reason, tries))).collect())
            }
            _ => None,
        }
    }

    /// The objects that this member cannot import, and those that were deleted on this member only.
    pub(super) fn own_reconcile_failures(&self) -> BTreeMap<ObjectId, (String, u32)> {
        let failed =
            self.local.progress.reconcile_failures().into_iter().map(|(id, t)| (id, (t.reason, t.tries)));
        let why = "deleted on this member's own slot; 'keyraft synchronize' ends that";
        let deleted = self.local_changes.list();
        deleted.deleted().map(|id| (id, (why.to_string(), 0))).chain(failed).collect()
    }

    /// The log index that each member's reconciler has reached, as far as this member knows: its own, and at
    /// the primary those that others reported. In-sync members count as having reached all finalized objects.
    async fn reached_by(&self) -> BTreeMap<MemberId, u64> {
        let mut reached: BTreeMap<MemberId, u64> = self
            .primary
            .reports
            .lock()
            .latest
            .iter()
            .map(|(member, report)| (*member, report.reached.0))
            .collect();
        reached.insert(self.me, self.local.progress.reached().0);
        for member in self.state.read(|state| state.in_sync()) {
            if member != self.me {
                reached.insert(member, u64::MAX);
            }
        }
        reached
    }

    pub(super) async fn invite(
        &self,
        life_seconds: u64,
        serving_role: ServingRole,
    ) -> Result<Answer, ApiError> {
        let internal = |e: &dyn std::fmt::Display| ApiError::new(FailureKind::Internal, e);
        let secret = Zeroizing::new(random_bytes::<32>().map_err(|e| internal(&e))?);
        let id = InviteId(random_bytes().map_err(|e| internal(&e))?);
        let at = self.clock.unix();
        let expires = keyraft_core::clock::UnixMillis(at.0.saturating_add(life_seconds.saturating_mul(1000)));
        let members = self.state.read(|state| {
            let mut rows: Vec<_> = state.members().collect();
            rows.sort_by_key(|(id, row)| (*id != self.me, row.sync_state != SyncState::InSync));
            // Not all members of a large group fit, so those with a further cloning domain come first.
            let mut domains = BTreeSet::new();
            let (first, rest): (Vec<_>, Vec<_>) = rows.into_iter().partition(|(_, row)| {
                let before = domains.len();
                domains.extend(row.info.domains.iter().cloned());
                domains.len() > before
            });
            let rows = first.into_iter().chain(rest).take(limits::INVITATION_ADDRESSES_MAX);
            rows.map(|(_, row)| (row.info.address.clone(), row.info.tls)).collect()
        });
        let invitation = Invitation { group: self.group, members, id, secret };
        let command =
            Command::Invite { id, secret_hash: invitation.secret_hash(), at, expires, serving_role };
        self.propose_simple(command).await?;
        let text = invitation.to_text().map_err(|e| internal(&e))?;
        Ok(Answer::Invitation(text.to_string()))
    }

    pub(super) async fn remove_member(&self, member: MemberId) -> Result<Answer, ApiError> {
        // A member that has not yet learned of a transfer forwards the request to the former leader.
        self.consensus.check_leader().map_err(|e| consensus_failure(&e))?;
        if member == self.me {
            let text = format!(
                "{} is the primary: transfer leadership with 'keyraft step-down' before you remove it",
                self.named(member)
            );
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        let _voter_change = self.primary.voter_change.lock().await;
        // Members that were removed a moment ago may still be voters. Together with this one, they could leave the
        // others without a quorum.
        let (voters, removed): (Vec<_>, Vec<_>) = self
            .consensus
            .voters()
            .into_iter()
            .partition(|id| self.state.read(|state| state.member(*id).is_some()));
        for removed in removed {
            self.consensus.demote(removed).await.map_err(|e| consensus_failure(&e))?;
        }
        // One of two voters can only lose its vote with its own acknowledgement, which is no longer accepted once
        // it has left the member list. If the removal fails after this, it gets its vote back.
        if voters.len() == 2 {
            self.consensus.demote(member).await.map_err(|e| consensus_failure(&e))?;
        }
        self.propose_simple(Command::RemoveMember { member }).await.inspect(|_| self.log_domain_warnings())
    }

    /// Sets an option.
    pub(super) async fn set_option(&self, option: GroupOption) -> Result<Answer, ApiError> {
        match option {
            GroupOption::IsolatedService(value) => self.set_isolated_service(value).await,
            _ => self.propose_simple(Command::SetOption(option)).await,
        }
    }

    pub(super) async fn step_down(&self, to: Option<MemberId>) -> Result<Answer, ApiError> {
        // A member that has not yet learned of a transfer forwards the request to the former leader.
        self.consensus.check_leader().map_err(|e| consensus_failure(&e))?;
        let voters = self.consensus.voters();
        let in_sync = self.state.read(|state| state.in_sync());
        let fit = |m: &MemberId| *m != self.me && voters.contains(m) && in_sync.contains(m);
        let ranked = self.rank_candidates(self.clock.now()).into_iter();
        let running = voters.iter().copied().filter(|member| !self.links.is_absent(*member));
        let target = match to {
            Some(member) if member == self.me => return Ok(Answer::Done),
            Some(member) if fit(&member) => member,
            Some(member) => {
                let text = format!("{} is not a voter in sync: see 'keyraft status'", self.named(member));
                return Err(ApiError::new(FailureKind::Refused, text));
            }
            // A newly elected primary has no reports about fitness yet. Then any voter whose process runs is
            // accepted.
            None => ranked.chain(running).find(fit).ok_or_else(|| {
                ApiError::new(
                    FailureKind::Refused,
                    "no other voter is in sync: no member can take over as primary",
                )
            })?,
        };
        self.transfer_leadership(target, to.is_some()).await?;
        Ok(Answer::Done)
    }

    /// True if this member has left the in-sync set although its token works, or if that cannot be determined
    /// now: an operator may ask the group to readmit it. A member that was unreachable learns only by a read
    /// index request that it was removed from the set.
    pub(super) async fn has_left_in_sync_set(&self) -> bool {
        if self.local.progress.token() != TokenHealth::Healthy {
            return false;
        }
        let read_index = tokio::time::timeout(limits::ATTEMPT, self.wait_read_index_with_retry()).await;
        let has_left = self.state.read(|state| {
            state.member(self.me).is_some_and(|row| matches!(row.sync_state, SyncState::OutOfSync(Some(_))))
        });
        has_left || !matches!(read_index, Ok(Ok(_)))
    }

    pub(super) fn recover(&self) -> Result<Answer, ApiError> {
        match self.local.progress.token() {
            TokenHealth::Healthy => Ok(Answer::Findings(Vec::new())),
            TokenHealth::Failed(why) => {
                let text = format!(
                    "the token of {} failed: {why}. Stop this member, repair or replace its token, run \
                     'keyraft recover' with its configuration, and start it again",
                    self.named(self.me)
                );
                Ok(Answer::Findings(vec![text]))
            }
        }
    }

    /// The checks that a running member can perform on itself.
    pub(super) async fn check(&self) -> Result<Answer, ApiError> {
        if let Err(failure) = self.check_not_copy() {
            return Ok(Answer::Findings(vec![failure.message]));
        }
        let mut findings = self.copy_findings().await;
        if let TokenHealth::Failed(why) = self.local.progress.token() {
            findings.push(format!("the token failed: {why}"));
        } else if let Err(error) = self.local.token.check_health().await {
            findings.push(format!("the token's health check failed: {error}"));
        }
        // An election is no finding.
        if let Err(failure) = self.retry_read_index(self.quorum_patience(limits::ATTEMPT)).await {
            findings.push(format!("no quorum has confirmed this member's state: {failure}"));
        }
        if let Err(failure) = self.check_may_answer() {
            findings.push(failure.message);
        }
        findings.extend(self.node_health.disk_finding());
        findings.extend(self.audit_finding());
        findings.extend(self.addresses.findings.lock().clone());
        findings.extend(self.domain_warnings());
        findings.extend(self.wrong_clocks().await);
        findings.extend(self.shared_socket.as_deref().and_then(find_inaccessible_directory));
        let unconfirmed = self.state.read(|s| s.fence().map(|f| f.unconfirmed.clone()).unwrap_or_default());
        if !unconfirmed.is_empty() {
            findings.push(self.unconfirmed_text(&unconfirmed));
        }
        if let Some(changes) = self.local_changes.list().summary() {
            findings.push(format!(
                "{changes}: 'keyraft synchronize' undoes or adopts them, depending on the option \
                 direct_changes"
            ));
        }
        let rolled_back = self.consensus.rolled_back_members().borrow().clone();
        for member in rolled_back.iter().filter(|m| self.state.read(|state| state.member(**m).is_some())) {
            findings.push(format!(
                "the data directory of {} is older than what it has acknowledged, as after restoring a \
                 backup or a snapshot: its vote no longer counts, and the primary removes it. If there is no \
                 quorum for that, as in a group of two, restart this member, which has all data",
                self.named(*member)
            ));
        }
        for (id, failure) in self.local.progress.reconcile_failures() {
            findings.push(format!("object {id}: {} (tried {} times)", failure.reason, failure.tries));
        }
        findings.extend(self.certificate_findings().await?);
        Ok(Answer::Findings(findings))
    }

    /// The certificate objects that are no certificates. The reconciler reports those that cannot be read.
    async fn certificate_findings(&self) -> Result<Vec<String>, ApiError> {
        let (state, keys, group) = (self.state.clone(), self.local.keys.clone(), self.group);
        let search = spawn_blocking(move || {
            let open = |name| open_stored(&state, &keys, group, name).ok().map(|content| content.record);
            certificate::findings(&state.read(certificate::contents), open)
        });
        search.await.map_err(|error| ApiError::new(FailureKind::Internal, error))
    }
}

pub(super) fn coverage_state(
    entry: &keyraft_state::Object,
    object: ObjectId,
    member: MemberId,
    reconcile_failures: &MemberFailures,
    reached: Option<u64>,
) -> CoverageState {
    if let Some(refusal) = entry.excluded.get(&member) {
        return CoverageState::Excluded { why: refusal.reason.clone() };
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
