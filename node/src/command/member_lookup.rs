//! Finds a member by its id or by its name.

use crate::cli::MemberName;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use keyraft_core::domain::MemberId;

/// The id of a member. It needs no quorum. An id is not checked, because it may belong to a removed member.
pub(super) async fn find_member(client: Requests<'_>, member: &MemberName) -> Result<MemberId, CommandError> {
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
pub(super) async fn find_optional_member(
    client: Requests<'_>,
    member: Option<&MemberName>,
) -> Result<Option<MemberId>, CommandError> {
    match member {
        Some(member) => find_member(client, member).await.map(Some),
        None => Ok(None),
    }
}
