//! Values: data objects that are stored, read and watched by their names.
//!
//! A value is an ordinary data object, so partitions, quotas, protection, rotations and backups need nothing new for it.
//! No token imports a data object, so a put or a delete takes one entry, and has no finalization.
//!
//! Labels are encrypted, so the state does not know which object has a name. The primary looks that up in its index, and
//! decides about the caller's condition. Its entry names the state in which it has done so, the *basis*, and a keyed hash
//! of the name, the *bucket*. The entry is rejected if the answer may have changed since: if another put or delete has
//! written the same bucket, or another command, such as one of the module, has changed a data object of the partition.
//!
//! Each member derives its index of names from the [`DataChange`]s that `apply` returns.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ClusterEpoch, ContentKey, Feature, Generation, GroupId, LogIndex, ManagementChange, ObjectClass,
    ObjectId, PartitionChange, PartitionId, Revision, ValueOutcome,
};
use keyraft_core::limits::{FIRST_REVISIONS, FORCED_GAP, VALUE_BUCKETS, WIDE_GAP_MAX};
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};

use crate::command::FIRST_VERSION;
use crate::objects::writer::ObjectWriter;
use crate::released::Rule;
use crate::{
    Applied, Command, DeletionKind, Effects, FinalizationResult, NewObject, ObjectChange, Phase, Rejection,
    RequestState, State, malformed, shared,
};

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

impl ValueWrite {
    pub(crate) fn apply(self, writer: &mut ObjectWriter<'_>) -> Applied {
        let Self { basis, generation, bucket, is_unconditional_put, action } = self;
        let state = &*writer.state;
        if bucket >= VALUE_BUCKETS || writer.request.id.sequence == 0 {
            return Err(malformed("a value's bucket or its request is out of range"));
        }
        // Buckets of different generations cannot be compared.
        if Some(generation) != state.generation() {
            return Err(Rejection::StaleGeneration(generation));
        }
        if state.revisions.may_have_changed(writer.author.partition, bucket, basis, is_unconditional_put) {
            return Err(Rejection::NameChanged);
        }
        let (index, revision) = (state.applied, state.revisions.at(state.applied));
        let (outcome, effects) = match action {
            ValueAction::Put(new) => {
                let object = new.content.object;
                (ValueOutcome::Changed { revision, object }, put(writer, new)?)
            }
            ValueAction::Delete(objects, at) => {
                let object = *objects.first().ok_or_else(|| malformed("a deletion names no object"))?;
                (ValueOutcome::Changed { revision, object }, delete(writer, objects, at)?)
            }
            ValueAction::Nothing(outcome) => (outcome, Effects::default()),
        };
        if !effects.objects.is_empty() {
            writer.state.revisions.note_write(bucket, index);
        }
        Ok(Effects { outcome: writer.record_result(RequestState::Value(outcome)).outcome, ..effects })
    }
}

fn put(writer: &mut ObjectWriter<'_>, new: NewObject) -> Applied {
    if new.class != ObjectClass::Data {
        return Err(malformed("a value is a data object"));
    }
    if new.content.version != FIRST_VERSION {
        return writer.replace(new);
    }
    let effects = writer.create(vec![new], false)?;
    // No token imports a data object, so there is nobody to wait for.
    let done = FinalizationResult::Done { holders: BTreeSet::new(), excluded: BTreeMap::new() };
    let index = writer.state.applied;
    writer.state.finalize_one(index, writer.request.id, done);
    Ok(effects)
}

fn delete(writer: &mut ObjectWriter<'_>, objects: Vec<ObjectId>, at: UnixMillis) -> Applied {
    let (state, author) = (&mut *writer.state, writer.author);
    for id in &objects {
        let object = state.data_object(*id).filter(|object| object.partition == author.partition);
        object.ok_or(Rejection::NoSuchObject(*id))?;
        state.check_unprotected(author.partition, *id)?;
    }
    if !mutant::is_on(Mutant::KeepDeletedValue) {
        state.keep_objects(author, &objects, DeletionKind::Ordinary, at, false)?;
        state.remove_objects(&objects);
    }
    state.revisions.note_delete(author.partition, state.applied);
    Ok(Effects { objects, ..Effects::default() })
}

/// A finalized data object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataObject {
    pub content: ContentKey,
    pub partition: PartitionId,
    pub protected: bool,
    /// The entry that has last written it, or has moved it.
    pub index: LogIndex,
}

/// What an entry has done to a data object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataChange {
    /// It was created, replaced, moved, protected or unprotected.
    Set(DataObject),
    Deleted(ObjectId),
    /// It was kept after its deletion, and is purged now.
    Purged(ObjectId),
}

/// The objects that a command may change, as they were before it.
pub(crate) struct DataBefore {
    /// Each with whether it was a kept data object.
    objects: Vec<(ObjectId, Option<DataObject>, bool)>,
    is_value_write: bool,
}

impl DataBefore {
    /// A rewrap changes no object, and a creation shows with its finalization.
    pub fn of(state: &State, command: &Command) -> Self {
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
                let pending = finalizations.iter().flat_map(|end| state.objects_of(end.request));
                pending.filter(|(_, row)| row.class == ObjectClass::Data).map(|(id, _)| id).collect()
            }
            Command::Manage { change, .. } => match &**change {
                ManagementChange::Partition(_, change) => PartitionChange::objects(change).to_vec(),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        let is_kept = |id| state.deleted.kept(id).is_some_and(|row| row.class == ObjectClass::Data);
        let objects = ids.into_iter().map(|id| (id, state.data_object(id), is_kept(id))).collect();
        Self { objects, is_value_write }
    }

    /// What the entry that was just applied has done to data objects. It marks their partitions.
    pub fn changes(self, state: &mut State) -> Vec<DataChange> {
        let mut changes = Vec::new();
        for (id, old, was_kept) in self.objects {
            if was_kept && state.deleted.kept(id).is_none() {
                changes.push(DataChange::Purged(id));
            }
            let mut new = state.data_object(id);
            if new == old {
                continue;
            }
            if state.follows(Rule::Revisions) && new.is_some() {
                state.revisions.last_write = state.applied;
            }
            if state.follows(Rule::Revisions) && !self.is_value_write {
                for object in old.iter().chain(&new) {
                    state.revisions.note_other_change(object.partition, object.protected, state.applied);
                }
                // For its new partition, a moved value is a new one.
                if let Some(moved) =
                    new.as_mut().filter(|new| old.is_some_and(|old| old.partition != new.partition))
                    && let Some(row) = state.objects.get_mut(&id)
                {
                    (row.index, moved.index) = (state.applied, state.applied);
                }
            }
            changes.push(new.map_or(DataChange::Deleted(id), DataChange::Set));
        }
        changes
    }
}

impl State {
    pub fn revisions(&self) -> &Revisions {
        &self.revisions
    }

    /// An object, if it is a finalized data object.
    pub fn data_object(&self, id: ObjectId) -> Option<DataObject> {
        let row =
            self.object(id).filter(|row| row.class == ObjectClass::Data && row.phase == Phase::Active)?;
        let at = self.partitions.placement(id);
        Some(DataObject {
            content: row.content,
            partition: at.partition,
            protected: at.protected,
            index: row.index,
        })
    }

    /// Puts the first revisions where the group's random id says, so that it recognizes those of another group.
    pub(crate) fn choose_own_revisions(&mut self) {
        if let Some(group) =
            self.group().map(|group| group.id).filter(|_| self.supports(Feature::OwnRevisions))
        {
            self.revisions.choose_range(group);
        }
    }

    /// Begins the revisions of a group that has just got the feature.
    pub(crate) fn begin_revisions(&mut self) {
        let data = self.objects().filter(|(_, row)| row.class == ObjectClass::Data);
        let last_write = data.map(|(_, row)| row.index).max().unwrap_or_default();
        self.revisions.begin(self.applied, last_write);
        self.choose_own_revisions();
        // It may have been restored from a backup of a lower level. Its object ids are all that is random in such a state.
        if self.group().is_some_and(|group| group.epoch > ClusterEpoch(1)) {
            self.revisions.skip(self.applied, self.object_ids.next.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        }
    }
}

// What the state knows about values besides their objects: how log indexes become revisions, and which entries have last
// changed which names.

/// A restore takes a clock for no later than this many microseconds, in 2112, so that revisions stay exact in JSON.
const REVISION_TIME_MAX: u64 = 1 << 52;
/// The revisions that a restore skips at most if its clock is behind. As microseconds, that is 72 minutes.
const REVISION_GAP_MAX: u64 = 1 << 32;

/// Empty while the group awaits its upgrade. The order of the fields is the format of checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revisions {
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
    /// A value was deleted.
    deleted: LogIndex,
    /// Another command than a put or a delete has changed a data object, which may also have added a name.
    other: LogIndex,
    /// The same for a protected object.
    protected: LogIndex,
}

impl Revisions {
    /// The revision of an entry.
    pub fn at(&self, index: LogIndex) -> Revision {
        Revision(index.max(self.first).0 + self.offset)
    }

    /// The entry of a revision, which may lie ahead. None if it is older than the first revision.
    pub fn index_of(&self, revision: Revision) -> Option<LogIndex> {
        revision.0.checked_sub(self.offset).map(LogIndex).filter(|index| *index >= self.first)
    }

    /// The last entry that has changed a data object of a partition otherwise than by a put.
    pub fn last_change_besides_puts(&self, partition: PartitionId) -> LogIndex {
        let Marks { deleted, other, .. } = self.marks_of(partition);
        deleted.max(other)
    }

    /// Gives all values the time in microseconds as their revision. No log grows by a million entries a second, so that is
    /// above the revisions of every earlier history, also of those that this state knows nothing about. If the clock is
    /// behind, the revisions still grow from this state's, and chance keeps two restores apart.
    pub(crate) fn restart(&mut self, applied: LogIndex, now: UnixMillis, random: u64) {
        let (skipped, time) = (self.at(applied).0, now.0.saturating_mul(1000).min(REVISION_TIME_MAX));
        let first = match time > skipped.saturating_sub(FORCED_GAP).max(applied.0) {
            true => time + random % 1000,
            false => skipped + 1 + random % REVISION_GAP_MAX,
        };
        self.restart_at(applied, first - applied.0);
    }

    /// The same without a clock, for an entry that every member applies.
    fn skip(&mut self, applied: LogIndex, random: u64) {
        self.restart_at(applied, self.offset + 1 + random % WIDE_GAP_MAX);
    }

    fn restart_at(&mut self, first: LogIndex, offset: u64) {
        *self = Self { first, offset, last_write: self.last_write, ..Self::default() };
    }

    fn begin(&mut self, first: LogIndex, last_write: LogIndex) {
        (self.first, self.last_write) = (first, last_write);
    }

    fn choose_range(&mut self, group: GroupId) {
        let Range { start, end } = FIRST_REVISIONS;
        self.offset = start + u64::from_be_bytes(group.0) % (end - start);
    }

    /// True if the lookup of a name in the state at `basis` may have another result now. Only a protected object can keep an
    /// unconditional put from becoming the value.
    fn may_have_changed(
        &self,
        partition: PartitionId,
        bucket: u16,
        basis: LogIndex,
        is_unconditional_put: bool,
    ) -> bool {
        let marks = self.marks_of(partition);
        self.written.get(&bucket).is_some_and(|written| *written > basis)
            || basis < if is_unconditional_put { marks.protected } else { marks.other }
    }

    fn note_write(&mut self, bucket: u16, index: LogIndex) {
        self.written.insert(bucket, index);
    }

    fn note_delete(&mut self, partition: PartitionId, index: LogIndex) {
        self.marks.entry(partition).or_default().deleted = index;
    }

    fn note_other_change(&mut self, partition: PartitionId, is_protected: bool, index: LogIndex) {
        let marks = self.marks.entry(partition).or_default();
        marks.other = index;
        if is_protected {
            marks.protected = index;
        }
    }

    pub(crate) fn forget_partition(&mut self, partition: PartitionId) {
        self.marks.remove(&partition);
    }

    fn marks_of(&self, partition: PartitionId) -> Marks {
        self.marks.get(&partition).copied().unwrap_or_default()
    }
}
