//! The finding about each member, with its cause where the member's own row does not show that: a name that cannot be
//! looked up, or a missing ceremony.

use super::{MemberRow, Risks};
use crate::output::member_state::awaits_ceremony;
use crate::output::printable;
use keyraft_core::domain::{LeaveReason, MemberId};
use keyraft_protocol::{FailedLookup, TokenHealth};

/// At most one line for each member.
pub(super) fn member_findings(rows: &[MemberRow], risks: &Risks) -> Vec<String> {
    // A new member lists nobody until it has reached the group.
    let unlisted = risks.failed_lookups.iter().filter(|_| rows.is_empty());
    let unlisted = unlisted.map(|failure| format!("{} is unreachable, {}", failure.member, because(failure)));
    let primary = rows.iter().find(|row| row.role == "primary").map(|row| row.member.member);
    rows.iter().filter_map(|row| finding(row, primary, risks)).chain(unlisted).collect()
}

fn finding(row: &MemberRow, primary: Option<MemberId>, risks: &Risks) -> Option<String> {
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
        return Some(format!("{named} is cut off, {}", because(failure)));
    }
    if !awaits_ceremony(member) {
        return row.problem();
    }
    if is_silent {
        let address = printable(&member.address);
        return Some(format!(
            "{named} does not answer at {address}: start it on its machine with 'keyraft serve'"
        ));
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

#[cfg(test)]
mod tests {
    use super::super::status_with_risks;
    use super::super::tests::{health, report};
    use super::*;
    use crate::output::{members, sample_group};
    use keyraft_core::clock::UnixMillis;
    use keyraft_protocol::{Callers, LockStatus};
    use serde_json::{Value, json};

    /// The findings about m2, and the text.
    fn status_of_m2(reason: Option<LeaveReason>, answers: bool, risks: &Risks) -> (Value, String) {
        let mut group = sample_group();
        (group.primary, group.members[1].reason) = (Some(MemberId(1)), reason);
        let healthy = || report(TokenHealth::Healthy, &[]);
        let reports = [health(1, Some(healthy())), health(2, answers.then(healthy))];
        let view = status_with_risks(&group, Some(&reports), &[], &Callers::default(), risks, UnixMillis(0));
        assert_eq!(view.json["verdict"], "degraded");
        (view.json["findings"].clone(), view.text + &members(&group).text)
    }

    #[test]
    fn member_that_waits_for_a_ceremony_has_one_finding() {
        let lock =
            LockStatus { waiting: vec![MemberId(2)], due: vec!["m2 waits".into()], ..LockStatus::default() };
        let risks = Risks { lock: Some(lock), ..Risks::default() };
        let (findings, text) = status_of_m2(Some(LeaveReason::awaits_ceremony()), true, &risks);
        assert_eq!(findings, json!(["m2 waits"]));
        assert!(text.contains("needs ceremony") && !text.contains("token failed"), "{text}");
        let (findings, _) = status_of_m2(Some(LeaveReason::awaits_ceremony()), true, &Risks::default());
        assert!(
            findings[0].as_str().is_some_and(|line| line.contains("waiting for a ceremony")),
            "{findings}"
        );
    }

    #[test]
    fn failed_lookup_is_named_in_place_of_the_process() {
        let failure = FailedLookup {
            by: MemberId(1),
            member: MemberId(2),
            address: "b:1".into(),
            reason: "unknown".into(),
        };
        let risks = Risks { failed_lookups: vec![failure], ..Risks::default() };
        for (reason, answers) in [(None, false), (Some(LeaveReason::Unreachable), false), (None, true)] {
            let (findings, text) = status_of_m2(reason, answers, &risks);
            assert_eq!(findings.as_array().map(Vec::len), Some(1), "{findings}");
            assert!(
                text.contains("lookup of b:1 fails at m1 (unknown)") && !text.contains("keyraft serve"),
                "{text}"
            );
        }
    }
}
