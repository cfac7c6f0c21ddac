//! The answers about values. The order of the variants is the wire format.

use super::{Position, contended_lock};
use crate::SecretBytes;
use keyraft_core::domain::{
    Expiry, LogIndex, ObjectId, Revision, ValueMetadata, ValueOutcome, VersionMetadata,
};
use keyraft_core::limits::{VALUE_MAX_BYTES, VALUE_NAME_MAX_BYTES, VALUE_PAGE_MAX, VALUE_PAGE_MAX_BYTES};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What members of release 0.3.0 do not say about a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueDetails {
    /// 1 for a new value, and one more after each write.
    pub version: u32,
    pub expiry: Expiry,
    /// About how long it stays without a renewal, milliseconds. None if it does not expire, or has changed since.
    pub left_ms: Option<u64>,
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
    #[serde(skip)] // The answer has it in a later part.
    pub details: Option<ValueDetails>,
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
    #[serde(skip)] // The answer has it in a later part.
    pub details: Option<ValueDetails>,
}

impl ListedValue {
    pub fn expiry(&self) -> Expiry {
        self.details.map_or(Expiry::Never, |details| details.expiry)
    }

    /// See [`contended_lock`].
    pub fn contended_lock(&self) -> Option<&str> {
        contended_lock(&self.name, self.expiry())
    }
}

/// A page of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValuePage {
    /// Ascending by the bytes of their names.
    pub values: Vec<ListedValue>,
    /// The revision at which all pages show the values. A watch from it reports exactly the later changes.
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

impl ChangePage {
    /// True if the page had room for any further change, so that the member knew none.
    pub fn is_complete(&self) -> bool {
        let bytes =
            |change: &ValueChange| change.name.len() + change.value.as_ref().map_or(0, |it| it.data.0.len());
        let used: usize = self.changes.iter().map(bytes).sum();
        self.changes.len() < VALUE_PAGE_MAX
            && used + VALUE_NAME_MAX_BYTES + VALUE_MAX_BYTES <= VALUE_PAGE_MAX_BYTES
    }
}

/// The present or an earlier content of a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueVersion {
    /// Only the present content can expire.
    pub details: ValueDetails,
    /// The revision at which it was written.
    pub revision: Revision,
    /// The value's present data object.
    pub object: ObjectId,
    /// The entry that has replaced it. None for the present content.
    pub replaced: Option<LogIndex>,
    /// Its size.
    pub bytes: u32,
    pub metadata: VersionMetadata,
    /// The content, if that was requested and is readable.
    pub data: Option<SecretBytes>,
}

/// A value with its versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueHistory {
    /// None if there is no such value.
    pub metadata: Option<ValueMetadata>,
    /// The present version, or 0 if it has none yet.
    pub present: u32,
    /// The oldest version, or 0 if it has never had as many as it keeps.
    pub oldest: u32,
    /// All of them, or the requested one, the newest first. Only a secret lists those whose contents are gone.
    pub versions: Vec<ValueVersion>,
    /// False if no quorum has confirmed it.
    pub is_confirmed: bool,
}

/// A page of names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamePage {
    /// Ascending by their bytes, and each with the prefix.
    pub names: Vec<String>,
    /// True if further ones follow the last one.
    pub has_more: bool,
    /// False if no quorum has confirmed it.
    pub is_confirmed: bool,
}

/// Where a contender for a lock stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockTurn {
    /// An earlier contender still has its entry.
    Waiting,
    Held,
    /// Its entry was deleted or changed, or the group was restored.
    Lost,
}

/// The answer to a [`ValueCall`](crate::ValueCall).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum ValueAnswer {
    /// The answer to a change of values or leases.
    Written(ValueOutcome),
    /// The answer to Get.
    Value(Option<Value>),
    /// The answer to List and Range.
    Page(ValuePage),
    /// The answer to Changes.
    Changes(ChangePage),
    /// The changes after this revision are not kept any more.
    TooOld(Revision),
    /// This revision is not from the group's history since its last restore.
    Foreign(Revision),
    /// The answer to Versions.
    Versions(Box<ValueHistory>),
    /// The answer to AwaitLock.
    Turn(LockTurn),
    /// The answer to Edit, with the custom metadata that the value has after a new version.
    Edited(
        ValueOutcome,
        #[serde(deserialize_with = "keyraft_core::codec::collect_map")] BTreeMap<String, String>,
    ),
    /// The answer to Names.
    Names(NamePage),
}

/// Says which content of which value is in an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DisclosedContent<'a> {
    pub name: &'a str,
    pub object: ObjectId,
    pub revision: Revision,
}

impl ValueAnswer {
    /// How a change has ended.
    pub fn outcome(&self) -> Option<&ValueOutcome> {
        if let Self::Written(outcome) | Self::Edited(outcome, _) = self { Some(outcome) } else { None }
    }

    /// The data objects whose contents it has.
    pub fn disclosed(&self) -> Vec<ObjectId> {
        self.contents("").iter().map(|content| content.object).collect()
    }

    /// The contents that it has. `requested` is the name in a request for one value, which the answer does not repeat.
    pub fn contents<'a>(&'a self, requested: &'a str) -> Vec<DisclosedContent<'a>> {
        let content = |name: &'a str, object, revision| DisclosedContent { name, object, revision };
        match self {
            Self::Value(value) => value.iter().map(|it| content(requested, it.object, it.revision)).collect(),
            Self::Page(page) => {
                let rows = page.values.iter().filter(|row| row.data.is_some());
                rows.map(|row| content(&row.name, row.object, row.revision)).collect()
            }
            Self::Changes(page) => {
                let puts = page.changes.iter().filter_map(|row| Some((&row.name, row.value.as_ref()?)));
                puts.map(|(name, value)| content(name, value.object, value.revision)).collect()
            }
            Self::Versions(all) => {
                let rows = all.versions.iter().filter(|row| row.data.is_some());
                rows.map(|row| content(requested, row.object, row.revision)).collect()
            }
            Self::Written(_) | Self::Edited(..) | Self::Names(_) => Vec::new(),
            Self::TooOld(_) | Self::Foreign(_) | Self::Turn(_) => Vec::new(),
        }
    }

    /// The details of its values, in their order.
    pub(crate) fn details(&self) -> Vec<ValueDetails> {
        match self {
            Self::Value(value) => value.iter().filter_map(|value| value.details).collect(),
            Self::Page(page) => page.values.iter().filter_map(|row| row.details).collect(),
            Self::Changes(page) => {
                page.changes.iter().filter_map(|row| row.value.as_ref()?.details).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Replaces them. Those that are missing become None.
    pub(crate) fn set_details(&mut self, details: Vec<ValueDetails>) {
        let mut details = details.into_iter();
        match self {
            Self::Value(Some(value)) => value.details = details.next(),
            Self::Page(page) => page.values.iter_mut().for_each(|row| row.details = details.next()),
            Self::Changes(page) => {
                let values = page.changes.iter_mut().filter_map(|row| row.value.as_mut());
                values.for_each(|value| value.details = details.next());
            }
            _ => {}
        }
    }

    pub(crate) fn with_details(mut self, details: Vec<ValueDetails>) -> Self {
        self.set_details(details);
        self
    }
}
