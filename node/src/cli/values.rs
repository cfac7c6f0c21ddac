//! Arguments that are durations.

use keyraft_core::duration::{self, format_seconds};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Whole seconds within a range. A number without a unit is seconds.
pub(super) fn seconds<T: TryFrom<u64>>(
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
pub(super) fn timeout(text: &str) -> Result<Duration, String> {
    text.parse().map(Duration::from_secs).or_else(|_| duration::parse(text))
}
