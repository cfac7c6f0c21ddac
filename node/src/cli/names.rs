//! Arguments that are an id or a name: members and local users.

use keyraft_core::domain::{MemberId, Principal};
use std::process::Command;
use std::str::FromStr;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberName {
    /// `m3` or `3`.
    Id(MemberId),
    /// Any other text, and a text after the prefix `name:`.
    Name(String),
}

impl FromStr for MemberName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix('m').unwrap_or(text).parse() {
            Ok(number) if number > 0 => Ok(Self::Id(MemberId(number))),
            _ => super::values::label(text.strip_prefix("name:").unwrap_or(text)).map(Self::Name).map_err(
                |_| "use a member's name or an id like m3, as shown by 'keyraft member list'".into(),
            ),
        }
    }
}

/// Replaces `user:NAME` with `uid:N`, which is how members know a local user. Other texts are unchanged.
pub(crate) fn caller(text: &str) -> Result<String, String> {
    let Some(user) = text.strip_prefix("user:") else { return Ok(text.into()) };
    // Unlike reading /etc/passwd, `id` also finds the users of LDAP and systemd.
    let output = Command::new("id").args(["-u", "--", user]).output();
    let output = output.map_err(|error| format!("cannot run 'id' to find the user ({error}): use uid:N"))?;
    match String::from_utf8_lossy(&output.stdout).trim().parse::<u32>() {
        Ok(uid) if !user.is_empty() => Ok(format!("uid:{uid}")),
        _ => Err(format!("this machine has no user '{user}': correct the name, or use uid:N")),
    }
}

/// Parses an application's name, `user:NAME` or `uid:N`.
pub(crate) fn client(text: &str) -> Result<Principal, String> {
    Principal::parse_client(&caller(text)?).ok_or("expected a client's name, user:NAME or uid:N".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_looks_like_an_id_is_an_id() {
        for text in ["m3", "3"] {
            assert_eq!(text.parse(), Ok(MemberName::Id(MemberId(3))));
        }
        for (text, name) in [("berlin", "berlin"), ("m0", "m0"), ("m3a", "m3a"), ("name:m3", "m3")] {
            assert_eq!(text.parse(), Ok(MemberName::Name(name.into())));
        }
        assert!(["", "name:", "a\x1b"].iter().all(|text| text.parse::<MemberName>().is_err()));
    }

    #[test]
    fn local_user_is_found_by_name() {
        assert_eq!(client("user:root"), Ok(Principal("uid:0".into())));
        assert_eq!(client("web"), Ok(Principal("client:web".into())));
        for text in ["user:no-such-user-here", "user:", "user:--help"] {
            assert!(client(text).expect_err(text).contains("no user"));
        }
    }
}
