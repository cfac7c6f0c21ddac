//! Selects what is recorded of a result, and replaces what differs between runs.

use serde_json::{Deserializer, Value};
use std::collections::BTreeMap;

/// Shorter words in hexadecimal are ids, sizes and the like. A shortened fingerprint has this length.
const RANDOM_DIGITS_MIN: usize = 8;
const TIME: &str = "0000-00-00T00:00:00";

/// The lines that the text behind a command's `|` selects. An error is a condition that does not hold.
pub fn select(selection: &str, text: &str, json: &Value) -> Result<Vec<String>, String> {
    match selection.split_once(' ').unwrap_or((selection, "")) {
        ("text", "") => return Ok(text.lines().map(String::from).collect()),
        ("has", words) if text.contains(words) => return Ok(Vec::new()),
        ("lacks", words) if !text.is_empty() && !text.contains(words) => return Ok(Vec::new()),
        (first, _) if first.is_empty() || first.starts_with('/') => {}
        _ => return Err(format!("'{selection}' does not hold")),
    }
    let mut lines = Vec::new();
    for item in format!(" {selection}").split(" /").skip(1) {
        let is_outside_brackets =
            |at: &usize| item[..*at].matches('[').count() == item[..*at].matches(']').count();
        let equals = item.match_indices('=').map(|(at, _)| at).find(is_outside_brackets);
        let (pointer, expected) = equals.map_or((item, None), |at| (&item[..at], Some(&item[at + 1..])));
        let found = part(json, pointer);
        match expected.map(serde_json::from_str::<Value>) {
            None => lines.push(format!("/{item} {found}")),
            Some(Ok(expected)) if expected == found => {}
            Some(_) => return Err(format!("/{item} does not hold: it is {found}")),
        }
    }
    Ok(lines)
}

/// The part of a value at a pointer without its first slash. Null if there is none.
pub fn part(value: &Value, pointer: &str) -> Value {
    let (step, rest) = pointer.split_once('/').unwrap_or((pointer, ""));
    let fields = step.trim_matches(['[', ']']).split(',').filter_map(|field| field.split_once('='));
    let is_selected = |row: &&Value| fields.clone().all(|(name, expected)| plain(&row[name]) == expected);
    match (value, step.parse::<usize>()) {
        _ if step.is_empty() => value.clone(),
        (Value::Array(rows), _) if step.starts_with(['*', '[']) => {
            rows.iter().filter(is_selected).map(|row| part(row, rest)).collect()
        }
        (Value::Array(rows), _) if step == "last" => part(rows.last().unwrap_or(&Value::Null), rest),
        (Value::Array(rows), _) if step == "count" => rows.len().into(),
        (Value::Array(_), Ok(index)) => part(&value[index], rest),
        _ => part(&value[step], rest),
    }
}

/// A text without its quotes, and any other value as JSON.
pub fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), String::from)
}

/// The JSON that a command has printed by itself. Null if it is something else.
pub fn parse_json(text: &str) -> Value {
    let values: Result<Vec<Value>, _> = Deserializer::from_str(text).into_iter().collect();
    match values.unwrap_or_default().as_slice() {
        [] => Value::Null,
        [one] => one.clone(),
        several => several.into(),
    }
}

/// Replaces times, and gives equal random numbers equal names.
#[derive(Default)]
pub struct Placeholders(Vec<String>);

impl Placeholders {
    pub fn replace(&mut self, line: &str, variables: &BTreeMap<String, String>) -> String {
        let (mut replaced, mut rest) = (String::new(), line);
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
            let time = time_length(rest);
            let (word, after) = rest.split_at(time.unwrap_or(word.max(first.len_utf8())));
            replaced += &match variables.iter().find(|(_, value)| *value == word) {
                _ if time.is_some() => "<time>".to_string(),
                _ if word.len() < RANDOM_DIGITS_MIN || !word.bytes().all(|c| c.is_ascii_hexdigit()) => {
                    word.into()
                }
                Some((name, _)) => format!("${name}"),
                None => self.name(word),
            };
            rest = after;
        }
        replaced
    }

    fn name(&mut self, number: &str) -> String {
        if !self.0.iter().any(|known| known == number) {
            self.0.push(number.into());
        }
        format!("<hex{}>", self.0.iter().take_while(|known| *known != number).count() + 1)
    }
}

/// The length of the time at the start of a text, if there is one.
fn time_length(text: &str) -> Option<usize> {
    let fits = |(c, form): (u8, u8)| if form == b'0' { c.is_ascii_digit() } else { c == form };
    let is_time = text.len() > TIME.len() && text.bytes().zip(TIME.bytes()).all(fits);
    text.find('Z').filter(|_| is_time).map(|end| end + 1)
}

#[test]
fn selections_record_parts_and_refuse_wrong_conditions() {
    let json = serde_json::json!({"rows": [{"who": "a b", "id": 1}, {"who": "c", "id": 2}]});
    let selected = select("/rows/[who=a b]/id=[1] /rows/*/id /rows/1/who /none", "", &json);
    assert_eq!(selected.expect("holds"), ["/rows/*/id [1,2]", "/rows/1/who \"c\"", "/none null"]);
    for wrong in
        ["/rows/[who=c]/id=[1]", "/rows/0/id=2", "/none=[]", "/none=no JSON", "has b", "lacks a", "txt"]
    {
        assert!(select(wrong, "a", &json).is_err(), "{wrong}");
    }
}

#[test]
fn equal_random_numbers_get_equal_names() {
    let variables = [("KEY".to_string(), "cccccccc".to_string())].into();
    let line = "ä aaaaaaaa, bbbbbbbb/aaaaaaaa cccccccc 1234 at 2026-01-01T00:00:07.5Z.";
    assert_eq!(
        Placeholders::default().replace(line, &variables),
        "ä <hex1>, <hex2>/<hex1> $KEY 1234 at <time>."
    );
}
