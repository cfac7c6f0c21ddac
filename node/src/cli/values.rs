//! Parsers of the values that several commands take.

use crate::exit::Result;
use keyraft_core::domain::{ClientRole, KeyDefaults, Resource, UNLIMITED};
use keyraft_core::duration::{self, format_seconds};
use keyraft_core::limits;
use std::ops::RangeInclusive;
use std::time::Duration;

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
