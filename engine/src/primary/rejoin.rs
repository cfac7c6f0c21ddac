//! Decides when to readmit members that left the in-sync set, as configured by the group. Pure.

use super::member_reports::{LastReport, MemberReports, is_recent};
use keyraft_core::domain::MemberId;
use keyraft_protocol::TokenHealth;
use keyraft_state::{Command, Member, State};
use std::time::{Duration, Instant};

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
