//! The name of the client that setup adds for the applications on a member's machine. Anybody can choose such a name, so
//! it counts only for the clients of earlier releases, which have recorded nothing else.

use crate::domain::{ApplicationName, BadName, MemberId};
use crate::limits::APPLICATION_NAME_MAX_BYTES;

/// The name of the client for a member's machine. The id makes it unique, also if the machine joins again.
///
/// # Errors
/// Never for the name of a member.
pub fn client_name(member_name: &str, member: MemberId) -> Result<ApplicationName, BadName> {
    let suffix = format!("-{member}");
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String =
        member_name.chars().map(allowed).take(APPLICATION_NAME_MAX_BYTES - suffix.len()).collect();
    format!("{name}{suffix}").trim_start_matches('-').parse()
}

/// The id that a member with this name had when it got this client.
pub fn owner(client: &ApplicationName, member_name: &str) -> Option<MemberId> {
    let id = MemberId(client.to_string().rsplit_once('m')?.1.parse().ok()?);
    client_name(member_name, id).is_ok_and(|name| name == *client).then_some(id)
}

/// True if `setup` could have given this name to the client of some member.
pub fn has_machine_name(client: &ApplicationName) -> bool {
    let name = client.to_string();
    let id = name.rsplit('-').next().and_then(|last| last.strip_prefix('m'));
    id.is_some_and(|id| id.parse::<u64>().is_ok())
}

/// For a group that has no records of machines yet: true if a client ends when a member with this name goes, and the
/// members in `staying` remain. The id alone says nothing, because a restore gives that of the backup's writer to any
/// machine.
pub fn ends_with_member<'a>(
    client: &ApplicationName,
    member_name: &str,
    mut staying: impl Iterator<Item = (MemberId, &'a str)>,
) -> bool {
    owner(client, member_name).is_some() && !staying.any(|(id, name)| owner(client, name) == Some(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_name_gives_a_client_name() {
        let name = |text: &str| client_name(text, MemberId(12)).expect("is valid").to_string();
        assert_eq!(name("HSM.paris_1"), "hsm-paris-1-m12");
        assert_eq!(name("ü"), "m12");
        assert_eq!(name(&"x".repeat(200)).len(), APPLICATION_NAME_MAX_BYTES);
    }
}
