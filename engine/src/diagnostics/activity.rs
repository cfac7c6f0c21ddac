//! What the dashboard shows beyond the status: recent activity, and the objects that are not on every member.
//! All are answered without a quorum.

use super::Diagnostics;
use super::status::{MemberFailures, coverage_state};
use crate::blocking::spawn_blocking;
use crate::context::{calls, internal, truncated};
use crate::keyring::find_dependencies;
use crate::reconciler::ObjectIndex;
use futures::future::join_all;
use keyraft_core::domain::{MemberId, PartialKeys};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiResult, CoverageCell, CoverageGaps, CoverageRow, CoverageState, Dependencies,
};
use keyraft_state::{Phase, State, SyncState};
use std::collections::BTreeMap;

/// What is known about the objects in a member's token.
struct MemberProgress {
    member: MemberId,
    failures: MemberFailures,
    reached: Option<u64>,
}

impl MemberProgress {
    /// True if it has failed to import an object, or is catching up. Nothing is said about a silent member.
    fn may_lack_objects(&self) -> bool {
        self.failures.as_ref().is_some_and(|failures| !failures.is_empty() || self.reached != Some(u64::MAX))
    }
}

impl Diagnostics {
    /// The recent activity of all members.
    pub async fn activity(&self) -> Answer {
        Answer::Activity(self.cx.ask_all(calls::activity, || self.operation_log.own_activity()).await)
    }

    /// The objects that some member lacks, according to this member's state.
    pub async fn coverage_gaps(&self) -> ApiResult<Answer> {
        let state = self.cx.state.read(State::clone);
        let members: Vec<(MemberId, bool)> =
            state.members().map(|(id, row)| (id, row.sync_state == SyncState::InSync)).collect();
        let members = join_all(members.into_iter().map(|(id, in_sync)| self.progress_of(id, in_sync))).await;
        let silent = members.iter().filter(|row| row.failures.is_none()).map(|row| row.member).collect();
        let may_have_gaps = self.progress.may_have_partial_keys()
            || members.iter().any(MemberProgress::may_lack_objects)
            || state.members().any(|(_, row)| !self.index.is_supported_by(&row.info.profile));
        if !may_have_gaps {
            return Ok(Answer::CoverageGaps(CoverageGaps { silent, ..CoverageGaps::default() }));
        }
        // A pass over a million objects would delay the other tasks of this thread.
        let index = self.index.clone();
        let search = spawn_blocking(move || find_gaps(&state, &index, &members));
        let mut gaps = CoverageGaps { silent, ..search.await.map_err(internal)? };
        for row in &mut gaps.rows {
            if let Some(entry) = self.index.entry(row.object) {
                row.label = truncated(&entry.label);
            }
        }
        Ok(Answer::CoverageGaps(gaps))
    }

    /// The keys and mechanisms that depend on some of the members.
    pub async fn dependencies(&self) -> ApiResult<Answer> {
        let ask = |member| async move {
            (member, self.reconcile_failures_of(member, limits::HEALTH_REPORT_TIMEOUT).await)
        };
        let failures = join_all(self.cx.members().into_iter().map(ask));
        let (failures, own_keys) = tokio::join!(biased; failures, Box::pin(self.own_keys()));
        let failures = BTreeMap::from_iter(failures);
        let (state, index) = (self.cx.state.read(State::clone), self.index.clone());
        // Otherwise a member's health report counts the keys that it lacks.
        let is_allowed = state.options().partial_keys == PartialKeys::Allow;
        let silent =
            failures.iter().filter(|(_, all)| is_allowed && all.is_none()).map(|(id, _)| *id).collect();
        let may_lack =
            self.progress.may_have_partial_keys() || failures.values().flatten().any(|all| !all.is_empty());
        let has_failed = move |member, object| matches!(failures.get(&member), Some(Some(all)) if all.contains_key(&object));
        let search = spawn_blocking(move || find_dependencies(&state, &index, may_lack, has_failed));
        let found = search.await.map_err(internal)?;
        let rows = own_keys.dependencies().chain(found.rows).collect();
        Ok(Answer::Dependencies(Dependencies { rows, silent, ..found }))
    }

    async fn progress_of(&self, member: MemberId, in_sync: bool) -> MemberProgress {
        let reached = async {
            if in_sync {
                Some(u64::MAX)
            } else {
                Some(self.cx.ask(member, calls::health_report(), || self.health_report()).await?.reached.0)
            }
        };
        let failures = self.reconcile_failures_of(member, limits::HEALTH_REPORT_TIMEOUT);
        let (failures, reached) = tokio::join!(biased; failures, reached);
        MemberProgress { member, failures: failures.filter(|_| reached.is_some()), reached }
    }
}

/// The rows have no labels yet.
fn find_gaps(state: &State, index: &ObjectIndex, members: &[MemberProgress]) -> CoverageGaps {
    let mut gaps = CoverageGaps::default();
    for (id, object) in state.objects().filter(|(_, object)| !matches!(object.phase, Phase::Deleting(_))) {
        let entry = index.entry(id);
        let unsupported = |member| entry.as_ref()?.unsupported_by(&state.member(member)?.info.profile);
        let cells = members.iter().map(|row| CoverageCell {
            member: row.member,
            state: coverage_state(
                object,
                unsupported(row.member),
                id,
                row.member,
                &row.failures,
                row.reached,
            ),
        });
        let mut missing = cells
            .filter(|cell| !matches!(cell.state, CoverageState::Present | CoverageState::Unknown))
            .peekable();
        if missing.peek().is_none() {
            continue;
        }
        gaps.total += 1;
        if gaps.rows.len() < limits::COVERAGE_GAPS_MAX {
            let members = missing.collect();
            gaps.rows.push(CoverageRow { object: id, class: object.class, label: String::new(), members });
        }
    }
    gaps
}
