//! Whether a member is in sync, and why not.

use keyraft_client::domain::{DomainTable, LeaveReason};
use keyraft_client::protocol::{GroupStatus, MemberHealth, MemberStatus};

/// Adds the reason of the members that will not catch up because their tokens refuse keys. Only they know it.
pub fn with_refused_keys(mut status: GroupStatus, reports: &[MemberHealth]) -> GroupStatus {
    for member in status.members.iter_mut().filter(|member| !member.in_sync) {
        let health = reports.iter().find(|health| health.member == member.member);
        let report =
            health.and_then(|health| health.report.as_ref()).filter(|report| report.cannot_hold_keys);
        if let Some(why) = report.and_then(|report| report.refuses.as_ref()) {
            member.reason = Some(LeaveReason::TokenFailed(why.clone()));
        }
    }
    status
}

/// True if a member cannot get in sync before a ceremony gives its token the locked SMK.
pub fn awaits_ceremony(member: &MemberStatus) -> bool {
    member.reason == Some(LeaveReason::awaits_ceremony())
}

/// Why a member is out of sync. The log has a missing ceremony as a failure of the token, which it is not.
pub fn leave_reason(member: &MemberStatus) -> Option<String> {
    let reason = member.reason.as_ref()?;
    Some(if awaits_ceremony(member) { "waits for a ceremony".into() } else { reason.to_string() })
}

/// Whether a member is in sync. If not, why, and what it waits for.
pub fn sync_state(member: &MemberStatus) -> String {
    let hint = if member.awaits_operator {
        format!("; waits for 'keyraft member readmit {}'", member.member)
    } else {
        String::new()
    };
    match (&member.reason, member.in_sync) {
        (_, true) => "in sync".into(),
        _ if awaits_ceremony(member) => format!("waiting for a ceremony{hint}"),
        (Some(reason), false) => format!("out of sync: {reason}{hint}"),
        (None, false) => "catching up".into(),
    }
}

pub fn role(status: &GroupStatus, member: &MemberStatus) -> &'static str {
    match (status.primary == Some(member.member), member.voter) {
        (true, _) => "primary",
        (false, true) => "voter",
        (false, false) => "learner",
    }
}

/// Warnings about the overlap of the members' domains. Empty for a caller that may not see the domains.
pub fn domain_warnings(status: &GroupStatus) -> Vec<String> {
    let visible = status.members.iter().filter(|row| !row.domains.is_empty());
    DomainTable(visible.map(|row| (row.member, row.domains.clone())).collect()).warnings()
}
