//! The file of `value txn`. That of `value export` and `value import` is the same with only `put`.
//!
//! It is one object of JSON and not a line for each step, so that the output of a program that has failed halfway is no
//! valid transaction. No error quotes a content.

use std::io::IsTerminal;

use data_encoding::BASE64;
use keyraft_core::domain::{Expiry, Revision};
use keyraft_core::{duration, text};
use keyraft_protocol::{SecretBytes, Transaction, ValueCondition, ValuePut, check_value, check_value_name};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{lifetime, plain_text};
use crate::command::prelude::*;
use crate::command::streams;

/// It has room for the largest transaction, even if JSON escapes every byte.
const TRANSACTION_FILE_MAX_BYTES: usize = 4 * 1024 * 1024;
pub(super) const EXPORT_MAX_BYTES: usize = 256 * 1024 * 1024;

pub(super) const HELP: &str = r#"The file has up to 128 conditions and 128 writes. Each of its lists is optional:
  {
    "if": [
      {"name": "tls/leaf", "revision": 42},
      {"name": "tls/key", "version": 3},
      {"name": "tls/frozen", "exists": false}
    ],
    "put": [
      {"name": "tls/leaf", "text": "a content"},
      {"name": "tls/ticket", "base64": "AAEC", "expires": "1h"}
    ],
    "delete": ["tls/old"]
  }"#;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "an object with \"if\", \"put\" or \"delete\"")]
struct TransactionFile {
    r#if: Vec<ConditionEntry>,
    put: Vec<PutEntry>,
    delete: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with \"put\"")]
struct ExportFile {
    put: Vec<PutEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a name and a condition")]
struct ConditionEntry {
    name: String,
    revision: Option<u64>,
    version: Option<u32>,
    exists: Option<bool>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a name and a content")]
struct PutEntry {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
}

impl ConditionEntry {
    fn into_condition(self) -> Result<(String, ValueCondition), String> {
        check_value_name(&self.name).map_err(|why| why.to_string())?;
        let condition = match (self.revision, self.version, self.exists) {
            (Some(revision), None, None) => ValueCondition::IfRevision(Revision(revision)),
            (None, Some(version), None) => ValueCondition::IfVersion(version),
            (None, None, Some(true)) => ValueCondition::IfPresent,
            (None, None, Some(false)) => ValueCondition::IfAbsent,
            _ => return Err(r#"it needs exactly one of "revision", "version" and "exists""#.into()),
        };
        Ok((self.name, condition))
    }
}

impl PutEntry {
    fn into_put(self) -> Result<(String, ValuePut), String> {
        let data = SecretBytes(match (self.text, self.base64.map(Zeroizing::new)) {
            (Some(content), None) => content.into_bytes().into(),
            (None, Some(encoded)) => text::base64(&encoded).ok_or("its content is not valid base64")?,
            _ => return Err(r#"it needs exactly one of "text" and "base64""#.into()),
        });
        check_value(&self.name, Some(&data)).map_err(|why| why.to_string())?;
        let seconds = self.expires.as_deref().map(lifetime).transpose();
        let seconds = seconds.map_err(|why| format!("\"expires\" is invalid: {why}"))?;
        let expiry = seconds.map_or(Expiry::Never, |seconds| Expiry::After(seconds * 1000));
        Ok((self.name, ValuePut { data, expiry }))
    }
}

/// Converts the entries of a list. An error names the position, because a content may stand in the place of a name.
fn convert<T, U>(list: &str, entries: Vec<T>, each: fn(T) -> Result<U, String>) -> Result<Vec<U>, String> {
    let located =
        |(at, entry): (usize, T)| each(entry).map_err(|why| format!("entry {} of \"{list}\": {why}", at + 1));
    entries.into_iter().enumerate().map(located).collect()
}

fn parse<T: DeserializeOwned>(file: &[u8]) -> Result<T, String> {
    let json = text::decode_exactly(file).map_err(|error| error.to_string())?;
    if json.contains('\0') {
        return Err("it has zero bytes, as UTF-16 without a byte order mark has: save it as UTF-8".into());
    }
    if json.trim().is_empty() {
        return Err("it is empty".into());
    }
    // serde would also take a list, and assign its elements to the fields in their order.
    if !json.trim_start().starts_with('{') {
        return Err("it is no object of JSON, which begins with {".into());
    }
    serde_json::from_str(&json).map_err(|error| {
        let why = text::without_value(&error.to_string());
        let line = json.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
        let found = line.get(error.column().saturating_sub(1)..).and_then(|rest| rest.chars().next());
        match found.filter(|_| error.is_syntax()) {
            _ if error.is_eof() => format!("it ends too early: {why}"),
            Some('\'' | '“' | '”' | '„' | '‘' | '’' | '\u{a0}') => {
                format!("{why}: use plain double quotes and spaces")
            }
            Some('#' | '/') => format!("{why}: JSON has no comments"),
            _ => why,
        }
    })
}

fn parse_transaction(file: &[u8]) -> Result<Transaction, String> {
    let TransactionFile { r#if: conditions, put, delete } = parse(file)?;
    let conditions = convert("if", conditions, ConditionEntry::into_condition)?;
    let puts = convert("put", put, PutEntry::into_put)?.into_iter().map(|(name, put)| (name, Some(put)));
    let writes = Vec::from_iter(puts.chain(delete.into_iter().map(|name| (name, None))));
    if conditions.is_empty() && writes.is_empty() {
        return Err("it has no condition and no write".into());
    }
    let transaction = Transaction { conditions, writes };
    transaction.check().map_err(|why| why.to_string())?;
    Ok(transaction)
}

fn parse_export(file: &[u8]) -> Result<BTreeMap<String, ValuePut>, String> {
    let mut values = BTreeMap::new();
    for (name, put) in convert("put", parse::<ExportFile>(file)?.put, PutEntry::into_put)? {
        if values.contains_key(&name) {
            return Err(format!("it has the value '{name}' twice"));
        }
        values.insert(name, put);
    }
    Ok(values)
}

fn read<T>(
    path: Option<&Path>,
    max_bytes: usize,
    help: &str,
    parser: fn(&[u8]) -> Result<T, String>,
) -> Result<T> {
    if path.is_none() && std::io::stdin().is_terminal() {
        let what = "the file is missing, and the terminal would show its contents if you typed them";
        return Err(CommandError::usage(what, "name a file, or use a pipe"));
    }
    let (from, name) = streams::open(path)?;
    let bytes = streams::read_opened(&from, &name, max_bytes, "divide it into several files")?;
    parser(&bytes).map_err(|why| CommandError::usage(printable(&format!("{name}: {why}")), help))
}

pub(super) fn read_transaction(path: Option<&Path>) -> Result<Transaction> {
    let help = "nothing was changed. 'keyraft value txn --help' shows a valid file";
    read(path, TRANSACTION_FILE_MAX_BYTES, help, parse_transaction)
}

pub(super) fn read_export(path: Option<&Path>) -> Result<BTreeMap<String, ValuePut>> {
    let help = "nothing was imported. The file is that of 'keyraft value txn --help', with only \"put\"";
    read(path, EXPORT_MAX_BYTES, help, parse_export)
}

/// An export that is being written, with a line for each value.
#[derive(Default)]
pub(super) struct Export {
    lines: Vec<Zeroizing<String>>,
    bytes: usize,
}

impl Export {
    const BEGIN: &str = "{\"put\": [";
    const END: &str = "\n]}\n";

    pub fn add(&mut self, name: String, content: &[u8], left_ms: Option<u64>) {
        let text = plain_text(content).map(String::from);
        let base64 = text.is_none().then(|| BASE64.encode(content));
        let expires = left_ms.map(|left| duration::format_seconds(left.div_ceil(1000).max(1)));
        let entry = serde_json::to_string(&PutEntry { name, text, base64, expires });
        let entry = Zeroizing::new(entry.expect("it has only texts"));
        let line = format!("{}\n  {}", if self.lines.is_empty() { "" } else { "," }, printable(&entry));
        self.bytes += line.len();
        self.lines.push(line.into());
    }

    pub fn count(&self) -> usize {
        self.lines.len()
    }

    /// True if an import would refuse it.
    pub fn is_too_long(&self) -> bool {
        Self::BEGIN.len() + self.bytes + Self::END.len() > EXPORT_MAX_BYTES
    }

    pub fn into_bytes(self) -> Zeroizing<Vec<u8>> {
        let lines = self.lines.iter().map(|line| line.as_bytes());
        let parts = [Self::BEGIN.as_bytes()].into_iter().chain(lines).chain([Self::END.as_bytes()]);
        Vec::from_iter(parts).concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, proptest};

    fn example() -> &'static str {
        HELP.split_once('\n').expect("has a heading").1
    }

    fn put(content: &[u8], expiry: Expiry) -> ValuePut {
        ValuePut { data: SecretBytes(content.to_vec().into()), expiry }
    }

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn example_is_read_however_it_was_saved() {
        let expected = Transaction {
            conditions: vec![
                ("tls/leaf".into(), ValueCondition::IfRevision(Revision(42))),
                ("tls/key".into(), ValueCondition::IfVersion(3)),
                ("tls/frozen".into(), ValueCondition::IfAbsent),
            ],
            writes: vec![
                ("tls/leaf".into(), Some(put(b"a content", Expiry::Never))),
                ("tls/ticket".into(), Some(put(&[0, 1, 2], Expiry::After(3_600_000)))),
                ("tls/old".into(), None),
            ],
        };
        let windows = format!("\u{FEFF}{}\r\n", example().replace('\n', "\r\n"));
        for file in [example().as_bytes(), windows.as_bytes(), &utf16(&windows)] {
            assert_eq!(parse_transaction(file), Ok(expected.clone()));
        }
    }

    #[test]
    fn no_part_of_a_file_is_a_transaction() {
        assert!((0..example().len()).all(|end| parse_transaction(&example().as_bytes()[..end]).is_err()));
    }

    #[test]
    fn errors_name_the_cause_and_no_content() {
        let with_put = |fields: &str| format!(r#"{{"put": [{{"name": "a", {fields}}}]}}"#).into_bytes();
        let many = format!(r#"{{"delete": {:?}}}"#, Vec::from_iter((0..129).map(|at| at.to_string())));
        let cases: Vec<(Vec<u8>, &str)> = vec![
            (b" \n".into(), "it is empty"),
            (b"{}".into(), "no condition and no write"),
            (b"[[], [], [\"s3cret\"]]".into(), "no object"),
            (br#"{"iff": []}"#.into(), "unknown field `iff`"),
            (br#"{"if": [], "if": []}"#.into(), "duplicate field"),
            (
                br#"{"if": [{"name": "a", "revision": null}]}"#.into(),
                "entry 1 of \"if\": it needs exactly one",
            ),
            (br#"{"put": "s3cret, expected s3cret"}"#.into(), "expected a sequence at line 1"),
            (br#"{"delete": ["a"]} {"delete": ["s3cret"]}"#.into(), "trailing characters"),
            (br#"{"delete": ["a", "a"]}"#.into(), "twice"),
            (br#"{"put": [{"name": "a", "text": "s3cret"#.into(), "ends too early"),
            (b"{\n# s3cret\n}".into(), "line 2 column 1: JSON has no comments"),
            (b"{\"put\": [\n\"s3cret\xE4\"]}".into(), "line 2 is not valid UTF-8"),
            (utf16(example()), "UTF-16"),
            (many.into(), "129 writes"),
            (with_put(r#""text": “s3cret”"#), "plain double quotes"),
            (with_put(r#""text": 53535353"#), "expected a string"),
            (with_put(r#""text": "s3cret", "base64": "AA""#), "exactly one"),
            (with_put(r#""text": "s3cret", "expire": "1h""#), "unknown field `expire`"),
            (with_put(r#""text": "x", "expires": "s3cret""#), "from 1s to 3650d"),
            (with_put(r#""base64": "s3cret!""#), "not valid base64"),
            (with_put(&format!(r#""text": "{}""#, "s3cret".repeat(11_000))), "66000 bytes"),
        ];
        for (file, cause) in cases {
            let why = parse_transaction(&file).expect_err(cause);
            assert!(
                why.contains(cause) && !why.contains("s3cret") && !why.contains("5353"),
                "{cause}: {why}"
            );
        }
    }

    #[test]
    fn import_takes_only_puts_and_each_name_once() {
        let twice = br#"{"put": [{"name": "a", "text": "1"}, {"name": "a", "text": "2"}]}"#;
        assert!(parse_export(twice).expect_err("is refused").contains("twice"));
        assert!(parse_export(example().as_bytes()).expect_err("is refused").contains("unknown field `if`"));
    }

    proptest! {
        #[test]
        fn export_keeps_every_name_and_byte(name in "(?s).{1,40}", text in "(?s).*", bytes in any::<Vec<u8>>()) {
            let (mut export, other) = (Export::default(), format!("{name}/"));
            export.add(name.clone(), text.as_bytes(), None);
            export.add(other.clone(), &bytes, Some(1001));
            let expected = [(name, put(text.as_bytes(), Expiry::Never)), (other, put(&bytes, Expiry::After(2000)))];
            assert_eq!(parse_export(&export.into_bytes()), Ok(BTreeMap::from(expected)));
        }

        #[test]
        fn damaged_file_is_refused_or_within_the_limits(at in 0..example().len(), byte in any::<u8>()) {
            let mut file = example().as_bytes().to_vec();
            file[at] = byte;
            assert!(parse_transaction(&file).ok().is_none_or(|transaction| transaction.check().is_ok()));
        }
    }
}
