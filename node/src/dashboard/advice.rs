//! What to do about the problems that `status` has found. Pure.

use super::snapshot::Snapshot;
use crate::output::{REQUEST_COMMAND, ROTATE_COMMAND};
use keyraft_core::events::Event;
use keyraft_protocol::{LockStatus, MemberHealthReport, MemberStatus, TokenHealth};
use serde::Serialize;

/// One thing to do.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Step {
    text: String,
    /// Never contains a name or another text that somebody has chosen, because operators paste it into a shell.
    command: Option<String>,
    /// The code of the event whose explanation says more.
    event: Option<&'static str>,
}

fn step(text: impl Into<String>, command: Option<&str>, event: Option<Event>) -> Step {
    Step { text: text.into(), command: command.map(String::from), event: event.map(Event::code) }
}

/// The steps, most urgent first. The flags are conclusions of `status`.
pub(super) fn steps(
    snapshot: &Snapshot,
    has_findings: bool,
    can_change: bool,
    is_redundant: bool,
) -> Vec<Step> {
    let members = &snapshot.status.members;
    if !has_findings {
        let text = "Add members: a group needs three to tolerate the loss of one.";
        return if is_redundant { Vec::new() } else { vec![step(text, Some("keyraft invite"), None)] };
    }
    let standing = snapshot.risks.as_ref().ok().and_then(|risks| risks.standing.as_ref());
    if let Some(member) = standing.and_then(|standing| standing.conflicts.first()) {
        if snapshot.status.recovery.is_empty() {
            let text = format!(
                "On the machine of {member}, list what only that member knows. Then choose one history."
            );
            return vec![step(text, Some("keyraft check"), Some(Event::HistoryConflict))];
        }
        let text = format!(
            "Save the keys of {member} on its machine. The command lists what only that member knows."
        );
        return vec![step(text, Some("keyraft backup create conflict.backup"), Some(Event::HistoryConflict))];
    }
    let mut steps = Vec::new();
    if !can_change {
        let text = "Restore the quorum: start the members that are down, or repair the network. The other members \
                    may still have a quorum, so check one of them too.";
        steps.push(step(text, Some("keyraft status"), Some(Event::PrimaryUnknown)));
    }
    let lock = snapshot.risks.as_ref().ok().and_then(|risks| risks.lock.as_ref());
    let only_waits = |id| {
        lock.is_some_and(|lock| lock.waiting.contains(&id))
            && snapshot.report(id).is_some_and(|report| report.token == TokenHealth::Healthy)
    };
    let others = members.iter().filter(|member| !only_waits(member.member));
    steps.extend(others.filter_map(|member| member_step(member, snapshot.report(member.member))));
    steps.extend(lock.and_then(ceremony_step));
    if steps.is_empty() {
        steps.push(step(
            "Examine the members that are named above, on their machines.",
            Some("keyraft check"),
            None,
        ));
    }
    steps
}

/// The step for host configurations that depend on one member.
pub(super) fn add_server_step() -> Step {
    let text = "Add a second member to the host configurations that are named above.";
    step(text, Some("keyraft host-config list"), None)
}

fn ceremony_step(lock: &LockStatus) -> Option<Step> {
    let (text, command) = if lock.ceremony.is_some() {
        ("Finish the running ceremony, or cancel it.", "keyraft ceremony show")
    } else if lock.rotation_due {
        ("Replace the locked SMK by a ceremony with the recovery key.", ROTATE_COMMAND)
    } else if lock.is_rewrapping || !lock.waiting.is_empty() {
        ("Hold a ceremony with the recovery key.", REQUEST_COMMAND)
    } else {
        return None;
    };
    Some(step(text, Some(command), None))
}

fn member_step(member: &MemberStatus, report: Option<&MemberHealthReport>) -> Option<Step> {
    let id = member.member;
    let named = format!("{id} ('{}')", member.name);
    let Some(report) = report else {
        let text = format!("Start {named} on its machine, or repair the network to {}.", member.address);
        return Some(step(text, Some("systemctl start keyraft"), Some(Event::LeftInSync)));
    };
    let (text, command, event) = if report.token != TokenHealth::Healthy {
        let text =
            format!("Check the token of {named} on its machine. The member rejoins once the token works.");
        (text, "keyraft check".into(), Some(Event::TokenFailed))
    } else if member.awaits_operator {
        (format!("Check {named}, then let it rejoin."), format!("keyraft member readmit {id}"), None)
    } else if report.full_disk.is_some() {
        let text = format!("Free some space on the disk of {named}.");
        (text, "keyraft check".into(), Some(Event::DiskUnhealthy))
    } else if report.audit_problem.is_some() {
        let text = format!("Check the disk with the audit log of {named}.");
        (text, "keyraft check".into(), Some(Event::AuditNotWritten))
    } else if report.reconcile_failures > 0 {
        let text = format!("See why the token of {named} refuses objects.");
        (text, "keyraft coverage".into(), Some(Event::ObjectNotReconciled))
    } else if !member.in_sync {
        let text =
            format!("Wait for {named}, which rejoins by itself. If it does not, examine it on its machine.");
        (text, "keyraft check".into(), Some(Event::CatchingUp))
    } else {
        return None;
    };
    Some(step(text, Some(&command), event))
}
