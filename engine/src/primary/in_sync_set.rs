//! Decides which commands the primary proposes to finalize pending creations and deletions, and to keep the
//! in-sync set up to date. Pure: state, reports and time are arguments.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use keyraft_core::domain::{LeaveReason, MemberId, ObjectId, PartialKeys, RequestId};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{ObjectStatus, TokenHealth};
use keyraft_state::{
    Command, Finalization, FinalizationResult, Member, Object, Phase, Refusal, State, SyncState,
};

use super::lease;
use super::member_reports::{LastReport, MemberReports, is_recent};
use crate::context::truncated;

pub fn decide(state: &State, reports: &MemberReports, now: Instant) -> Vec<Command> {
    let mut commands: Vec<Command> = state
        .members()
        .filter_map(|(id, member)| sync_state_change(state, reports, now, id, member))
        .collect();
    commands.extend(lease::fence_confirmations(state, &reports.grants));
    let finalizations: Vec<Finalization> = state
        .pending()
        .filter(|request| {
            !mutant::is_on(Mutant::ResumeNothing) || reports.waiting.get(request) > reports.since.as_ref()
        })
        .filter_map(|request| finalize(state, reports, now, request))
        .take(limits::FINALIZATIONS_PER_ENTRY_MAX)
        .collect();
    if !finalizations.is_empty() {
        commands.push(Command::Finalize { finalizations });
    }
    let abandoned = abandoned_ids(state, reports);
    if !abandoned.is_empty() {
        commands.push(Command::ReleaseIds(abandoned));
    }
    commands
}

/// The ids of objects that members have prepared in vain, for this primary or an earlier one.
fn abandoned_ids(state: &State, reports: &MemberReports) -> Vec<ObjectId> {
    let rows = reports.latest.values().flat_map(|report| &report.objects);
    let abandoned = rows.filter(|(id, status)| **status == ObjectStatus::Prepared && state.is_reserved(**id));
    let ids: BTreeSet<ObjectId> = abandoned.map(|(id, _)| *id).collect();
    ids.into_iter().take(limits::PREPARED_OBJECTS_MAX).collect()
}

fn sync_state_change(
    state: &State,
    reports: &MemberReports,
    now: Instant,
    id: MemberId,
    member: &Member,
) -> Option<Command> {
    if reports.diverged.contains(&id) && state.history().has_begun() {
        let is_last = state.in_sync() == BTreeSet::from([id]);
        let is_recorded = state.members_in_conflict().any(|recorded| recorded == id);
        return (!is_last && !is_recorded)
            .then_some(Command::LeaveInSync { member: id, reason: LeaveReason::HistoryDiffers });
    }
    let report = reports.latest.get(&id).filter(|_| !reports.not_compared.contains(&id));
    match &member.sync_state {
        SyncState::OutOfSync(_) => readmit_to_in_sync_set(state, reports, now, id, member),
        SyncState::Entering(entered) => match leave_reason(state, reports, now, id) {
            Some(reason) => Some(Command::LeaveInSync { member: id, reason }),
            None => report
                .filter(|report| {
                    report.reached >= *entered || mutant::is_on(Mutant::CountEnteringMemberAsInSync)
                })
                .map(|report| Command::ReachInSync { member: id, reached: report.reached.max(*entered) }),
        },
        SyncState::InSync => {
            let reason = leave_reason(state, reports, now, id).filter(|_| state.in_sync().len() > 1)?;
            Some(Command::LeaveInSync { member: id, reason })
        }
    }
}

fn leave_reason(state: &State, reports: &MemberReports, now: Instant, id: MemberId) -> Option<LeaveReason> {
    let report = reports.latest.get(&id);
    if let Some(TokenHealth::Failed(reason)) = report.map(|report| &report.token) {
        return Some(LeaveReason::TokenFailed(truncated(reason)));
    }
    if state.lacks_locked_smk(id) {
        return Some(State::awaits_ceremony());
    }
    if reports.absent.contains(&id) {
        return Some(LeaveReason::Unreachable);
    }
    let last =
        report.map(|report| report.at).into_iter().chain(reports.since).chain(reports.resumed).max()?;
    if now.saturating_duration_since(last) >= limits::MEMBER_DEAD {
        return Some(LeaveReason::Unreachable);
    }
    // It sends reports, but an object has been waiting for it longer than an import may take.
    let is_overdue = |since: &Instant| now.saturating_duration_since(*since) >= reports.timeouts.write;
    if reports.unstored.get(&id).is_some_and(|(_, since)| is_overdue(since)) {
        return Some(LeaveReason::Unreachable);
    }
    let overdue = reports.waiting.iter().filter(|(_, since)| is_overdue(since));
    let objects = overdue.flat_map(|(request, _)| state.objects_of(*request));
    objects.filter(|(_, row)| needs_object(row, id)).find_map(|(object, _)| {
        match report.and_then(|report| report.objects.get(&object)) {
            Some(ObjectStatus::Failing(reason)) => Some(LeaveReason::TokenFailed(truncated(reason))),
            None | Some(ObjectStatus::Prepared) => Some(LeaveReason::Unreachable),
            Some(_) => None,
        }
    })
}

fn needs_object(row: &Object, member: MemberId) -> bool {
    !row.excluded.contains_key(&member)
}

/// How a request is finalized now, if at all.
fn finalize(
    state: &State,
    reports: &MemberReports,
    now: Instant,
    request: RequestId,
) -> Option<Finalization> {
    let rows: Vec<(ObjectId, &Object)> = state.objects_of(request).collect();
    let allows_partial_keys = state.options().partial_keys == PartialKeys::Allow;
    let mut holders = BTreeSet::new();
    let mut excluded = BTreeMap::new();
    let required = state.required();
    let is_deletion = rows.iter().any(|(_, row)| matches!(row.phase, Phase::Deleting(_)));
    if is_deletion && !lease::may_acknowledge_deletion(state, &reports.grants, reports.since, &required, now)
    {
        return None;
    }
    for member in required {
        match member_result(reports, member, &rows) {
            MemberResult::Done => {
                holders.insert(member);
            }
            MemberResult::Refused(refusal) if allows_partial_keys => {
                excluded.insert(member, refusal);
            }
            MemberResult::Refused(refusal) => {
                return Some(Finalization { request, result: FinalizationResult::Aborted(refusal) });
            }
            MemberResult::Waiting
                if !is_deletion && !holders.is_empty() && mutant::is_on(Mutant::FinalizeBeforeAllHaveKey) =>
            {
                holders.insert(member);
            }
            MemberResult::Waiting => return None,
        }
    }
    // Excluded members have nothing to do, but a new key needs one member that has it.
    let is_holder = |member: &MemberId| is_deletion || rows.iter().all(|(_, row)| needs_object(row, *member));
    if !holders.iter().any(is_holder) {
        let known = rows.iter().flat_map(|(_, row)| row.excluded.values().cloned());
        let refusal = excluded.into_values().chain(known).next()?;
        return Some(Finalization { request, result: FinalizationResult::Aborted(refusal) });
    }
    Some(Finalization { request, result: FinalizationResult::Done { holders, excluded } })
}

enum MemberResult {
    Done,
    Refused(Refusal),
    Waiting,
}

fn member_result(reports: &MemberReports, member: MemberId, rows: &[(ObjectId, &Object)]) -> MemberResult {
    let Some(report) = reports.latest.get(&member) else { return MemberResult::Waiting };
    for (id, row) in rows {
        if row.excluded.contains_key(&member) {
            continue;
        }
        match (&row.phase, report.objects.get(id)) {
            (Phase::Creating(_), Some(ObjectStatus::Held))
            | (Phase::Deleting(_), Some(ObjectStatus::Dropped)) => {}
            (Phase::Creating(_), Some(ObjectStatus::Refused(reason))) => {
                return MemberResult::Refused(Refusal { member, reason: truncated(reason) });
            }
            _ => return MemberResult::Waiting,
        }
    }
    MemberResult::Done
}

// Decides when to readmit members that left the in-sync set, as configured by the group. Pure.

/// Entries that a member may lag behind and still be asked to enter the in-sync set.
const ENTER_LAG_ENTRIES: u64 = 1_000;

/// Readmits a member that is not in sync, or counts a failed attempt because it could not be reached.
pub(super) fn readmit_to_in_sync_set(
    state: &State,
    reports: &MemberReports,
    now: Instant,
    id: MemberId,
    member: &Member,
) -> Option<Command> {
    let recovery = state.options().auto_recovery;
    if member.awaits_operator(&state.options()) || state.lacks_locked_smk(id) || reports.leaving == Some(id) {
        return None;
    }
    let interval = Duration::from_secs(recovery.interval_seconds.into());
    let departed = reports.departed.0.get(&id);
    let due = departed.is_none_or(|(_, since)| now.saturating_duration_since(*since) >= interval);
    // A member that is still starting, or whose token works but accepts no keys, would delay the next change and leave
    // again.
    let is_healthy = |report: &&LastReport| {
        is_recent(report, now) && !report.has_ended && report.token == TokenHealth::Healthy && !report.stuck
    };
    let healthy_report = reports.latest.get(&id).filter(is_healthy);
    let Some(report) = healthy_report.filter(|_| !reports.absent.contains(&id)) else {
        let counts = recovery.retries > 0 && !member.rejoin_attempts.requested && departed.is_some();
        return (counts && due).then_some(Command::CountRetry { member: id });
    };
    // The first attempt and an operator's request are not delayed.
    let due = due || member.rejoin_attempts.tries == 0 || member.rejoin_attempts.requested;
    let lag = state.applied().0.saturating_sub(report.reached.0);
    let fit = lag <= ENTER_LAG_ENTRIES && !reports.needs_vote(id) && !state.lacks_clones(id);
    (due && fit && !reports.not_compared.contains(&id)).then_some(Command::EnterInSync { member: id })
}

#[cfg(test)]
pub(super) mod tests;
