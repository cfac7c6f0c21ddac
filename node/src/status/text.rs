//! The text of `status`: first the state of the group and its problems, then the group and its members. Pure.

use crate::output::{CommandOutput, lock_text, option_text, printable, smk_summary, table};
use crate::time_format::format_duration;
use keyraft::operations::status::{
    CLIENTS_NAMED_MAX, CallerRow, CanStop, CertificateFields, Facts, MemberRow, StatusReport, Step,
    awaits_ceremony, date, sync_state,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::OptionValue;
use keyraft_core::limits::{PRIORITY_DEFAULT, WEIGHT_DEFAULT};
use keyraft_core::names::quoted;
use keyraft_protocol::{ExpiryKind, GroupStatus};

pub fn show(report: &StatusReport) -> CommandOutput {
    let facts = &report.facts;
    let mut text = report.summary.clone() + &bullets(report.findings.iter().map(|finding| &finding.text));
    if report.describes_group {
        text += &bullets(&report.notes);
    }
    if !report.steps.is_empty() {
        text += "\n\nwhat to do:";
        text.extend(report.steps.iter().map(|step| format!("\n  - {}", step_lines(step))));
    }
    if !report.attention.is_empty() {
        text += "\n\nneeds attention:";
        for items in report.attention.chunk_by(|one, next| one.step == next.step) {
            text += &bullets(items.iter().map(|item| &item.text));
            text += &format!("\n    {}", step_lines(&items[0].step));
        }
    }
    if report.describes_group {
        let clients = facts.service.clients.iter().flat_map(|client| ["\n", &client.sentence]);
        text += &format!(
            "\n\n{}{}{}\n\n{}{}{}{}\n\n{}\n\n{}",
            facts.service.sentence,
            String::from_iter(clients),
            caller_table(facts),
            group_summary(&facts.status),
            last_scrubs(facts),
            facts.lock.as_ref().map(lock_text).unwrap_or_default(),
            certificate_table(&facts.certificates),
            member_table(COLUMNS, &facts.members),
            member_table(DETAIL_COLUMNS, &facts.members)
        );
    }
    text.extend(facts.backup.iter().flat_map(|backup| ["\n", &backup.sentence]));
    CommandOutput::new(text, report)
}

pub fn show_can_stop(result: &CanStop) -> CommandOutput {
    let CanStop { display_name: named, remaining, reasons, .. } = result;
    let text = match result.can_stop {
        true => format!("{named} can stop: {remaining} other members are in sync, and keep the quorum"),
        false => format!("{named} cannot stop now:{}", bullets(reasons)),
    };
    CommandOutput::new(text, result)
}

fn bullets<'a>(lines: impl IntoIterator<Item = &'a String>) -> String {
    lines.into_iter().flat_map(|line| ["\n  - ", line]).collect()
}

/// The command has a line of its own, so that it can be copied.
fn step_lines(step: &Step) -> String {
    let event = step.event.map(|code| format!(" ({code})")).unwrap_or_default();
    format!("{}{event}\n      {}", step.text, step.command)
}

/// A paragraph. It leaves out the operators that only look, such as this command.
fn caller_table(Facts { callers, clock, .. }: &Facts) -> String {
    let all = Vec::from_iter(callers.iter().filter(|row| row.kind.is_application() || row.operations > 0));
    if all.is_empty() {
        return String::new();
    }
    let cells = |row: &&CallerRow| {
        let at = Vec::from_iter(row.connections.iter().map(|at| format!("{} at {}", at.count, at.member)));
        vec![
            printable(&row.name),
            format!("{}{}", row.kind, if row.removed { ", removed" } else { "" }),
            if row.connected { at.join(", ") } else { "none".into() },
            row.last_seen_at.map(|at| ago(at, *clock)).unwrap_or_default(),
            row.operations.to_string(),
            row.errors.to_string(),
            row.last_errors.first().map(|error| error.result.clone()).unwrap_or_default(),
        ]
    };
    let header = ["CALLER", "KIND", "CONNECTIONS", "LAST CALL", "CALLS", "ERRORS", "LAST ERROR"];
    let more = match all.len().saturating_sub(CLIENTS_NAMED_MAX) {
        0 => String::new(),
        more => format!("\n{more} more callers are in the output of --json"),
    };
    format!("\n\n{}{more}", table(&header, all.iter().take(CLIENTS_NAMED_MAX).map(cells)))
}

fn ago(at: UnixMillis, now: UnixMillis) -> String {
    at.age(now).map_or("dated in the future".into(), |age| format!("{} ago", format_duration(age)))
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
        option_text(OptionValue::Recovery(status.options.auto_recovery)),
        smk_summary(&status.smk)
    )
}

fn set_or_not(set: bool) -> &'static str {
    if set { "set" } else { "not set" }
}

/// A line for the summary of the group, with a line break before it.
fn last_scrubs(Facts { members, clock, .. }: &Facts) -> String {
    if members.iter().all(|row| row.scrub.is_none()) {
        return String::new();
    }
    let time = |row: &MemberRow| {
        let id = row.member.member;
        let Some(scrub) = &row.scrub else { return format!("{id} not known") };
        let running = scrub.running.as_ref().map(|at| format!(" (now at {} of {})", at.done, at.total));
        format!(
            "{id} {}{}",
            scrub.finished_at.map_or("not yet".into(), |at| ago(at, *clock)),
            running.unwrap_or_default()
        )
    };
    format!("\nlast scrub: {}", Vec::from_iter(members.iter().map(time)).join(", "))
}

/// A paragraph. Empty for a group that uses neither KMIP nor HTTP.
fn certificate_table(all: &[CertificateFields]) -> String {
    if all.iter().all(|row| row.expiry.kind == ExpiryKind::KmipAuthority) {
        return String::new();
    }
    let (mut rows, mut of_clients) = (Vec::new(), 0);
    for row in all {
        of_clients += usize::from(row.is_of_client());
        if !row.is_of_client() || of_clients <= CLIENTS_NAMED_MAX {
            let member = row.member.clone().unwrap_or_default();
            rows.push(vec![row.kind.into(), member, date(row.expiry.at), printable(&row.name)]);
        }
    }
    let mut text = format!("\n\n{}", table(&["CERTIFICATE", "AT", "VALID UNTIL", "NAME"], rows.into_iter()));
    if of_clients > CLIENTS_NAMED_MAX {
        let more = of_clients - CLIENTS_NAMED_MAX;
        text += &format!("\n{more} certificates of clients end later: see 'keyraft client list'");
    }
    text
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
    ("OPS/S", |row| row.operations_per_second.map(|rate| format!("{rate:.1}")).unwrap_or_default()),
    ("VERSION", |row| row.member.release.to_string()),
];

/// The columns of the second table, which do not fit beside the others.
const DETAIL_COLUMNS: &[Column] = &[
    ("MEMBER", |row| row.member.member.to_string()),
    ("ADDRESS", |row| printable(&row.member.address)),
    ("SINCE", |row| row.state_age.as_ref().map(|age| format!("{age} ago")).unwrap_or_default()),
    ("PENDING", |row| row.pending.map(|pending| pending.to_string()).unwrap_or_default()),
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

fn token_state(row: &MemberRow) -> String {
    row.token_works.map(|works| if works { "works" } else { "FAILED" }).unwrap_or_default().into()
}

/// Whether it is in sync, in few words. Without a quorum, nobody can record that a silent member is not.
fn sync_word(row: &MemberRow) -> &'static str {
    match (row.member.in_sync, &row.member.reason) {
        _ if row.member.awaits_operator && !awaits_ceremony(&row.member) => "out of sync",
        _ if row.starting => "starting",
        (false, Some(_)) if !awaits_ceremony(&row.member) => "out of sync",
        _ if row.is_silent() => "no answer",
        (true, _) => "in sync",
        (false, Some(_)) => "needs ceremony",
        (false, None) => "catching up",
    }
}

/// Why it is out of sync, unless its line among the findings says so.
fn unreported_reason(row: &MemberRow) -> String {
    let is_reported = row.token_works != Some(false);
    if row.member.in_sync || is_reported { String::new() } else { printable(&sync_state(&row.member)) }
}

fn last_contact(row: &MemberRow) -> String {
    match row.last_contact_ms {
        Some(0) => "now".into(),
        Some(millis) => format!("{} ago", format_duration(millis)),
        None if row.answers.is_some() => "not known".into(),
        None => String::new(),
    }
}
