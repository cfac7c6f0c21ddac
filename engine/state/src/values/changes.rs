//! What an entry has done to data objects, whichever command it has. Revisions, expiries and earlier contents follow from
//! that, so they are the same for a put and for a call of the module.

use keyraft_core::domain::{
    ContentKey, Expiry, Feature, LogIndex, ManagementChange, ObjectClass, ObjectId, PartitionChange,
    PartitionId,
};

use super::leases::LeaseChange;
use crate::released::Rule;
use crate::{Command, Hiding, ObjectChange, Phase, State, ValueAction, ValueStep};

/// A finalized data object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataObject {
    pub content: ContentKey,
    pub partition: PartitionId,
    pub protected: bool,
    /// The entry that has last written it, or has moved it.
    pub index: LogIndex,
    /// The version that users see. Unlike that of the envelope, it continues when a deleted value is restored.
    pub version: u32,
    pub expiry: Expiry,
    pub hiding: Hiding,
}

impl DataObject {
    /// True if only edits, its list of versions and its deletion find it.
    pub fn is_hidden(&self) -> bool {
        self.hiding == Hiding::Hidden
    }

    /// True if it can vanish without a write.
    pub fn expires(&self) -> bool {
        self.expiry != Expiry::Never || matches!(self.hiding, Hiding::At(_))
    }
}

/// What an entry has done to a data object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataChange {
    /// It was created, replaced, moved, protected or unprotected.
    Set(DataObject),
    Deleted(ObjectId),
    /// It was kept after its deletion and is purged now, or its earlier contents are.
    Purged(ObjectId),
    /// This version of it was deleted or destroyed.
    Withdrawn(ObjectId, u32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// It has marked the buckets of its names, or only deletes values that were found as expiring.
    ValueWrite,
    Other,
}

/// The objects that a command may change, as they were before it.
pub(crate) struct DataBefore {
    /// Each with the size of its envelope.
    objects: Vec<(ObjectId, Option<DataObject>, u32)>,
    /// The objects whose contents it erases if it succeeds.
    purged: Vec<ObjectId>,
    /// The values that it edits, with the versions that it withdraws.
    edited: Vec<(ObjectId, Vec<u32>)>,
    kind: Kind,
}

impl DataBefore {
    /// A rewrap changes no object, and a creation shows with its finalization.
    pub fn of(state: &State, command: &Command) -> Self {
        let (mut purged, mut edited) = (Vec::new(), Vec::new());
        let (kind, ids) = match command {
            Command::ChangeObjects { change, .. } => {
                if let ObjectChange::Transact(transaction) = change {
                    edited.extend(
                        transaction.edits().map(|it| (it.object.content.object, it.withdrawn.clone())),
                    );
                }
                changed_by(state, change)
            }
            Command::ExpireLeases(at, leases) => {
                let mut ids =
                    Vec::from_iter(leases.iter().flat_map(|(lease, _)| state.leases.values_of(*lease)));
                let hidden = Vec::from_iter(state.due_to_hide(*at).filter(|id| !ids.contains(id)));
                ids.extend(hidden);
                (Kind::ValueWrite, ids)
            }
            Command::Finalize { finalizations } => {
                let pending = finalizations.iter().flat_map(|end| state.objects_of(end.request));
                (
                    Kind::Other,
                    pending.filter(|(_, row)| row.class == ObjectClass::Data).map(|(id, _)| id).collect(),
                )
            }
            Command::Manage { change, .. } => match &**change {
                ManagementChange::Partition(_, PartitionChange::Purge(ids)) => {
                    let is_kept =
                        |id| state.deleted.kept(id).is_some_and(|row| row.class == ObjectClass::Data);
                    for id in
                        ids.iter().copied().filter(|id| is_kept(*id) || state.data_object(*id).is_some())
                    {
                        // The contents of a restored value are in the envelopes of other objects.
                        purged.extend(state.earlier.of(id).map(|row| row.content.object).chain([id]));
                    }
                    purged.dedup();
                    (Kind::Other, Vec::new())
                }
                ManagementChange::Partition(_, change) => {
                    (Kind::Other, PartitionChange::objects(change).to_vec())
                }
                _ => (Kind::Other, Vec::new()),
            },
            _ => (Kind::Other, Vec::new()),
        };
        let before = |id| (id, state.data_object(id), state.partitions.placement(id).bytes);
        Self { objects: ids.into_iter().map(before).collect(), purged, edited, kind }
    }

    /// What the entry that was just applied has done to data objects. It marks their partitions.
    pub fn changes(self, state: &mut State) -> Vec<DataChange> {
        let has_purged = state.deleted.marks().purged == state.applied;
        let mut changes =
            Vec::from_iter(self.purged.into_iter().filter(|_| has_purged).map(DataChange::Purged));
        for (id, old, bytes) in self.objects {
            let new = state.data_object(id);
            if new == old {
                continue;
            }
            // A lock does not make a backup due.
            if state.follows(Rule::Revisions) && new.is_some_and(|new| new.expiry == Expiry::Never) {
                state.revisions.last_write = state.applied;
            }
            if state.follows(Rule::Revisions) && self.kind != Kind::ValueWrite {
                for object in old.iter().chain(&new) {
                    state.revisions.note_other_change(object.partition, object.protected, state.applied);
                }
                // For its new partition, a moved value is a new one.
                if old.zip(new).is_some_and(|(old, new)| old.partition != new.partition)
                    && let Some(row) = state.objects.get_mut(&id)
                {
                    row.index = state.applied;
                }
            }
            if let Some((_, withdrawn)) = self.edited.iter().find(|(edited, _)| *edited == id) {
                changes.extend(withdrawn.iter().map(|version| DataChange::Withdrawn(id, *version)));
            } else if let Some(old) = old.filter(|_| state.supports(Feature::Transactions)) {
                state.follow_change((old, bytes), new);
                changes.extend(
                    new.filter(DataObject::is_hidden).map(|new| DataChange::Withdrawn(id, new.version)),
                );
            }
            changes.push(state.data_object(id).map_or(DataChange::Deleted(id), DataChange::Set));
        }
        changes
    }
}

fn changed_by(state: &State, change: &ObjectChange) -> (Kind, Vec<ObjectId>) {
    match change {
        ObjectChange::Create { .. }
        | ObjectChange::CreateRecorded { .. }
        | ObjectChange::Restore { .. }
        | ObjectChange::Lease(LeaseChange::Grant(..)) => (Kind::Other, Vec::new()),
        ObjectChange::CreatePrepared { objects, .. } => {
            let data = objects.iter().filter(|object| object.class == ObjectClass::Data);
            (Kind::Other, data.map(|object| object.content.object).collect())
        }
        ObjectChange::Replace(object)
        | ObjectChange::Restrict { object, .. }
        | ObjectChange::RestrictProtected { object, .. } => (Kind::Other, vec![object.content.object]),
        ObjectChange::Remove { objects, .. } => (Kind::Other, objects.clone()),
        ObjectChange::Destroy(object, ..) => (Kind::Other, vec![*object]),
        ObjectChange::Value(write) => match &write.action {
            ValueAction::Put(object) => (Kind::ValueWrite, vec![object.content.object]),
            ValueAction::Delete(objects, _) => (Kind::ValueWrite, objects.clone()),
            ValueAction::Nothing(_) => (Kind::ValueWrite, Vec::new()),
        },
        ObjectChange::Transact(transaction) => {
            (Kind::ValueWrite, transaction.writes().filter_map(ValueStep::object).collect())
        }
        ObjectChange::Lease(LeaseChange::End(lease, _)) => {
            (Kind::ValueWrite, state.leases.values_of(*lease).collect())
        }
    }
}

impl State {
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
            version: self.earlier.version_of(row.content),
            expiry: self.leases.expiry_of(id),
            hiding: self.earlier.hiding_of(id),
        })
    }

    /// Brings the expiry and the earlier contents of a data object in line with its change.
    fn follow_change(&mut self, (old, bytes): (DataObject, u32), new: Option<DataObject>) {
        let id = old.content.object;
        let Some(new) = new else {
            self.leases.end_expiry(id);
            match self.deleted.kept(id) {
                Some(_) => self.earlier.unpin(id),
                None => self.earlier.forget(id),
            }
            return;
        };
        let is_kept = self.partitions.get(new.partition).is_some_and(|row| row.keep_deleted_seconds > 0);
        if new.partition != old.partition {
            self.leases.follow_move(id, new.partition);
            self.earlier.drop_contents_of(id);
        } else if new.content.version != old.content.version && old.expiry == Expiry::Never && is_kept {
            self.earlier.keep(old, bytes, self.applied);
        }
    }
}
