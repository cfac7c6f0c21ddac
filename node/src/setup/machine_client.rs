//! The client that setup adds for the applications on a member's machine.

use crate::command::prelude::*;
use keyraft_core::domain::ApplicationName;
use keyraft_protocol::MemberStatus;

/// The name of the client for a member's machine. The id makes it unique, also if the machine joins again.
pub(crate) fn client_name(member_name: &str, member: MemberId) -> Result<ApplicationName> {
    let suffix = format!("-{member}");
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String =
        member_name.chars().map(allowed).take(limits::APPLICATION_NAME_MAX_BYTES - suffix.len()).collect();
    let name = format!("{name}{suffix}");
    name.trim_start_matches('-').parse().map_err(CommandError::unexpected)
}

/// The id that a member with this name had when it got this client. A machine that joins again keeps its client.
pub(crate) fn owner(client: &Name, member_name: &str) -> Option<MemberId> {
    let id = MemberId(client.to_string().rsplit_once('m')?.1.parse().ok()?);
    client_name(member_name, id).is_ok_and(|name| name == *client).then_some(id)
}

/// Removes the clients of all members that have had this name, except for those of `kept`, and returns their names.
pub(crate) async fn remove_clients(
    client: Requests<'_>,
    member_name: &str,
    kept: &[MemberStatus],
) -> Result<Vec<Name>> {
    let mut removed = Vec::new();
    for row in client.request(typed::clients()).await? {
        // The id alone says nothing, because a restore gives that of the backup's writer to any machine.
        let is_kept = kept.iter().any(|member| owner(&row.name, &member.name) == Some(member.member));
        if owner(&row.name, member_name).is_some() && !is_kept {
            keyraft::operations::clients::remove(&client, &row.name).await?;
            removed.push(row.name);
        }
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_name_gives_a_client_name() {
        let name = |text: &str| client_name(text, MemberId(12)).expect("is valid").to_string();
        assert_eq!(name("HSM.paris_1"), "hsm-paris-1-m12");
        assert_eq!(name("ü"), "m12");
        assert_eq!(name(&"x".repeat(200)).len(), limits::APPLICATION_NAME_MAX_BYTES);
    }
}
