//! Applies a JSON merge patch (RFC 7396). What it does not name keeps its bytes, so no number is rounded. Pure.

use std::collections::BTreeMap;

use keyraft_core::limits::PATCH_NESTING_MAX;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, SecretBytes, check_value};
use serde_json::value::RawValue;

type Object<'a> = BTreeMap<String, &'a RawValue>;

/// The parser's messages are dropped, because they can quote the content.
fn object_of(json: &[u8]) -> Option<Object<'_>> {
    serde_json::from_slice(json).ok()
}

/// The content of a value after a patch.
pub(super) fn patched(name: &str, content: &[u8], patch: &[u8]) -> ApiResult<SecretBytes> {
    let old = object_of(keyraft_core::text::without_mark(content)).ok_or_else(|| {
        ApiError::new(
            FailureKind::Refused,
            "the value is no JSON object, so it cannot be patched: replace it",
        )
    })?;
    // It never grows beyond this, and so leaves no copy behind.
    let mut merged = SecretBytes(Vec::with_capacity(content.len() + patch.len()).into());
    merge(old, patch, PATCH_NESTING_MAX, &mut merged.0).ok_or_else(|| {
        let text = format!("a patch is a JSON object with at most {PATCH_NESTING_MAX} levels");
        ApiError::new(FailureKind::BadRequest, text)
    })?;
    check_value(name, Some(&merged)).map_err(|why| ApiError::new(FailureKind::BadRequest, why))?;
    Ok(merged)
}

fn merge(old: Object<'_>, patch: &[u8], levels: usize, merged: &mut Vec<u8>) -> Option<()> {
    let mut fields = BTreeMap::from_iter(old.into_iter().map(|(key, old)| (key, (Some(old), None))));
    for (key, new) in object_of(patch)? {
        fields.entry(key).or_default().1 = Some(new);
    }
    fields.retain(|_, (_, new)| new.is_none_or(|new| new.get() != "null"));
    merged.push(b'{');
    for (at, (key, (old, new))) in fields.into_iter().enumerate() {
        merged.extend((at > 0).then_some(b','));
        serde_json::to_writer(&mut *merged, &key).ok()?;
        merged.push(b':');
        match new.filter(|new| new.get().starts_with('{')) {
            Some(new) => {
                let old = old.and_then(|old| object_of(old.get().as_bytes())).unwrap_or_default();
                merge(old, new.get().as_bytes(), levels.checked_sub(1).filter(|left| *left > 0)?, merged)?;
            }
            None => merged.extend_from_slice(new.or(old)?.get().as_bytes()),
        }
    }
    merged.push(b'}');
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(content: &str, patch: &str) -> Option<String> {
        let merged = patched("a", content.as_bytes(), patch.as_bytes()).ok()?;
        String::from_utf8(merged.0.to_vec()).ok()
    }

    #[test]
    fn patch_merges_objects_and_keeps_the_bytes_of_the_rest() {
        for (content, patch, merged) in [
            (r#"{"n": 1.50e400, "a": "b"}"#, r#"{"a": null}"#, r#"{"n":1.50e400}"#),
            (
                r#"{"a": {"b": "c", "d": 1}}"#,
                r#"{"a": {"b": [null], "c": null}}"#,
                r#"{"a":{"b":[null],"d":1}}"#,
            ),
            ("\u{FEFF}{\"a\": 1}\r\n", r#"{"b": 2}"#, r#"{"a":1,"b":2}"#),
            (r#"{"e": null, "a": [1]}"#, r#"{"\u0061": {"b": {"c": null}}}"#, r#"{"a":{"b":{}},"e":null}"#),
        ] {
            assert_eq!(text(content, patch).as_deref(), Some(merged));
        }
        assert_eq!([text("[1]", "{}"), text("a password", "{}"), text("{}", "1")], [None, None, None]);
    }

    #[test]
    fn nesting_and_size_are_limited() {
        let nested = |levels| format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
        assert_eq!(text("{}", &nested(PATCH_NESTING_MAX)), Some(nested(PATCH_NESTING_MAX)));
        assert_eq!(text("{}", &nested(PATCH_NESTING_MAX + 1)), None);
        let half =
            |key| format!(r#"{{"{key}":"{}"}}"#, "x".repeat(keyraft_core::limits::VALUE_MAX_BYTES / 2));
        assert_eq!(text(&half("a"), &half("b")), None);
    }
}
