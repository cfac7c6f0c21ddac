//! The JSON of contents and metadata.

use data_encoding::BASE64;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{VersionMetadata, VersionState};
use keyraft_core::limits::PATCH_NESTING_MAX;
use keyraft_core::time_format::format_utc;
use keyraft_protocol::ValueHistory;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// The content of a value as a JSON object. Other interfaces can store any bytes.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Content<'a> {
    Object(&'a RawValue),
    Text {
        value: &'a str,
    },
    Bytes {
        #[serde(serialize_with = "base64")]
        value_base64: &'a [u8],
    },
}

fn base64<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&Zeroizing::new(BASE64.encode(bytes)))
}

/// The keys of an object. None stands for anything without keys.
#[derive(Serialize)]
pub(super) struct Subkeys(BTreeMap<String, Option<Subkeys>>);

impl<'a> Content<'a> {
    pub fn of(bytes: &'a [u8]) -> Self {
        let Ok(text) = str::from_utf8(bytes) else { return Self::Bytes { value_base64: bytes } };
        let json = serde_json::from_slice::<&RawValue>(keyraft_core::text::without_mark(bytes));
        let object = json.ok().filter(|json| json.get().starts_with('{'));
        object.map_or(Self::Text { value: text }, Self::Object)
    }

    /// 0 means all levels that a request can have.
    pub fn subkeys(&self, depth: usize) -> Subkeys {
        let depth = if depth == 0 { PATCH_NESTING_MAX } else { depth.min(PATCH_NESTING_MAX) };
        Subkeys(match self {
            Self::Object(json) => return Subkeys::of(json, depth),
            Self::Text { .. } => [("value".into(), None)].into(),
            Self::Bytes { .. } => [("value_base64".into(), None)].into(),
        })
    }
}

impl Subkeys {
    fn of(json: &RawValue, depth: usize) -> Self {
        let object: BTreeMap<String, &RawValue> = serde_json::from_str(json.get()).unwrap_or_default();
        let below = |json: &RawValue| {
            (depth > 1).then(|| Self::of(json, depth - 1)).filter(|keys| !keys.0.is_empty())
        };
        Self(object.into_iter().map(|(key, json)| (key, below(json))).collect())
    }
}

/// Clients cannot parse an empty creation time, so one that is not known is the year 1970.
fn time(at: Option<UnixMillis>) -> String {
    format_utc(at.unwrap_or_default())
}

/// As Go writes it.
pub(super) fn duration(millis: u64) -> String {
    match (millis / 3_600_000, millis / 60_000 % 60, millis / 1000 % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

type Custom = BTreeMap<String, String>;

#[derive(Serialize)]
struct Times {
    created_time: String,
    deletion_time: String,
    destroyed: bool,
}

impl From<VersionMetadata> for Times {
    fn from(VersionMetadata { created, deletion, state }: VersionMetadata) -> Self {
        let deletion_time = deletion.map(format_utc).unwrap_or_default();
        Self { created_time: time(created), deletion_time, destroyed: state == VersionState::Destroyed }
    }
}

/// What a read and a write say about their version.
#[derive(Serialize)]
pub(super) struct VersionFields<'a> {
    #[serde(flatten)]
    times: Times,
    custom_metadata: Option<&'a Custom>,
    version: u32,
}

impl<'a> VersionFields<'a> {
    pub fn new(version: u32, metadata: VersionMetadata, custom: &'a Custom) -> Self {
        Self { times: metadata.into(), custom_metadata: Some(custom).filter(|it| !it.is_empty()), version }
    }
}

#[derive(Serialize)]
pub(super) struct MetadataFields<'a> {
    cas_required: bool,
    created_time: String,
    current_version: u32,
    custom_metadata: Option<&'a Custom>,
    delete_version_after: String,
    max_versions: u32,
    metadata_cas_required: bool,
    oldest_version: u32,
    updated_time: String,
    versions: BTreeMap<u32, Times>,
}

impl<'a> MetadataFields<'a> {
    /// None if there is no such value.
    pub fn of(history: &'a ValueHistory) -> Option<Self> {
        let metadata = history.metadata.as_ref()?;
        Some(Self {
            cas_required: metadata.cas_required,
            created_time: time(metadata.created),
            current_version: history.present,
            custom_metadata: Some(&metadata.custom).filter(|it| !it.is_empty()),
            delete_version_after: duration(metadata.delete_after_ms),
            max_versions: metadata.max_versions,
            metadata_cas_required: false,
            oldest_version: history.oldest,
            updated_time: time(metadata.updated),
            versions: history.versions.iter().map(|row| (row.details.version, row.metadata.into())).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: &impl Serialize) -> String {
        serde_json::to_string(value).unwrap()
    }

    #[test]
    fn any_content_is_an_object_that_has_all_its_bytes() {
        for (bytes, json) in [
            (&b"{\"n\": 1.50e400}\n"[..], r#"{"n": 1.50e400}"#),
            (b"\xEF\xBB\xBF{\"a\": 1}\r\n", r#"{"a": 1}"#),
            (b"[1]\n", r#"{"value":"[1]\n"}"#),
            (b"{} {}", r#"{"value":"{} {}"}"#),
            (b"", r#"{"value":""}"#),
            (b"\xff", r#"{"value_base64":"/w=="}"#),
        ] {
            assert_eq!(text(&Content::of(bytes)), json);
        }
    }

    #[test]
    fn subkeys_end_at_the_depth() {
        let content = Content::of(br#"{"a": {"b": 1, "c": {}, "d": [{"e": 1}]}}"#);
        assert_eq!(text(&content.subkeys(0)), r#"{"a":{"b":null,"c":null,"d":null}}"#);
        assert_eq!(text(&content.subkeys(1)), r#"{"a":null}"#);
    }

    #[test]
    fn durations_are_those_of_go() {
        assert_eq!(
            [0, 5, 1800, 90_000].map(|seconds| duration(seconds * 1000)),
            ["0s", "5s", "30m0s", "25h0m0s"]
        );
    }
}
