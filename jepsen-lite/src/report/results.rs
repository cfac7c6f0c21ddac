//! results.json: the result, the findings of all checkers, and the command that repeats the run.

use crate::checker::Findings;
use crate::edn::Value;
use crate::history::{Function, History, from_value};
use crate::linearizability::describe_event;
use serde_json::{Map, Value as Json, json};

/// The results of a run.
pub fn results(history: &History, findings: &Findings) -> Json {
    let group = history.nemesis_events(&Function::Group).map(|(_, event)| &event.value).next();
    let command = group.and_then(|group| group.get("command")).and_then(Value::text);
    let linearizability = &findings.linearizability;
    let counterexample = linearizability.counterexample.as_ref().map(|counterexample| {
        let lines = [counterexample.from, counterexample.to].into_iter();
        let lines: Vec<String> = lines.filter_map(|at| history.events.get(at)).map(describe_event).collect();
        json!({
            "key": counterexample.key, "from-event": counterexample.from, "to-event": counterexample.to,
            "events": lines,
        })
    });
    let checkers: Map<String, Json> =
        findings.all.iter().map(|finding| (finding.name.to_string(), finding.to_json())).collect();
    json!({
        "passes": findings.pass(),
        "verdict": linearizability.verdict.to_string(),
        "operations": linearizability.operations,
        "judged": linearizability.checked,
        "steps": linearizability.steps,
        "window": counterexample,
        "checkers": checkers,
        "group": group.map(from_value),
        "reproduce": command,
    })
}
