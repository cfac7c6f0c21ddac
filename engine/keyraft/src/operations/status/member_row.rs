//! A member with its report, and the problem that they show.

use super::finding::{Cause, Finding};
use super::member_state::{awaits_ceremony, role, sync_state};
use super::printable;
use keyraft_client::clock::UnixMillis;
use keyraft_client::domain::{LeaveReason, MemberId, conflict_advice};
use keyraft_client::protocol::{GroupStatus, MemberHealth, MemberHealthReport, MemberStatus, TokenHealth};
use keyraft_client::time_format::{format_duration, format_utc};

/// A member with the available information.
pub struct MemberRow<'a> {
    pub member: &'a MemberStatus,
    pub role: &'static str,
    /// None if the reports were not requested. `report` in it is None if the member did not answer.
    pub health: Option<&'a MemberHealth>,
    /// Milliseconds since the primary's last contact with it. 0 if it has just answered.
    pub last_contact_ms: Option<u64>,
    now: UnixMillis,
    /// The number of the group's secret and private keys. 0 if unknown.
    keys: u64,
    has_recovery_key: bool,
}

impl MemberRow<'_> {
    pub fn health_report(&self) -> Option<&MemberHealthReport> {
        self.health.and_then(|health| health.report.as_ref())
    }

    pub fn display_name(&self) -> String {
        format!("{} ('{}')", self.member.member, printable(&self.member.name))
    }

    pub fn state_age(&self) -> Option<String> {
        let since = self.health?.since;
        Some(format_duration(self.now.0.saturating_sub(since.0)))
    }

    /// The problem of this member, and since when it exists.
    pub fn problem(&self) -> Option<Finding> {
        let named = self.display_name();
        let found = |cause: Cause, text| Some(cause.finding(self.member.member, text));
        if self.member.reason == Some(LeaveReason::HistoryDiffers) {
            return found(
                Cause::Conflict,
                conflict_advice(self.member.member, &named, self.has_recovery_key),
            );
        }
        let since = self.health.zip(self.state_age());
        let since = since
            .map_or(String::new(), |(health, ago)| format!(" since {} ({ago})", format_utc(health.since)));
        let report = self.health_report();
        if let Some(TokenHealth::Failed(why)) = report.map(|report| &report.token) {
            return found(Cause::TokenFailed, format!("the token of {named} failed: {}", printable(why)));
        }
        let is_silent = self.health.is_some() && report.is_none();
        if !self.member.in_sync && self.member.reason.is_none() && is_silent {
            return found(
                Cause::NoAnswer,
                format!(
                    "{named} has joined, but does not answer yet: start it on its machine with 'keyraft serve'"
                ),
            );
        }
        if !self.member.in_sync {
            let has_left = self.member.reason.is_some() && !awaits_ceremony(self.member);
            let cause = if has_left { Cause::LeftInSync } else { Cause::NotYetInSync };
            return found(cause, format!("{named} is {}{since}", printable(&sync_state(self.member))));
        }
        if is_silent {
            let address = printable(&self.member.address);
            return found(
                Cause::NoAnswer,
                format!("{named} does not answer at {address}: check its process and the network"),
            );
        }
        if let Some(why) = report.and_then(|report| report.refuses.as_ref()) {
            return found(Cause::Refusal, format!("{named} refuses key operations: {}", printable(why)));
        }
        let reconcile_failures = report.map_or(0, |report| report.reconcile_failures);
        (reconcile_failures > 0).then(|| {
            let text = format!(
                "{named} could not import or delete {reconcile_failures} objects: see 'keyraft coverage'"
            );
            Cause::NotReconciled.finding(self.member.member, text)
        })
    }

    /// True if it uses keys, even if it could not import some.
    pub fn serves(&self) -> bool {
        let has_other_keys = |report: &MemberHealthReport| {
            report.refuses.is_none() && (1..self.keys).contains(&report.reconcile_failures)
        };
        self.member.in_sync && (self.problem().is_none() || self.health_report().is_some_and(has_other_keys))
    }

    /// True if the member does not count for a quorum, as far as is known.
    pub fn is_lost(&self) -> bool {
        match self.health {
            _ if self.member.reason == Some(LeaveReason::HistoryDiffers) => true,
            Some(health) => health.report.is_none(),
            None => self.member.reason == Some(LeaveReason::Unreachable),
        }
    }
}

pub fn member_rows<'a>(
    status: &'a GroupStatus,
    reports: Option<&'a [MemberHealth]>,
    keys: u64,
    now: UnixMillis,
) -> Vec<MemberRow<'a>> {
    let last_contact_of_primary = |member: MemberId| {
        let contacts = reports?
            .iter()
            .filter_map(|health| health.report.as_ref())
            .flat_map(|report| &report.last_contacts);
        contacts.filter(|(id, _)| *id == member).map(|(_, millis)| *millis).min()
    };
    let row = |member: &'a MemberStatus| {
        let health = reports.and_then(|all| all.iter().find(|health| health.member == member.member));
        let has_answered = health.is_some_and(|health| health.report.is_some());
        let last_contact_ms = if has_answered { Some(0) } else { last_contact_of_primary(member.member) };
        let (role, has_recovery_key) = (role(status, member), !status.recovery.is_empty());
        MemberRow { member, role, health, last_contact_ms, now, keys, has_recovery_key }
    };
    status.members.iter().map(row).collect()
}
