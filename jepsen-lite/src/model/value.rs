//! One value, with its revision. Initially absent.

use super::{Model, Step};
use crate::values::Condition;

/// The value.
#[derive(Clone, Copy, Debug)]
pub struct NamedValue;

/// Its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ValueState {
    /// The number of its content.
    content: Option<u64>,
    /// The revision of the last write, if any client has seen it.
    revision: Option<u64>,
    /// The highest revision so far.
    highest: u64,
}

/// An operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ValueOp {
    /// Returned this content.
    Read(Option<u64>),
    /// A put, or the delete of a value that exists.
    Write {
        /// None for a delete.
        content: Option<u64>,
        /// Its revision, if any client has seen it.
        revision: Option<u64>,
        /// What held.
        condition: Condition,
    },
    /// The condition did not hold for a value with this revision, or for an absent one.
    ConditionFailed(Condition, Option<u64>),
}

impl Model for NamedValue {
    type Op = ValueOp;
    type State = ValueState;

    fn initial_state(&self) -> ValueState {
        ValueState::default()
    }

    fn step(&self, state: &ValueState, op: &ValueOp) -> Step<ValueState> {
        let holds = |condition| match condition {
            Condition::Always => true,
            Condition::Absent => state.content.is_none(),
            Condition::Revision(revision) => state.content.is_some() && state.revision == Some(revision),
        };
        let has = |current: Option<u64>| match current {
            None => state.content.is_none(),
            Some(current) => {
                state.content.is_some()
                    && state.revision.map_or(current > state.highest, |own| own == current)
            }
        };
        match *op {
            ValueOp::Read(content) if content == state.content => Step::Same,
            ValueOp::ConditionFailed(condition, current) if !holds(condition) && has(current) => Step::Same,
            ValueOp::Write { content, revision, condition }
                if holds(condition)
                    && content.or(state.content).is_some()
                    && revision.is_none_or(|revision| revision > state.highest) =>
            {
                Step::To(ValueState { content, revision, highest: revision.unwrap_or(state.highest) })
            }
            _ => Step::Impossible,
        }
    }

    fn is_read_only(&self, op: &ValueOp) -> bool {
        !matches!(op, ValueOp::Write { .. })
    }

    fn state_bytes(&self, _: &ValueState) -> usize {
        size_of::<ValueState>()
    }
}
