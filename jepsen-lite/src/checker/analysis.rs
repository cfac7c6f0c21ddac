//! Data that the checkers derive from the history of a run.

use crate::edn::Value;
use crate::history::{Event, Function, History, HistoryError, Operation, OperationOutcome, operations};
use crate::isolation::IsolationPeriods;
use crate::model::infer_created_ids;
use crate::tenants::{Action, RecordedCall, recorded_calls};
use crate::values::{self, ValueCall};
use std::collections::{BTreeMap, BTreeSet};

/// The creation of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyCreation {
    /// Its tag, which the creating client chose.
    pub tag: String,
    /// The event of the call.
    pub called: usize,
    /// The event of the answer. None if there was none.
    pub answered: Option<usize>,
}

/// A key in a member's last list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedKey {
    /// Its id.
    pub id: i64,
    /// Its tag.
    pub tag: String,
    /// Its label.
    pub label: String,
}

/// A preprocessed history.
#[derive(Debug)]
pub struct Analysis<'a> {
    /// The history.
    pub history: &'a History,
    /// The operations of the clients.
    pub operations: Vec<Operation>,
    /// The calls in tenants.
    pub tenant_calls: Vec<RecordedCall>,
    /// The calls about values.
    pub value_calls: Vec<ValueCall>,
    /// The periods with weaker guarantees for reads.
    pub isolation: IsolationPeriods,
    /// Keys by id: those whose creation was acknowledged, and those that were seen and belong to a creation
    /// without an answer.
    pub created: BTreeMap<i64, KeyCreation>,
    /// All deletions that may have been executed, by id.
    pub deletions: BTreeMap<i64, Vec<Operation>>,
    /// The last list of each member, in the order in which they were requested.
    pub listed: Vec<(i64, BTreeSet<ListedKey>)>,
}

impl<'a> Analysis<'a> {
    /// Processes a history.
    ///
    /// # Errors
    /// It is inconsistent.
    pub fn of(history: &'a History) -> Result<Self, HistoryError> {
        let operations = operations(history)?;
        let mut analysis = Self {
            history,
            tenant_calls: recorded_calls(history)?,
            value_calls: values::recorded_calls(history)?,
            isolation: IsolationPeriods::of(history),
            created: key_creations(&operations),
            deletions: BTreeMap::new(),
            listed: Vec::new(),
            operations,
        };
        for operation in analysis.of_function(&Function::Delete).filter(|one| one.may_have_happened()) {
            let Some(id) = operation.arguments.int() else { continue };
            analysis.deletions.entry(id).or_default().push(operation.clone());
        }
        for (at, event) in history.nemesis_events(&Function::KeyList) {
            let list = parse_key_list(event).ok_or_else(|| {
                HistoryError::at(history.line(at), format!("this is not a list of keys: {}", event.value))
            })?;
            analysis.listed.push(list);
        }
        Ok(analysis)
    }

    /// True if this type of run can inspect tokens.
    pub fn can_inspect_tokens(&self) -> bool {
        self.nemesis_values(&Function::Group)
            .iter()
            .any(|(_, group)| group.get("tokens") == Some(&Value::Bool(true)))
    }

    /// Operations of one function.
    pub fn of_function(&self, function: &Function) -> std::vec::IntoIter<Operation> {
        let all = self.operations.iter().filter(|operation| operation.function == *function);
        all.cloned().collect::<Vec<_>>().into_iter()
    }

    /// The event of the first call that may have deleted this key.
    pub fn first_delete_call(&self, id: i64) -> Option<usize> {
        self.deletions.get(&id)?.iter().map(|operation| operation.called).min()
    }

    /// The event of the first answer to a deletion of this key.
    pub fn first_delete_answer(&self, id: i64) -> Option<usize> {
        let all =
            self.deletions.get(&id)?.iter().filter(|operation| operation.outcome == OperationOutcome::Ok);
        all.filter_map(|operation| operation.returned).min()
    }

    /// The requirements of the run.
    pub fn requirements(&self) -> Option<&'a Value> {
        self.nemesis_values(&Function::Group).first().and_then(|(_, group)| group.get("demands"))
    }

    /// True if every kind of call in the workload must have been answered at least once.
    pub fn requires_every_call(&self) -> bool {
        self.requirements()
            .is_some_and(|requirements| requirements.get("each-call") == Some(&Value::Bool(true)))
    }

    /// True unless the run's workload does not contain this function.
    pub fn uses_function(&self, function: &Function) -> bool {
        let functions =
            self.requirements().and_then(|requirements| requirements.get("functions")).and_then(Value::list);
        functions.is_none_or(|all| all.contains(&Value::keyword(function.name())))
    }

    /// True if the run's workload has tenants.
    pub fn has_tenants(&self) -> bool {
        self.requirements().and_then(|requirements| requirements.get("tenants")) == Some(&Value::Bool(true))
    }

    /// True if the run's workload has values.
    pub fn has_values(&self) -> bool {
        self.requirements().and_then(|requirements| requirements.get("values")) == Some(&Value::Bool(true))
    }

    /// The keys of tenants, each with its acknowledged creation or restore.
    pub fn tenant_keys(&self) -> impl Iterator<Item = (i64, &RecordedCall)> {
        let creations =
            self.tenant_calls.iter().filter(|call| matches!(call.action, Action::Create | Action::Restore));
        creations.filter_map(|call| Some((*call.ending.keys().first()?, call)))
    }

    /// The successful observations of a member's tenants at the end.
    pub fn final_tenant_calls(&self, member: i64, action: Action) -> impl Iterator<Item = &RecordedCall> {
        let observations = self.tenant_calls.iter().filter(|call| call.is_final && call.ending.is_ok());
        observations.filter(move |call| call.member as i64 == member && call.action == action)
    }

    /// The earliest event whose state may have decided a call. Any member may pass a read to an isolated one.
    pub fn oldest_state_for(&self, call: &RecordedCall) -> usize {
        let may_be_stale =
            !call.action.changes() && self.isolation.may_serve_isolated(None, call.called, call.answered);
        if may_be_stale { 0 } else { call.called }
    }

    /// A successful call, for messages.
    pub fn describe_success(&self, call: &RecordedCall) -> String {
        let position = self.describe_position(call.answered);
        format!(
            "{:?} in tenant {} succeeded at member {} ({position})",
            call.action, call.tenant, call.member
        )
    }

    /// The position of an event, for messages.
    pub fn describe_position(&self, event: usize) -> String {
        format!("event {event}, {:.3} s", self.history.time(event) as f64 / 1e9)
    }

    /// The values that the nemesis recorded with this function.
    pub fn nemesis_values(&self, function: &Function) -> Vec<(usize, &'a Value)> {
        self.history.nemesis_events(function).map(|(at, event)| (at, &event.value)).collect()
    }
}

fn parse_key_list(event: &Event) -> Option<(i64, BTreeSet<ListedKey>)> {
    let member = event.value.int_at("member")?;
    let rows = event.value.get("objects")?.list()?.iter().map(|row| match row.list() {
        Some([Value::Int(id), Value::Text(tag), Value::Text(label)]) => {
            Some(ListedKey { id: *id, tag: tag.clone(), label: label.clone() })
        }
        _ => None,
    });
    Some((member, rows.collect::<Option<_>>()?))
}

fn key_creations(operations: &[Operation]) -> BTreeMap<i64, KeyCreation> {
    let mut by_label: BTreeMap<&Option<String>, Vec<Operation>> = BTreeMap::new();
    for operation in operations {
        by_label.entry(&operation.key).or_default().push(operation.clone());
    }
    let inferred_ids: BTreeMap<String, i64> =
        by_label.values().flat_map(|operations| infer_created_ids(operations)).collect();
    let mut creations = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.function == Function::Create) {
        let Some(tag) = operation.arguments.text() else { continue };
        let (id, answered) = match operation.outcome {
            OperationOutcome::Ok => (operation.output.int(), operation.returned),
            OperationOutcome::Unknown => (inferred_ids.get(tag).copied(), None),
            OperationOutcome::Failed => continue,
        };
        if let Some(id) = id {
            creations.entry(id).or_insert(KeyCreation {
                tag: tag.into(),
                called: operation.called,
                answered,
            });
        }
    }
    creations
}
