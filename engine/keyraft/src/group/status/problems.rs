//! The rules that turn facts into findings and notes. Pure.

use super::dependencies::{SingleMember, Vacancy};
use super::facts::{Facts, LockFields};
use super::gather::Details;
use super::installation::Installation;
use super::members::{Cause, Finding, MemberRow, Quorum, awaits_ceremony, named, names};
use keyraft_client::clock::wrong_clocks;
use keyraft_client::domain::{AbsentMachine, IsolatedService, LeaveReason, MemberId};
use keyraft_client::escape::line as printable;
use keyraft_client::protocol::{FailedLookup, GroupStatus, OtherEpoch, Standing};
use keyraft_client::time_format::format_utc;

/// The findings of a member whose state is the group's, and the notes. Each list has the most urgent first.
pub(super) fn findings_and_notes(
    facts: &Facts,
    details: &Details,
    installation: &Installation,
) -> (Vec<Finding>, Vec<String>) {
    let Facts { status, members: rows, dependencies, .. } = facts;
    let (damage, scrub_notes) = scrubs(rows);

    let mut findings = Vec::from_iter(no_primary(status, rows));
    findings.extend(member_findings(rows, details, installation));
    findings.extend(health_findings(rows));
    findings.extend(details.standing.iter().flat_map(|standing| standing_findings(status, standing)));
    findings.extend(
        damage.into_iter().chain(removed_machines(status, installation)).chain(former_members(status)),
    );
    let locks = facts.lock.iter().filter(|lock| !is_due_only_for_refused(lock, rows));
    let due = locks.flat_map(|lock| &lock.due).map(|step| printable(step));
    findings.extend(due.map(|step| Cause::Ceremony(step.clone()).finding(None, step)));
    findings.extend(expired_certificates(facts).chain(dependencies.problems(status.smk.is_rotating())));
    let unheld = facts.service.addresses.iter().filter(|row| row.holders.is_empty());
    findings.extend(unheld.map(|row| Cause::UnheldAddress(row.address.ip).finding(None, row.sentence())));

    let mut notes = Vec::from_iter(facts.lock.iter().flat_map(LockFields::notes));
    notes.extend(member_notes(status, rows));
    notes.extend(facts.single_member_host_configs.iter().map(SingleMember::warning));
    notes.extend(facts.vacant_places.iter().map(Vacancy::note));
    notes.extend(facts.dependent_applications.iter().map(|application| application.sentence.clone()));
    notes.extend([dependencies.notes(), scrub_notes].concat());
    notes.extend(status.smk.last.filter(|(at, _)| at.age(facts.clock).is_none()).map(|(at, _)| {
        format!(
            "the last rotation of the SMK is dated in the future ({}), so the next may come late: 'keyraft smk rotate' \
             corrects that",
            format_utc(at)
        )
    }));
    notes.extend(details.lacks_open_items.then(|| {
        format!(
            "the release of {} lists neither open requests nor stored certificates that expire: ask an upgraded \
             member, or see 'keyraft approval list'",
            status.answered_by
        )
    }));
    notes.extend(details.failure.iter().map(|why| {
        format!(
            "the virtual addresses, what depends on one member, and what needs attention are not known: {}",
            printable(&why.message)
        )
    }));
    (findings, notes)
}

/// A ceremony does not reach a member that the others refuse, and that member's own finding says what helps.
pub(super) fn is_due_only_for_refused(lock: &LockFields, rows: &[MemberRow]) -> bool {
    let is_refused = |id: &MemberId| {
        rows.iter().any(|row| row.member.member == *id && row.report.as_ref().is_some_and(|it| it.is_refused))
    };
    // Each member that waits has one line.
    lock.due.len() == lock.status.waiting.len()
        && !lock.due.is_empty()
        && lock.status.waiting.iter().all(is_refused)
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
pub(super) fn member_findings(
    rows: &[MemberRow],
    details: &Details,
    installation: &Installation,
) -> Vec<Finding> {
    // A new member lists nobody until it has reached the group.
    let unlisted = details.failed_lookups.iter().filter(|_| rows.is_empty());
    let unlisted = unlisted.map(|failure| {
        let text = format!("{} is unreachable, {}", failure.member, because(failure));
        Cause::FailedLookup.finding(failure.member, text)
    });
    let primary = rows.iter().find(|row| row.role == "primary").map(|row| row.member.member);
    rows.iter()
        .filter_map(|row| member_finding(row, primary, details, installation))
        .chain(unlisted)
        .collect()
}

fn member_finding(
    row: &MemberRow,
    primary: Option<MemberId>,
    details: &Details,
    installation: &Installation,
) -> Option<Finding> {
    let (member, named, is_silent) = (&row.member, row.display_name(), row.is_silent());
    if row.token_works == Some(false) || row.report.as_ref().is_some_and(|report| report.is_refused) {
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
    let start = installation.start_advice(member.member);
    if !awaits_ceremony(member) {
        let has_never_run = is_silent && !member.in_sync && member.reason.is_none();
        let advice = if has_never_run { format!(": {start}") } else { String::new() };
        return row.problem().map(|found| Finding { text: found.text + &advice, ..found });
    }
    if is_silent {
        let address = printable(&member.address);
        let text = format!("{named} does not answer at {address}: {start}");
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
    // A removed member is mentioned if it would make a difference.
    let removed = if Quorum::of(rows).expendable_voters() == 0 { status.removed.as_slice() } else { &[] };
    let removed = removed.iter().map(|member| {
        format!(
            "{} was removed from the group at {}",
            named(member.member, &member.name),
            format_utc(member.at)
        )
    });
    unfinished_upgrade(status).into_iter().chain(sealed_pins(status)).chain(removed).collect()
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

/// What makes clients refuse a KMIP or HTTP port now.
fn expired_certificates(facts: &Facts) -> impl Iterator<Item = Finding> {
    facts.certificates.iter().filter(|row| row.stops_port()).filter_map(|row| {
        Some(
            Cause::Expired(row.kind, row.name.clone())
                .finding(row.expiry.kind.member(), row.warning.clone()?),
        )
    })
}

/// The removed machines that lack revocations, or have the recovery key.
///
/// A member that is away is a problem already, but a removed one would be overlooked.
fn removed_machines(status: &GroupStatus, installation: &Installation) -> impl Iterator<Item = Finding> {
    status.absent_machines.iter().flat_map(move |machine| {
        let lacks = not_final(machine, installation).filter(|_| machine.is_removed);
        lacks
            .map(|text| Cause::NotFinal.finding(machine.member, text))
            .into_iter()
            .chain(known_recovery_key(machine))
    })
}

pub(super) fn not_final(
    AbsentMachine { member, name, is_removed, lacks, .. }: &AbsentMachine,
    installation: &Installation,
) -> Option<String> {
    let (who, remedy) = match is_removed {
        true => ("the removed member ", "Switch"),
        false => ("", "Start the member, or switch"),
    };
    let list = Vec::from_iter(lacks.iter().map(ToString::to_string)).join("; ");
    (!lacks.is_empty()).then(|| {
        format!(
            "not final, because {who}{member} ('{}') may still serve without it: {list}. {remedy} its machine off, and \
             run '{}'",
            printable(name),
            installation.keyraft_changing(&format!("member remove {member} --machine off"))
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

/// The former members that still run. The claim of a later epoch only needs attention, because any stranger can make it.
fn former_members(status: &GroupStatus) -> impl Iterator<Item = Finding> {
    status.other_epochs.iter().filter_map(|other| match other {
        OtherEpoch::Former(address) => {
            Some(Cause::FormerMember(address.clone()).finding(None, printable(&other.to_string())))
        }
        OtherEpoch::Later(_) => None,
    })
}
