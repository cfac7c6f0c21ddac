//! What the commands about one member ask first: its id, what only it can do, and the places of former members.

use super::prelude::*;
use keyraft_core::domain::Places;

/// The id of a member. It needs no quorum. An id is not checked, because it may belong to a removed member.
pub(crate) async fn find_member(client: Requests<'_>, member: &MemberName) -> Result<MemberId> {
    let name = match member {
        MemberName::Id(id) => return Ok(*id),
        MemberName::Name(name) => name,
    };
    let members = client.status().await?.members;
    members.iter().find(|row| row.name == *name).map(|row| row.member).ok_or_else(|| {
        let remedy = "'keyraft member list' shows the names and ids of the members";
        CommandError::new(Exit::NotFound, format!("there is no member '{name}'"), remedy)
    })
}

/// The same for an argument that may be omitted.
pub(crate) async fn find_optional_member(
    client: Requests<'_>,
    member: Option<&MemberName>,
) -> Result<Option<MemberId>> {
    match member {
        Some(member) => find_member(client, member).await.map(Some),
        None => Ok(None),
    }
}

/// The places of the members, with the vacant ones.
pub(crate) async fn vacant_places(client: Requests<'_>) -> Result<Places> {
    let group = client.status().await?;
    Ok(client.places(&group).await?)
}

/// Prints and returns what only this member can do. A missing answer does not stop the command.
pub(crate) async fn warn_if_last(client: Requests<'_>, group: &GroupStatus, member: MemberId) -> Vec<String> {
    let warnings = client.lost_with(group, member).await.unwrap_or_default();
    for warning in &warnings {
        eprintln!("warning: {warning}");
    }
    warnings
}
