//! Asks what depends on some of the members.

use super::prelude::*;
use crate::output::DependencyView;
use keyraft_protocol::Dependencies;

/// Empty if this caller has no permission, or the member runs an older release.
pub(crate) async fn dependencies(client: Requests<'_>, group: &GroupStatus) -> Result<Dependencies> {
    Ok(client.request_if_allowed(group, typed::dependencies()).await?.unwrap_or_default())
}

/// Prints and returns what only this member can do. A missing answer does not stop the command.
pub(crate) async fn warn_if_last(client: Requests<'_>, group: &GroupStatus, member: MemberId) -> Vec<String> {
    let all = dependencies(client, group).await.unwrap_or_default();
    let warnings = DependencyView::new(&all, |_| true).lost_with(member);
    for warning in &warnings {
        eprintln!("warning: {warning}");
    }
    warnings
}
