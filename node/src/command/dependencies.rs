//! Warns of what depends on one member.

use super::prelude::*;
use keyraft::operations::members::lost_with;

/// Prints and returns what only this member can do. A missing answer does not stop the command.
pub(crate) async fn warn_if_last(client: Requests<'_>, group: &GroupStatus, member: MemberId) -> Vec<String> {
    let warnings = lost_with(&client, group, member).await.unwrap_or_default();
    for warning in &warnings {
        eprintln!("warning: {warning}");
    }
    warnings
}
