//! The operations of clients, and their events. Pure: the program that executes them calls [`Client::next`],
//! executes the call, and reports the result. This is used by real threads with the PKCS#11 module, and by
//! simulated clients.
//!
//! ```text
//! let call = client.next(&mut known_keys);
//! record(client.call_event(&call));
//! let outcome = /* execute it */;
//! record(client.end_event(&call, &outcome, &mut known_keys));
//! ```

mod call; // calls and their results
mod client; // selects the next call
mod known_keys; // the keys that clients share
mod names; // names and values of keys

pub use call::{Call, CallResult, Outcome};
pub use client::Client;
pub use known_keys::KnownKeys;
pub use names::{MARK_BYTES, is_imported, join_id, mark, split_id, value_of};

use crate::history::Function;

/// The operations of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    /// Keys with few labels are created, found, used, read, changed and deleted.
    Lives,
    /// A number in an attribute of a key is read, written, and compared and set.
    Register,
    /// Keys with one label are created and found, and never deleted.
    Set,
    /// Session objects are created, used also by other clients, and deleted with their session. A third of
    /// the operations are those of `Lives`.
    Sessions,
    /// `Lives`, and beside it the calls of [`crate::tenants`].
    Tenants,
    /// `Lives`, and beside it the calls of [`crate::values`].
    Values,
    /// All of them.
    Mix,
}

impl Workload {
    /// All workloads.
    pub const ALL: [Self; 7] =
        [Self::Lives, Self::Register, Self::Set, Self::Sessions, Self::Tenants, Self::Values, Self::Mix];

    /// Its name in `--workload` and in histories.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lives => "lives",
            Self::Register => "register",
            Self::Set => "set",
            Self::Sessions => "sessions",
            Self::Tenants => "tenants",
            Self::Values => "values",
            Self::Mix => "mix",
        }
    }

    /// True if it includes the calls of [`crate::tenants`].
    pub fn has_tenants(self) -> bool {
        matches!(self, Self::Tenants | Self::Mix)
    }

    /// True if it includes the calls of [`crate::values`].
    pub fn has_values(self) -> bool {
        matches!(self, Self::Values | Self::Mix)
    }

    /// The functions that a run must have executed.
    pub fn functions(self) -> Vec<Function> {
        let lives = [
            Function::Create,
            Function::Find,
            Function::Use,
            Function::ReadAttribute,
            Function::Set,
            Function::Delete,
        ];
        let register = [Function::Create, Function::Read, Function::Write, Function::Cas];
        let sessions = [Function::SessionCreate, Function::SessionUse, Function::SessionEnd];
        match self {
            Self::Lives | Self::Tenants | Self::Values => lives.into(),
            Self::Register => register.into(),
            Self::Set => vec![Function::Create, Function::Find],
            Self::Sessions => lives.into_iter().chain(sessions).collect(),
            Self::Mix => lives.into_iter().chain(register).chain(sessions).collect(),
        }
    }
}

/// The common settings of all clients in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkloadConfig {
    /// The operations.
    pub workload: Workload,
    /// The number of clients.
    pub clients: usize,
    /// The number of labels for keys and for session objects.
    pub labels: usize,
    /// The number of members.
    pub members: usize,
    /// The seed.
    pub seed: u64,
}
