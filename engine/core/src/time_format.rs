//! Formats times in UTC, and durations.

use crate::clock::UnixMillis;
use std::time::{Duration, UNIX_EPOCH};

/// RFC 3339 has four digits for the year.
const YEAR_10000: UnixMillis = UnixMillis(253_402_300_800_000);

/// `2026-11-30T02:14:07.120Z`
pub fn format_utc(at: UnixMillis) -> String {
    // Another member may report any number.
    if at.0 >= YEAR_10000.0 {
        return format!("{} ms", at.0);
    }
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at.0)).to_string()
}

/// A duration in a single unit: `800 ms`, `12 s`, `4 min`, `3 h`, `2 d`.
pub fn format_duration(millis: u64) -> String {
    match millis {
        0..=999 => format!("{millis} ms"),
        1_000..=119_999 => format!("{} s", millis / 1000),
        120_000..=7_199_999 => format!("{} min", millis / 60_000),
        7_200_000..=172_799_999 => format!("{} h", millis / 3_600_000),
        _ => format!("{} d", millis / 86_400_000),
    }
}

/// A duration in whole milliseconds.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utc_timestamps_are_formatted_correctly() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00"),
            (951_782_400, "2000-02-29T00:00:00"),
            (1_709_251_199, "2024-02-29T23:59:59"),
            (1_798_761_599, "2026-12-31T23:59:59"),
            (4_107_542_400, "2100-03-01T00:00:00"),
            (253_402_300_799, "9999-12-31T23:59:59"),
        ] {
            assert_eq!(format_utc(UnixMillis(seconds * 1000 + 7)), format!("{text}.007Z"));
        }
        assert_eq!(format_utc(UnixMillis(u64::MAX)), "18446744073709551615 ms");
    }

    #[test]
    fn durations_are_shown_in_one_unit() {
        let texts = [999, 1_000, 125_000, 7_300_000, 200_000_000].map(format_duration);
        assert_eq!(texts, ["999 ms", "1 s", "2 min", "2 h", "2 d"]);
    }
}
