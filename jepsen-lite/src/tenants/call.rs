//! A call in a tenant, how it ended, and the events of both.

use crate::history::{Function, History, HistoryError, worker_calls};
use keyraft_core::domain::ClientRole;
use serde::{Deserialize, Serialize};

/// What a call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Logs in with the tenant's PIN.
    Login,
    /// Creates a key.
    Create,
    /// Searches for all keys.
    Find,
    /// Encrypts a block.
    Use,
    /// The same, with the login of another tenant.
    UseWithOtherLogin,
    /// Reads the key's label, which is unique.
    Read,
    /// Deletes the key.
    Delete,
    /// Gives the client a role, or revokes it.
    Grant(Option<ClientRole>),
    /// Moves the key to this tenant.
    Move(u32),
    /// Protects the key, or lifts that.
    Protect(bool),
    /// Restores the deleted key.
    Restore,
    /// Purges the deleted key.
    Purge,
    /// Lists the deleted keys that are kept.
    ListDeleted,
}

impl Action {
    /// True if it is decided in the log, and so never from an old state.
    pub fn changes(self) -> bool {
        !matches!(
            self,
            Self::Login | Self::Find | Self::Use | Self::UseWithOtherLogin | Self::Read | Self::ListDeleted
        )
    }
}

/// A call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantCall {
    /// What it does.
    pub action: Action,
    /// The number of the partition that it names. 0 is `default`.
    pub tenant: u32,
    /// The handle that it names.
    pub key: Option<i64>,
    /// False if an operator makes it.
    pub by_client: bool,
    /// The member that receives its first attempt.
    pub member: usize,
    /// True for the observation of that member at the end.
    pub is_final: bool,
}

impl TenantCall {
    /// An operator's call.
    pub fn new(action: Action, tenant: u32, key: Option<i64>) -> Self {
        Self { action, tenant, key, by_client: false, member: 0, is_final: false }
    }
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    /// It succeeded, and has created or found these keys.
    Keys(Vec<i64>),
    /// It succeeded with this ciphertext or label.
    Output(Vec<u8>),
    /// It was certainly not executed, for this reason.
    Refused(String),
    /// It may be executed at any later time.
    Unknown(String),
}

impl Ending {
    /// True if it succeeded.
    pub fn is_ok(&self) -> bool {
        matches!(self, Self::Keys(_) | Self::Output(_))
    }

    /// The keys that it has created or found.
    pub fn keys(&self) -> &[i64] {
        if let Self::Keys(keys) = self { keys } else { &[] }
    }
}

/// A call in a history.
#[derive(Clone, Debug)]
pub struct RecordedCall {
    /// The call.
    pub call: TenantCall,
    /// How it ended.
    pub ending: Ending,
    /// The event of its start.
    pub called: usize,
    /// The event of its answer. `usize::MAX` if its outcome is unknown.
    pub answered: usize,
}

impl std::ops::Deref for RecordedCall {
    type Target = TenantCall;

    fn deref(&self) -> &TenantCall {
        &self.call
    }
}

impl RecordedCall {
    /// True unless it was refused.
    pub fn may_have_happened(&self) -> bool {
        !matches!(self.ending, Ending::Refused(_))
    }

    /// What it counts as for the coverage.
    pub fn coverage_name(&self) -> Option<String> {
        match (&self.ending, self.action) {
            _ if self.is_final => None,
            (Ending::Unknown(_), _) => None,
            (Ending::Refused(why), _) => Some(format!("tenant call with {why}")),
            (_, Action::Move(_)) => Some("tenant Move".into()),
            (_, action) => Some(format!("tenant {action:?}")),
        }
    }
}

/// The names of [`RecordedCall::coverage_name`] that many seeds together must have. A single run may lack the rare ones.
pub fn required_calls(with_rare: bool) -> impl Iterator<Item = String> {
    let common = [
        "Login",
        "Create",
        "Find",
        "Use",
        "Delete",
        "Grant(None)",
        "Move",
        "Restore",
        "call with no-grant",
        "call with no-key",
    ];
    let rare = [
        "Read",
        "Purge",
        "Protect(false)",
        "call with no-officer",
        "call with no-login",
        "call with protection",
    ];
    common.into_iter().chain(rare.into_iter().filter(move |_| with_rare)).map(|name| format!("tenant {name}"))
}

/// All calls in tenants, in the order in which they began.
///
/// # Errors
/// An event is invalid.
pub fn recorded_calls(history: &History) -> Result<Vec<RecordedCall>, HistoryError> {
    let calls =
        worker_calls(history, &Function::TenantCall, &Function::TenantEnding)?.into_iter().map(|one| {
            let (at, ending) = one.ending.unwrap_or((0, Ending::Unknown(String::new())));
            let answered = if matches!(ending, Ending::Unknown(_)) { usize::MAX } else { at };
            RecordedCall { call: one.call, ending, called: one.called, answered }
        });
    Ok(calls.collect())
}
