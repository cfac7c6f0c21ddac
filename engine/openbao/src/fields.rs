//! The fields of a request, with the conversions of OpenBao: `bao` sends every value as a text.
//!
//! The fields point into the body, which is wiped, and a value is decoded only when a handler takes it. So a request
//! needs little more memory than its body. Errors name fields, and never show their values.

use crate::failure::{Failure, Result};
use data_encoding::BASE64_MIME_PERMISSIVE;
use keyraft_core::escape;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::time::Duration;
use zeroize::Zeroizing;

/// Objects and arrays within each other, with the body itself.
const NESTING_MAX: usize = 64;
/// The fields of a request or of a batch's item.
const FIELDS_MAX: usize = 64;
/// The items of a batch, or of another list.
const ITEMS_MAX: usize = 1000;
/// How much of an unknown field's name a warning shows.
const SHOWN_NAME_MAX_BYTES: usize = 64;

/// The fields that no handler has taken yet. A field that is null counts as absent.
#[derive(Default)]
pub(crate) struct Fields<'a>(Vec<(Cow<'a, str>, Value<'a>)>);

enum Value<'a> {
    Json(&'a RawValue),
    Query(Cow<'a, str>),
}

impl<'a> Value<'a> {
    /// A string, or a number or a boolean as it is written.
    fn into_text(self) -> Option<Cow<'a, str>> {
        match self {
            Self::Query(text) => Some(text),
            Self::Json(json) => match json.get().as_bytes().first()? {
                b'"' => serde_json::from_str::<Text<'a>>(json.get()).ok().map(|text| text.0),
                b'{' | b'[' => None,
                _ => Some(json.get().into()),
            },
        }
    }
}

impl<'a> Fields<'a> {
    pub fn of_query(query: &'a str) -> Self {
        Self(
            form_urlencoded::parse(query.as_bytes()).map(|(name, text)| (name, Value::Query(text))).collect(),
        )
    }

    /// A JSON object, `null` or nothing.
    pub fn of_body(body: &'a [u8]) -> Result<Self> {
        let body = keyraft_core::text::without_mark(body);
        if matches!(body.trim_ascii(), b"" | b"null") {
            return Ok(Self::default());
        }
        check_nesting(body)?;
        Self::of_object("the body", body)
    }

    fn of_object(what: &str, json: &'a [u8]) -> Result<Self> {
        // The parser's message for another type would quote the value.
        if !json.trim_ascii_start().starts_with(b"{") {
            return Err(Failure::bad_request(format_args!("{what} must be a JSON object in UTF-8")));
        }
        serde_json::from_slice(json)
            .map_err(|error| Failure::bad_request(format_args!("failed to parse JSON input: {error}")))
    }

    /// The last field with this name.
    fn take(&mut self, name: &str) -> Option<Value<'a>> {
        let (_, value) = self.0.extract_if(.., |(other, _)| *other == name).last()?;
        Some(value).filter(|value| !matches!(value, Value::Json(json) if json.get() == "null"))
    }

    /// Takes a field if it is null, for a handler to which that differs from an absent one.
    pub fn take_null(&mut self, name: &str) -> bool {
        let last = self.0.iter().rfind(|(other, _)| *other == name);
        matches!(last, Some((_, Value::Json(json))) if json.get() == "null") && self.take(name).is_none()
    }

    /// Takes a field that is no object or array. `kind` completes "must be".
    pub fn parsed<T>(
        &mut self,
        name: &str,
        kind: &str,
        parse: impl FnOnce(Cow<'a, str>) -> Option<T>,
    ) -> Result<Option<T>> {
        let parse = |value: Value<'a>| value.into_text().and_then(parse).ok_or_else(|| invalid(name, kind));
        self.take(name).map(parse).transpose()
    }

    pub fn text(&mut self, name: &str) -> Result<Option<Cow<'a, str>>> {
        self.parsed(name, "a string", Some)
    }

    pub fn flag(&mut self, name: &str) -> Result<Option<bool>> {
        self.parsed(name, "true or false", |text| match &*text {
            "true" | "True" | "TRUE" | "t" | "T" | "1" => Some(true),
            "false" | "False" | "FALSE" | "f" | "F" | "0" | "" => Some(false),
            _ => None,
        })
    }

    /// A whole number that `T` can hold.
    pub fn number<T: TryFrom<i64>>(&mut self, name: &str) -> Result<Option<T>> {
        self.parsed(name, WHOLE_NUMBER, |text| parse_number(&text))
    }

    /// Seconds, or a text such as `1h30m` or `30d`. Fractions of a second are dropped.
    pub fn duration(&mut self, name: &str) -> Result<Option<Duration>> {
        self.parsed(name, "a number of seconds, or a duration such as \"24h\"", |text| {
            let duration = match text.parse::<f64>() {
                Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
                Err(_) if text.is_empty() => Duration::ZERO,
                Err(_) => humantime::parse_duration(&text).ok()?,
            };
            // OpenBao counts nanoseconds in 63 bits, and so sums of times never overflow here.
            i64::try_from(duration.as_nanos()).is_ok().then(|| Duration::from_secs(duration.as_secs()))
        })
    }

    /// Padded base64. Line breaks are skipped, because the program `base64` writes them.
    pub fn bytes(&mut self, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>> {
        self.parsed(name, "padded base64", |text| {
            let bytes = BASE64_MIME_PERMISSIVE.decode(text.as_bytes()).ok().map(Zeroizing::new);
            if let Cow::Owned(copy) = text {
                drop(Zeroizing::new(copy));
            }
            bytes
        })
    }

    /// A field as the client has written it. None in a query.
    pub fn json(&mut self, name: &str) -> Option<&'a RawValue> {
        if let Value::Json(json) = self.take(name)? { Some(json) } else { None }
    }

    /// The fields of an object. There are none if it is absent.
    pub fn object(&mut self, name: &str) -> Result<Self> {
        self.json(name)
            .map_or_else(|| Ok(Self::default()), |json| Self::of_object(name, json.get().as_bytes()))
    }

    /// The fields of each object in an array. OpenBao ignores the case of their names.
    pub fn items(&mut self, name: &str) -> Result<Option<Vec<Self>>> {
        let Some(json) = self.json(name) else { return Ok(None) };
        let item = |json: &'a RawValue| {
            let mut item = Self::of_object("each item of a batch", json.get().as_bytes())?;
            for (name, _) in item.0.iter_mut().filter(|(name, _)| name.contains(char::is_uppercase)) {
                *name = name.to_lowercase().into();
            }
            Ok(item)
        };
        elements(name, json)?.into_iter().map(item).collect::<Result<_>>().map(Some)
    }

    /// An array of numbers, a number, or a text with commas between them. Empty if it is absent.
    pub fn numbers<T: TryFrom<i64>>(&mut self, name: &str) -> Result<Vec<T>> {
        let numbers: Option<Vec<T>> = match self.take(name) {
            None => Some(Vec::new()),
            Some(Value::Json(json)) if json.get().starts_with('[') => {
                let number = |json| parse_number(&Value::Json(json).into_text()?);
                elements(name, json)?.into_iter().map(number).collect()
            }
            Some(value) => value.into_text().and_then(|text| {
                text.split_terminator(',').take(ITEMS_MAX + 1).map(|part| parse_number(part.trim())).collect()
            }),
        };
        let kind = || invalid(name, &format!("a list of at most {ITEMS_MAX} whole numbers"));
        numbers.filter(|numbers| numbers.len() <= ITEMS_MAX).ok_or_else(kind)
    }

    /// Refuses an option that keyraft lacks, unless it is switched off or empty: many clients always send it.
    pub fn refuse(&mut self, name: &str, why: &str) -> Result<()> {
        let is_off =
            |text: Cow<'_, str>| matches!(&*text, "" | "0" | "f" | "F" | "false" | "False" | "FALSE");
        match self.take(name).is_none_or(|value| value.into_text().is_some_and(is_off)) {
            true => Ok(()),
            false => Err(Failure::unsupported(format_args!("'{name}'"), why)),
        }
    }

    /// True if it has this field, even as null.
    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(other, _)| *other == name)
    }

    /// True if it has this field, and that is neither null nor empty.
    pub fn is_set(&self, name: &str) -> bool {
        self.0.iter().rfind(|(other, _)| *other == name).is_some_and(|(_, value)| match value {
            Value::Json(json) => !matches!(json.get(), "null" | r#""""#),
            Value::Query(text) => !text.is_empty(),
        })
    }

    pub fn default_to_empty(&mut self, name: &'static str) {
        if !self.has(name) {
            self.0.push((name.into(), Value::Query("".into())));
        }
    }

    /// Takes fields that have no effect in OpenBao either, so that they cause no warning.
    pub fn skip(&mut self, names: &[&str]) {
        self.0.retain(|(name, _)| !names.contains(&&**name));
    }

    /// The warning about what is left here and in `other`.
    pub fn warning(&self, other: &Self) -> Option<String> {
        let names =
            self.0.iter().chain(&other.0).map(|(name, _)| escape::shortened(name, SHOWN_NAME_MAX_BYTES));
        let mut names = Vec::from_iter(names);
        names.sort();
        names.dedup();
        (!names.is_empty())
            .then(|| format!("Endpoint ignored these unrecognized parameters: [{}]", names.join(" ")))
    }
}

const WHOLE_NUMBER: &str = "a whole number, neither negative nor too large";

fn invalid(name: &str, kind: &str) -> Failure {
    Failure::bad_request(format_args!("'{name}' must be {kind}"))
}

fn parse_number<T: TryFrom<i64>>(text: &str) -> Option<T> {
    T::try_from(if text.is_empty() { 0 } else { text.parse().ok()? }).ok()
}

/// serde_json has no such limit for the values that it skips.
fn check_nesting(json: &[u8]) -> Result<()> {
    let (mut depth, mut is_in_string, mut at) = (0usize, false, 0);
    while let Some(rest @ [byte, ..]) = json.get(at..) {
        at += 1;
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'\\', true) => at += 1,
            // Most of a large body is one string.
            (_, true) => at += memchr::memchr2(b'"', b'\\', &rest[1..]).unwrap_or(rest.len()),
            (b'{' | b'[', false) if depth == NESTING_MAX => {
                let text = format!("the JSON of the body is nested more than {NESTING_MAX} levels deep");
                return Err(Failure::bad_request(text));
            }
            (b'{' | b'[', false) => depth += 1,
            (b'}' | b']', false) => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Ok(())
}

fn elements<'a>(name: &str, json: &'a RawValue) -> Result<Vec<&'a RawValue>> {
    serde_json::Deserializer::from_str(json.get())
        .deserialize_seq(Elements)
        .map_err(|_| invalid(name, &format!("an array of at most {ITEMS_MAX} items")))
}

/// A string that is copied only if it contains an escape.
#[derive(serde::Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

// These visitors stop at their limits, before the parser has allocated an entry for every few bytes of a body.

struct Elements;

impl<'a> Visitor<'a> for Elements {
    type Value = Vec<&'a RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut array: A) -> std::result::Result<Self::Value, A::Error> {
        // The parser reports an error if elements are left.
        std::iter::from_fn(|| array.next_element().transpose()).take(ITEMS_MAX).collect()
    }
}

impl<'a> Visitor<'a> for Fields<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut object: A) -> std::result::Result<Self, A::Error> {
        while let Some((Text(name), json)) = object.next_entry()? {
            if self.0.len() == FIELDS_MAX {
                return Err(A::Error::custom(format_args!("a request has at most {FIELDS_MAX} fields")));
            }
            self.0.push((name, Value::Json(json)));
        }
        Ok(self)
    }
}

impl<'a> Deserialize<'a> for Fields<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the field `x` with this JSON as its value.
    fn read<T>(json: &str, take: impl Fn(&mut Fields<'_>) -> Result<T>) -> Option<T> {
        take(&mut Fields::of_body(format!(r#"{{"x": 9, "x": {json}}}"#).as_bytes()).unwrap()).ok()
    }

    #[test]
    fn types_are_loose() {
        for (json, number) in [("2", 2u32), (r#""2""#, 2), (r#""""#, 0)] {
            assert_eq!(read(json, |it| it.number("x")), Some(Some(number)));
        }
        for wrong in ["-1", "1.5", "4294967296", "[1]", r#""x""#] {
            assert_eq!(read(wrong, |it| it.number::<u32>("x")), None, "{wrong}");
        }
        for (json, flag) in [("true", true), (r#""true""#, true), ("1", true), (r#""False""#, false)] {
            assert_eq!(read(json, |it| it.flag("x")), Some(Some(flag)));
        }
        for (json, seconds) in [("90", 90), (r#""90""#, 90), (r#""1h30m""#, 5400), (r#""1.5d""#, 129_600)] {
            assert_eq!(read(json, |it| it.duration("x")), Some(Some(Duration::from_secs(seconds))));
        }
        for wrong in ["-1", "1e30", r#""NaN""#, r#""-1h""#, r#""9999999d""#] {
            assert_eq!(read(wrong, |it| it.duration("x")), None, "{wrong}");
        }
        for json in ["[1, 2]", r#"["1", "2"]"#, r#""1, 2""#] {
            assert_eq!(read(json, |it| it.numbers::<u8>("x")), Some(vec![1, 2]));
        }
        assert_eq!(read("null", |it| it.flag("x")), Some(None));
        assert_eq!(read(r#""YW\nI=\n""#, |it| it.bytes("x")), Some(Some(b"ab".to_vec().into())));
        assert_eq!(read(r#""YWI""#, |it| it.bytes("x")), None);
        assert_eq!(Fields::of_query("version=%32").number("version"), Ok(Some(2u8)));
    }

    #[test]
    fn only_options_that_are_switched_on_are_refused() {
        for (json, passes) in
            [("false", true), (r#""""#, true), ("null", true), ("true", false), ("{}", false)]
        {
            assert_eq!(read(json, |it| it.refuse("x", "why")).is_some(), passes, "{json}");
        }
    }

    #[test]
    fn nesting_fields_and_items_are_limited() {
        let nested = |depth| format!(r#"{{"s": "\"[[", "x": {}{}}}"#, "[".repeat(depth), "]".repeat(depth));
        assert!(Fields::of_body(nested(NESTING_MAX - 1).as_bytes()).is_ok());
        assert!(Fields::of_body(nested(NESTING_MAX).as_bytes()).is_err());
        let object = |count| format!("{{{}}}", vec![r#""a":1"#; count].join(","));
        assert!(Fields::of_body(object(FIELDS_MAX).as_bytes()).is_ok());
        assert!(Fields::of_body(object(FIELDS_MAX + 1).as_bytes()).is_err());
        let batch = |count| format!("[{}]", vec!["{}"; count].join(","));
        let count = |it: &mut Fields<'_>| Ok(it.items("x")?.unwrap().len());
        assert_eq!(read(&batch(ITEMS_MAX), count), Some(ITEMS_MAX));
        assert_eq!(read(&batch(ITEMS_MAX + 1), count), None);
    }

    #[test]
    fn body_may_be_a_file_from_windows() {
        let mut fields = Fields::of_body("\u{FEFF}{\r\n\"a\": 1}\r\n".as_bytes()).unwrap();
        assert_eq!(fields.number::<u8>("a").unwrap(), Some(1));
    }

    #[test]
    fn errors_and_warnings_show_no_values() {
        for body in [r#""hunter2""#, r#"{"a": hunter2}"#, r#"["hunter2"]"#] {
            assert!(!Fields::of_body(body.as_bytes()).err().unwrap().message.contains("hunter2"));
        }
        let mut fields = Fields::of_body(br#"{"c": "hunter2", "b": 1, "a": "hunter2"}"#).unwrap();
        assert_eq!(fields.number::<u8>("c").unwrap_err().message, format!("'c' must be {WHOLE_NUMBER}"));
        assert!(fields.warning(&Fields::of_query("q=1")).unwrap().ends_with("parameters: [a b q]"));
    }
}
