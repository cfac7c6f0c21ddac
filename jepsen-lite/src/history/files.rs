//! Reads history files. The format is detected by the content.

use super::{History, HistoryError, edn_maps, etcd, json};
use crate::limits;
use std::io::Read;
use std::path::Path;

/// Reads a history file in any supported format.
///
/// # Errors
/// It cannot be read, is too long, or contains an invalid line.
pub fn read(path: &Path) -> Result<History, HistoryError> {
    let file_error = |what: &dyn std::fmt::Display| HistoryError::File(format!("{}: {what}", path.display()));
    let file = std::fs::File::open(path).map_err(|e| file_error(&e))?;
    let mut bytes = Vec::new();
    file.take(limits::FILE_MAX_BYTES + 1).read_to_end(&mut bytes).map_err(|e| file_error(&e))?;
    if bytes.len() as u64 > limits::FILE_MAX_BYTES {
        return Err(file_error(&format!("more than {} bytes", limits::FILE_MAX_BYTES)));
    }
    let text = String::from_utf8(bytes).map_err(|e| file_error(&e))?;
    parse(&text).map_err(|error| file_error(&error))
}

/// Parses a history in any supported format: events as JSON objects or EDN maps, or a log of jepsen.util.
///
/// # Errors
/// It contains an invalid line, or no event.
pub fn parse(text: &str) -> Result<History, HistoryError> {
    let start = text.trim_start();
    let history = match start.as_bytes() {
        [b'{', rest @ ..] if rest.trim_ascii_start().first() == Some(&b'"') => json::parse(text)?,
        [b'{' | b'[' | b'(' | b'#' | b';', ..] => edn_maps::parse(text)?,
        _ => etcd::parse(text)?,
    };
    if history.events.is_empty() {
        let why =
            "there is no event: a history is a log of jepsen.util, or one EDN map or JSON object per event";
        return Err(HistoryError::File(why.into()));
    }
    Ok(history)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edn::Value;
    use crate::history::{Event, EventKind, Function, Process, write_edn, write_jsonl};

    fn sample() -> History {
        let client = |kind, value, error: Option<&str>| Event {
            process: Process::Client(3),
            kind,
            function: Function::ReadAttribute,
            key: Some("label \"a\"".into()),
            value,
            error: error.map(str::to_string),
            member: Some(1),
            time: Some(1_234_567_890_123),
        };
        let result = Value::List(vec![Value::Int(7), Value::Text("3.1".into()), Value::keyword("x")]);
        let fault = Value::map([("fault", Value::keyword("kill")), ("members", Value::numbers([0, 2]))]);
        History::new(vec![
            Event::nemesis(Function::FaultBegin, fault),
            client(EventKind::Invoke, Value::Int(7), None),
            client(EventKind::Ok, result, None),
            client(EventKind::Invoke, Value::Int(7), None),
            client(EventKind::Fail, Value::Int(7), Some("absent")),
        ])
    }

    #[test]
    fn histories_round_trip() {
        let history = sample();
        let mut edn = Vec::new();
        write_edn(&history, &mut edn).expect("is written");
        let edn = String::from_utf8(edn).expect("is text");
        assert_eq!(parse(&edn).expect("is read").events, history.events, "{edn}");
        let mut jsonl = Vec::new();
        write_jsonl(&history, &mut jsonl).expect("is written");
        let jsonl = String::from_utf8(jsonl).expect("is text");
        assert_eq!(parse(&jsonl).expect("is read").events, history.events, "{jsonl}");
    }

    #[test]
    fn invalid_histories_are_refused() {
        assert!(parse("").expect_err("is empty").to_string().contains("no event"));
        assert!(parse("hello\n").expect_err("is none").to_string().contains("no event"));
        let error = parse("{\"process\": 1}\n").expect_err("is broken").to_string();
        assert!(error.starts_with("line 1: "), "{error}");
        let error = parse("\n{\"process\": 1\n").expect_err("is broken").to_string();
        assert!(error.starts_with("line 2: "), "{error}");
        let dir = tempfile::tempdir().expect("creates a directory");
        let missing = dir.path().join("history");
        let error = read(&missing).expect_err("is missing").to_string();
        assert!(error.contains(&missing.display().to_string()), "{error}");
    }
}
