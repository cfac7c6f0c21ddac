//! A text that can be read, replaced and appended to. Initially empty.
//!
//! n concurrent appends can produce n! texts, but a read can confirm only the prefixes of what it returned.
//! All other texts are one state: no read matches them, or anything that is appended to them.

use super::{Model, Step};
use crate::history::{Function, Operation, OperationOutcome};

/// The text of one key.
#[derive(Clone, Debug)]
pub struct Kv {
    /// The texts that reads returned, sorted and distinct.
    reads: Vec<String>,
}

/// A text, given as the first `len` bytes of `reads[first..end]`. No other read starts with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadPrefix {
    first: usize,
    end: usize,
    len: usize,
}

/// An operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KvOp {
    /// Returned this text.
    Get(String),
    /// Replaces the text by this one.
    Put(String),
    /// Appends this text.
    Append(String),
}

impl KvOp {
    /// Converts an operation. None if it provides no information.
    ///
    /// # Errors
    /// Its value is not a text.
    pub fn of(operation: &Operation) -> Result<Option<Self>, String> {
        let text = |value: &crate::edn::Value| match value.text() {
            Some(text) => Ok(text.to_string()),
            None => Err(format!("{} requires a text, not {value}", operation.function.name())),
        };
        Ok(match operation.function {
            Function::Get if operation.outcome == OperationOutcome::Ok => {
                Some(Self::Get(text(&operation.output)?))
            }
            Function::Put if operation.may_have_happened() => Some(Self::Put(text(&operation.arguments)?)),
            Function::Append if operation.may_have_happened() => {
                Some(Self::Append(text(&operation.arguments)?))
            }
            Function::Get | Function::Put | Function::Append => None,
            ref other => return Err(format!("the model of texts does not support {}", other.name())),
        })
    }
}

impl Kv {
    /// The model for these operations. It is not valid for other reads.
    pub fn new<'a>(ops: impl IntoIterator<Item = &'a KvOp>) -> Self {
        let read = |op: &KvOp| if let KvOp::Get(text) = op { Some(text.clone()) } else { None };
        let mut reads: Vec<String> = ops.into_iter().filter_map(read).collect();
        reads.sort_unstable();
        reads.dedup();
        Self { reads }
    }

    fn append(&self, prefix: Option<ReadPrefix>, text: &str) -> Option<ReadPrefix> {
        let ReadPrefix { first, end, len } = prefix?;
        let first = first + self.reads[first..end].partition_point(|read| &read[len..] < text);
        let end = first + self.reads[first..end].partition_point(|read| read[len..].starts_with(text));
        (first < end).then_some(ReadPrefix { first, end, len: len + text.len() })
    }
}

impl Model for Kv {
    type Op = KvOp;
    /// None if no read starts with the text.
    type State = Option<ReadPrefix>;

    fn initial_state(&self) -> Self::State {
        (!self.reads.is_empty()).then_some(ReadPrefix { first: 0, end: self.reads.len(), len: 0 })
    }

    fn step(&self, state: &Self::State, op: &KvOp) -> Step<Self::State> {
        let next = match op {
            KvOp::Get(text) => {
                let matches = state.is_some_and(|at| at.len == text.len() && self.reads[at.first] == *text);
                return if matches { Step::Same } else { Step::Impossible };
            }
            KvOp::Put(text) => self.append(self.initial_state(), text),
            KvOp::Append(text) => self.append(*state, text),
        };
        if next == *state { Step::Same } else { Step::To(next) }
    }

    fn is_read_only(&self, op: &KvOp) -> bool {
        matches!(op, KvOp::Get(_))
    }

    fn state_bytes(&self, _: &Self::State) -> usize {
        size_of::<Self::State>()
    }
}
