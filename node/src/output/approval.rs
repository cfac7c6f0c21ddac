//! Approval rules and requests as commands show them.

use super::{CommandOutput, names, printable, table};
use crate::time_format::format_utc;
use keyraft_core::domain::{ApprovalRule, ApprovalRules, Name, ObjectId, RuleProgress, RuleScope, listed};
use keyraft_core::duration::format_seconds;
use keyraft_protocol::ApprovalRow;
use std::collections::BTreeSet;

/// One request.
pub(crate) fn request(row: &ApprovalRow) -> CommandOutput {
    let (status, request) = (&row.status, &row.status.request);
    let requester = printable(&request.requester.0);
    let mut lines = vec![format!("request {} of the group {}, by {requester}", request.id, request.group)];
    for step in &request.steps {
        lines.push(format!("  {}", on_one_line(&step.to_string())));
        let objects = row.objects.iter().filter(|(id, ..)| step.action.objects().contains(id));
        lines.extend(
            objects
                .map(|(id, class, label)| format!("    object {id} is '{}' ({class})", on_one_line(label))),
        );
    }
    for RuleProgress { scope, rule, approved_by } in &status.rules {
        let by = if approved_by.is_empty() { "nobody".into() } else { listed(approved_by) };
        lines.push(format!("{scope} needs {rule}: approved by {by}"));
    }
    lines.extend(status.by_recovery_key.then(|| "the recovery key has approved it".into()));
    let end = format_utc(request.expires);
    lines.push(match status.is_approved() {
        true => format!("it is approved: {requester} can run the command again until {end}"),
        false => format!("it waits for approval until {end}"),
    });
    CommandOutput::new(lines.join("\n"), Request::new(row))
}

/// Enough spaces would make the rest of a label look like a line of its own.
fn on_one_line(text: &str) -> String {
    Vec::from_iter(printable(text).split_whitespace()).join(" ")
}

/// `approval list`.
pub(crate) fn list(rules: &ApprovalRules, rows: &[ApprovalRow]) -> CommandOutput {
    let active = rules.active.iter().map(|rule| (rule, false));
    let all: Vec<_> = active.chain(rules.suspended.iter().map(|rule| (rule, true))).collect();
    let cells = all.iter().map(|((scope, rule), is_suspended)| {
        let state = if *is_suspended { "suspended by a restore" } else { "enforced" };
        vec![scope.to_string(), rule.to_string(), format_seconds(rule.life_seconds), state.into()]
    });
    let mut parts = vec![match all.is_empty() {
        true => "no command needs approval: 'keyraft approval set' changes that".into(),
        false => table(&["FOR", "APPROVERS", "WITHIN", "STATE"], cells),
    }];
    parts.extend(rows.iter().map(|row| request(row).text));
    parts.extend((rows.is_empty() && !all.is_empty()).then(|| "no request is open".into()));
    let rules = all
        .iter()
        .map(|((scope, rule), suspended)| Listed { rule: Rule::new(scope, rule), suspended: *suspended });
    CommandOutput::new(
        parts.join("\n\n"),
        List { rules: rules.collect(), requests: rows.iter().map(Request::new).collect() },
    )
}

fields! {
    pub(crate) struct Rule(scope: &RuleScope, rule: &ApprovalRule) {
        partition: Option<Name> = if let RuleScope::Partition(name) = scope { Some(name.clone()) } else { None },
        required: u8 = rule.required,
        approvers: BTreeSet<Name> = rule.operators.clone(),
        within_seconds: u64 = rule.life_seconds,
    }
    struct Listed { #[serde(flatten)] rule: Rule, suspended: bool }
    struct List { rules: Vec<Listed>, requests: Vec<Request> }
    struct Progress(it: &RuleProgress) {
        #[serde(flatten)] rule: Rule = Rule::new(&it.scope, &it.rule),
        approved_by: BTreeSet<Name> = it.approved_by.clone(),
    }
    struct Object { object: ObjectId, class: String, label: String }
    struct Request(row: &ApprovalRow) {
        request: u64 = row.status.request.id.0,
        group: String = row.status.request.group.to_string(),
        requester: String = row.status.request.requester.to_string(),
        expires: String = format_utc(row.status.request.expires),
        steps: Vec<String> = names(&row.status.request.steps),
        objects: Vec<Object> = Vec::from_iter(row.objects.iter().cloned().map(|(object, class, label)| {
            Object { object, class: class.to_string(), label }
        })),
        rules: Vec<Progress> = row.status.rules.iter().map(Progress::new).collect(),
        by_recovery_key: bool = row.status.by_recovery_key,
        approved: bool = row.status.is_approved(),
    }
}
