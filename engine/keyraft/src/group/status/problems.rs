//! The rules that turn facts into findings and notes, and the steps that help with them. Pure.

use super::dependencies::{SingleMember, Vacancy};
use super::facts::{CLIENTS_NAMED_MAX, Facts, LockFields};
use super::gather::Details;
use super::members::{Cause, Finding, MemberRow, Quorum, awaits_ceremony, domain_warnings, named, names};
use keyraft_client::clock::wrong_clocks;
use keyraft_client::domain::{AbsentMachine, IsolatedService, LeaveReason, MemberId, Role, listed};
use keyraft_client::escape::line as printable;
use keyraft_client::events::{Event, describe_leader_changes};
use keyraft_client::limits::{LEADER_CHANGES_MANY, SUSPENDED_NAMED_MAX};
use keyraft_client::protocol::{ExpiryKind, FailedLookup, GroupStatus, OtherEpoch, Standing};
use keyraft_client::time_format::format_utc;
use serde::Serialize;

/// The command that replaces the locked SMK.
pub const ROTATE_COMMAND: &str = "keyraft ceremony request --rotate --out REQUEST";

/// The command that begins a ceremony for the members that wait for one.
pub const REQUEST_COMMAND: &str = "keyraft ceremony request --out REQUEST";

/// The findings of a member whose state is the group's, and the notes. Each list has the most urgent first.
pub(super) fn findings_and_notes(facts: &Facts, details: &Details) -> (Vec<Finding>, Vec<String>) {
    let Facts { status, members: rows, dependencies, .. } = facts;
    let (expired, certificate_notes) = certificates(facts, details);
    let (damage, scrub_notes) = scrubs(rows);
    let (not_final, machine_notes) = machines(status, rows);

    let mut findings = Vec::from_iter(no_primary(status, rows));
    findings.extend(member_findings(rows, details));
    findings.extend(health_findings(rows));
    findings.extend(details.standing.iter().flat_map(|standing| standing_findings(status, standing)));
    findings.extend([damage, not_final].concat().into_iter().chain(former_members(status)));
    let due = facts.lock.iter().flat_map(|lock| &lock.due).map(|step| printable(step));
    findings.extend(due.map(|step| Cause::Ceremony(step.clone()).finding(None, step)));
    findings.extend([expired, dependencies.problems(status.smk.is_rotating())].concat());
    let unheld = facts.service.addresses.iter().filter(|row| row.holders.is_empty());
    findings.extend(unheld.map(|row| Cause::UnheldAddress(row.address.ip).finding(None, row.sentence())));

    let mut notes = Vec::from_iter(facts.lock.iter().flat_map(LockFields::notes));
    notes.extend(member_notes(status, rows));
    notes.extend(facts.single_member_host_configs.iter().map(SingleMember::warning));
    notes.extend(facts.vacant_places.iter().map(Vacancy::note));
    notes.extend(restore_notes(status, details));
    notes.extend(facts.dependent_applications.iter().map(|application| application.sentence.clone()));
    notes.extend([dependencies.notes(), certificate_notes, scrub_notes, machine_notes].concat());
    notes.extend(details.failure.iter().map(|why| {
        format!(
            "the virtual addresses, and what depends on one member, are not known: {}",
            printable(&why.message)
        )
    }));
    (findings, notes)
}

fn no_primary(status: &GroupStatus, rows: &[MemberRow]) -> Option<Finding> {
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
    leaderless.map(|text| Cause::NoPrimary.finding(None, text))
}

/// At most one line for each member. It has the cause where the member's own row does not show that: a name that cannot
/// be looked up, or a missing ceremony.
pub(super) fn member_findings(rows: &[MemberRow], details: &Details) -> Vec<Finding> {
    // A new member lists nobody until it has reached the group.
    let unlisted = details.failed_lookups.iter().filter(|_| rows.is_empty());
    let unlisted = unlisted.map(|failure| {
        let text = format!("{} is unreachable, {}", failure.member, because(failure));
        Cause::FailedLookup.finding(failure.member, text)
    });
    let primary = rows.iter().find(|row| row.role == "primary").map(|row| row.member.member);
    rows.iter().filter_map(|row| member_finding(row, primary, details)).chain(unlisted).collect()
}

fn member_finding(row: &MemberRow, primary: Option<MemberId>, details: &Details) -> Option<Finding> {
    let (member, named, is_silent) = (&row.member, row.display_name(), row.is_silent());
    if row.token_works == Some(false) {
        return row.problem();
    }
    let is_missed = !member.in_sync && matches!(member.reason, None | Some(LeaveReason::Unreachable));
    // A member that answers is kept out of sync only by a failure between it and the primary.
    let is_cause =
        |failure: &&FailedLookup| match (failure.member == member.member, failure.by == member.member) {
            (true, _) => is_silent || is_missed && primary == Some(failure.by),
            (false, is_own) => is_own && is_missed && primary == Some(failure.member),
        };
    if let Some(failure) = details.failed_lookups.iter().find(is_cause) {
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
    let is_reported = details.lock.as_ref().is_some_and(|lock| lock.waiting.contains(&member.member));
    row.problem().filter(|_| !is_reported)
}

fn because(FailedLookup { by, address, reason, .. }: &FailedLookup) -> String {
    format!(
        "because the lookup of {} fails at {by} ({}): check that the name server answers and has this name",
        printable(address),
        printable(reason)
    )
}

/// What is wrong at members that may serve nevertheless.
fn health_findings(rows: &[MemberRow]) -> Vec<Finding> {
    let reports = || rows.iter().filter_map(|row| Some((row, row.report.as_ref()?)));
    let found = |cause: Cause, row: &MemberRow, text: &Option<String>| {
        Some(cause.finding(row.member.member, printable(text.as_ref()?)))
    };
    let clocks = Vec::from_iter(reports().map(|(row, report)| (row, report.clock)));
    let clocks = wrong_clocks(&clocks)
        .into_iter()
        .map(|(row, offset)| Cause::Clock.finding(row.member.member, offset.finding(&row.display_name())));
    reports()
        .filter_map(|(row, report)| found(Cause::FullDisk, row, &report.full_disk))
        .chain(reports().filter_map(|(row, report)| found(Cause::Audit, row, &report.audit_problem)))
        .chain(
            reports()
                .filter_map(|(row, report)| found(Cause::PostponedErasure, row, &report.postponed_erasure)),
        )
        .chain(clocks)
        .collect()
}

fn member_notes(status: &GroupStatus, rows: &[MemberRow]) -> Vec<String> {
    let changes = usize::try_from(status.leader_changes).unwrap_or(usize::MAX);
    let leader_changes = (changes >= LEADER_CHANGES_MANY).then(|| describe_leader_changes(changes));
    // A removed member is mentioned if it would make a difference.
    let removed = if Quorum::of(rows).expendable_voters() == 0 { status.removed.as_slice() } else { &[] };
    let removed = removed.iter().map(|member| {
        format!(
            "{} was removed from the group at {}",
            named(member.member, &member.name),
            format_utc(member.at)
        )
    });
    leader_changes
        .into_iter()
        .chain(unfinished_upgrade(status))
        .chain(sealed_pins(status))
        .chain(status.members.iter().filter(|member| member.has_private_recovery_key).map(|member| {
            format!(
                "the private recovery key is on the machine of {}: 'keyraft check' there names it",
                member.member
            )
        }))
        .chain(removed)
        .chain(domain_warnings(status))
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

/// Why the member's own view of the group does not count.
pub(super) fn unconfirmed(status: &GroupStatus, standing: &Standing) -> Option<String> {
    let why = standing.unconfirmed.as_ref()?;
    Some(format!(
        "no primary has just confirmed the state of {}, so what it reports may be outdated: {}",
        status.answered_by,
        printable(why)
    ))
}

/// The problems that the member's own state does not show.
fn standing_findings(status: &GroupStatus, standing: &Standing) -> Vec<Finding> {
    let Some(unconfirmed) = unconfirmed(status, standing) else {
        let has_left =
            status.members.iter().filter(|row| row.in_sync && !standing.in_sync.contains(&row.member));
        return has_left
            .map(|row| {
                let text = format!("{} has just left the in-sync set", named(row.member, &row.name));
                Cause::LeftInSync.finding(row.member, text)
            })
            .collect();
    };
    let diverged = (!standing.diverged.is_empty()).then(|| {
        format!(
            "the history of {} conflicts with that of {}: run 'keyraft backup create' on each member before you remove \
             one or force a quorum",
            status.answered_by,
            names(&standing.diverged).join(" and ")
        )
    });
    let diverged = diverged.map(|text| Cause::Conflict.finding(status.answered_by, text));
    // A member that knows no primary says so already.
    status
        .primary
        .map(|_| Cause::Unconfirmed.finding(None, unconfirmed))
        .into_iter()
        .chain(diverged)
        .collect()
}

/// The damage that is not repaired, and the notes.
fn scrubs(rows: &[MemberRow]) -> (Vec<Finding>, Vec<String>) {
    let (mut problems, mut notes) = (Vec::new(), Vec::new());
    for row in rows {
        let Some(scrub) = &row.scrub else { continue };
        let named = row.display_name();
        if scrub.unrepaired > 0 {
            let example = scrub.example.as_ref().map(|damage| format!(": {}", printable(damage)));
            let all = match scrub.unrepaired {
                1 => String::new(),
                count => format!(" in {count} places, which 'keyraft check' lists there"),
            };
            let text = format!("{named} has damage{all}{}", example.unwrap_or_default());
            problems.push(Cause::Damage.finding(row.member.member, text));
        }
        if scrub.repaired > 0 {
            notes.push(format!(
                "{named} has repaired damage since its start ({} in all): check its disk and its token",
                scrub.repaired
            ));
        }
        let paused = |why: &String| format!("the scrub of {named} is interrupted: {}", printable(why));
        notes.extend(scrub.interrupted.as_ref().map(paused));
    }
    (problems, notes)
}

/// What makes clients refuse a KMIP port now, and the notes.
fn certificates(facts: &Facts, details: &Details) -> (Vec<Finding>, Vec<String>) {
    let (mut problems, mut notes, mut of_clients) = (Vec::new(), Vec::new(), 0);
    let Some(report) = &details.certificates else { return (problems, notes) };
    for row in &facts.certificates {
        let (Some(text), kind) = (row.warning.clone(), row.expiry.kind) else { continue };
        let stops_port = row.has_expired && (kind.member().is_some() || kind == ExpiryKind::KmipAuthority);
        if stops_port {
            problems.push(Cause::Expired(kind.label(), row.name.clone()).finding(kind.member(), text));
            continue;
        }
        of_clients += usize::from(row.is_of_client());
        if !row.is_of_client() || of_clients <= CLIENTS_NAMED_MAX {
            notes.push(text);
        }
    }
    let more = of_clients.saturating_sub(CLIENTS_NAMED_MAX);
    notes.extend((more > 0).then(|| {
        format!("{more} more certificates of clients end soon or have ended: see 'keyraft client list'")
    }));
    notes.extend(report.problems.iter().map(|(member, why)| {
        format!("the KMIP port of {member} cannot replace its certificate: {}", printable(why))
    }));
    notes.extend(report.newer_than_backup.iter().take(CLIENTS_NAMED_MAX).map(|client| {
            format!(
                "the last backup lacks the certificate of the client {client}, so a restored group would refuse it: \
                 run 'keyraft backup create FILE'"
            )
        }));
    let more = report.newer_than_backup.len().saturating_sub(CLIENTS_NAMED_MAX);
    notes
        .extend((more > 0).then(|| format!("the last backup lacks the certificates of {more} more clients")));
    (problems, notes)
}

/// The machines that lack revocations, and the secrets that removed ones knew.
///
/// A member that is away is a problem already, but a removed one would be overlooked.
fn machines(status: &GroupStatus, rows: &[MemberRow]) -> (Vec<Finding>, Vec<String>) {
    let (mut problems, mut notes) = (Vec::new(), Vec::new());
    for machine in &status.absent_machines {
        match not_final(machine) {
            Some(text) if machine.is_removed => problems.push(Cause::NotFinal.finding(machine.member, text)),
            text => notes.extend(text),
        }
        notes.extend(known_secrets(machine, rows));
        problems.extend(known_recovery_key(machine));
    }
    (problems, notes)
}

fn not_final(AbsentMachine { member, name, is_removed, lacks, .. }: &AbsentMachine) -> Option<String> {
    let (who, remedy) = match is_removed {
        true => ("the removed member ", "Switch"),
        false => ("", "Start the member, or switch"),
    };
    let list = Vec::from_iter(lacks.iter().map(ToString::to_string)).join("; ");
    (!lacks.is_empty()).then(|| {
        format!(
            "not final, because {who}{member} ('{}') may still serve without it: {list}. {remedy} its machine off, and \
             run 'keyraft member remove {member} --machine off'",
            printable(name)
        )
    })
}

/// An operator's removal is refused in this case, but a namesake, a forced quorum and a locked group remove it anyway.
fn known_recovery_key(AbsentMachine { member, name, recovery_keys, .. }: &AbsentMachine) -> Option<Finding> {
    let text = format!(
        "the machine of the removed member {member} ('{}') has the private recovery key, which opens all later backups. \
         Run 'keyraft recovery-key replace {} NEW', or wipe the machine and run 'keyraft member remove {member} \
         --machine wiped'",
        printable(name),
        recovery_keys.first()?
    );
    Some(Cause::KnownRecoveryKey.finding(*member, text))
}

fn known_secrets(machine: &AbsentMachine, rows: &[MemberRow]) -> Option<String> {
    let pins = machine.pins.iter().map(|role| match role {
        Role::User => "the user PIN",
        Role::SecurityOfficer => "the security officer's PIN",
    });
    let mut in_use = rows.iter().filter_map(|row| row.report.as_ref()?.join_secret);
    let join_secret = in_use.any(|secret| Some(secret) == machine.join_secret).then_some("the join secret");
    let (secrets, member) = (Vec::from_iter(pins.chain(join_secret)), machine.member);
    (!secrets.is_empty()).then(|| {
        format!(
            "the machine of the removed member {member} ('{}') knows {}. Replace {}, or wipe the machine and run \
             'keyraft member remove {member} --machine wiped'",
            printable(&machine.name),
            secrets.join(" and "),
            if secrets.len() == 1 { "it" } else { "them" }
        )
    })
}

/// The former members that still run. The claim of a later epoch is only a note, because any stranger can make it.
fn former_members(status: &GroupStatus) -> impl Iterator<Item = Finding> {
    status.other_epochs.iter().filter_map(|other| match other {
        OtherEpoch::Former(address) => {
            Some(Cause::FormerMember(address.clone()).finding(None, printable(&other.to_string())))
        }
        OtherEpoch::Later(_) => None,
    })
}

fn restore_notes(status: &GroupStatus, details: &Details) -> Vec<String> {
    let later = status.other_epochs.iter().filter(|other| matches!(other, OtherEpoch::Later(_)));
    let rules = details.approval_rules.suspended.iter().map(|(scope, rule)| {
        format!(
            "the restore has suspended the approval rule of {scope} ({rule}), so one operator can do \
             everything: run 'keyraft approval set' or 'keyraft approval reset'"
        )
    });
    let operators = status.suspended_operators.iter().map(|name| {
        format!(
            "the operator '{name}' is suspended: run 'keyraft operator remove {name}', or 'keyraft operator resume \
             {name}' once only its owner has its key"
        )
    });
    let later = later.map(|other| printable(&other.to_string()));
    later.chain(suspended_clients(status)).chain(operators).chain(rules).collect()
}

fn suspended_clients(status: &GroupStatus) -> Option<String> {
    let all = &status.suspended_clients;
    let names = all.iter().take(SUSPENDED_NAMED_MAX).map(|who| who.application_name().unwrap_or(&who.0));
    let more = if all.len() > SUSPENDED_NAMED_MAX { " and more" } else { "" };
    (!all.is_empty()).then(|| {
        format!(
            "the restore has suspended these clients: {}{more}. Repeat the removals, revocations and changes of PINs \
             that came after the backup. Then run 'keyraft client resume NAME', or 'keyraft client resume --all'",
            printable(&listed(names))
        )
    })
}

/// One thing to do.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    pub text: String,
    /// Never contains a name or another text that somebody has chosen, because operators paste it into a shell.
    pub command: String,
    /// The code of the event whose explanation says more.
    pub event: Option<&'static str>,
}

fn step(text: impl Into<String>, command: &str, event: Option<Event>) -> Step {
    Step { text: text.into(), command: command.into(), event: event.map(Event::code) }
}

/// What to do about the findings, or about the lack of redundancy, most urgent first.
pub(super) fn steps(facts: &Facts, findings: &[Finding], can_change: bool, is_redundant: bool) -> Vec<Step> {
    let mut steps = match facts.conflicts.first() {
        _ if findings.is_empty() => {
            let text = "Add members: a group needs three to tolerate the loss of one.";
            Vec::from_iter((!is_redundant).then(|| step(text, "keyraft invite", None)))
        }
        Some(member) => vec![conflict_step(member, !facts.recovery.is_empty())],
        None => repair_steps(facts, findings, can_change),
    };
    if !facts.single_member_host_configs.is_empty() {
        let text = "Add a second member to the host configurations that are named above.";
        steps.push(step(text, "keyraft host-config list", None));
    }
    steps
}

fn conflict_step(member: &str, has_recovery_key: bool) -> Step {
    let (text, command) = if has_recovery_key {
        let text = format!(
            "Save the keys of {member} on its machine. The command lists what only that member knows."
        );
        (text, "keyraft backup create conflict.backup")
    } else {
        let text =
            format!("On the machine of {member}, list what only that member knows. Then choose one history.");
        (text, "keyraft check")
    };
    step(text, command, Some(Event::HistoryConflict))
}

fn repair_steps(facts: &Facts, findings: &[Finding], can_change: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    if !can_change && findings.iter().all(|finding| finding.cause != Cause::AwaitsUpgrade) {
        let text = "Restore the quorum: start the members that are down, or repair the network. The other members \
                    may still have a quorum, so check one of them too.";
        steps.push(step(text, "keyraft status", Some(Event::PrimaryUnknown)));
    }
    steps.extend(findings.iter().filter_map(|finding| {
        let row = facts.members.iter().find(|row| Some(row.member.member) == finding.member)?;
        member_step(&finding.cause, row)
    }));
    steps.extend(facts.lock.as_ref().and_then(ceremony_step));
    if steps.is_empty() {
        steps.push(step(
            "Examine the members that are named above, on their machines.",
            "keyraft check",
            None,
        ));
    }
    steps
}

fn member_step(cause: &Cause, row: &MemberRow) -> Option<Step> {
    let (id, named) = (row.member.member, row.display_name());
    let is_away =
        matches!(cause, Cause::NoAnswer | Cause::LeftInSync | Cause::NotYetInSync | Cause::FailedLookup);
    let check = |text: String, event| Some(step(text, "keyraft check", Some(event)));
    match cause {
        Cause::TokenFailed => check(
            format!("Check the token of {named} on its machine. The member rejoins once the token works."),
            Event::TokenFailed,
        ),
        Cause::FullDisk => check(format!("Free some space on the disk of {named}."), Event::DiskUnhealthy),
        Cause::Audit => {
            check(format!("Check the disk with the audit log of {named}."), Event::AuditNotWritten)
        }
        _ if !is_away && *cause != Cause::NotReconciled => None,
        _ if row.is_silent() => {
            let text =
                format!("Start {named} on its machine, or repair the network to {}.", row.member.address);
            Some(step(text, "systemctl start keyraft", Some(Event::LeftInSync)))
        }
        _ if row.member.awaits_operator => Some(step(
            format!("Check {named}, then let it rejoin."),
            &format!("keyraft member readmit {id}"),
            None,
        )),
        _ if row.reconcile_failures > Some(0) => {
            let text = format!("See why the token of {named} refuses objects.");
            Some(step(text, "keyraft coverage", Some(Event::ObjectNotReconciled)))
        }
        _ => check(
            format!("Wait for {named}, which rejoins by itself. If it does not, examine it on its machine."),
            Event::CatchingUp,
        ),
    }
}

fn ceremony_step(lock: &LockFields) -> Option<Step> {
    let (text, command) = if lock.ceremony.is_some() {
        ("Finish the running ceremony, or cancel it.", "keyraft ceremony show")
    } else if lock.rotation_due {
        ("Replace the locked SMK by a ceremony with the recovery key.", ROTATE_COMMAND)
    } else if lock.status.is_ceremony_due() {
        ("Hold a ceremony with the recovery key.", REQUEST_COMMAND)
    } else {
        return None;
    };
    Some(step(text, command, None))
}
