//! What helps if a repair is impossible. Pure.

/// A start refuses a damaged file, and ends the session objects in the token.
const KEEP_RUNNING: &str = "Do not restart this member, which may not start with this damage";

/// Why no other member has supplied an envelope.
pub(super) enum Obstacle {
    OnlyMember,
    /// What each member has answered, and whether one of them may answer otherwise later.
    Members {
        answers: Vec<String>,
        may_change: bool,
    },
    /// A good copy could not be written, for this reason.
    Disk(String),
}

/// The outcome of a damaged envelope.
pub(super) fn for_envelope(obstacle: &Obstacle) -> String {
    let last_resort = "A copy in the token is left as it is. Use the time to replace the key, or to restore a backup \
                       that has it with 'keyraft backup restore'";
    match obstacle {
        Obstacle::OnlyMember => {
            format!("The group has no other member to repair it from. {KEEP_RUNNING}. {last_resort}")
        }
        Obstacle::Members { answers, may_change: true } => format!(
            "It is not repaired yet: {}. {KEEP_RUNNING}. Bring the other members back, and it is repaired by itself",
            answers.join("; ")
        ),
        Obstacle::Members { answers, may_change: false } => {
            format!("No member can repair it: {}. {KEEP_RUNNING}. {last_resort}", answers.join("; "))
        }
        Obstacle::Disk(error) => for_disk(error),
    }
}

/// The outcome of a repair that could not be written.
pub(super) fn for_disk(error: &str) -> String {
    format!(
        "The repair could not be written: {error}. {KEEP_RUNNING}. Check its disk, and it is repaired by itself"
    )
}

/// The outcome of a copy that the token does not replace or compare.
pub(super) fn for_token(is_only_member: bool) -> &'static str {
    match is_only_member {
        true => "The envelope is intact: run 'keyraft backup create', and check the token and its free space",
        false => {
            "Check the token and its free space. If this remains, stop the member and give it a new token with 'keyraft \
             recover'"
        }
    }
}
