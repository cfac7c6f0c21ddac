//! Requests about values, and their answers. The order of the variants is the wire format.

use crate::declaration::requests;
use crate::objects::call::{setting, usage};
use crate::{CallInfo, Change, GuardedCall, SecretBytes};
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{ObjectId, Revision, ValueOutcome};
use keyraft_core::limits::{VALUE_MAX_BYTES, VALUE_NAME_MAX_BYTES, VALUE_WAIT_MAX};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// What must hold for a put or a delete to take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueCondition {
    /// Nothing.
    Always,
    /// There is no value with this name.
    IfAbsent,
    /// The value exists, and has this revision.
    IfRevision(Revision),
}

impl ValueCondition {
    /// True if it holds for a value with this revision, or with None for an absent one.
    pub fn holds_for(self, current: Option<Revision>) -> bool {
        match self {
            Self::Always => true,
            Self::IfAbsent => current.is_none(),
            Self::IfRevision(expected) => current == Some(expected),
        }
    }
}

/// How recent the answer to a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// It includes every change that was acknowledged before the call. This needs a quorum.
    #[default]
    Linearizable,
    /// It is what the answering member has applied.
    Local,
}

/// Where a listing or a watch continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// In a watch, the revision that was reached. In a listing, the revision of its first page.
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
        } => setting(Base)
            .guarded_value(data.as_ref().map_or(GuardedCall::Delete, |data| GuardedCall::Replace(&data.0)));

        /// Reads a value.
        Get {
            name: String,
            /// How recent the answer must be.
            consistency: Consistency,
        } => usage(Base).guarded_value(GuardedCall::Reveal);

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
        } => if *with_data { usage(Base).revealing_any_values() } else { usage(Base) };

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
    }
}

/// Why a request about values is refused whatever the group contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidValue {
    #[error("the name of a value must not be empty")]
    EmptyName,
    /// The name or the prefix has this many bytes.
    #[error("the name has {0} bytes, and that of a value has at most {VALUE_NAME_MAX_BYTES}")]
    NameTooLong(usize),
    /// The value has this many bytes.
    #[error(
        "the value has {0} bytes, and the maximum is {VALUE_MAX_BYTES}: encrypt larger data with a key, and \
         store it elsewhere"
    )]
    TooLarge(usize),
}

/// Checks that a value can have this name.
///
/// # Errors
/// It is empty or too long.
pub fn check_value_name(name: &str) -> Result<(), InvalidValue> {
    match name.len() {
        0 => Err(InvalidValue::EmptyName),
        1..=VALUE_NAME_MAX_BYTES => Ok(()),
        bytes => Err(InvalidValue::NameTooLong(bytes)),
    }
}

impl ValueCall {
    /// Checks the sizes.
    ///
    /// # Errors
    /// One is out of range.
    pub fn check(&self) -> Result<(), InvalidValue> {
        match self {
            Self::Write { name, data, .. } => Self::check_write(name, data.as_ref()),
            Self::Get { name, .. } => check_value_name(name),
            Self::List { prefix, after, .. } | Self::Changes { prefix, after, .. } => {
                let names = after.iter().filter_map(|at| at.name.as_ref()).chain([prefix]);
                names.filter(|name| !name.is_empty()).try_for_each(|name| check_value_name(name))
            }
        }
    }

    /// The same for a put or a delete that has no request id yet.
    ///
    /// # Errors
    /// A size is out of range.
    pub fn check_write(name: &str, data: Option<&SecretBytes>) -> Result<(), InvalidValue> {
        match data.map_or(0, |data| data.0.len()) {
            bytes if bytes > VALUE_MAX_BYTES => Err(InvalidValue::TooLarge(bytes)),
            _ => check_value_name(name),
        }
    }

    /// True for a put or a delete.
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }

    /// True for a read that needs no quorum.
    pub fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Get { consistency: Consistency::Local, .. }
                | Self::List { consistency: Consistency::Local, .. }
        )
    }

    /// How long a member may wait for a change before it answers.
    pub fn wait(&self) -> Duration {
        match self {
            Self::Changes { wait_ms, .. } => Duration::from_millis((*wait_ms).into()).min(VALUE_WAIT_MAX),
            _ => Duration::ZERO,
        }
    }
}

/// The content of a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    /// The revision of its last change.
    pub revision: Revision,
    /// Its data object.
    pub object: ObjectId,
    /// CKA_VALUE.
    pub data: SecretBytes,
}

/// A value in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedValue {
    pub name: String,
    /// The revision of its last change.
    pub revision: Revision,
    /// Its data object.
    pub object: ObjectId,
    /// Its size.
    pub bytes: u32,
    /// Its content, if that was requested.
    pub data: Option<SecretBytes>,
}

/// A page of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValuePage {
    /// Ascending by the bytes of their names.
    pub values: Vec<ListedValue>,
    /// The revision of the listing's first page. A watch from it misses no change.
    pub revision: Revision,
    /// Where the listing continues. None after the last page.
    pub next: Option<Position>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueChange {
    pub name: String,
    /// The revision of the change. Several values can change with the same one.
    pub revision: Revision,
    /// What a get returned after it. None if the value was deleted.
    pub value: Option<Value>,
    /// False if another change under the prefix has the same revision, and follows.
    pub ends_revision: bool,
}

impl ValueChange {
    /// The position right after this change.
    pub fn position(&self) -> Position {
        Position { revision: self.revision, name: (!self.ends_revision).then(|| self.name.clone()) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    /// Ascending by revision, and then by name.
    pub changes: Vec<ValueChange>,
    /// Where the watch continues. It advances also if there are no changes.
    pub next: Position,
}

/// The answer to a [`ValueCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueAnswer {
    /// The answer to Write.
    Written(ValueOutcome),
    /// The answer to Get.
    Value(Option<Value>),
    /// The answer to List.
    Page(ValuePage),
    /// The answer to Changes.
    Changes(ChangePage),
    /// The changes after this revision are not kept any more.
    TooOld(Revision),
    /// This revision is not from the group's history since its last restore.
    Foreign(Revision),
}

impl ValueAnswer {
    /// The data objects whose contents it has.
    pub fn disclosed(&self) -> Vec<ObjectId> {
        match self {
            Self::Value(value) => value.iter().map(|value| value.object).collect(),
            Self::Page(page) => {
                page.values.iter().filter(|row| row.data.is_some()).map(|row| row.object).collect()
            }
            Self::Changes(page) => {
                page.changes.iter().filter_map(|row| Some(row.value.as_ref()?.object)).collect()
            }
            Self::Written(_) | Self::TooOld(_) | Self::Foreign(_) => Vec::new(),
        }
    }
}
