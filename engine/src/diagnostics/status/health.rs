//! The status of all members, and the recent operations of clients. Every member is asked, and those that do
//! not answer are listed.

use crate::context::{calls, quoted_label};
use crate::diagnostics::{Diagnostics, KnownMember};
use crate::reconciler::ReconcileFailure;
use keyraft_core::clock::wrong_clocks;
use keyraft_core::domain::{MemberId, ObjectId, PartialKeys};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, Deployment, FailureKind, Launcher, MemberHealth, MemberHealthReport, Operation, RemovedMember,
};
use keyraft_state::{Member, SyncState};
use std::collections::BTreeMap;

/// The link with which systemd enables the timer for backups.
const BACKUP_TIMER: &str = "/etc/systemd/system/timers.target.wants/keyraft-backup.timer";

/// Setup enables the timer after it has started the member.
fn with_backup_timer(deployment: Deployment) -> Deployment {
    let is_unit = matches!(deployment.launcher, Launcher::Systemd { is_user_unit: false, .. });
    Deployment { has_backup_timer: is_unit && std::path::Path::new(BACKUP_TIMER).is_symlink(), ..deployment }
}

impl Diagnostics {
    /// The reason why this member does not use keys now. None if it does.
    pub fn refusal_reason(&self) -> Option<String> {
        // A standby member on standby is healthy.
        let failure =
            self.serving.check_may_use_keys().err().filter(|error| error.kind != FailureKind::Standby);
        failure
            .or_else(|| self.audit.audit_refusal())
            .or_else(|| self.cx.check_formed().err())
            .map(|error| error.message)
    }

    /// This member's status.
    pub fn health_report(&self) -> MemberHealthReport {
        let now = self.cx.clock.now();
        let leads = self.cx.consensus.current_leadership().is_me;
        let last_contacts = if leads {
            let ago = |at| now.saturating_duration_since(at).as_millis();
            let millis = |at| u64::try_from(ago(at)).unwrap_or(u64::MAX);
            self.primary.last_reports().into_iter().map(|(member, (at, _))| (member, millis(at))).collect()
        } else {
            Vec::new()
        };
        let in_sync = self.cx.state.read(|state| state.in_sync().contains(&self.cx.me));
        let unsupported = if self.allows_partial_keys() { 0 } else { self.progress.unsupported_count() };
        let refuses = self.refusal_reason();
        let refused_keys = self.refused_keys_finding().filter(|_| refuses.is_some() && !in_sync);
        MemberHealthReport {
            cannot_hold_keys: refused_keys.is_some(),
            join_secret: self.cx.formation.as_ref().map(|formation| formation.secret.check_value()),
            refuses: refused_keys.or(refuses),
            serves: self.serving.check_may_use_keys().is_ok(),
            token: self.progress.token(),
            reached: self.progress.reached(),
            reconcile_failures: (self.unexpected_failures().len() + unsupported) as u64,
            rate: *self.rate.lock(),
            pending: self.operation_log.metrics().pending(),
            full_disk: self.primary.full_disk_finding(),
            postponed_erasure: self.cx.consensus.postponed_erasure(),
            audit_problem: self.audit.audit_finding(),
            addresses: self.addresses.address_states(),
            started: self.operation_log.started(),
            last_contacts,
            clock: self.cx.clock.unix(),
            is_starting: self.serving.awaits_confirmation(),
            is_refused: self.serving.check_not_evicted().is_err(),
            deployment: self.deployment.clone().map(with_backup_timer),
            callers: Some(self.operation_log.caller_reports(false)),
        }
    }

    /// The same with the operations and errors of its callers.
    pub fn full_health_report(&self) -> MemberHealthReport {
        MemberHealthReport { callers: Some(self.operation_log.caller_reports(true)), ..self.health_report() }
    }

    fn allows_partial_keys(&self) -> bool {
        self.cx.state.read(|state| state.options().partial_keys == PartialKeys::Allow)
    }

    /// The failed imports and deletions, without the refusals that the group allows.
    pub fn unexpected_failures(&self) -> BTreeMap<ObjectId, ReconcileFailure> {
        let (mut failures, is_allowed) = (self.progress.reconcile_failures(), self.allows_partial_keys());
        failures.retain(|_, failure| !(is_allowed && failure.refused));
        failures
    }

    /// Says which existing key the token refuses and what helps, unless the group allows that.
    pub fn refused_keys_finding(&self) -> Option<String> {
        let (object, count) = self.progress.first_refused().filter(|_| !self.allows_partial_keys())?;
        let repair = match self.progress.unsupported_count() {
            0 => {
                "If it is an EC key from an older release, 'keyraft smk rotate' may repair it. Otherwise use"
            }
            _ => "Use",
        };
        Some(format!(
            "the member cannot hold {count} of the group's keys, such as {} (object {object}): {}. {repair} another \
             token, delete such keys, or let it serve the others with 'keyraft option set partial_keys allow'",
            quoted_label(&self.index.entry(object)?.label),
            self.progress.refusal(object)?
        ))
    }

    /// One line for each member whose wall clock is wrong, or whose join secret is not that of this member.
    pub async fn differences_between_members(&self) -> Vec<String> {
        let Answer::HealthReports(rows) = self.health_reports().await else { return Vec::new() };
        let clocks: Vec<_> =
            rows.iter().filter_map(|row| Some((row.member, row.report.as_ref()?.clock))).collect();
        let wrong = wrong_clocks(&clocks).into_iter();
        let own = self.cx.formation.as_ref().map(|formation| formation.secret.check_value());
        let others =
            rows.iter().filter(|row| row.report.as_ref().is_some_and(|report| report.join_secret != own));
        let secrets = others.map(|row| {
            let named = self.cx.named(row.member);
            format!("{named} and this member do not have the same join secret: start both with the same, or with none")
        });
        wrong.map(|(member, offset)| offset.finding(&self.cx.named(member))).chain(secrets).collect()
    }

    /// The status of all members, as reported by themselves.
    pub async fn health_reports(&self) -> Answer {
        self.update_known_members();
        let reports = self.cx.ask_all(calls::health_report, || self.full_health_report()).await;
        let known_members = self.known_members.lock();
        let row = |(member, report)| {
            let since = known_members.get(&member).map_or(self.operation_log.started(), |known| known.since);
            MemberHealth { member, report, since }
        };
        Answer::HealthReports(reports.into_iter().map(row).collect())
    }

    /// Records since when each member is in sync, and which members were removed.
    pub fn update_known_members(&self) {
        let now = self.cx.clock.unix();
        let members: BTreeMap<MemberId, KnownMember> = self.cx.state.read(|state| {
            let known = |row: &Member| KnownMember {
                name: row.info.name.clone(),
                in_sync: row.sync_state == SyncState::InSync,
                since: now,
            };
            state.members().map(|(member, row)| (member, known(row))).collect()
        });
        let mut known_members = self.known_members.lock();
        for (member, known) in known_members.iter().filter(|(member, _)| !members.contains_key(member)) {
            let name = known.name.clone();
            self.removed.push(RemovedMember { member: *member, name, at: now });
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
    pub fn removed(&self, member: MemberId) -> Option<String> {
        if !self.cx.state.read(|state| state.has_removed(member)) {
            return None;
        }
        let removals = self.removed.last(1, |removed| removed.member == member);
        Some(match removals.first() {
            Some(removed) => {
                format!("{} min ago", self.cx.clock.unix().0.saturating_sub(removed.at.0) / 60_000)
            }
            None => "from the group".into(),
        })
    }

    pub async fn activity(&self) -> Answer {
        Answer::Activity(self.cx.ask_all(calls::activity, || self.operation_log.own_activity()).await)
    }

    /// The latest operations of clients at all members, in the order of time.
    pub async fn explain(&self, client: Option<String>, last: u32) -> Answer {
        let last = last.min(limits::EXPLAIN_ROWS_MAX);
        let own = || self.operation_log.operations(client.as_deref(), last);
        let results = self.cx.ask_all(|| calls::operations(client.clone(), last), own).await;
        let silent = results.iter().filter(|(_, rows)| rows.is_none()).map(|(member, _)| *member).collect();
        Answer::Operations { rows: merged(results.into_iter().filter_map(|(_, rows)| rows), last), silent }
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
