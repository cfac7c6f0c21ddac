//! Requests about values. The order of the variants is the wire format.

mod answers;
mod edit; // changes of versions and metadata
mod transaction; // transactions, and the checks of their sizes

pub use answers::{
    ChangePage, DisclosedContent, ListedValue, LockTurn, NamePage, Value, ValueAnswer, ValueChange,
    ValueDetails, ValueHistory, ValuePage, ValueVersion,
};
pub use edit::{MetadataChange, PRESENT_VERSION, ValueEdit};
pub use transaction::{InvalidValue, Transaction, ValuePut, check_life, check_value, check_value_name};

use crate::declaration::requests;
use crate::objects::call::{setting, usage};
use crate::{CallInfo, CallRoute, Change, GuardedCall, SecretBytes};
use keyraft_core::domain::Feature::{self, Base, Transactions};
use keyraft_core::domain::{Expiry, Revision, ValueLeaseId};
use keyraft_core::limits::{VALUE_LEASE_LIFE_MAX, VALUE_NAME_MAX_BYTES, VALUE_WAIT_MAX};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// What must hold of a value for a change to take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueCondition {
    /// Nothing.
    Always,
    /// There is no value with this name.
    IfAbsent,
    /// The value exists, and has this revision.
    IfRevision(Revision),
    /// The value exists.
    IfPresent,
    /// The value exists, and has this version.
    IfVersion(u32),
}

impl ValueCondition {
    /// True if it holds for a value with this revision and version, or with None for an absent one.
    pub fn holds_for(self, current: Option<(Revision, u32)>) -> bool {
        match self {
            Self::Always => true,
            Self::IfAbsent => current.is_none(),
            Self::IfRevision(expected) => current.is_some_and(|(revision, _)| revision == expected),
            Self::IfPresent => current.is_some(),
            Self::IfVersion(expected) => current.is_some_and(|(_, version)| version == expected),
        }
    }

    /// True if it fails after any other write, as `cas_required` demands.
    pub fn names_a_version(self) -> bool {
        matches!(self, Self::IfAbsent | Self::IfRevision(_) | Self::IfVersion(_))
    }

    fn feature(self) -> Feature {
        match self {
            Self::Always | Self::IfAbsent | Self::IfRevision(_) => Base,
            Self::IfPresent | Self::IfVersion(_) => Transactions,
        }
    }
}

/// A range of names, which are ordered by their bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameRange {
    /// The names that begin with this.
    Prefix(String),
    /// From the first name on, and before the second one.
    Between(String, Option<String>),
}

impl NameRange {
    /// No name in it precedes this one.
    pub fn start(&self) -> &str {
        let (Self::Prefix(start) | Self::Between(start, _)) = self;
        start
    }

    pub fn contains(&self, name: &str) -> bool {
        match self {
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Between(start, end) => {
                name >= start.as_str() && end.as_deref().is_none_or(|end| name < end)
            }
        }
    }
}

// A lock is a queue of values. Each contender puts an *entry* with a lifetime, and the oldest entry holds the lock. So
// contenders take their turns in order, and the revision of an entry is a fencing token that grows.

const LOCK_ENTRY_MARK: &str = "#lock-";
const LOCK_ENTRY_DIGITS: usize = 16;
/// The name of a lock leaves room for the rest of its entries' names.
pub const LOCK_NAME_MAX_BYTES: usize = VALUE_NAME_MAX_BYTES - LOCK_ENTRY_MARK.len() - LOCK_ENTRY_DIGITS;

/// The name of a contender's entry.
pub fn lock_entry(lock: &str, random: u64) -> String {
    format!("{}{random:0LOCK_ENTRY_DIGITS$x}", lock_entry_prefix(lock))
}

/// What the names of a lock's entries begin with.
pub fn lock_entry_prefix(lock: &str) -> String {
    format!("{lock}{LOCK_ENTRY_MARK}")
}

/// The lock for which this value contends. One that never expires could block it for ever, and so is no entry.
pub fn contended_lock(name: &str, expiry: Expiry) -> Option<&str> {
    lock_of(name).filter(|_| expiry != Expiry::Never)
}

/// The lock of which this is an entry's name.
pub fn lock_of(entry: &str) -> Option<&str> {
    let (lock, digits) = entry.rsplit_once(LOCK_ENTRY_MARK)?;
    (digits.len() == LOCK_ENTRY_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
        .then_some(lock)
}

/// How recent the answer to a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// It includes every change that was acknowledged before the call. This needs a quorum.
    #[default]
    Linearizable,
    /// It is what the answering member has applied.
    Local,
    /// Linearizable, until the member has lost its quorum. Then it is local, unless the group fences.
    Available,
}

impl Consistency {
    fn feature(self) -> Feature {
        if self == Self::Available { Transactions } else { Base }
    }
}

/// Where a listing or a watch continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// In a watch, the revision that was reached. In a listing, the revision at which it shows the values.
    pub revision: Revision,
    /// The last name that was received, if further ones with this revision follow.
    pub name: Option<String>,
}

impl Position {
    /// The revision up to which a watch at this position has received all changes.
    pub fn complete_up_to(&self) -> Revision {
        Revision(self.revision.0.saturating_sub(self.name.is_some().into()))
    }
}

/// The position after all changes up to a revision.
impl From<Revision> for Position {
    fn from(revision: Revision) -> Self {
        Self { revision, name: None }
    }
}

requests! {
    /// A request about the values of a partition.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum ValueCall -> CallInfo<'_> {
        /// Stores or deletes a value.
        Write {
            change: Change,
            name: String,
            /// Its new content. None deletes it.
            data: Option<SecretBytes>,
            /// What must hold.
            condition: ValueCondition,
        } => setting(condition.feature())
            .guarded_value(data.as_ref().map_or(GuardedCall::Delete, |data| GuardedCall::Replace(&data.0)));

        /// Reads a value.
        Get {
            name: String,
            /// How recent the answer must be.
            consistency: Consistency,
        } => usage(consistency.feature()).guarded_value(GuardedCall::Reveal);

        /// Reads a page of values, in the order of their names.
        List {
            /// What the names begin with.
            prefix: String,
            /// None for the first page.
            after: Option<Position>,
            /// False if only names, revisions and sizes are needed.
            with_data: bool,
            /// How recent the answer must be.
            consistency: Consistency,
        } => match usage(consistency.feature()) {
            info if *with_data => info.revealing_any_values(),
            info => info,
        };

        /// Reads a page of changes, in their order.
        Changes {
            /// What the names begin with.
            prefix: String,
            /// None begins at the current revision.
            after: Option<Position>,
            /// How long the member may wait for a change, milliseconds.
            wait_ms: u32,
            /// True if a member asks because its own history is too short. No further member is asked then.
            is_second_opinion: bool,
        } => usage(Base).revealing_any_values();

        /// Checks conditions, and then stores and deletes values, all under one revision.
        Transact(change: Change, transaction: Transaction) =>
            setting(Transactions).guarded_value(GuardedCall::Transact(transaction));

        /// Like List, for any range and with a limit. A position without a name begins at its revision.
        Range {
            names: NameRange,
            after: Option<Position>,
            /// The most values in the page.
            limit: u32,
            with_data: bool,
            consistency: Consistency,
        } => if *with_data { usage(Transactions).revealing_any_values() } else { usage(Transactions) };

        /// Lists the present and the earlier contents of a value, or reads one of them.
        Versions {
            name: String,
            /// None lists all, without their contents. It can be [`PRESENT_VERSION`].
            version: Option<u32>,
            consistency: Consistency,
        } => match version {
            Some(PRESENT_VERSION) => usage(Transactions).guarded_value(GuardedCall::Reveal),
            Some(version) => usage(Transactions).guarded_value(GuardedCall::RevealVersion(*version)),
            None => usage(Transactions),
        };

        /// Creates a lease that ends this many milliseconds after its last renewal.
        GrantLease(change: Change, life_ms: u64) => setting(Transactions);

        /// Lets the time of a lease begin anew. A repetition only makes it last longer, so it needs no request id.
        RenewLease(lease: ValueLeaseId) => usage(Transactions).routed(CallRoute::Change);

        /// Ends a lease, and deletes its values.
        EndLease(change: Change, lease: ValueLeaseId) =>
            setting(Transactions).guarded_value(GuardedCall::EndLease);

        /// Says whether a contender holds its lock. The member may wait for that.
        AwaitLock {
            /// The contender's entry.
            name: String,
            /// The revision of that entry.
            token: Revision,
            wait_ms: u32,
        } => usage(Transactions);

        /// Changes the versions or the metadata of a value.
        Edit(change: Change, name: String, edit: ValueEdit) =>
            setting(Transactions).guarded_value(GuardedCall::Edit(edit));

        /// Reads a page of names in their order, with those of hidden values.
        Names {
            /// What the names begin with.
            prefix: String,
            /// The last name or folder that is left out.
            after: Option<String>,
            /// If it is false, all names with a slash after the prefix end there, and appear once, as a folder.
            is_recursive: bool,
            consistency: Consistency,
        } => usage(Transactions);
    }
}

impl ValueCall {
    /// Checks the sizes.
    ///
    /// # Errors
    /// One is out of range.
    pub fn check(&self) -> Result<(), InvalidValue> {
        let bounds = |start: &str, end: Option<&str>, after: &Option<Position>| {
            let names = after.iter().filter_map(|at| at.name.as_deref()).chain([start]).chain(end);
            names.filter(|name| !name.is_empty()).try_for_each(check_value_name)
        };
        match self {
            Self::Write { name, data, .. } => check_value(name, data.as_ref()),
            Self::Transact(_, transaction) => transaction.check(),
            Self::Edit(_, name, edit) => edit.check(name),
            Self::Names { prefix, after, .. } => bounds(prefix, after.as_deref(), &None),
            Self::Get { name, .. } | Self::Versions { name, .. } | Self::AwaitLock { name, .. } => {
                check_value_name(name)
            }
            Self::Range { limit: 0, .. } => Err(InvalidValue::NoLimit),
            Self::List { prefix, after, .. }
            | Self::Changes { prefix, after, .. }
            | Self::Range { names: NameRange::Prefix(prefix), after, .. } => bounds(prefix, None, after),
            Self::Range { names: NameRange::Between(start, end), after, .. } => {
                bounds(start, end.as_deref(), after)
            }
            Self::GrantLease(_, life_ms) => match Duration::from_millis(*life_ms) {
                life if life > VALUE_LEASE_LIFE_MAX => Err(InvalidValue::Life(life)),
                life => check_life(life).map(drop),
            },
            Self::RenewLease(_) | Self::EndLease(..) => Ok(()),
        }
    }

    /// The request id of a change that is executed once.
    pub fn change(&self) -> Option<Change> {
        match self {
            Self::Write { change, .. }
            | Self::Transact(change, _)
            | Self::Edit(change, ..)
            | Self::GrantLease(change, _)
            | Self::EndLease(change, _) => Some(*change),
            _ => None,
        }
    }

    /// True if it changes values or leases.
    pub fn is_write(&self) -> bool {
        self.change().is_some() || matches!(self, Self::RenewLease(_))
    }

    /// True for a read that needs no quorum.
    pub fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Get { consistency: Consistency::Local, .. }
                | Self::List { consistency: Consistency::Local, .. }
                | Self::Range { consistency: Consistency::Local, .. }
                | Self::Versions { consistency: Consistency::Local, .. }
                | Self::Names { consistency: Consistency::Local, .. }
        )
    }

    /// How long a member may wait for a change before it answers.
    pub fn wait(&self) -> Duration {
        match self {
            Self::Changes { wait_ms, .. } | Self::AwaitLock { wait_ms, .. } => {
                Duration::from_millis((*wait_ms).into()).min(VALUE_WAIT_MAX)
            }
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Contenders of all releases have to recognize each other's entries.
    #[test]
    fn entry_belongs_to_exactly_one_lock() {
        assert_eq!(lock_entry("a/b", 0xab), "a/b#lock-00000000000000ab");
        for lock in ["a", "a#lock-", &lock_entry("a", 1)] {
            assert_eq!(lock_of(&lock_entry(lock, u64::MAX)), Some(lock));
        }
        assert_eq!(["a", "a#lock-1", "a#lock-000000000000000g"].map(lock_of), [None; 3]);
        assert_eq!(lock_entry(&"a".repeat(LOCK_NAME_MAX_BYTES), 0).len(), VALUE_NAME_MAX_BYTES);
    }
}
