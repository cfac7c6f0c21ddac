//! The last backup, the number of keys that are newer, and the objects that were restored from backups.

use crate::released::Rule;
use crate::{Applied, Effects, Phase, State, malformed, shared};
use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ApplicationName, BackupPoint, LogIndex, ObjectId};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backups {
    last: Option<Arc<BackupPoint>>,
    /// Counted as objects come and go, because every scrape of the metrics reads it.
    newer_keys: u64,
    /// The first id of each existing object that was restored.
    #[serde(deserialize_with = "shared::map")]
    pub origins: OrdMap<ObjectId, ObjectId>,
}

impl State {
    /// When the last recorded backup was created.
    pub fn last_backup(&self) -> Option<UnixMillis> {
        self.backups.last.as_ref().map(|last| last.created)
    }

    /// The number of secret and private keys that the last backup lacks.
    pub fn keys_newer_than_backup(&self) -> u64 {
        self.backups.newer_keys
    }

    /// True if a value or another data object was written after the last backup.
    pub fn has_values_newer_than_backup(&self) -> bool {
        self.revisions.last_write > self.backups.last.as_ref().map_or(LogIndex(0), |last| last.index)
    }

    /// The KMIP clients that a group restored from the last backup would refuse. Empty without a backup.
    pub fn clients_newer_than_backup(&self) -> Vec<ApplicationName> {
        let Some(last) = &self.backups.last else { return Vec::new() };
        self.clients
            .details()
            .filter(|(_, details)| details.key_changed > last.index && details.expires().is_some())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Describes a backup of this state.
    pub fn backup_point(&self, created: UnixMillis) -> BackupPoint {
        let unused = self.object_ids.reserved.values().flatten().copied().collect();
        BackupPoint { created, index: self.applied, next_object: ObjectId(self.object_ids.next), unused }
    }

    /// Records the backup from which this state was read.
    pub fn count_as_backed_up(&mut self, created: UnixMillis) {
        self.backups.last = Some(Arc::new(self.backup_point(created)));
        self.backups.newer_keys = 0;
    }

    /// The id that an object had before it was first restored from a backup, or else its own.
    pub fn origin(&self, object: ObjectId) -> ObjectId {
        self.backups
            .origins
            .get(&object)
            .copied()
            .or(self.deleted.kept(object).map(|kept| kept.origin))
            .unwrap_or(object)
    }

    /// The objects with this id or [`State::origin`] that were not deleted. They may be different keys, because another
    /// history of the group can have used the same id.
    pub fn objects_with_origin(&self, origin: ObjectId) -> impl Iterator<Item = ObjectId> {
        let restored =
            self.backups.origins.iter().filter(move |(_, first)| **first == origin).map(|(id, _)| *id);
        let exists =
            |id: &ObjectId| self.object(*id).is_some_and(|row| !matches!(row.phase, Phase::Deleting(_)));
        std::iter::once(origin).chain(restored).filter(exists)
    }

    pub(crate) fn record_backup(&mut self, point: BackupPoint) -> Applied {
        if point.index > self.applied
            || point.next_object.0 > self.object_ids.next
            || point.unused.last() >= Some(&point.next_object)
            || point.unused.len() > limits::MEMBERS_MAX * limits::RESERVED_IDS_MAX
        {
            return Err(malformed("the backup is not one of this group's log"));
        }
        if point.index < self.recovery.last_removal {
            return Err(malformed(
                "a recovery key of the backup was removed meanwhile, so create another backup",
            ));
        }
        // A slow backup can end after a later one.
        if self.backups.last.as_ref().is_none_or(|last| last.index <= point.index) {
            self.backups.last = Some(Arc::new(point));
            self.recount_newer_keys();
        }
        Ok(Effects::default())
    }

    pub(crate) fn forget_last_backup(&mut self) {
        self.backups.last = None;
        self.recount_newer_keys();
    }

    pub(crate) fn record_origins(&mut self, origins: Vec<(ObjectId, ObjectId)>) -> Effects {
        self.backups.origins.extend(origins.into_iter().filter(|(id, _)| self.objects.contains_key(id)));
        Effects::default()
    }

    pub(crate) fn recount_newer_keys(&mut self) {
        let last = self.backups.last.as_deref();
        let later = self.objects.range(last.map_or(ObjectId(0), |last| last.next_object)..).map(|(id, _)| id);
        let candidates = last.into_iter().flat_map(|last| &last.unused).chain(later);
        self.backups.newer_keys = candidates.filter(|id| self.is_newer_key(**id)).count() as u64;
    }

    /// Called after an object was added.
    pub(crate) fn count_for_backup(&mut self, object: ObjectId) {
        self.backups.newer_keys += u64::from(self.is_newer_key(object));
    }

    /// Called before an object is removed.
    pub(crate) fn uncount_for_backup(&mut self, object: ObjectId) {
        self.backups.newer_keys = self.backups.newer_keys.saturating_sub(self.is_newer_key(object).into());
        self.backups.origins.remove(&object);
    }

    fn is_newer_key(&self, id: ObjectId) -> bool {
        self.follows(Rule::BackupCounts)
            && self
                .backups
                .last
                .as_ref()
                .is_none_or(|last| id >= last.next_object || last.unused.contains(&id))
            && self.object(id).is_some_and(|row| row.class.is_resident())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{apply, create_objects, group_of_three, object, request_context};
    use crate::{Command, CommandResult};
    use keyraft_core::domain::{ContentKey, Generation, MemberId, ObjectClass, Version};

    fn create(state: &mut State, id: u64, class: ObjectClass) {
        let content = ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
        let (request, objects) = (request_context(1, id, 1, 0), vec![object(content, class)]);
        apply(state, create_objects(request, objects));
    }

    #[test]
    fn keys_that_are_created_during_a_backup_are_newer_whatever_their_ids_are() {
        let mut state = group_of_three();
        let reserve = Command::ReserveIds { member: MemberId(1), count: 4 };
        let slow = state.backup_point(UnixMillis(9));
        apply(&mut state, reserve.clone());
        create(&mut state, 3, ObjectClass::SecretKey);
        let point = state.backup_point(UnixMillis(5));
        apply(&mut state, reserve);
        create(&mut state, 1, ObjectClass::PrivateKey);
        create(&mut state, 2, ObjectClass::PublicKey);
        create(&mut state, 5, ObjectClass::SecretKey);
        assert_eq!((state.last_backup(), state.keys_newer_than_backup()), (None, 3));
        for recorded in [point.clone(), slow] {
            apply(&mut state, Command::RecordBackup(recorded));
            assert_eq!((state.last_backup(), state.keys_newer_than_backup()), (Some(UnixMillis(5)), 2));
        }
        state.recovery.last_removal = state.applied;
        assert!(matches!(
            apply(&mut state, Command::RecordBackup(point.clone())),
            CommandResult::Rejected(_)
        ));
        let future = Command::RecordBackup(BackupPoint { index: LogIndex(u64::MAX), ..point });
        assert!(matches!(apply(&mut state, future), CommandResult::Rejected(_)));
    }
}
