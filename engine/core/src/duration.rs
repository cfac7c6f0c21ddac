//! How commands, options and configuration files write a duration: `500ms`, `30s`, `1h30m`, `90d`.

use serde::{Deserialize, Deserializer, de::Error};
use std::time::Duration;

/// Reads a duration with its units.
///
/// # Errors
/// How to write one.
pub fn parse(text: &str) -> Result<Duration, String> {
    // humantime panics if the parts add up to exactly 2^64 seconds, which takes more digits than this.
    Some(text)
        .filter(|text| text.bytes().filter(u8::is_ascii_digit).count() <= 15)
        .and_then(|text| humantime::parse_duration(text).ok())
        .ok_or_else(|| "use a number with a unit, such as 500ms, 30s, 5m, 12h or 90d".into())
}

/// Reads whole seconds, for which the unit may be left out.
pub fn parse_seconds<T: TryFrom<u64>>(text: &str) -> Option<T> {
    let time = text.parse().map(Duration::from_secs).or_else(|_| parse(text)).ok()?;
    T::try_from(time.as_secs()).ok().filter(|_| time.subsec_nanos() == 0)
}

/// Writes seconds in the largest unit that divides them.
pub fn format_seconds(seconds: u64) -> String {
    let units = [("d", 86_400), ("h", 3600), ("m", 60)];
    let (unit, size) =
        units.into_iter().find(|(_, size)| seconds > 0 && seconds.is_multiple_of(*size)).unwrap_or(("s", 1));
    format!("{}{unit}", seconds / size)
}

/// Deserializes a key that ends in `_ms`.
///
/// # Errors
/// If it is neither a number of milliseconds nor a duration.
pub fn millis<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "use a number of milliseconds, or a duration in quotes")]
    enum Written {
        Millis(u64),
        Text(String),
    }
    Ok(Some(match Written::deserialize(deserializer)? {
        Written::Millis(millis) => millis,
        Written::Text(text) => {
            parse(&text).map_err(D::Error::custom)?.as_millis().try_into().unwrap_or(u64::MAX)
        }
    }))
}
