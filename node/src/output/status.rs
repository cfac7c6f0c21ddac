//! `status`: first the state of the group and its problems, then the group and its members.

mod can_stop; // `member can-stop`
mod causes; // why a member stays out of sync: a name, or a ceremony
mod certificates; // when certificates expire
mod dependent_applications; // applications that could use no other member
mod fields; // the JSON
mod places; // host configurations that depend on one member
mod redundancy; // the fault tolerance of a group
mod scrubs; // when members last verified their keys
mod service; // which mode, members, addresses and sites serve
mod standing; // what the primary has just confirmed

pub use can_stop::can_stop;
pub use places::SingleMember;

use super::addresses::AddressRow;
use super::dependencies::{DependencyFields, DependencyView};
use super::member_state::{awaits_ceremony, recovery_text, role, sync_state};
use super::vacancies::Vacancy;
use super::{CommandOutput, LockView, add_fields, members, names, printable, smk, table};
use crate::exit::Exit;
use crate::time_format::{format_duration, format_utc};
use certificates::{CertificateFields, CertificateView};
use dependent_applications::DependentFields;
use fields::GroupFields;
use keyraft_core::clock::{UnixMillis, wrong_clocks};
use keyraft_core::domain::{IsolatedService, LeaveReason, MemberId, Places, VirtualAddress, conflict_advice};
use keyraft_core::events::describe_leader_changes;
use keyraft_core::limits::{LEADER_CHANGES_MANY, PRIORITY_DEFAULT, WEIGHT_DEFAULT};
use keyraft_protocol::{
    Callers, Dependencies, DependencyKind, DependentApplication, GroupStatus, MemberHealth,
    MemberHealthReport, MemberStatus, TokenHealth,
};
use places::SingleMemberFields;
use redundancy::{NextLoss, Quorum, serving};
use scrubs::ScrubFields;
use serde_json::Value;

/// A member with the available information.
struct MemberRow<'a> {
    member: &'a MemberStatus,
    role: &'static str,
    /// None if the reports were not requested. `report` in it is None if the member did not answer.
    health: Option<&'a MemberHealth>,
    /// Milliseconds since the primary's last contact with it. 0 if it has just answered.
    last_contact_ms: Option<u64>,
    now: UnixMillis,
    /// The number of the group's secret and private keys. 0 if unknown.
    keys: u64,
    has_recovery_key: bool,
}

impl MemberRow<'_> {
    fn health_report(&self) -> Option<&MemberHealthReport> {
        self.health.and_then(|health| health.report.as_ref())
    }

    fn display_name(&self) -> String {
        format!("{} ('{}')", self.member.member, printable(&self.member.name))
    }

    fn state_age(&self) -> Option<String> {
        let since = self.health?.since;
        Some(format_duration(self.now.0.saturating_sub(since.0)))
    }

    /// The state of the token. Empty if unknown.
    fn token_state(&self) -> String {
        match self.health_report().map(|report| &report.token) {
            Some(TokenHealth::Healthy) => "works".into(),
            Some(TokenHealth::Failed(_)) => "FAILED".into(),
            None => String::new(),
        }
    }

    /// Whether it is in sync, in few words. Without a quorum, nobody can record that a silent member is not.
    fn sync_word(&self) -> &'static str {
        match (self.member.in_sync, &self.member.reason) {
            (false, Some(_)) if !awaits_ceremony(self.member) => "out of sync",
            _ if self.health.is_some_and(|health| health.report.is_none()) => "no answer",
            (true, _) => "in sync",
            (false, Some(_)) => "needs ceremony",
            (false, None) => "catching up",
        }
    }

    /// Why it is out of sync, unless its line among the findings says so.
    fn unreported_reason(&self) -> String {
        let is_reported = self.health_report().is_none_or(|report| report.token == TokenHealth::Healthy);
        if self.member.in_sync || is_reported { String::new() } else { printable(&sync_state(self.member)) }
    }

    fn last_contact(&self) -> String {
        match self.last_contact_ms {
            Some(0) => "now".into(),
            Some(millis) => format!("{} ago", format_duration(millis)),
            None if self.health.is_some() => "not known".into(),
            None => String::new(),
        }
    }

    /// The problem of this member, and since when it exists.
    fn problem(&self) -> Option<String> {
        let named = self.display_name();
        if self.member.reason == Some(LeaveReason::HistoryDiffers) {
            return Some(conflict_advice(self.member.member, &named, self.has_recovery_key));
        }
        let since = self.health.zip(self.state_age());
        let since = since
            .map_or(String::new(), |(health, ago)| format!(" since {} ({ago})", format_utc(health.since)));
        let report = self.health_report();
        if let Some(TokenHealth::Failed(why)) = report.map(|report| &report.token) {
            return Some(format!("the token of {named} failed: {}", printable(why)));
        }
        let is_silent = self.health.is_some() && report.is_none();
        if !self.member.in_sync && self.member.reason.is_none() && is_silent {
            return Some(format!(
                "{named} has joined, but does not answer yet: start it on its machine with 'keyraft serve'"
            ));
        }
        if !self.member.in_sync {
            return Some(format!("{named} is {}{since}", printable(&sync_state(self.member))));
        }
        if is_silent {
            let address = printable(&self.member.address);
            return Some(format!("{named} does not answer at {address}: check its process and the network"));
        }
        if let Some(why) = report.and_then(|report| report.refuses.as_ref()) {
            return Some(format!("{named} refuses key operations: {}", printable(why)));
        }
        let reconcile_failures = report.map_or(0, |report| report.reconcile_failures);
        (reconcile_failures > 0).then(|| {
            format!("{named} could not import or delete {reconcile_failures} objects: see 'keyraft coverage'")
        })
    }

    /// True if it uses keys, even if it could not import some.
    fn serves(&self) -> bool {
        let has_other_keys = |report: &MemberHealthReport| {
            report.refuses.is_none() && (1..self.keys).contains(&report.reconcile_failures)
        };
        self.member.in_sync && (self.problem().is_none() || self.health_report().is_some_and(has_other_keys))
    }

    /// True if the member does not count for a quorum, as far as is known.
    fn is_lost(&self) -> bool {
        match self.health {
            _ if self.member.reason == Some(LeaveReason::HistoryDiffers) => true,
            Some(health) => health.report.is_none(),
            None => self.member.reason == Some(LeaveReason::Unreachable),
        }
    }
}

/// A column of the table of members. A new column is one more entry.
type Column = (&'static str, fn(&MemberRow) -> String);

const COLUMNS: &[Column] = &[
    ("MEMBER", |row| row.member.member.to_string()),
    ("NAME", |row| printable(&row.member.name)),
    ("ROLE", |row| row.role.into()),
    ("MODE", |row| row.member.serving_role.to_string()),
    ("SYNC", |row| row.sync_word().into()),
    ("TOKEN", |row| row.token_state()),
    ("OPS/S", |row| row.health_report().map(|report| format!("{:.1}", report.rate)).unwrap_or_default()),
    ("VERSION", |row| row.member.release.to_string()),
];

/// The columns of the second table, which do not fit beside the others.
const DETAIL_COLUMNS: &[Column] = &[
    ("MEMBER", |row| row.member.member.to_string()),
    ("ADDRESS", |row| printable(&row.member.address)),
    ("SINCE", |row| row.state_age().map(|age| format!("{age} ago")).unwrap_or_default()),
    ("PENDING", |row| row.health_report().map(|report| report.pending.to_string()).unwrap_or_default()),
    ("LAST HEARD", |row| row.last_contact()),
    ("PRIORITY", |row| unless_default(row.member.priority, PRIORITY_DEFAULT)),
    ("WEIGHT", |row| unless_default(row.member.weight, WEIGHT_DEFAULT)),
    ("STATE", |row| row.unreported_reason()),
];

fn member_table(columns: &[Column], rows: &[MemberRow]) -> String {
    let header: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    table(&header, rows.iter().map(|row| columns.iter().map(|(_, cell)| cell(row)).collect()))
}

fn unless_default<T: PartialEq + ToString>(value: T, default: T) -> String {
    if value == default { String::new() } else { value.to_string() }
}

/// What endangers applications although all members may be in sync.
#[derive(Clone, Default)]
pub struct Risks {
    /// The host configurations, address orders and vacant places.
    pub places: Places,
    /// The connected applications that could use no other member.
    pub dependents: Vec<DependentApplication>,
    /// The keys and mechanisms that only some members have.
    pub dependencies: Dependencies,
    /// One line for each copy of a member that is running.
    pub copies: Vec<String>,
    /// True if the process that has answered is such a copy.
    pub is_copy: bool,
    /// The last backup. It does not change the verdict.
    pub backup: Option<keyraft_protocol::BackupStatus>,
    /// The certificates of KMIP ports and clients.
    pub certificates: Option<keyraft_protocol::CertificateReport>,
    /// None for an ordinary group.
    pub lock: Option<keyraft_protocol::LockStatus>,
    /// The names of members that others cannot look up.
    pub failed_lookups: Vec<keyraft_protocol::FailedLookup>,
    /// What a primary has just confirmed. None if the member's release cannot tell.
    pub standing: Option<keyraft_protocol::Standing>,
    /// The scrubs of the members that could be asked.
    pub scrubs: Vec<(MemberId, Option<keyraft_protocol::ScrubStatus>)>,
}

/// `status`. `reports` is None if they were not requested, or the caller may not.
pub fn status_with_risks(
    status: &GroupStatus,
    reports: Option<&[MemberHealth]>,
    addresses: &[VirtualAddress],
    callers: &Callers,
    risks: &Risks,
    now: UnixMillis,
) -> CommandOutput {
    let Risks { places, dependents, dependencies, copies, is_copy, .. } = risks;
    let (singles, vacancies) =
        (SingleMember::find(status, addresses, places), Vacancy::find(places, |_| true));
    let rows = member_rows(status, reports, dependencies.keys, now);
    let addresses: Vec<_> =
        addresses.iter().map(|address| AddressRow::new(address, reports.unwrap_or_default())).collect();
    let mut problems: Vec<String> = copies.iter().map(|copy| printable(copy)).collect();
    let lock = risks.lock.as_ref().map(LockView::new).unwrap_or_default();
    let mut notes = [lock.notes, notes(status, &rows)].concat();
    notes.extend(singles.iter().map(SingleMember::warning).chain(vacancies.iter().map(Vacancy::note)));
    notes.extend(dependents.iter().map(dependent_applications::warning));
    let serves = |id| rows.iter().any(|row| row.member.member == id && row.serves());
    let dependencies = DependencyView::new(dependencies, serves);
    notes.extend(dependencies.notes());
    let certificates = risks.certificates.as_ref().map(CertificateView::new).unwrap_or_default();
    notes.extend(certificates.notes);
    let scrubs = scrubs::ScrubView::new(status, &risks.scrubs, now);
    notes.extend(scrubs.notes);
    let service = service::describe(status, reports, &addresses, callers);
    let list = |lines: &[String]| lines.iter().map(|line| format!("\n  - {line}")).collect::<String>();
    let conflicts = risks.standing.as_ref().map(|standing| standing.conflicts.as_slice()).unwrap_or_default();
    let is_unconfirmed = risks.standing.as_ref().is_some_and(|standing| standing.unconfirmed.is_some());
    let is_in_conflict = conflicts.contains(&status.answered_by);
    // At a copy and in a conflict, all other findings follow from that.
    let (summary, details) = if *is_copy {
        ("DOWN: this process is a copy of a member, and serves nothing".to_string(), String::new())
    } else if is_in_conflict {
        problems.extend(
            risks.standing.iter().flat_map(|standing| &standing.unconfirmed).map(|why| printable(why)),
        );
        ("DOWN: this member's history conflicts with the group's, so it serves nothing".into(), String::new())
    } else {
        problems.extend(findings(status, &rows, risks));
        problems.extend(risks.standing.iter().flat_map(|standing| standing::problems(status, standing)));
        problems.extend([scrubs.problems, lock.problems, certificates.problems].concat());
        problems.extend(dependencies.problems(status.smk.is_rotating()));
        problems.extend(addresses.iter().filter(|row| row.holders.is_empty()).map(AddressRow::sentence));
        let outage =
            singles.first().map(SingleMember::effect).or_else(|| dependent_applications::effect(dependents));
        let details = format!(
            "{}\n\n{}\n\n{}{}\n\n{}\n\n{}",
            list(&notes),
            service.text,
            group_summary(status) + &scrubs.text + &lock.text,
            certificates.text,
            member_table(COLUMNS, &rows),
            member_table(DETAIL_COLUMNS, &rows)
        );
        (
            summary_line(status, &rows, (problems.is_empty(), is_unconfirmed), outage, dependencies.effect()),
            details,
        )
    };
    let text = format!("{summary}{}{details}", list(&problems));
    let mut members = members(status).json;
    for (fields, row) in members.as_array_mut().into_iter().flatten().zip(&rows) {
        let scrub = scrubs::find(&risks.scrubs, row.member.member).map(ScrubFields::new);
        add_fields(fields, MemberHealthFields::new(row, scrub));
    }
    let can_change = Quorum::of(&rows).missing_reason(status).is_none() && !is_copy && !is_unconfirmed;
    let fields = StatusFields {
        // Consistent with the first line of the text: false if the loss of one more member would cause an outage.
        well: summary.starts_with("OK:"),
        verdict: summary.split([':', ',']).next().map(str::to_lowercase),
        summary,
        findings: problems,
        notes,
        members,
        can_change,
        confirmed: risks.standing.as_ref().map(|standing| standing.unconfirmed.is_none()),
        conflicts: names(conflicts),
        dependent_applications: dependents.iter().map(DependentFields::new).collect(),
        single_member_host_configs: singles.iter().map(SingleMemberFields::new).collect(),
        members_to_spare: members_to_spare(status, &rows, can_change, &dependencies),
        lock: lock.json,
        service: service.json,
        certificates: certificates.json,
    };
    let view = CommandOutput::new(text, fields).with(GroupFields::new(status, &rows));
    view.with(Vacancy::fields(&vacancies)).with(DependencyFields::new(&dependencies))
}

fn member_rows<'a>(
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

/// How many more members may fail before some change, and before some use of a key, becomes impossible. Null if none
/// is possible now.
fn members_to_spare(
    status: &GroupStatus,
    rows: &[MemberRow],
    can_change: bool,
    dependencies: &DependencyView,
) -> MembersToSpare {
    let serving = serving(rows).checked_sub(1);
    let both =
        serving.filter(|_| can_change).map(|serving| serving.min(Quorum::of(rows).expendable_voters()));
    let uses = if status.options.isolated_service == IsolatedService::Fence { both } else { serving };
    let limited = |spare: Option<usize>, kinds: &[DependencyKind]| {
        spare.map(|spare| dependencies.members_to_spare(kinds).map_or(spare, |limit| spare.min(limit)))
    };
    MembersToSpare {
        changes: limited(both, &[DependencyKind::Creation]),
        uses: limited(uses, &[DependencyKind::Keys, DependencyKind::Mechanisms]),
    }
}

/// The exit code for a result of [`status_with_risks`], which follows from its first word.
pub fn status_exit(view: &CommandOutput) -> Exit {
    match view.json["verdict"].as_str() {
        Some("ok") => Exit::Done,
        Some("degraded") => Exit::Degraded,
        _ => Exit::Down,
    }
}

/// The first lines of `status`. They never report a healthy group without a warning if the loss of one more
/// member would prevent changes. `outage` says which applications the loss of one member would stop, and `partial_loss`
/// which keys or mechanisms are lost or endangered.
fn summary_line(
    status: &GroupStatus,
    rows: &[MemberRow],
    (is_well, is_unconfirmed): (bool, bool),
    outage: Option<String>,
    partial_loss: Option<String>,
) -> String {
    let (all, quorum) = (rows.len(), Quorum::of(rows));
    if all == 0 {
        return "DOWN: this member has joined, but has not connected to the group yet: check the network, and \
                that the other members are running"
            .into();
    }
    let next = NextLoss::of(status, rows);
    if is_well {
        let primary =
            rows.iter().find(|row| row.role == "primary").map(MemberRow::display_name).unwrap_or_default();
        let which = if all == 1 { "it" } else { "one" };
        return match next
            .effect()
            .map(|effect| format!("if {which} fails, {effect}"))
            .or(outage)
            .or(partial_loss)
        {
            None => format!("OK: {all} of {all} members are in sync, the primary is {primary}"),
            Some(effect) => format!("OK, no redundancy: {all} of {all} members in sync; {effect}"),
        };
    }
    let fenced = status.options.isolated_service == IsolatedService::Fence;
    let (serving, missing_quorum) = (serving(rows), quorum.missing_reason(status));
    if serving == 0 || (fenced && missing_quorum.is_some()) {
        let why = missing_quorum.unwrap_or_else(|| format!("{serving} of {all} members serve"));
        return format!("DOWN: no key can be used or changed: {why}");
    }
    let next_loss = match next.effect() {
        Some(effect) if next == NextLoss::Everything || missing_quorum.is_none() => {
            format!("; if one more fails, {effect}")
        }
        _ => String::new(),
    };
    let keys = match missing_quorum {
        Some(missing_quorum) => format!("keys can be used, but CANNOT be changed: {missing_quorum}"),
        None if is_unconfirmed => "keys can be used, but no primary confirms that they can be changed".into(),
        None => "keys can be used and changed".into(),
    };
    let partial_loss = partial_loss.map(|effect| format!("; {effect}")).unwrap_or_default();
    format!("DEGRADED: {serving} of {all} members serve; {keys}{next_loss}{partial_loss}")
}

/// Remarks that do not need immediate attention.
fn notes(status: &GroupStatus, rows: &[MemberRow]) -> Vec<String> {
    let changes = usize::try_from(status.leader_changes).unwrap_or(usize::MAX);
    let leader_changes = (changes >= LEADER_CHANGES_MANY).then(|| describe_leader_changes(changes));
    // A removed member is mentioned if it would make a difference.
    let removed = if Quorum::of(rows).expendable_voters() == 0 { status.removed.as_slice() } else { &[] };
    let removed = removed.iter().map(|member| {
        format!(
            "{} ('{}') was removed from the group at {}",
            member.member,
            printable(&member.name),
            format_utc(member.at)
        )
    });
    leader_changes
        .into_iter()
        .chain(unfinished_upgrade(status))
        .chain(sealed_pins(status))
        .chain(removed)
        .chain(super::domain_warnings(status))
        .collect()
}

/// Says what `token.pin_key` protects, so that nobody takes these members for hardware tokens.
fn sealed_pins(status: &GroupStatus) -> Option<String> {
    let sealed = status.members.iter().filter(|member| member.has_sealed_pin);
    let names = sealed.map(|member| member.member.to_string()).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| {
        format!("a device seals the token's PIN of {names}: this protects the disk, not the running machine")
    })
}

/// Names the members that run an older release than others.
fn unfinished_upgrade(status: &GroupStatus) -> Option<String> {
    let newest = status.members.iter().map(|member| member.release).max_by_key(|release| release.version)?;
    let older = status.members.iter().filter(|member| member.release.version < newest.version);
    let older: Vec<String> = older.map(|member| member.member.to_string()).collect();
    (!older.is_empty()).then(|| format!("not yet upgraded to version {newest}: {}", older.join(", ")))
}

fn findings(status: &GroupStatus, rows: &[MemberRow], risks: &Risks) -> Vec<String> {
    let leaderless = status.primary.is_none().then(|| {
        let voters = rows.iter().filter(|row| row.member.voter).count();
        let consequence = match status.options.isolated_service {
            IsolatedService::Serve => "keys can still be used, but not created, changed or deleted,",
            IsolatedService::Fence => {
                "NO KEY CAN BE USED (isolated_service is fence), created, changed or deleted"
            }
        };
        let needed = voters / 2 + 1;
        format!(
            "{} cannot find a primary: {consequence} until {needed} of the {voters} voters can connect to each other",
            status.answered_by
        )
    });
    leaderless
        .into_iter()
        .chain(causes::member_findings(rows, risks))
        .chain(rows.iter().filter_map(|row| row.health_report()?.audit_problem.clone()))
        .chain(clock_findings(rows))
        .collect()
}

/// One line for each member whose wall clock is wrong.
fn clock_findings(rows: &[MemberRow]) -> Vec<String> {
    let clocks: Vec<_> = rows.iter().filter_map(|row| Some((row, row.health_report()?.clock))).collect();
    wrong_clocks(&clocks).into_iter().map(|(row, offset)| offset.finding(&row.display_name())).collect()
}

fn group_summary(status: &GroupStatus) -> String {
    let primary = status.primary.map_or("none".to_string(), |m| m.to_string());
    format!(
        "group {} '{}', epoch {}, feature level {}, answered by {}\nprimary {primary}, term {}, applied {}, objects {}, \
         pending changes {}\nuser PIN {}, security officer's PIN {}\nrecovery {}\n{}",
        status.group,
        printable(&status.label),
        status.epoch,
        status.feature_level,
        status.answered_by,
        status.term,
        status.applied,
        status.objects,
        status.pending,
        set_or_not(status.user_pin),
        set_or_not(status.so_pin),
        recovery_text(&status.options.auto_recovery),
        smk::summary(&status.smk)
    )
}

fn set_or_not(set: bool) -> &'static str {
    if set { "set" } else { "not set" }
}

fields! {
    struct MemberHealthFields(row: &MemberRow, scrub: Option<ScrubFields>) {
        role: &'static str = row.role,
        since: Option<String> = row.health.map(|health| format_utc(health.since)),
        answers: Option<bool> = row.health.map(|health| health.report.is_some()),
        serving: Option<bool> = row.health_report().map(|report| report.refuses.is_none()),
        refuses: Option<String> = row.health_report().and_then(|report| report.refuses.clone()),
        token_works: Option<bool> = row.health_report().map(|report| report.token == TokenHealth::Healthy),
        operations_per_second: Option<f64> = row.health_report().map(|report| report.rate),
        pending: Option<u64> = row.health_report().map(|report| report.pending),
        reconcile_failures: Option<u64> = row.health_report().map(|report| report.reconcile_failures),
        troubles: Option<u64> = row.health_report().map(|report| report.reconcile_failures), // its name before 0.1.0
        started: Option<String> = row.health_report().map(|report| format_utc(report.started)),
        last_contact_ms: Option<u64> = row.last_contact_ms,
        last_heard_ms: Option<u64> = row.last_contact_ms, // its name before 0.1.0
        scrub: Option<ScrubFields> = scrub,
    }
    struct MembersToSpare { changes: Option<usize>, uses: Option<usize> }
    struct StatusFields {
        well: bool,
        verdict: Option<String>,
        summary: String,
        findings: Vec<String>,
        notes: Vec<String>,
        members: Value,
        can_change: bool,
        confirmed: Option<bool>,
        conflicts: Vec<String>,
        dependent_applications: Vec<DependentFields>,
        single_member_host_configs: Vec<SingleMemberFields>,
        members_to_spare: MembersToSpare,
        lock: Value,
        service: Value,
        certificates: Vec<CertificateFields>,
    }
}

#[cfg(test)]
pub(super) mod tests;
