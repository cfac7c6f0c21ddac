//! When each member last verified its envelopes and its token, and what it could not repair.

use super::super::printable;
use crate::time_format::{format_duration, format_utc};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{GroupStatus, ScrubStatus};

/// The parts of `status` about scrubs.
#[derive(Default)]
pub(super) struct ScrubView {
    /// Damage that is not repaired.
    pub problems: Vec<String>,
    pub notes: Vec<String>,
    /// A line for the summary of the group, with a line break before it.
    pub text: String,
}

impl ScrubView {
    pub fn new(group: &GroupStatus, scrubs: &[(MemberId, Option<ScrubStatus>)], now: UnixMillis) -> Self {
        let mut view = Self::default();
        if scrubs.is_empty() {
            return view;
        }
        let mut times = Vec::new();
        for member in &group.members {
            let (id, named) = (member.member, format!("{} ('{}')", member.member, printable(&member.name)));
            let Some(scrub) = find(scrubs, id) else {
                times.push(format!("{id} not known"));
                continue;
            };
            let ago = |at: UnixMillis| format!("{} ago", format_duration(now.0.saturating_sub(at.0)));
            let running = scrub.running.map(|at| format!(" (now at {} of {})", at.done, at.total));
            times.push(format!(
                "{id} {}{}",
                scrub.finished.map_or("not yet".into(), ago),
                running.unwrap_or_default()
            ));
            if scrub.unrepaired > 0 {
                let example =
                    scrub.example.as_ref().map(|damage| format!(": {}", printable(&damage.to_string())));
                let all = match scrub.unrepaired {
                    1 => String::new(),
                    count => format!(" in {count} places, which 'keyraft check' lists there"),
                };
                view.problems.push(format!("{named} has damage{all}{}", example.unwrap_or_default()));
            }
            if scrub.repaired > 0 {
                view.notes.push(format!(
                    "{named} has repaired damage since its start ({} in all): check its disk and its token",
                    scrub.repaired
                ));
            }
            let paused = |why: &String| format!("the scrub of {named} is interrupted: {}", printable(why));
            view.notes.extend(scrub.interrupted.as_ref().map(paused));
        }
        view.text = format!("\nlast scrub: {}", times.join(", "));
        view
    }
}

pub(super) fn find(scrubs: &[(MemberId, Option<ScrubStatus>)], member: MemberId) -> Option<&ScrubStatus> {
    scrubs.iter().find(|(id, _)| *id == member)?.1.as_ref()
}

fields! {
    pub(crate) struct ScrubFields(scrub: &ScrubStatus) {
        finished: Option<String> = scrub.finished.map(format_utc),
        running: Option<Progress> = scrub.running.map(|at| Progress { done: at.done, total: at.total }),
        interrupted: Option<String> = scrub.interrupted.clone(),
        repaired: u64 = scrub.repaired,
        unrepaired: u64 = scrub.unrepaired,
    }
    pub(crate) struct Progress { done: u64, total: u64 }
}
