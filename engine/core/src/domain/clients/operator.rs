//! What an operator with a certificate may do.

use crate::domain::Name;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The partitions of an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum OperatorScope {
    /// All of them, and the group itself.
    #[display("the whole group")]
    Group,
    /// Only these.
    #[display("the partitions {}", listed(_0))]
    Partitions(BTreeSet<Name>),
}

/// An operator's role. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum OperatorRole {
    /// It makes changes, and uses keys.
    #[display("full access to {_0}")]
    Full(OperatorScope),
    /// It reads the status and lists.
    #[display("read-only access to {_0}")]
    ReadOnly(OperatorScope),
    /// It creates backups, which it cannot read.
    #[display("access to backups only")]
    BackupOnly,
}

impl OperatorRole {
    /// The role of an operator of the whole group.
    pub fn of_group(is_read_only: bool) -> Self {
        if is_read_only { Self::ReadOnly(OperatorScope::Group) } else { Self::Full(OperatorScope::Group) }
    }

    /// The partitions that it is limited to.
    pub fn partitions(&self) -> Option<&BTreeSet<Name>> {
        match self {
            Self::Full(OperatorScope::Partitions(names))
            | Self::ReadOnly(OperatorScope::Partitions(names)) => Some(names),
            _ => None,
        }
    }
}

/// Items with commas between them.
pub fn listed(items: impl IntoIterator<Item: ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
