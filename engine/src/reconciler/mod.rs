//! Makes the token match the replicated state. Replication, catching up after an absence, recovery of a lost
//! token and `synchronize` are the same comparison at different times.

mod compare; // updates the index of objects, and plans the steps
mod import_progress; // the progress, for `status` and the primary
mod object_index; // an index of all objects
mod plan; // compares the state with the token (pure)
mod stored_keys; // reads keys from the store
mod sync_report; // the report of `synchronize` (pure)
mod task; // the loop
mod token_monitor; // detects a token that fails

pub use compare::Replica;
pub use import_progress::{Progress, ReconcileFailure};
pub use object_index::ObjectIndex;
pub use plan::held_before_restart;
pub(crate) use stored_keys::open_stored;
pub use task::{Reconciler, Reporter};
pub use token_monitor::watch_token;
