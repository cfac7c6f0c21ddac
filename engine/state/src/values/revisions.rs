//! How log indexes become revisions, and which entries have last changed which names.

use std::ops::Range;

use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ClusterEpoch, Feature, GroupId, LogIndex, ObjectClass, PartitionId, Revision};
use keyraft_core::limits::{FIRST_REVISIONS, FORCED_GAP, WIDE_GAP_MAX};
use serde::{Deserialize, Serialize};

use crate::{State, shared};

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
    /// The last entry that has written a data object that does not expire, in any partition.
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
    pub(super) fn may_have_changed(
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

    pub(super) fn note_write(&mut self, bucket: u16, index: LogIndex) {
        self.written.insert(bucket, index);
    }

    pub(super) fn note_delete(&mut self, partition: PartitionId, index: LogIndex) {
        self.marks.entry(partition).or_default().deleted = index;
    }

    pub(super) fn note_other_change(&mut self, partition: PartitionId, is_protected: bool, index: LogIndex) {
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

impl State {
    pub fn revisions(&self) -> &Revisions {
        &self.revisions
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
