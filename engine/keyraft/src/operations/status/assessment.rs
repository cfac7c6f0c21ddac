//! The verdict about a group, with its problems and notes. Pure.

use super::addresses::AddressRow;
use super::dependencies::DependencyView;
use super::finding::{Cause, Finding};
use super::member_row::{MemberRow, member_rows};
use super::member_state::domain_warnings;
use super::places::SingleMember;
use super::redundancy::{NextLoss, Quorum, serving};
use super::risks::Risks;
use super::vacancies::Vacancy;
use super::{
    causes, certificates, dependent_applications, lock, machines, printable, restores, scrubs, standing,
};
use crate::Verdict;
use keyraft_client::clock::{UnixMillis, wrong_clocks};
use keyraft_client::domain::{IsolatedService, VirtualAddress};
use keyraft_client::events::describe_leader_changes;
use keyraft_client::limits::LEADER_CHANGES_MANY;
use keyraft_client::protocol::{GroupStatus, MemberHealth};
use keyraft_client::time_format::format_utc;

/// What follows from the reports of a group.
pub struct Assessment<'a> {
    pub verdict: Verdict,
    /// The verdict in one line.
    pub summary: String,
    pub problems: Vec<Finding>,
    /// Remarks that do not need immediate attention.
    pub notes: Vec<String>,
    pub can_change: bool,
    /// False at a copy, at a removed member and in a conflict, where the member's state is not the group's.
    pub describes_group: bool,
    pub rows: Vec<MemberRow<'a>>,
    pub addresses: Vec<AddressRow<'a>>,
    pub singles: Vec<SingleMember<'a>>,
    pub vacancies: Vec<Vacancy<'a>>,
    pub dependencies: DependencyView<'a>,
}

/// `reports` is None if they were not requested, or the caller may not.
pub fn assess<'a>(
    status: &'a GroupStatus,
    reports: Option<&'a [MemberHealth]>,
    addresses: &'a [VirtualAddress],
    risks: &'a Risks,
    now: UnixMillis,
) -> Assessment<'a> {
    let Risks { places, dependents, dependencies, copies, is_copy, .. } = risks;
    let (singles, vacancies) =
        (SingleMember::find(status, addresses, places), Vacancy::find(places, |_| true));
    let rows = member_rows(status, reports, dependencies.keys, now);
    let addresses: Vec<_> =
        addresses.iter().map(|address| AddressRow::new(address, reports.unwrap_or_default())).collect();
    let serves = |id| rows.iter().any(|row| row.member.member == id && row.serves());
    let dependencies = DependencyView::new(dependencies, serves);
    let (expired, certificate_notes) =
        risks.certificates.as_ref().map(certificates::findings).unwrap_or_default();
    let (damage, scrub_notes) = scrubs::findings(status, &risks.scrubs);
    let (not_final, machine_notes) = machines::findings(status, reports.unwrap_or_default());

    let mut notes = [risks.lock.as_ref().map(lock::notes).unwrap_or_default(), notes(status, &rows)].concat();
    notes.extend(singles.iter().map(SingleMember::warning).chain(vacancies.iter().map(Vacancy::note)));
    notes.extend(restores::notes(status, risks));
    notes.extend(dependents.iter().map(dependent_applications::warning));
    notes.extend([dependencies.notes(), certificate_notes, scrub_notes, machine_notes].concat());

    let copy = |(position, text): (usize, &String)| {
        let cause = if *is_copy { Cause::ProcessIsCopy } else { Cause::Copy(position) };
        cause.finding(None, printable(text))
    };
    let mut problems: Vec<Finding> = copies.iter().enumerate().map(copy).collect();
    let unconfirmed = risks.standing.as_ref().and_then(|standing| standing.unconfirmed.as_ref());
    let is_in_conflict =
        risks.standing.as_ref().is_some_and(|standing| standing.conflicts.contains(&status.answered_by));
    // At a copy, at a removed member and in a conflict, all other findings follow from that.
    let (verdict, summary) = if *is_copy {
        (Verdict::Down, "DOWN: this process is a copy of a member, and serves nothing".into())
    } else if status.is_from_removed_member {
        (
            Verdict::Down,
            "DOWN: this member was removed from its group, and serves nothing. Ask another member".into(),
        )
    } else if is_in_conflict {
        problems.extend(unconfirmed.map(|why| Cause::Conflict.finding(status.answered_by, printable(why))));
        (Verdict::Down, "DOWN: this member's history conflicts with the group's, so it serves nothing".into())
    } else {
        problems.extend(findings(status, &rows, risks));
        problems.extend(risks.standing.iter().flat_map(|standing| standing::problems(status, standing)));
        problems.extend([damage, not_final].concat().into_iter().chain(restores::problems(status)));
        let due = risks.lock.iter().flat_map(lock::due);
        problems.extend(due.map(|step| Cause::Ceremony(step.clone()).finding(None, step)));
        problems.extend([expired, dependencies.problems(status.smk.is_rotating())].concat());
        let unheld = addresses.iter().filter(|row| row.holders.is_empty());
        problems.extend(unheld.map(|row| Cause::UnheldAddress(row.address.ip).finding(None, row.sentence())));
        let outage =
            singles.first().map(SingleMember::effect).or_else(|| dependent_applications::effect(dependents));
        summary_line(
            status,
            &rows,
            (problems.is_empty(), unconfirmed.is_some()),
            outage,
            dependencies.effect(),
        )
    };
    Assessment {
        verdict,
        summary: summary + &restores::summary_suffix(status),
        problems,
        notes,
        can_change: Quorum::of(&rows).missing_reason(status).is_none() && !is_copy && unconfirmed.is_none(),
        describes_group: !is_copy && !is_in_conflict && !status.is_from_removed_member,
        rows,
        addresses,
        singles,
        vacancies,
        dependencies,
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
) -> (Verdict, String) {
    let (all, quorum) = (rows.len(), Quorum::of(rows));
    if all == 0 {
        let text = "DOWN: this member has joined, but has not connected to the group yet: check the network, and \
                that the other members are running";
        return (Verdict::Down, text.into());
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
            None => {
                (Verdict::Ok, format!("OK: {all} of {all} members are in sync, the primary is {primary}"))
            }
            Some(effect) => (
                Verdict::NoRedundancy,
                format!("OK, no redundancy: {all} of {all} members in sync; {effect}"),
            ),
        };
    }
    let fenced = status.options.isolated_service == IsolatedService::Fence;
    let (serving, missing_quorum) = (serving(rows), quorum.missing_reason(status));
    if serving == 0 || (fenced && missing_quorum.is_some()) {
        let why = missing_quorum.unwrap_or_else(|| format!("{serving} of {all} members serve"));
        return (Verdict::Down, format!("DOWN: no key can be used or changed: {why}"));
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
    (
        Verdict::Degraded,
        format!("DEGRADED: {serving} of {all} members serve; {keys}{next_loss}{partial_loss}"),
    )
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

fn findings(status: &GroupStatus, rows: &[MemberRow], risks: &Risks) -> Vec<Finding> {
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
    let audit = |row: &MemberRow| {
        Some(Cause::Audit.finding(row.member.member, row.health_report()?.audit_problem.clone()?))
    };
    let disk = |row: &MemberRow| {
        Some(Cause::FullDisk.finding(row.member.member, printable(row.health_report()?.full_disk.as_ref()?)))
    };
    let erasure = |row: &MemberRow| {
        let text = printable(row.health_report()?.postponed_erasure.as_ref()?);
        Some(Cause::PostponedErasure.finding(row.member.member, text))
    };
    leaderless
        .map(|text| Cause::NoPrimary.finding(None, text))
        .into_iter()
        .chain(causes::member_findings(rows, risks))
        .chain(rows.iter().filter_map(disk))
        .chain(rows.iter().filter_map(audit))
        .chain(rows.iter().filter_map(erasure))
        .chain(clock_findings(rows))
        .collect()
}

/// One line for each member whose wall clock is wrong.
fn clock_findings(rows: &[MemberRow]) -> Vec<Finding> {
    let clocks: Vec<_> = rows.iter().filter_map(|row| Some((row, row.health_report()?.clock))).collect();
    wrong_clocks(&clocks)
        .into_iter()
        .map(|(row, offset)| Cause::Clock.finding(row.member.member, offset.finding(&row.display_name())))
        .collect()
}
