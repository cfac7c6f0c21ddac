//! The damage that members have found when they verified their envelopes and their tokens.

use super::finding::{Cause, Finding};
use super::printable;
use keyraft_client::domain::MemberId;
use keyraft_client::protocol::{GroupStatus, ScrubStatus};

/// The damage that is not repaired, and the notes.
pub fn findings(
    group: &GroupStatus,
    scrubs: &[(MemberId, Option<ScrubStatus>)],
) -> (Vec<Finding>, Vec<String>) {
    let (mut problems, mut notes) = (Vec::new(), Vec::new());
    for member in &group.members {
        let Some(scrub) = find(scrubs, member.member) else { continue };
        let named = format!("{} ('{}')", member.member, printable(&member.name));
        if scrub.unrepaired > 0 {
            let example =
                scrub.example.as_ref().map(|damage| format!(": {}", printable(&damage.to_string())));
            let all = match scrub.unrepaired {
                1 => String::new(),
                count => format!(" in {count} places, which 'keyraft check' lists there"),
            };
            let text = format!("{named} has damage{all}{}", example.unwrap_or_default());
            problems.push(Cause::Damage.finding(member.member, text));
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

pub fn find(scrubs: &[(MemberId, Option<ScrubStatus>)], member: MemberId) -> Option<&ScrubStatus> {
    scrubs.iter().find(|(id, _)| *id == member)?.1.as_ref()
}
