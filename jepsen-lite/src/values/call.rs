//! A call about values, and how it ended. A content is a number that only one put of a run writes.

use crate::history::{Function, History, HistoryError, worker_calls};
use serde::{Deserialize, Serialize};

/// What must hold for a write to take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// Nothing.
    Always,
    /// The value is absent.
    Absent,
    /// The value has this revision, which the worker has seen together with its content.
    Revision(u64),
}

/// A call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    /// A put or a delete.
    Write {
        /// The value's name.
        name: String,
        /// None for a delete.
        content: Option<u64>,
        /// What must hold.
        condition: Condition,
    },
    /// A get.
    Get {
        /// The value's name.
        name: String,
        /// False for a linearizable read.
        local: bool,
    },
    /// The first page of a listing.
    List {
        /// What the names begin with.
        prefix: String,
        /// False for a linearizable read.
        local: bool,
    },
    /// One page of a watch.
    Watch {
        /// What the names begin with.
        prefix: String,
        /// The revision that the watch has reached.
        after: u64,
        /// True if the member may wait for a change.
        waits: bool,
    },
}

/// What a put has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Content {
    /// Its number.
    pub number: u64,
    /// Its revision.
    pub revision: u64,
}

/// A value in a listing, or a change in a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The value's name.
    pub name: String,
    /// The revision of the write.
    pub revision: u64,
    /// None for a delete.
    pub content: Option<u64>,
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// The write has this revision.
    Written(u64),
    /// The get has found this. None also if there was nothing to delete.
    Found(Option<Content>),
    /// The condition did not hold for a value with this revision, or for an absent one.
    ConditionFailed(Option<u64>),
    /// A page of a listing or a watch.
    Page {
        /// Its values or changes.
        rows: Vec<Row>,
        /// The revision of the listing, or that which the watch has reached.
        revision: u64,
        /// True if a listing has further pages.
        more: bool,
    },
    /// The changes after the watch's revision are not kept.
    TooOld,
    /// The watch's revision is said to be from another history.
    Foreign,
    /// It was certainly not executed, for this reason.
    Failed(String),
    /// It may be executed at any later time.
    Unknown(String),
}

/// The names of [`ValueCall::coverage_name`] that a real run must have, or many seeds together.
pub const REQUIRED_CALLS: [&str; 11] = [
    "value put",
    "value conditional put",
    "value put with a failed condition",
    "value delete",
    "value conditional delete",
    "value delete with a failed condition",
    "value get",
    "value local get",
    "value listing",
    "value local listing",
    "value watch",
];

/// A call in a history.
#[derive(Clone, Debug)]
pub struct ValueCall {
    /// The worker, which is one client.
    pub worker: usize,
    /// The call.
    pub call: Call,
    /// How it ended.
    pub ending: Ending,
    /// The event of its start.
    pub called: usize,
    /// The event of its answer. `usize::MAX` if its outcome is unknown.
    pub answered: usize,
}

impl ValueCall {
    /// The writes that its answer shows: its own, or those that it has read.
    pub fn writes(&self) -> Vec<Row> {
        let row = |name: &String, revision, content| vec![Row { name: name.clone(), revision, content }];
        match (&self.call, &self.ending) {
            (Call::Write { name, content, .. }, Ending::Written(revision)) => row(name, *revision, *content),
            (Call::Get { name, .. }, Ending::Found(Some(found))) => {
                row(name, found.revision, Some(found.number))
            }
            (_, Ending::Page { rows, .. }) => rows.clone(),
            _ => Vec::new(),
        }
    }

    /// A revision that the group had reached when it answered, or 0.
    pub fn revision(&self) -> u64 {
        match self.ending {
            Ending::Written(revision)
            | Ending::Found(Some(Content { revision, .. }))
            | Ending::ConditionFailed(Some(revision))
            | Ending::Page { revision, .. } => revision,
            _ => 0,
        }
    }

    /// What it counts as for the coverage. None if it has neither written nor shown anything.
    pub fn coverage_name(&self) -> Option<String> {
        let locality = |local: &bool| if *local { "local " } else { "" };
        let verb = |content: &Option<u64>| if content.is_some() { "put" } else { "delete" };
        Some(match (&self.call, &self.ending) {
            (Call::Write { content, .. }, Ending::ConditionFailed(_)) => {
                format!("value {} with a failed condition", verb(content))
            }
            _ if self.writes().is_empty() => return None,
            (Call::Write { content, condition: Condition::Always, .. }, _) => {
                format!("value {}", verb(content))
            }
            (Call::Write { content, .. }, _) => format!("value conditional {}", verb(content)),
            (Call::Get { local, .. }, _) => format!("value {}get", locality(local)),
            (Call::List { local, .. }, _) => format!("value {}listing", locality(local)),
            (Call::Watch { .. }, _) => "value watch".into(),
        })
    }
}

/// All calls about values, in the order in which they began.
///
/// # Errors
/// An event is invalid.
pub fn recorded_calls(history: &History) -> Result<Vec<ValueCall>, HistoryError> {
    let calls = worker_calls(history, &Function::ValueCall, &Function::ValueEnding)?.into_iter().map(|one| {
        let (at, ending) = one.ending.unwrap_or((0, Ending::Unknown(String::new())));
        let answered = if matches!(ending, Ending::Unknown(_)) { usize::MAX } else { at };
        ValueCall { worker: one.worker, call: one.call, ending, called: one.called, answered }
    });
    Ok(calls.collect())
}
