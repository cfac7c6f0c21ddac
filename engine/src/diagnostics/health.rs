//! The status of all members, and the recent operations of clients. Every member is asked, and those that do
//! not answer are listed.

use super::Core;
use super::operation_log::KnownMember;
use crate::telemetry::GaugeValues;
use keyraft_core::clock::wrong_clocks;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, FailureKind, MemberAnswer, MemberHealth, MemberHealthReport, MemberRequest, Operation,
    RemovedMember, TokenHealth,
};
use keyraft_state::{Member, State, SyncState};
use std::collections::BTreeMap;

impl Core {
    /// The reason why this member does not use keys now. None if it does.
    pub fn refusal_reason(&self) -> Option<String> {
        // A standby member on standby is healthy.
        let failure = self.check_may_use_keys().err().filter(|error| error.kind != FailureKind::Standby);
        failure.or_else(|| self.audit_refusal()).map(|error| error.message)
    }

    /// The current values for the metrics.
    pub fn gauge_values(&self) -> GaugeValues {
        let leadership = self.consensus.current_leadership();
        // A leader that has lost its quorum learns of no other, but must not count as a primary.
        let is_primary = leadership.is_me && self.has_primary_contact();
        let (waiting, calls) = self.local.token.load();
        self.state.read(|state| {
            let all = state.object_count();
            let active = state.active_count();
            GaugeValues {
                members: state.members().count() as u64,
                in_sync: state.in_sync().len() as u64,
                is_primary,
                serves: self.check_may_use_keys().is_ok(),
                token_healthy: self.local.progress.token() == TokenHealth::Healthy,
                audit_healthy: self.audit_finding().is_none(),
                term: leadership.term,
                applied: state.applied().0,
                objects: active as u64,
                pending_objects: (all - active) as u64,
                token_queue: waiting as u64,
                token_calls: calls,
            }
        })
    }

    /// This member's status.
    pub(super) fn health_report(&self) -> MemberHealthReport {
        let now = self.clock.now();
        let leads = self.consensus.current_leadership().is_me;
        let last_contacts = if leads {
            let reports = self.primary.reports.lock();
            let ago = |at| now.saturating_duration_since(at).as_millis();
            let millis = |at| u64::try_from(ago(at)).unwrap_or(u64::MAX);
            reports.latest.iter().map(|(member, report)| (*member, millis(report.at))).collect()
        } else {
            Vec::new()
        };
        MemberHealthReport {
            refuses: self.refusal_reason(),
            serves: self.check_may_use_keys().is_ok(),
            token: self.local.progress.token(),
            reached: self.local.progress.reached(),
            reconcile_failures: self.local.progress.reconcile_failures().len() as u64,
            rate: *self.telemetry.rate.lock(),
            pending: self.telemetry.metrics.pending(),
            audit_problem: self.audit_finding(),
            addresses: self.addresses.states.lock().clone(),
            started: self.telemetry.started,
            last_contacts,
            clock: self.clock.unix(),
        }
    }

    /// One line for each member whose wall clock is wrong.
    pub(super) async fn wrong_clocks(&self) -> Vec<String> {
        let Answer::HealthReports(rows) = self.health_reports().await else { return Vec::new() };
        let clocks: Vec<_> =
            rows.iter().filter_map(|row| Some((row.member, row.report.as_ref()?.clock))).collect();
        let wrong = wrong_clocks(&clocks).into_iter();
        wrong.map(|(member, offset)| offset.finding(&self.named(member))).collect()
    }

    /// The status of all members, as reported by themselves.
    pub(super) async fn health_reports(&self) -> Answer {
        self.update_known_members();
        let members: Vec<MemberId> = self.state.read(|state| state.members().map(|(id, _)| id).collect());
        let requests = members.iter().map(|member| self.health_report_of(*member));
        let reports = futures::future::join_all(requests).await;
        let known_members = self.telemetry.known_members.lock();
        let row = |(member, report): (&MemberId, Option<MemberHealthReport>)| MemberHealth {
            member: *member,
            report,
            since: known_members.get(member).map_or(self.telemetry.started, |known| known.since),
        };
        Answer::HealthReports(members.iter().zip(reports).map(row).collect())
    }

    /// The status of a member. None if it does not answer.
    pub(super) async fn health_report_of(&self, member: MemberId) -> Option<MemberHealthReport> {
        if member == self.me {
            return Some(self.health_report());
        }
        match self.call_member(member, MemberRequest::HealthReport, limits::HEALTH_REPORT_TIMEOUT).await {
            Ok(MemberAnswer::HealthReport(report)) => Some(*report),
            _ => None,
        }
    }

    /// Records since when each member is in sync, and which members were removed.
    pub(super) fn update_known_members(&self) {
        let now = self.clock.unix();
        let members: BTreeMap<MemberId, KnownMember> = self.state.read(|state| {
            let known = |row: &Member| KnownMember {
                name: row.info.name.clone(),
                in_sync: row.sync_state == SyncState::InSync,
                since: now,
            };
            state.members().map(|(member, row)| (member, known(row))).collect()
        });
        let mut known_members = self.telemetry.known_members.lock();
        for (member, known) in known_members.iter().filter(|(member, _)| !members.contains_key(member)) {
            let name = known.name.clone();
            self.telemetry.removed.push(RemovedMember { member: *member, name, at: now });
        }
        known_members.retain(|member, _| members.contains_key(member));
        for (member, current) in members {
            let known = known_members.entry(member).or_insert_with(|| current.clone());
            if known.in_sync != current.in_sync {
                *known = current;
            }
        }
    }

    /// When a member was removed, for the operator. None if it was not.
    pub(super) fn removed(&self, member: MemberId) -> Option<String> {
        let is_removed = |state: &State| {
            state.group().is_some() && state.member(member).is_none() && !state.is_future_member(member)
        };
        if !self.state.read(is_removed) {
            return None;
        }
        let removals = self.telemetry.removed.last(1, |removed| removed.member == member);
        Some(match removals.first() {
            Some(removed) => {
                format!("{} min ago", self.clock.unix().0.saturating_sub(removed.at.0) / 60_000)
            }
            None => "from the group".into(),
        })
    }

    /// The latest operations of clients at all members, in the order of time.
    pub(super) async fn explain(&self, client: Option<String>, last: u32) -> Answer {
        let last = last.min(limits::EXPLAIN_ROWS_MAX);
        let members: Vec<MemberId> = self.state.read(|state| state.members().map(|(id, _)| id).collect());
        let requests = members.iter().map(|member| self.operations_of(*member, client.clone(), last));
        let results = futures::future::join_all(requests).await;
        let silent = members
            .iter()
            .zip(&results)
            .filter(|(_, rows)| rows.is_none())
            .map(|(member, _)| *member)
            .collect();
        Answer::Operations { rows: merged(results.into_iter().flatten(), last), silent }
    }

    async fn operations_of(
        &self,
        member: MemberId,
        client: Option<String>,
        last: u32,
    ) -> Option<Vec<Operation>> {
        if member == self.me {
            return Some(self.operations(client.as_deref(), last));
        }
        let request = MemberRequest::Operations { client, last };
        match self.call_member(member, request, limits::HEALTH_REPORT_TIMEOUT).await {
            Ok(MemberAnswer::Operations(rows)) => Some(rows),
            _ => None,
        }
    }
}

/// The latest operations of several lists, oldest first.
fn merged(lists: impl IntoIterator<Item = Vec<Operation>>, last: u32) -> Vec<Operation> {
    let mut all: Vec<Operation> = lists.into_iter().flatten().collect();
    all.sort_by_key(|row| row.at);
    let last = usize::try_from(last).unwrap_or(usize::MAX);
    all.drain(..all.len().saturating_sub(last));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::UnixMillis;

    #[test]
    fn operations_of_all_members_are_merged_by_time() {
        let row = |at, member| Operation {
            at: UnixMillis(at),
            client: "uid:0".into(),
            kind: "sign".into(),
            mechanism: None,
            object: None,
            received_by: MemberId(member),
            by: MemberId(member),
            tries: 1,
            micros: 1,
            code: 0,
            reason: String::new(),
        };
        let rows = merged([vec![row(1, 1), row(5, 1)], vec![row(3, 2)]], 2);
        assert_eq!(rows.iter().map(|row| row.at.0).collect::<Vec<_>>(), [3, 5]);
    }
}
