//! The finding about each member, with its cause where the member's own row does not show that: a name that cannot be
//! looked up, or a missing ceremony.

use super::finding::{Cause, Finding};
use super::member_row::MemberRow;
use super::member_state::awaits_ceremony;
use super::printable;
use super::risks::Risks;
use keyraft_client::domain::{LeaveReason, MemberId};
use keyraft_client::protocol::{FailedLookup, TokenHealth};

/// At most one line for each member.
pub fn member_findings(rows: &[MemberRow], risks: &Risks) -> Vec<Finding> {
    // A new member lists nobody until it has reached the group.
    let unlisted = risks.failed_lookups.iter().filter(|_| rows.is_empty());
    let unlisted = unlisted.map(|failure| {
        let text = format!("{} is unreachable, {}", failure.member, because(failure));
        Cause::FailedLookup.finding(failure.member, text)
    });
    let primary = rows.iter().find(|row| row.role == "primary").map(|row| row.member.member);
    rows.iter().filter_map(|row| finding(row, primary, risks)).chain(unlisted).collect()
}

fn finding(row: &MemberRow, primary: Option<MemberId>, risks: &Risks) -> Option<Finding> {
    let (member, named, report) = (row.member, row.display_name(), row.health_report());
    if report.is_some_and(|report| report.token != TokenHealth::Healthy) {
        return row.problem();
    }
    let is_silent = row.health.is_some() && report.is_none();
    let is_missed = !member.in_sync && matches!(member.reason, None | Some(LeaveReason::Unreachable));
    // A member that answers is kept out of sync only by a failure between it and the primary.
    let is_cause =
        |failure: &&FailedLookup| match (failure.member == member.member, failure.by == member.member) {
            (true, _) => is_silent || is_missed && primary == Some(failure.by),
            (false, is_own) => is_own && is_missed && primary == Some(failure.member),
        };
    if let Some(failure) = risks.failed_lookups.iter().find(is_cause) {
        return Some(
            Cause::FailedLookup.finding(member.member, format!("{named} is cut off, {}", because(failure))),
        );
    }
    if !awaits_ceremony(member) {
        return row.problem();
    }
    if is_silent {
        let address = printable(&member.address);
        let text =
            format!("{named} does not answer at {address}: start it on its machine with 'keyraft serve'");
        return Some(Cause::NoAnswer.finding(member.member, text));
    }
    // The status of the lock has a line with the command.
    let is_reported = risks.lock.as_ref().is_some_and(|lock| lock.waiting.contains(&member.member));
    row.problem().filter(|_| !is_reported)
}

fn because(FailedLookup { by, address, reason, .. }: &FailedLookup) -> String {
    format!(
        "because the lookup of {} fails at {by} ({}): check that the name server answers and has this name",
        printable(address),
        printable(reason)
    )
}
