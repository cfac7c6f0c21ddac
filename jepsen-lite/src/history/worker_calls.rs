//! The calls of the workers for tenants and for values. They are events of the nemesis, because they are no part of any
//! key's order.

use super::{Event, Function, History, HistoryError, from_value, to_value};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// A call in a history.
pub struct WorkerCall<C, E> {
    /// The worker's index.
    pub worker: usize,
    /// The call.
    pub call: C,
    /// The event of its start.
    pub called: usize,
    /// The event of its end, and how it ended.
    pub ending: Option<(usize, E)>,
}

/// The event for a worker's call or its ending.
pub fn worker_event(function: Function, worker: usize, what: &impl Serialize) -> Event {
    // An invalid value is reported when the history is read.
    Event::nemesis(function, to_value(&serde_json::json!([worker, what])).unwrap_or_default())
}

/// The calls whose events have these functions, in the order in which they began.
///
/// # Errors
/// An event is invalid.
pub fn worker_calls<C: DeserializeOwned, E: DeserializeOwned>(
    history: &History,
    start: &Function,
    end: &Function,
) -> Result<Vec<WorkerCall<C, E>>, HistoryError> {
    let (mut calls, mut open) = (Vec::new(), BTreeMap::new());
    for (at, event) in history.events.iter().enumerate() {
        if event.function == *start {
            let (worker, call) = parse(history, at)?;
            open.insert(worker, calls.len());
            calls.push(WorkerCall { worker, call, called: at, ending: None });
        } else if event.function == *end {
            let (worker, ending) = parse(history, at)?;
            let no_call = || HistoryError::at(history.line(at), format!("worker {worker} has no call"));
            calls[open.remove(&worker).ok_or_else(no_call)?].ending = Some((at, ending));
        }
    }
    Ok(calls)
}

fn parse<T: DeserializeOwned>(history: &History, at: usize) -> Result<(usize, T), HistoryError> {
    serde_json::from_value(from_value(&history.events[at].value))
        .map_err(|why| HistoryError::at(history.line(at), why))
}
