//! Checks the linearizability of a history: selects the model for each key, and finds where it fails.

use crate::history::{Event, Function, History, HistoryError, Operation, operations};
use crate::isolation::IsolationPeriods;
use crate::limits;
use crate::model::{KeyStore, KeyStoreOp, Kv, KvOp, Register, RegisterOp, Scope, infer_created_ids};
use crate::retired_smks::RetiredSmks;
use crate::wgl::{Resumable, Search, SearchResult, Timed, Verdict, Violation, run_round_robin};
use std::collections::BTreeMap;

/// The type of object that a key in a history refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ModelKind {
    /// A number.
    Register,
    /// Texts by key.
    Kv,
    /// Cryptographic keys with a label.
    Keys,
}

/// The operation that ends the shortest beginning of a key's history that is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The key or label. None for a single register.
    pub key: Option<String>,
    /// Its call.
    pub from: usize,
    /// Its end, which is the first event of this key that no order explains.
    pub to: usize,
}

/// The result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinearizabilityResult {
    /// The worst result of all keys.
    pub verdict: Verdict,
    /// Operations of clients.
    pub operations: usize,
    /// The operations that are relevant to the models.
    pub checked: usize,
    /// Keys or labels.
    pub keys: usize,
    /// The number of steps of all searches.
    pub steps: u64,
    /// Where the key fails whose search failed first. Other keys may fail too.
    pub counterexample: Option<Counterexample>,
}

/// Checks a history, until the search for one of its keys fails or all have ended.
///
/// # Errors
/// It contains no supported object, or is inconsistent.
pub fn check_linearizability(history: &History, budget: u64) -> Result<LinearizabilityResult, HistoryError> {
    let all = operations(history)?;
    if all.is_empty() {
        return Err(HistoryError::File("the history contains no operations of clients".into()));
    }
    let operations = all.len();
    let mut keys: BTreeMap<Option<String>, Vec<Operation>> = BTreeMap::new();
    let retired_smks = RetiredSmks::of(history, &all);
    for operation in all.into_iter().filter(|operation| !retired_smks.explains(operation)) {
        keys.entry(operation.key.clone()).or_default().push(operation);
    }
    let isolation = IsolationPeriods::of(history);
    let mut searches: Vec<Box<dyn Resumable>> = Vec::new();
    let mut checked = 0;
    for operations in keys.values() {
        let Some(kind) = model_kind(history, operations)? else { continue };
        match kind {
            ModelKind::Register => {
                let ops = convert_operations(history, operations, RegisterOp::of)?;
                checked += ops.len();
                searches.push(Box::new(Search::new(Register, ops)));
            }
            ModelKind::Kv => {
                let ops = convert_operations(history, operations, KvOp::of)?;
                checked += ops.len();
                searches.push(Box::new(Search::new(Kv::new(ops.iter().map(|timed| &timed.op)), ops)));
            }
            ModelKind::Keys => {
                let created_ids = infer_created_ids(operations);
                let scope = if isolation.fenced() { Scope::Everything } else { Scope::ReadIndex };
                let convert = |operation: &Operation| match isolation.skips_check(operation) {
                    true => Ok(None),
                    false => KeyStoreOp::of(operation, scope, &created_ids),
                };
                let ops = convert_operations(history, operations, convert)?;
                checked += ops.len();
                searches.push(Box::new(Search::new(KeyStore, ops)));
            }
        }
    }
    let SearchResult { verdict, steps, violation } =
        run_round_robin(searches, budget, limits::CACHE_MAX_BYTES);
    let counterexample = violation.map(|Violation { called, returned }| Counterexample {
        key: history.events[called].key.clone(),
        from: called,
        to: returned,
    });
    Ok(LinearizabilityResult { verdict, operations, checked, keys: keys.len(), steps, counterexample })
}

/// The type of object that matches all operations of a key. None if there are no operations.
fn model_kind(history: &History, all: &[Operation]) -> Result<Option<ModelKind>, HistoryError> {
    let mut found: Option<ModelKind> = None;
    for operation in all {
        let fits = match operation.function {
            Function::Read | Function::Write | Function::Cas => ModelKind::Register,
            Function::Get | Function::Put | Function::Append => ModelKind::Kv,
            Function::Create
            | Function::Find
            | Function::Use
            | Function::ReadAttribute
            | Function::Set
            | Function::Delete
            | Function::SessionCreate
            | Function::SessionUse
            | Function::SessionEnd => ModelKind::Keys,
            ref other => {
                let why = format!("no model supports '{}'", other.name());
                return Err(HistoryError::at(history.line(operation.called), why));
            }
        };
        if found.is_some_and(|found| found != fits) {
            let why =
                format!("'{}' does not match the earlier operations of this key", operation.function.name());
            return Err(HistoryError::at(history.line(operation.called), why));
        }
        found = Some(fits);
    }
    Ok(found)
}

/// The operations of a key as its model sees them, without those that provide no information.
fn convert_operations<O>(
    history: &History,
    operations: &[Operation],
    convert: impl Fn(&Operation) -> Result<Option<O>, String>,
) -> Result<Vec<Timed<O>>, HistoryError> {
    let mut ops = Vec::new();
    for operation in operations {
        let op = convert(operation).map_err(|why| {
            let at = operation.returned.unwrap_or(operation.called);
            HistoryError::at(history.line(at), why)
        })?;
        let Some(op) = op else { continue };
        let is_known = operation.outcome != crate::history::OperationOutcome::Unknown;
        ops.push(Timed { op, called: operation.called, returned: operation.returned.filter(|_| is_known) });
    }
    Ok(ops)
}

/// The limit of steps for `check` and `run`.
pub const BUDGET: u64 = limits::STEPS_MAX;

/// A description of an event.
pub fn describe_event(event: &Event) -> String {
    let who = match event.process {
        crate::history::Process::Client(process) => process.to_string(),
        crate::history::Process::Nemesis => "nemesis".into(),
    };
    let key = event.key.as_ref().map(|key| format!(" {key}")).unwrap_or_default();
    let error = event.error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
    format!("{who} {} {}{key} {}{error}", event.kind.name(), event.function.name(), event.value)
}
