//! The machines that lack revocations, and the secrets that removed ones knew.

use super::finding::{Cause, Finding};
use super::printable;
use keyraft_client::domain::{AbsentMachine, Role};
use keyraft_client::protocol::{GroupStatus, MemberHealth};

/// The problems and the notes. A member that is away is a problem already, but a removed one would be overlooked.
pub(super) fn findings(status: &GroupStatus, reports: &[MemberHealth]) -> (Vec<Finding>, Vec<String>) {
    let (mut problems, mut notes) = (Vec::new(), Vec::new());
    for machine in &status.absent_machines {
        match not_final(machine) {
            Some(text) if machine.is_removed => problems.push(Cause::NotFinal.finding(machine.member, text)),
            text => notes.extend(text),
        }
        notes.extend(known_secrets(machine, reports));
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

fn known_secrets(machine: &AbsentMachine, reports: &[MemberHealth]) -> Option<String> {
    let pins = machine.pins.iter().map(|role| match role {
        Role::User => "the user PIN",
        Role::SecurityOfficer => "the security officer's PIN",
    });
    let mut in_use = reports.iter().filter_map(|row| row.report.as_ref()?.join_secret);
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
