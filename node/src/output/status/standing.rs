//! What the primary has just confirmed to the member that answers.

use super::super::printable;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{GroupStatus, Standing};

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
pub(super) fn problems(status: &GroupStatus, standing: &Standing) -> Vec<String> {
    let Some(unconfirmed) = unconfirmed(status, standing) else {
        let has_left =
            status.members.iter().filter(|row| row.in_sync && !standing.in_sync.contains(&row.member));
        return has_left
            .map(|row| format!("{} ('{}') has just left the in-sync set", row.member, printable(&row.name)))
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
    // A member that knows no primary says so already.
    status.primary.map(|_| unconfirmed).into_iter().chain(diverged).collect()
}
