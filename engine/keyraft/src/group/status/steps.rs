//! What to do about the findings. Pure.

use super::facts::{Facts, LockFields};
use super::installation::Installation;
use super::members::{Cause, Finding, MemberRow};
use super::problems::is_due_only_for_refused;
use keyraft_client::domain::MemberId;
use keyraft_client::escape::line as printable;
use keyraft_client::events::Event;
use serde::Serialize;

/// The command that replaces the locked SMK.
pub const ROTATE_COMMAND: &str = "keyraft ceremony request --rotate --out REQUEST";

/// The command that begins a ceremony for the members that wait for one.
pub const REQUEST_COMMAND: &str = "keyraft ceremony request --out REQUEST";

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    pub text: String,
    /// From [`Installation`], because operators paste it into a shell.
    pub command: String,
    /// The code of the event whose explanation says more.
    pub event: Option<&'static str>,
}

pub(super) fn step(text: impl AsRef<str>, command: String, event: Option<Event>) -> Step {
    Step { text: printable(text.as_ref()), command, event: event.map(Event::code) }
}

/// What to do about the findings, or about the lack of redundancy, most urgent first.
pub(super) fn steps(
    facts: &Facts,
    findings: &[Finding],
    installation: &Installation,
    (can_change, is_redundant): (bool, bool),
) -> Vec<Step> {
    let in_conflict =
        facts.status.members.iter().find(|row| facts.conflicts.contains(&row.member.to_string()));
    if facts.status.is_from_removed_member {
        let text = "Stop this member, and ask another one about the group.";
        return vec![step(text, installation.status_elsewhere(facts), None)];
    }
    let mut steps = match in_conflict {
        _ if findings.is_empty() => {
            let text = "Add members: a group needs three to tolerate the loss of one.";
            Vec::from_iter((!is_redundant).then(|| step(text, installation.keyraft_changing("invite"), None)))
        }
        Some(row) => vec![conflict_step(row.member, !facts.recovery.is_empty(), installation)],
        None => repair_steps(facts, findings, can_change, installation),
    };
    if !facts.single_member_host_configs.is_empty() {
        let text = "Add a second member to the host configurations that are named above.";
        steps.push(step(text, installation.keyraft("host-config list"), None));
    }
    steps
}

/// The steps at a member that is starting, which cannot tell yet whether the group has a quorum.
pub(super) fn steps_during_start(
    facts: &Facts,
    findings: &[Finding],
    installation: &Installation,
) -> Vec<Step> {
    let wait = step("Wait a few seconds, and ask again.", installation.keyraft("status"), None);
    let others =
        findings.iter().filter(|finding| !matches!(finding.cause, Cause::Starting | Cause::FailedLookup));
    std::iter::once(wait)
        .chain(others.filter_map(|finding| finding_step(facts, finding, installation)))
        .collect()
}

fn conflict_step(member: MemberId, has_recovery_key: bool, installation: &Installation) -> Step {
    let (text, command) = if has_recovery_key {
        let text = format!(
            "Save the keys of {member} on its machine. The command lists what only that member knows."
        );
        (text, installation.backup_on_machine(member, "conflict"))
    } else {
        let text =
            format!("On the machine of {member}, list what only that member knows. Then choose one history.");
        (text, installation.on_machine(member, "check"))
    };
    step(text, command, Some(Event::HistoryConflict))
}

fn repair_steps(
    facts: &Facts,
    findings: &[Finding],
    can_change: bool,
    installation: &Installation,
) -> Vec<Step> {
    let mut steps = Vec::new();
    if !can_change && findings.iter().all(|finding| finding.cause != Cause::AwaitsUpgrade) {
        let text = "Restore the quorum: start the members that are down, or repair the network. The other members \
                    may still have a quorum, so check one of them too.";
        steps.push(step(text, installation.status_elsewhere(facts), Some(Event::PrimaryUnknown)));
    }
    steps.extend(findings.iter().filter_map(|finding| finding_step(facts, finding, installation)));
    let lock = facts.lock.as_ref().filter(|lock| !is_due_only_for_refused(lock, &facts.members));
    steps.extend(lock.and_then(|lock| ceremony_step(lock, installation)));
    if steps.is_empty() {
        let mut named = findings.iter().filter_map(|finding| finding.member);
        let listed = named.find(|id| facts.status.members.iter().any(|row| row.member == *id));
        let check = installation.on_machine(listed.unwrap_or(facts.status.answered_by), "check");
        steps.push(step("Examine the members that are named above, on their machines.", check, None));
    }
    steps
}

fn finding_step(facts: &Facts, finding: &Finding, installation: &Installation) -> Option<Step> {
    let member = finding.member?;
    if finding.cause == Cause::NotFinal {
        let remove = installation.keyraft_changing(&format!("member remove {member} --machine off"));
        let text = format!("Switch the machine of {member} off. Only then run '{remove}', and ask again.");
        return Some(step(text, installation.keyraft("status"), None));
    }
    member_step(&finding.cause, facts.members.iter().find(|row| row.member.member == member)?, installation)
}

pub(super) fn member_step(cause: &Cause, row: &MemberRow, installation: &Installation) -> Option<Step> {
    let (id, named) = (row.member.member, row.display_name());
    let is_away =
        matches!(cause, Cause::NoAnswer | Cause::LeftInSync | Cause::NotYetInSync | Cause::FailedLookup);
    let check = |text: String, event| Some(step(text, installation.on_machine(id, "check"), Some(event)));
    match cause {
        Cause::TokenFailed => check(
            format!("Check the token of {named} on its machine. The member rejoins once the token works."),
            Event::TokenFailed,
        ),
        Cause::FullDisk => check(format!("Free some space on the disk of {named}."), Event::DiskUnhealthy),
        Cause::Audit => {
            check(format!("Check the disk with the audit log of {named}."), Event::AuditNotWritten)
        }
        Cause::Starting => Some(step(
            format!("Wait a few seconds for {named}, and ask again."),
            installation.keyraft("status"),
            None,
        )),
        _ if !is_away && *cause != Cause::NotReconciled => None,
        _ if row.is_silent() => {
            let (what, command) = match installation.start(id) {
                Some(command) => (named, command),
                None => (format!("the program that contains {named}"), installation.keyraft("status")),
            };
            let text =
                format!("Start {what} on its machine, or repair the network to {}.", row.member.address);
            Some(step(text, command, Some(Event::LeftInSync)))
        }
        _ if row.member.awaits_operator => Some(step(
            format!("Check {named}, then let it rejoin."),
            installation.keyraft_changing(&format!("member readmit {id}")),
            None,
        )),
        _ if row.reconcile_failures > Some(0) => {
            let text = format!("See why the token of {named} refuses objects.");
            Some(step(text, installation.keyraft("coverage"), Some(Event::ObjectNotReconciled)))
        }
        _ => check(
            format!("Wait for {named}, which rejoins by itself. If it does not, examine it on its machine."),
            Event::CatchingUp,
        ),
    }
}

fn ceremony_step(lock: &LockFields, installation: &Installation) -> Option<Step> {
    let (text, command) = if lock.ceremony.is_some() {
        ("Finish the running ceremony, or cancel it.", "keyraft ceremony show")
    } else if lock.rotation_due {
        ("Replace the locked SMK by a ceremony with the recovery key.", ROTATE_COMMAND)
    } else if lock.status.is_ceremony_due() {
        ("Hold a ceremony with the recovery key.", REQUEST_COMMAND)
    } else {
        return None;
    };
    Some(step(text, installation.keyraft_with_files(command.trim_start_matches("keyraft ")), None))
}
