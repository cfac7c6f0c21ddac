//! Values: their revisions, and the entries that store or delete one without a finalization.
//!
//! Labels are encrypted, so only the primary knows which object has a name. Its entry names the state in which it has
//! looked that up, and is rejected if the answer may have changed since.

use crate::apply::{Applied, malformed};
use crate::command::FIRST_VERSION;
use crate::released::Rule;
use crate::{
    Author, Command, CommandResult, DeletionKind, Effects, FinalizationResult, NewObject, ObjectChange,
    Phase, Rejection, RequestContext, RequestState, State, shared,
};
use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ClusterEpoch, ContentKey, Feature, Generation, LogIndex, ManagementChange, ObjectClass, ObjectId,
    PartitionChange, PartitionId, Revision, ValueOutcome,
};
use keyraft_core::limits::{
    FIRST_REVISIONS, FORCED_GAP, REVISION_GAP_MAX, REVISION_TIME_MAX, VALUE_BUCKETS, WIDE_GAP_MAX,
};
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A put or a delete, as the primary has decided it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueWrite {
    /// The last entry of the state in which the name was looked up.
    pub basis: LogIndex,
    /// The current generation in that state.
    pub generation: Generation,
    /// A hash of the partition and the name, keyed with the envelope key of that generation.
    pub bucket: u16,
    /// True for a put without a condition. Only a protected object can keep it from becoming the value.
    pub is_unconditional_put: bool,
    /// What happens.
    pub action: ValueAction,
}

/// What a [`ValueWrite`] does. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueAction {
    /// Creates a data object, or replaces one by its next version.
    Put(NewObject),
    /// Deletes all data objects with the name, at this time of the primary.
    Delete(Vec<ObjectId>, UnixMillis),
    /// Only records the result, so that a delayed attempt of the same request cannot succeed later.
    Nothing(ValueOutcome),
}

/// A finalized data object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataObject {
    /// Its envelope.
    pub content: ContentKey,
    /// Its partition.
    pub partition: PartitionId,
    /// True if it is protected.
    pub protected: bool,
    /// The entry that has last written it, or has moved it.
    pub index: LogIndex,
}

/// What an entry has done to a data object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataChange {
    /// It was created, replaced, moved, protected or unprotected.
    Set(DataObject),
    /// It was deleted.
    Deleted(ObjectId),
    /// It was kept after its deletion, and is purged now.
    Purged(ObjectId),
}

/// What the state knows about values besides their objects. It is empty until the group has the feature.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Values {
    /// The entry at which revisions begin. Older objects count as written by it.
    first: LogIndex,
    /// A revision is a log index plus this. It differs between groups, and between two restores of one backup.
    offset: u64,
    /// The last put or delete in each bucket.
    #[serde(deserialize_with = "shared::map")]
    written: OrdMap<u16, LogIndex>,
    #[serde(deserialize_with = "shared::map")]
    marks: OrdMap<PartitionId, Marks>,
    /// The last entry that has written a data object of any partition.
    pub(crate) last_write: LogIndex,
}

/// The last entries that may have taken a name from a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Marks {
    /// A [`ValueWrite`] has deleted objects.
    deleted: LogIndex,
    /// Another command has changed a data object, which may also have added a name.
    other: LogIndex,
    /// The same for a protected object.
    protected: LogIndex,
}

impl Values {
    pub(crate) fn forget_partition(&mut self, partition: PartitionId) {
        self.marks.remove(&partition);
    }

    fn marks_of(&self, partition: PartitionId) -> Marks {
        self.marks.get(&partition).copied().unwrap_or_default()
    }
}

/// The objects that a command may change, as they were before it.
pub(crate) struct DataBefore {
    /// Each with whether it was a kept data object.
    objects: Vec<(ObjectId, Option<DataObject>, bool)>,
    is_value_write: bool,
}

impl State {
    /// The revision of an entry.
    pub fn revision_at(&self, index: LogIndex) -> Revision {
        Revision(index.max(self.values.first).0 + self.values.offset)
    }

    /// The entry of a revision, which may lie ahead. None if it is older than the first revision.
    pub fn index_of(&self, revision: Revision) -> Option<LogIndex> {
        revision.0.checked_sub(self.values.offset).map(LogIndex).filter(|index| *index >= self.values.first)
    }

    /// The last entry that has changed a data object of a partition otherwise than by a put.
    pub fn last_change_besides_puts(&self, partition: PartitionId) -> LogIndex {
        let Marks { deleted, other, .. } = self.values.marks_of(partition);
        deleted.max(other)
    }

    /// An object, if it is a finalized data object.
    pub fn data_object(&self, id: ObjectId) -> Option<DataObject> {
        let row =
            self.object(id).filter(|row| row.class == ObjectClass::Data && row.phase == Phase::Active)?;
        let at = self.placement(id);
        Some(DataObject {
            content: row.content,
            partition: at.partition,
            protected: at.protected,
            index: row.index,
        })
    }

    /// Gives all values the time in microseconds as their revision. No log grows by a million entries a second, so that is
    /// above the revisions of every earlier history, also of those that this state knows nothing about. If the clock is
    /// behind, the revisions still grow from this state's, and chance keeps two restores apart.
    pub(crate) fn restart_revisions(&mut self, now: UnixMillis, random: u64) {
        let (skipped, time) =
            (self.revision_at(self.applied).0, now.0.saturating_mul(1000).min(REVISION_TIME_MAX));
        let first = match time > skipped.saturating_sub(FORCED_GAP).max(self.applied.0) {
            true => time + random % 1000,
            false => skipped + 1 + random % REVISION_GAP_MAX,
        };
        self.restart_revisions_at(first - self.applied.0);
    }

    fn restart_revisions_at(&mut self, offset: u64) {
        self.values =
            Values { first: self.applied, offset, last_write: self.values.last_write, ..Values::default() };
    }

    /// Puts the first revisions where the group's random id says, so that it recognizes those of another group.
    pub(crate) fn choose_own_revisions(&mut self) {
        if let Some(group) = self.group().filter(|_| self.supports(Feature::OwnRevisions)) {
            let Range { start, end } = FIRST_REVISIONS;
            self.values.offset = start + u64::from_be_bytes(group.id.0) % (end - start);
        }
    }

    /// Begins the revisions of a group that has just got the feature.
    pub(crate) fn begin_revisions(&mut self) {
        self.values.first = self.applied;
        self.choose_own_revisions();
        let data = self.objects().filter(|(_, row)| row.class == ObjectClass::Data);
        self.values.last_write = data.map(|(_, row)| row.index).max().unwrap_or_default();
        // It may have been restored from a backup of a lower level. Its object ids are all that is random in such a state.
        if self.group().is_some_and(|group| group.epoch > ClusterEpoch(1)) {
            let random = self.next_object.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            self.restart_revisions_at(self.values.offset + 1 + random % WIDE_GAP_MAX);
        }
    }

    pub(crate) fn write_value(
        &mut self,
        request: &RequestContext,
        author: &Author,
        write: ValueWrite,
    ) -> Applied {
        let ValueWrite { basis, generation, bucket, is_unconditional_put, action } = write;
        if bucket >= VALUE_BUCKETS || request.id.sequence == 0 {
            return Err(malformed("a value's bucket or its request is out of range"));
        }
        // Buckets of different generations cannot be compared.
        if Some(generation) != self.generation() {
            return Err(Rejection::StaleGeneration(generation));
        }
        let marks = self.values.marks_of(author.partition);
        if self.values.written.get(&bucket).is_some_and(|written| *written > basis)
            || basis < if is_unconditional_put { marks.protected } else { marks.other }
        {
            return Err(Rejection::NameChanged);
        }
        let (index, revision) = (self.applied, self.revision_at(self.applied));
        let (outcome, effects) = match action {
            ValueAction::Put(new) => {
                let object = new.content.object;
                (ValueOutcome::Changed { revision, object }, self.put_value(request, author, new)?)
            }
            ValueAction::Delete(objects, at) => {
                let object = *objects.first().ok_or_else(|| malformed("a deletion names no object"))?;
                (ValueOutcome::Changed { revision, object }, self.delete_value(author, objects, at)?)
            }
            ValueAction::Nothing(outcome) => (outcome, Effects::default()),
        };
        if !effects.objects.is_empty() {
            self.values.written.insert(bucket, index);
        }
        let result = RequestState::Value(outcome);
        self.requests.record(request, index, result.clone());
        Ok(Effects { outcome: CommandResult::Request(result), ..effects })
    }

    fn put_value(&mut self, request: &RequestContext, author: &Author, new: NewObject) -> Applied {
        if new.class != ObjectClass::Data {
            return Err(malformed("a value is a data object"));
        }
        if new.content.version != FIRST_VERSION {
            return self.replace_object(self.applied, request, author, new);
        }
        let effects = self.create_objects(self.applied, request, author, vec![new], false)?;
        // No token imports a data object, so there is nobody to wait for.
        let done = FinalizationResult::Done { holders: BTreeSet::new(), excluded: BTreeMap::new() };
        self.finalize_one(self.applied, request.id, done);
        Ok(effects)
    }

    fn delete_value(&mut self, author: &Author, objects: Vec<ObjectId>, at: UnixMillis) -> Applied {
        for id in &objects {
            let object = self.data_object(*id).filter(|object| object.partition == author.partition);
            object.ok_or(Rejection::NoSuchObject(*id))?;
            self.check_unprotected(author.partition, *id)?;
        }
        if !mutant::is_on(Mutant::KeepDeletedValue) {
            self.keep_objects(author, &objects, DeletionKind::Ordinary, at, false)?;
            self.remove_objects(&objects);
        }
        self.values.marks.entry(author.partition).or_default().deleted = self.applied;
        Ok(Effects { objects, ..Effects::default() })
    }

    /// What [`State::data_changes`] compares with. A rewrap changes no object, and a creation shows with its finalization.
    pub(crate) fn data_before(&self, command: &Command) -> DataBefore {
        let mut is_value_write = false;
        let ids = match command {
            Command::ChangeObjects { change, .. } => match change {
                ObjectChange::Create { .. }
                | ObjectChange::CreateRecorded { .. }
                | ObjectChange::Restore { .. } => Vec::new(),
                ObjectChange::Replace(object)
                | ObjectChange::Restrict { object, .. }
                | ObjectChange::RestrictProtected { object, .. } => {
                    vec![object.content.object]
                }
                ObjectChange::Remove { objects, .. } => objects.clone(),
                ObjectChange::Destroy(object, ..) => vec![*object],
                ObjectChange::Value(write) => {
                    is_value_write = true;
                    match &write.action {
                        ValueAction::Put(object) => vec![object.content.object],
                        ValueAction::Delete(objects, _) => objects.clone(),
                        ValueAction::Nothing(_) => Vec::new(),
                    }
                }
            },
            Command::Finalize { finalizations } => {
                let pending = finalizations.iter().flat_map(|end| self.objects_of(end.request));
                pending.filter(|(_, row)| row.class == ObjectClass::Data).map(|(id, _)| id).collect()
            }
            Command::Manage { change, .. } => match &**change {
                ManagementChange::Partition(_, change) => PartitionChange::objects(change).to_vec(),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        let is_kept = |id| self.kept(id).is_some_and(|row| row.class == ObjectClass::Data);
        let objects = ids.into_iter().map(|id| (id, self.data_object(id), is_kept(id))).collect();
        DataBefore { objects, is_value_write }
    }

    /// What the entry that was just applied has done to data objects. It marks their partitions.
    pub(crate) fn data_changes(&mut self, before: DataBefore) -> Vec<DataChange> {
        let mut changes = Vec::new();
        for (id, old, was_kept) in before.objects {
            if was_kept && self.kept(id).is_none() {
                changes.push(DataChange::Purged(id));
            }
            let mut new = self.data_object(id);
            if new == old {
                continue;
            }
            if self.follows(Rule::Revisions) && new.is_some() {
                self.values.last_write = self.applied;
            }
            if self.follows(Rule::Revisions) && !before.is_value_write {
                for object in old.iter().chain(&new) {
                    let marks = self.values.marks.entry(object.partition).or_default();
                    marks.other = self.applied;
                    if object.protected {
                        marks.protected = self.applied;
                    }
                }
                // For its new partition, a moved value is a new one.
                if let Some(moved) =
                    new.as_mut().filter(|new| old.is_some_and(|old| old.partition != new.partition))
                    && let Some(row) = self.objects.get_mut(&id)
                {
                    (row.index, moved.index) = (self.applied, self.applied);
                }
            }
            changes.push(new.map_or(DataChange::Deleted(id), DataChange::Set));
        }
        changes
    }
}

#[cfg(test)]
mod tests;
