//! Sequential models: each operation is applied to a state and gives a new state, or is impossible.

mod created_ids; // assigns keys to creations without an answer
mod key_store; // the keys with one label
mod kv; // a text
mod register; // a number
mod value; // a value with its revision

pub use created_ids::infer_created_ids;
pub use key_store::{KeyStore, KeyStoreOp, Scope};
pub use kv::{Kv, KvOp, ReadPrefix};
pub use register::{Register, RegisterOp};
pub use value::{NamedValue, ValueOp, ValueState};

use std::fmt::Debug;
use std::hash::Hash;

/// The effect of an operation on a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<S> {
    /// It is impossible in this state.
    Impossible,
    /// It does not change the state.
    Same,
    /// It leads to this state.
    To(S),
}

/// A sequential object.
pub trait Model: Clone {
    /// Its operations.
    type Op: Clone + Debug + PartialEq + Eq + Hash;
    /// Its state.
    type State: Clone + Debug + PartialEq + Eq + Hash;

    /// The initial state.
    fn initial_state(&self) -> Self::State;
    /// The effect of an operation.
    fn step(&self, state: &Self::State, op: &Self::Op) -> Step<Self::State>;
    /// True if the operation never changes a state.
    fn is_read_only(&self, op: &Self::Op) -> bool;
    /// The approximate size of a state in memory, bytes.
    fn state_bytes(&self, state: &Self::State) -> usize;
}
