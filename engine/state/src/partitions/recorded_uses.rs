//! The partitions and keys whose uses the audit log records. Only an operator's explicit change ends that for a key.

use crate::released::Rule;
use crate::{Effects, Rejection, State, shared};
use imbl::OrdMap;
use keyraft_core::domain::{ObjectId, PartitionId, RecordedScope};
use serde::{Deserialize, Serialize};

/// Ids are never reused, so those of objects and partitions that are gone do no harm until they are dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedUses {
    #[serde(deserialize_with = "shared::map")]
    partitions: OrdMap<PartitionId, ()>,
    #[serde(deserialize_with = "shared::map")]
    objects: OrdMap<ObjectId, ()>,
}

impl State {
    /// False if no use of any key is recorded.
    pub fn may_record_uses(&self) -> bool {
        let RecordedUses { partitions, objects } = &self.recorded_uses;
        self.options.audit_uses || !partitions.is_empty() || !objects.is_empty()
    }

    /// True if a partition is set to record the uses of all its keys.
    pub fn records_uses_in(&self, partition: PartitionId) -> bool {
        self.recorded_uses.partitions.contains_key(&partition)
    }

    /// True if an existing or kept secret or private key is set to record its uses.
    pub fn records_uses_of(&self, key: ObjectId) -> bool {
        let class = || self.object(key).map(|row| row.class).or(self.deleted.kept(key).map(|row| row.class));
        self.recorded_uses.objects.contains_key(&key) && class().is_some_and(|class| class.is_resident())
    }

    /// True for an object that this state does not know, and that may be a copy of a recorded key.
    pub fn may_record_uses_of(&self, key: ObjectId) -> bool {
        !self.recorded_uses.objects.is_empty() && self.object(key).is_none()
    }

    /// The keys of a partition, with an id from `first` on, that are set to record their uses.
    pub fn recorded_keys(&self, partition: PartitionId, first: ObjectId) -> impl Iterator<Item = ObjectId> {
        let ids = self.recorded_uses.objects.range(first..).map(|(id, ())| *id);
        ids.filter(move |id| self.content_in(partition, *id).is_some() && self.records_uses_of(*id))
    }

    pub(crate) fn set_recording(
        &mut self,
        partition: PartitionId,
        scope: RecordedScope,
        is_on: bool,
    ) -> Result<(), Rejection> {
        match scope {
            RecordedScope::Partition => {
                let is_recorded =
                    |id: &PartitionId| if *id == partition { is_on } else { self.records_uses_in(*id) };
                let recorded =
                    self.partitions.iter().map(|(id, _)| id).filter(is_recorded).map(|id| (id, ())).collect();
                self.recorded_uses.partitions = recorded;
            }
            RecordedScope::Keys(keys) => {
                if let Some(missing) = keys.iter().find(|key| self.content_in(partition, **key).is_none()) {
                    return Err(Rejection::NoSuchObject(*missing));
                }
                keys.into_iter().for_each(|key| self.record_uses_of(key, is_on));
            }
        }
        Ok(())
    }

    /// Follows the change of an object's placement: protection begins the recording, and a move does not end it.
    pub(crate) fn record_uses_after(&mut self, object: ObjectId, before: Option<super::Placement>) {
        let now = self.partitions.placement(object);
        let has_left =
            before.is_some_and(|at| at.partition != now.partition && self.records_uses_in(at.partition));
        if has_left || now.protected && !before.is_some_and(|at| at.protected) {
            self.record_uses_of(object, true);
        }
    }

    pub(crate) fn record_uses_of_created(&mut self, created: &Effects) {
        created.objects.iter().for_each(|object| self.record_uses_of(*object, true));
    }

    pub(crate) fn record_uses_of(&mut self, object: ObjectId, is_on: bool) {
        if !is_on || !self.follows(Rule::RecordedUses) {
            self.recorded_uses.objects.remove(&object);
            return;
        }
        if self.recorded_uses.objects.len() > 2 * self.content_count() {
            let exists = |id: &&ObjectId| self.objects.contains_key(*id) || self.deleted.kept(**id).is_some();
            let remaining = self.recorded_uses.objects.keys().filter(exists).map(|id| (*id, ())).collect();
            self.recorded_uses.objects = remaining;
        }
        self.recorded_uses.objects.insert(object, ());
    }
}
