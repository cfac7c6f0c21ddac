//! `status`: first the state of the group and its problems, then the group and its members.

mod can_stop; // `member can-stop`
mod certificates; // the table of certificates
mod dependent_applications; // the JSON of applications that could use no other member
mod fields; // the JSON
mod places; // the JSON of host configurations that depend on one member
mod scrubs; // when members last verified their keys
mod service; // which mode, members, addresses and sites serve

pub use can_stop::can_stop;

use super::dependencies::DependencyFields;
use super::member_state::recovery_text;
use super::vacancies::Vacancies;
use super::{CommandOutput, LockView, add_fields, members, names, printable, smk, table};
use crate::exit::Exit;
use crate::time_format::{format_duration, format_utc};
use certificates::{CertificateFields, CertificateView};
use dependent_applications::DependentFields;
use fields::GroupFields;
use keyraft::Verdict;
use keyraft::operations::status::assessment::{Assessment, assess};
use keyraft::operations::status::dependencies::DependencyView;
use keyraft::operations::status::member_row::MemberRow;
use keyraft::operations::status::member_state::{awaits_ceremony, sync_state};
use keyraft::operations::status::redundancy::{Quorum, serving};
use keyraft::operations::status::risks::Risks;
use keyraft::operations::status::scrubs::find as find_scrub;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{IsolatedService, VirtualAddress};
use keyraft_core::limits::{PRIORITY_DEFAULT, WEIGHT_DEFAULT};
use keyraft_core::names::quoted;
use keyraft_protocol::{Callers, DependencyKind, GroupStatus, MemberHealth, TokenHealth};
use places::SingleMemberFields;
use scrubs::{ScrubFields, last_scrubs};
use serde_json::Value;

/// The state of the token. Empty if unknown.
fn token_state(row: &MemberRow) -> String {
    match row.health_report().map(|report| &report.token) {
        Some(TokenHealth::Healthy) => "works".into(),
        Some(TokenHealth::Failed(_)) => "FAILED".into(),
        None => String::new(),
    }
}

/// Whether it is in sync, in few words. Without a quorum, nobody can record that a silent member is not.
fn sync_word(row: &MemberRow) -> &'static str {
    match (row.member.in_sync, &row.member.reason) {
        (false, Some(_)) if !awaits_ceremony(row.member) => "out of sync",
        _ if row.health.is_some_and(|health| health.report.is_none()) => "no answer",
        (true, _) => "in sync",
        (false, Some(_)) => "needs ceremony",
        (false, None) => "catching up",
    }
}

/// Why it is out of sync, unless its line among the findings says so.
fn unreported_reason(row: &MemberRow) -> String {
    let is_reported = row.health_report().is_none_or(|report| report.token == TokenHealth::Healthy);
    if row.member.in_sync || is_reported { String::new() } else { printable(&sync_state(row.member)) }
}

fn last_contact(row: &MemberRow) -> String {
    match row.last_contact_ms {
        Some(0) => "now".into(),
        Some(millis) => format!("{} ago", format_duration(millis)),
        None if row.health.is_some() => "not known".into(),
        None => String::new(),
    }
}

/// A column of the table of members. A new column is one more entry.
type Column = (&'static str, fn(&MemberRow) -> String);

const COLUMNS: &[Column] = &[
    ("MEMBER", |row| row.member.member.to_string()),
    ("NAME", |row| quoted(&row.member.name).into()),
    ("ROLE", |row| row.role.into()),
    ("MODE", |row| row.member.serving_role.to_string()),
    ("SYNC", |row| sync_word(row).into()),
    ("TOKEN", token_state),
    ("OPS/S", |row| row.health_report().map(|report| format!("{:.1}", report.rate)).unwrap_or_default()),
    ("VERSION", |row| row.member.release.to_string()),
];

/// The columns of the second table, which do not fit beside the others.
const DETAIL_COLUMNS: &[Column] = &[
    ("MEMBER", |row| row.member.member.to_string()),
    ("ADDRESS", |row| printable(&row.member.address)),
    ("SINCE", |row| row.state_age().map(|age| format!("{age} ago")).unwrap_or_default()),
    ("PENDING", |row| row.health_report().map(|report| report.pending.to_string()).unwrap_or_default()),
    ("LAST HEARD", last_contact),
    ("PRIORITY", |row| unless_default(row.member.priority, PRIORITY_DEFAULT)),
    ("WEIGHT", |row| unless_default(row.member.weight, WEIGHT_DEFAULT)),
    ("STATE", unreported_reason),
];

fn member_table(columns: &[Column], rows: &[MemberRow]) -> String {
    let header: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    table(&header, rows.iter().map(|row| columns.iter().map(|(_, cell)| cell(row)).collect()))
}

fn unless_default<T: PartialEq + ToString>(value: T, default: T) -> String {
    if value == default { String::new() } else { value.to_string() }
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
    let assessment = assess(status, reports, addresses, risks, now);
    let Assessment { verdict, summary, notes, can_change, rows, dependencies, .. } = assessment;
    let problems: Vec<String> = assessment.problems.into_iter().map(|finding| finding.text).collect();
    let lock = risks.lock.as_ref().map(LockView::new).unwrap_or_default();
    let certificates = risks.certificates.as_ref().map(CertificateView::new).unwrap_or_default();
    let service = service::describe(status, reports, &assessment.addresses, callers);
    let list = |lines: &[String]| lines.iter().map(|line| format!("\n  - {line}")).collect::<String>();
    let mut text = format!("{summary}{}", list(&problems));
    if assessment.describes_group {
        text += &format!(
            "{}\n\n{}\n\n{}{}\n\n{}\n\n{}",
            list(&notes),
            service.text,
            group_summary(status) + &last_scrubs(status, &risks.scrubs, now) + &lock.text,
            certificates.text,
            member_table(COLUMNS, &rows),
            member_table(DETAIL_COLUMNS, &rows)
        );
    }
    let mut members = members(status).json;
    for (fields, row) in members.as_array_mut().into_iter().flatten().zip(&rows) {
        let scrub = find_scrub(&risks.scrubs, row.member.member).map(ScrubFields::new);
        add_fields(fields, MemberHealthFields::new(row, scrub));
    }
    let fields = StatusFields {
        well: verdict == Verdict::Ok,
        verdict: match verdict {
            Verdict::Ok | Verdict::NoRedundancy => "ok",
            Verdict::Degraded => "degraded",
            _ => "down",
        },
        summary,
        findings: problems,
        notes,
        members,
        can_change,
        confirmed: risks.standing.as_ref().map(|standing| standing.unconfirmed.is_none()),
        conflicts: names(risks.standing.iter().flat_map(|standing| &standing.conflicts)),
        dependent_applications: risks.dependents.iter().map(DependentFields::new).collect(),
        single_member_host_configs: assessment.singles.iter().map(SingleMemberFields::new).collect(),
        members_to_spare: members_to_spare(status, &rows, can_change, &dependencies),
        lock: lock.json,
        service: service.json,
        certificates: certificates.json,
    };
    let view = CommandOutput::new(text, fields).with(GroupFields::new(status, &rows));
    view.with(Vacancies::new(&assessment.vacancies)).with(DependencyFields::new(&dependencies))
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
        uses: limited(uses, &[DependencyKind::Keys, DependencyKind::OwnKeys, DependencyKind::Mechanisms]),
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
        started: Option<String> = row.health_report().map(|report| format_utc(report.started)),
        last_contact_ms: Option<u64> = row.last_contact_ms,
        scrub: Option<ScrubFields> = scrub,
    }
    struct MembersToSpare { changes: Option<usize>, uses: Option<usize> }
    struct StatusFields {
        well: bool,
        verdict: &'static str,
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
