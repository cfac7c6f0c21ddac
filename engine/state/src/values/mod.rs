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

mod revisions; // revisions, and the last writes of names
#[cfg(test)]
mod tests;

pub use revisions::Revisions;

use crate::apply::{Applied, malformed};
use crate::command::FIRST_VERSION;
use crate::objects::writer::ObjectWriter;
use crate::released::Rule;
use crate::{
    Command, DeletionKind, Effects, FinalizationResult, NewObject, ObjectChange, Phase, Rejection,
    RequestState, State,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ClusterEpoch, ContentKey, Feature, Generation, LogIndex, ManagementChange, ObjectClass, ObjectId,
    PartitionChange, PartitionId, ValueOutcome,
};
use keyraft_core::limits::VALUE_BUCKETS;
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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
