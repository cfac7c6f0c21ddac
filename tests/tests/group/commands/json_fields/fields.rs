//! The paths and types of the fields that commands print, and their comparison with a recording. Pure.
//!
//! A recording has a heading for each command, and below it a line for each path, with all types that the path has in
//! the command's outputs. `absent` means that some outputs lack the field. A `?`, which is added by hand, marks a type
//! that depends on timing: a run may print it, but does not have to.

use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The end of the heading for what a command prints to standard error.
pub const STANDARD_ERROR: &str = ", standard error";

/// The objects whose keys are data, by the beginning of the heading and the end of the path. Their keys become `*`.
const MAPS: [(&str, &str); 5] = [
    ("", ".grants"),
    ("client quota list", ".quotas"),
    ("demo", ".facts"),
    ("status", ".keys_by_partition"),
    ("status", ".sites"),
];

/// The types by heading and path.
type Types = BTreeMap<(String, String), BTreeSet<String>>;

/// What the commands of a script have printed, by heading.
#[derive(Default)]
pub struct Printed(BTreeMap<String, Vec<Value>>);

impl Printed {
    pub fn add(&mut self, heading: &str, values: &[Value]) {
        self.0.entry(heading.into()).or_default().extend_from_slice(values);
    }

    fn types(&self) -> Types {
        let mut types = Types::new();
        for (heading, values) in &self.0 {
            collect(heading, "$", &Vec::from_iter(values), &mut types);
        }
        types
    }
}

/// Adds the types of all values that have this path, and of everything below them.
fn collect(heading: &str, path: &str, values: &[&Value], types: &mut Types) {
    if values.is_empty() {
        return;
    }
    let names = values.iter().map(|value| type_name(value).to_string());
    types.entry((heading.into(), path.into())).or_default().extend(names);
    let elements = Vec::from_iter(values.iter().filter_map(|value| value.as_array()).flatten());
    collect(heading, &format!("{path}[]"), &elements, types);

    let objects = Vec::from_iter(values.iter().filter_map(|value| value.as_object()));
    let is_map = MAPS.iter().any(|(command, end)| heading.starts_with(command) && path.ends_with(end));
    let mut fields = BTreeMap::<&str, Vec<&Value>>::new();
    for (key, value) in objects.iter().copied().flatten() {
        let is_member = key.strip_prefix('m').is_some_and(|number| number.parse::<u64>().is_ok());
        let name = match (is_map, is_member) {
            (true, _) => "*",
            (false, true) => "<member>",
            (false, false) => key,
        };
        fields.entry(name).or_default().push(value);
    }
    for (name, values) in fields {
        let path = format!("{path}.{name}");
        collect(heading, &path, &values, types);
        if values.len() < objects.len() && !["*", "<member>"].contains(&name) {
            types.entry((heading.into(), path)).or_default().insert("absent".into());
        }
    }
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "float",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn list(types: &BTreeSet<String>) -> String {
    Vec::from_iter(types.iter().map(String::as_str)).join(" ")
}

/// The content of a file `NAME.fields`.
pub struct Recording(Types);

impl Recording {
    pub fn parse(text: &str) -> Self {
        let (mut types, mut heading) = (Types::new(), "");
        for line in text.lines() {
            match line.strip_prefix("  ").and_then(|line| line.split_once(": ")) {
                Some((path, names)) => {
                    types.insert((heading.into(), path.into()), names.split(' ').map(String::from).collect());
                }
                None => heading = line,
            }
        }
        Self(types)
    }

    /// True if it has the standard output of this command, in any form.
    pub fn has_result_of(&self, command: &str) -> bool {
        let mut headings = self.0.keys().map(|(heading, _)| heading);
        headings
            .any(|heading| heading.split(" (").next() == Some(command) && !heading.ends_with(STANDARD_ERROR))
    }

    /// A sentence for each recorded field that was not printed, or not with all its types.
    pub fn lost_in(&self, printed: &Printed) -> Vec<String> {
        let (printed, mut lost) = (printed.types(), Vec::new());
        for (key @ (heading, path), recorded) in &self.0 {
            let found = printed.get(key);
            let is_lost =
                |name: &String| !name.ends_with('?') && !found.is_some_and(|all| all.contains(name));
            if recorded.iter().any(is_lost) {
                let found = found.map_or("missing".into(), |found| format!("[{}]", list(found)));
                lost.push(format!("keyraft {heading}: {path} was [{}], and is {found}", list(recorded)));
            }
        }
        lost
    }

    /// A sentence for each printed field or type that is not recorded.
    pub fn new_in(&self, printed: &Printed) -> Vec<String> {
        let sentence = |(key, name): ((String, String), String)| {
            let recorded = self.0.get(&key).map_or("not recorded".into(), |all| format!("[{}]", list(all)));
            format!("keyraft {}: {} was {recorded}, and can be {name}", key.0, key.1)
        };
        self.unrecorded(printed).into_iter().map(sentence).collect()
    }

    /// Adds what is not recorded.
    pub fn add(&mut self, printed: &Printed) {
        for (key, name) in self.unrecorded(printed) {
            self.0.entry(key).or_default().insert(name);
        }
    }

    fn unrecorded(&self, printed: &Printed) -> Vec<((String, String), String)> {
        let mut new = Vec::new();
        for (key, mut names) in printed.types() {
            for recorded in self.0.get(&key).into_iter().flatten() {
                names.remove(recorded.trim_end_matches('?'));
            }
            new.extend(names.into_iter().map(|name| (key.clone(), name)));
        }
        new
    }
}

impl fmt::Display for Recording {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut previous = None;
        for ((heading, path), types) in &self.0 {
            if previous.replace(heading) != Some(heading) {
                writeln!(f, "{heading}")?;
            }
            writeln!(f, "  {path}: {}", list(types))?;
        }
        Ok(())
    }
}

#[test]
fn changed_fields_are_found_and_recording_drops_none() {
    let printed = |rows: Value| {
        let mut printed = Printed::default();
        printed.add("list", &[rows]);
        printed
    };
    let mut recording = Recording::parse("");
    recording
        .add(&printed(json!([{"id": 1, "why": "full", "grants": {"ca": "user"}}, {"id": 2, "grants": {}}])));
    let text = "list\n  $: array\n  $[]: object\n  $[].grants: object\n  $[].grants.*: string\n  $[].id: integer\n  \
                $[].why: absent string\n";
    assert_eq!(recording.to_string(), text);

    let grants = json!({"other": "user"});
    let changed = printed(json!([{"why": "full", "grants": grants}, {"why": null, "grants": grants}]));
    let lost = [
        "keyraft list: $[].id was [integer], and is missing",
        "keyraft list: $[].why was [absent string], and is [null string]",
    ];
    assert_eq!(recording.lost_in(&changed), lost);
    assert_eq!(recording.new_in(&changed), ["keyraft list: $[].why was [absent string], and can be null"]);
    recording.add(&changed);
    assert_eq!(recording.to_string(), text.replace("absent", "absent null"));

    let timed = Recording::parse(&text.replace("integer", "integer?").replace("absent", "absent? null?"));
    assert!(timed.lost_in(&changed).is_empty() && timed.new_in(&changed).is_empty());
}
