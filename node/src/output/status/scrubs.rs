//! When each member last verified its envelopes and its token.

use crate::time_format::{format_duration, format_utc};
use keyraft::operations::status::scrubs::find;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{GroupStatus, ScrubStatus};

/// A line for the summary of the group, with a line break before it.
pub(super) fn last_scrubs(
    group: &GroupStatus,
    scrubs: &[(MemberId, Option<ScrubStatus>)],
    now: UnixMillis,
) -> String {
    if scrubs.is_empty() {
        return String::new();
    }
    let time = |id: MemberId| {
        let Some(scrub) = find(scrubs, id) else { return format!("{id} not known") };
        let ago = |at: UnixMillis| format!("{} ago", format_duration(now.0.saturating_sub(at.0)));
        let running = scrub.running.map(|at| format!(" (now at {} of {})", at.done, at.total));
        format!("{id} {}{}", scrub.finished.map_or("not yet".into(), ago), running.unwrap_or_default())
    };
    format!("\nlast scrub: {}", Vec::from_iter(group.members.iter().map(|row| time(row.member))).join(", "))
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
