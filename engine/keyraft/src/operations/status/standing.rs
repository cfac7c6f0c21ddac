//! What the primary has just confirmed to the member that answers.

use super::finding::{Cause, Finding};
use super::printable;
use keyraft_client::domain::MemberId;
use keyraft_client::protocol::{GroupStatus, Standing};

/// Why the member's own view of the group does not count.
pub fn unconfirmed(status: &GroupStatus, standing: &Standing) -> Option<String> {
    let why = standing.unconfirmed.as_ref()?;
    Some(format!(
        "no primary has just confirmed the state of {}, so what it reports may be outdated: {}",
        status.answered_by,
        printable(why)
    ))
}

/// The problems that the member's own state does not show.
pub fn problems(status: &GroupStatus, standing: &Standing) -> Vec<Finding> {
    let Some(unconfirmed) = unconfirmed(status, standing) else {
        let has_left =
            status.members.iter().filter(|row| row.in_sync && !standing.in_sync.contains(&row.member));
        return has_left
            .map(|row| {
                let text =
                    format!("{} ('{}') has just left the in-sync set", row.member, printable(&row.name));
                Cause::LeftInSync.finding(row.member, text)
            })
            .collect();
    };
    let diverged = (!standing.diverged.is_empty()).then(|| {
        format!(
            "the history of {} conflicts with that of {}: run 'keyraft backup create' on each member before you remove \
             one or force a quorum",
            status.answered_by,
            Vec::from_iter(standing.diverged.iter().map(MemberId::to_string)).join(" and ")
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
