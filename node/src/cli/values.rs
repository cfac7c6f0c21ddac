//! Parsers of the values that several commands take, and of the arguments that are an id or a name.

use std::ops::RangeInclusive;
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use keyraft_core::domain::{ClientRole, KeyDefaults, MemberId, Principal, Resource, UNLIMITED};
use keyraft_core::duration::{self, format_seconds};
use keyraft_core::limits;

use crate::exit::Result;

/// Whole seconds within a range. A number without a unit is seconds.
pub(crate) fn seconds<T: TryFrom<u64>>(
    valid: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    move |text| {
        let seconds = duration::parse_seconds(text).filter(|seconds| valid.contains(seconds));
        seconds.and_then(|seconds| T::try_from(seconds).ok()).ok_or_else(|| {
            let [min, max] = [*valid.start(), *valid.end()].map(format_seconds);
            format!("use whole seconds from {min} to {max}, written like 30s, 5m or 1h30m")
        })
    }
}

/// The same for a timeout with fractions of a second, whose range the group checks.
pub(crate) fn timeout(text: &str) -> Result<Duration, String> {
    text.parse().map(Duration::from_secs).or_else(|_| duration::parse(text))
}

pub(crate) fn label(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > limits::TEXT_MAX_BYTES || text.chars().any(char::is_control) {
        return Err(format!("use 1 to {} bytes of text without control characters", limits::TEXT_MAX_BYTES));
    }
    Ok(text.to_string())
}

pub(crate) fn parse_quota(resource: Resource, text: &str) -> Result<u64, String> {
    let valid = resource.valid_quotas();
    let quota = if text == "unlimited" { Some(UNLIMITED) } else { text.parse().ok() };
    quota.filter(|quota| valid.contains(quota)).ok_or_else(|| match valid.into_inner() {
        (min, UNLIMITED) => format!("expected a number from {min}, or 'unlimited'"),
        (min, max) => format!("expected a number from {min} to {max}"),
    })
}

pub(crate) fn parse_role(text: &str) -> Result<ClientRole, &'static str> {
    let all = [ClientRole::User, ClientRole::Officer];
    all.into_iter().find(|role| role.to_string() == text).ok_or("expected user or officer")
}

pub(crate) fn parse_keys(text: &str) -> Result<KeyDefaults, &'static str> {
    let all = [KeyDefaults::Readable, KeyDefaults::Protected];
    all.into_iter().find(|keys| keys.to_string() == text).ok_or("expected readable or protected")
}

// Arguments that are an id or a name: members and local users.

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
            _ => label(text.strip_prefix("name:").unwrap_or(text)).map(Self::Name).map_err(|_| {
                "use a member's name or an id like m3, as shown by 'keyraft member list'".into()
            }),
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
