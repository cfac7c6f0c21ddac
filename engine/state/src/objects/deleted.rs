//! Keeps, restores, purges and expires deleted objects.
//!
//! Invariants: an object is kept from the entry that deletes it, so it is also in `objects`, with the same envelope,
//! until that is finalized. It stays kept until a restore is finalized, and nothing else removes it meanwhile.
//!
//! All deletions by `keyraft key delete` count as those of one client, and all deletions by operators' programs as
//! those of another. At a limit, only objects that the deleting client has also created are erased, and none that was
//! ever protected, or that `keyraft key delete` has deleted. From half of a partition's or the group's limit, that
//! begins as soon as a client has more than 100 kept objects, or more than 256 KiB of them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ContentKey, Expiry, Feature, LogIndex, ObjectClass, ObjectId, PartitionId, Principal, QuotaUsage,
    RequestId,
};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Author, DeletionKind, Effects, Object, PartitionRejection, Phase, Placement, Rejection, State};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deleted {
    pub(super) kept: KeptTable,
    /// The sum of the times that primaries have reported.
    timer_ms: u64,
    marks: KeptMarks,
    /// The keys that have left early for lack of room.
    #[serde(skip)] // Checkpoints have it in a later part.
    evicted_keys: u64,
}

/// That later part.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DeletedAdditions {
    awaiting_finality: Vec<(LogIndex, ObjectId)>,
    evicted_keys: u64,
}

impl Deleted {
    pub(crate) fn additions(&self) -> DeletedAdditions {
        let awaiting_finality = self.kept.awaiting_finality.iter().copied().collect();
        DeletedAdditions { awaiting_finality, evicted_keys: self.evicted_keys }
    }

    pub(crate) fn add(&mut self, additions: DeletedAdditions) {
        self.evicted_keys = additions.evicted_keys;
        for (deletion, id) in additions.awaiting_finality {
            self.kept.update(id, |row| row.awaits_finality = Some(deletion));
        }
    }

    /// The kept objects of all partitions with an id above `last`.
    pub fn kept_after(&self, last: Option<ObjectId>) -> impl Iterator<Item = &KeptObject> {
        let later = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.kept.rows.range(later).map(|(_, row)| row)
    }

    /// A kept object of any partition.
    pub fn kept(&self, id: ObjectId) -> Option<&KeptObject> {
        self.kept.rows.get(&id)
    }

    /// A kept object of a partition.
    ///
    /// # Errors
    /// [`PartitionRejection::NotKept`].
    pub fn kept_in(&self, partition: PartitionId, id: ObjectId) -> Result<&KeptObject, Rejection> {
        Ok(self.kept(id).filter(|row| row.partition == partition).ok_or(PartitionRejection::NotKept(id))?)
    }

    /// What a partition keeps.
    pub fn kept_usage(&self, partition: PartitionId) -> QuotaUsage {
        self.kept.usage(&Scope::Partition(partition), Pool::ALL)
    }

    /// How many deleted keys have left early for lack of room.
    pub fn evicted_keys(&self) -> u64 {
        self.evicted_keys
    }

    /// For how long after the timer's last step an object is still kept at least, in milliseconds.
    pub fn kept_for_ms(&self, row: &KeptObject) -> u64 {
        row.expires_ms.map_or(row.keep_ms, |expires| expires.saturating_sub(self.timer_ms))
    }

    pub fn marks(&self) -> KeptMarks {
        self.marks
    }

    /// Lets members erase from their files what this entry has dropped.
    pub(crate) fn mark_expired(&mut self, index: LogIndex) {
        self.marks.expired = index;
    }

    /// The same as promptly as after a purge.
    pub(crate) fn mark_purged(&mut self, index: LogIndex) {
        self.marks.purged = index;
    }

    pub(crate) fn timer_ms(&self) -> u64 {
        self.timer_ms
    }

    /// The kept objects that a step of the timer by this time may drop.
    pub fn expiring(&self, elapsed_ms: u64) -> impl Iterator<Item = &KeptObject> {
        let due = self.kept.due(self.timer_ms.saturating_add(elapsed_ms));
        due.filter_map(|(expires, id)| expires.and(self.kept(id)))
    }

    /// Lets the time of the objects begin that were deleted before the first entry that is not final.
    pub(crate) fn begin_keeping(&mut self, first_open: Option<LogIndex>) {
        let kept = &mut self.kept;
        while let Some(&(deletion, id)) = kept.awaiting_finality.get_min()
            && first_open.is_none_or(|first| deletion < first)
        {
            kept.update(id, |row| row.awaits_finality = None);
        }
    }

    pub(crate) fn begin_restore(&mut self, id: ObjectId, request: RequestId) {
        self.kept.update(id, |row| row.restoring = Some(request));
    }
}

/// The last entries that have changed the kept objects in a way that members act on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptMarks {
    /// The last step of the timer.
    pub aged: LogIndex,
    /// The last purge, or a later entry that may contain a purged object.
    pub purged: LogIndex,
    /// The last expiry or eviction.
    pub expired: LogIndex,
}

impl State {
    pub fn deleted(&self) -> &Deleted {
        &self.deleted
    }

    /// Checks that the bounds of kept objects allow the deletion of all of these.
    ///
    /// # Errors
    /// [`PartitionRejection::KeptFull`].
    pub fn check_room_to_keep(&self, author: &Author, ids: &[ObjectId]) -> Result<(), Rejection> {
        self.clone().keep_objects(author, ids, DeletionKind::Ordinary, UnixMillis(0), false)
    }

    /// Keeps all of these objects if their partition wants that, or changes nothing. Their time waits if the current entry
    /// `is_revocation`.
    pub(crate) fn keep_objects(
        &mut self,
        author: &Author,
        ids: &[ObjectId],
        kind: DeletionKind,
        at: UnixMillis,
        is_revocation: bool,
    ) -> Result<(), Rejection> {
        let Some(partition) =
            self.partitions.get(author.partition).filter(|row| row.keep_deleted_seconds > 0)
        else {
            return Ok(());
        };
        let (mut table, is_manual) = (self.deleted.kept.clone(), kind != DeletionKind::Ordinary);
        let has_finality = self.supports(Feature::Finality);
        let keys = |table: &KeptTable| table.usage(&Scope::Group, &[Pool::Keys]).objects;
        let (mut expected_keys, mut evicted) = (keys(&table), Vec::new());
        let mut expiring = Vec::new();
        for (id, object) in ids.iter().filter_map(|id| Some((*id, self.object(*id)?))) {
            let Placement { protected, bytes, creator_owns, .. } = self.partitions.placement(id);
            let is_own = creator_owns && self.quotas.owner_of(id) == author.owner();
            let row = KeptObject {
                content: object.content,
                class: object.class,
                partition: author.partition,
                protected,
                by: author.who.clone(),
                deleted: at,
                keep_ms: partition.keep_deleted_seconds.saturating_mul(1000),
                bytes,
                origin: self.origin(id),
                is_manual,
                evictable: (is_own && !is_manual).then_some(self.applied),
                expires_ms: None,
                restoring: None,
                awaits_finality: (has_finality && is_revocation).then_some(self.applied),
            };
            if self.leases.expiry_of(id) != Expiry::Never {
                expiring.push(row);
                continue;
            }
            expected_keys += u64::from(row.pool() == Pool::Keys);
            evicted.extend(table.admit(row, has_finality).map_err(|scope| {
                let whose = match scope {
                    Scope::Client(_, who) => who.to_string(),
                    Scope::Manual(_) => "'keyraft key delete'".into(),
                    Scope::Partition(_) => "the partition".into(),
                    Scope::Group => "the group".into(),
                };
                PartitionRejection::KeptFull(id, partition.name.clone(), whose)
            })?);
        }
        if !evicted.is_empty() {
            self.deleted.marks.expired = self.applied;
        }
        if has_finality {
            self.deleted.evicted_keys += expected_keys.saturating_sub(keys(&table));
        }
        evicted.into_iter().for_each(|id| self.earlier.forget(id));
        self.deleted.kept = table;
        expiring.into_iter().for_each(|row| self.keep_replaced_content(row));
        Ok(())
    }

    /// A content that expires is never kept. But the permanent one that it has replaced stays for the rest of its time, as the
    /// deleted value, if there is room. An older one cannot take its place if it would bring back outdated metadata.
    fn keep_replaced_content(&mut self, expiring: KeptObject) {
        let is_current = self.earlier.newest_has_metadata_of(expiring.content.object);
        let Some(last) = self.earlier.take_newest(expiring.content.object) else { return };
        let (mut table, keep_ms) = (self.deleted.kept.clone(), self.earlier_left_ms_of(&last));
        match table.admit(KeptObject { content: last.content, bytes: last.bytes, keep_ms, ..expiring }, true)
        {
            Ok(evicted) if is_current => {
                self.deleted.kept = table;
                evicted.into_iter().for_each(|id| self.earlier.forget(id));
            }
            _ => self.earlier.forget(last.content.object),
        }
        self.deleted.marks.expired = self.applied;
    }

    /// Ends a creation, in case it is a restore. `created` is empty if it was aborted.
    pub(crate) fn finish_restore(&mut self, request: RequestId, created: &[ObjectId]) {
        let restored =
            self.deleted.kept.restoring.range((request, ObjectId(0))..=(request, ObjectId(u64::MAX)));
        for id in Vec::from_iter(restored.map(|(_, id)| *id)) {
            if created.is_empty() {
                self.deleted.kept.update(id, |row| row.restoring = None);
            } else if let Some(old) =
                self.deleted.kept.remove(id).filter(|old| old.class == ObjectClass::Data)
                && self.supports(Feature::Transactions)
            {
                let new = created.iter().find(|new| self.origin(**new) == old.origin);
                match new.and_then(|new| self.object(*new)).map(|new| new.content) {
                    Some(new) => self.earlier.continue_as(old.content, new),
                    None => self.earlier.forget(id),
                }
            }
        }
    }

    /// Erases kept objects, and the earlier contents of kept and of existing values.
    pub(crate) fn purge_objects(
        &mut self,
        partition: PartitionId,
        ids: &[ObjectId],
    ) -> Result<(), Rejection> {
        for id in ids {
            let value = self.data_object(*id).filter(|_| self.supports(Feature::Transactions));
            if value.is_some_and(|value| value.partition == partition) {
                self.check_unprotected(partition, *id)?;
                continue;
            }
            self.deleted.kept_in(partition, *id)?;
            if self.is_unsettled(*id) {
                return Err(PartitionRejection::KeptBusy(*id).into());
            }
        }
        for id in ids {
            match self.deleted.kept.remove(*id) {
                Some(_) => self.earlier.forget(*id),
                None => self.earlier.drop_contents_of(*id),
            }
            self.deleted.marks.purged = self.applied;
        }
        Ok(())
    }

    /// True while the deletion or the restore of a kept object waits to be finalized, or the deletion is not final.
    fn is_unsettled(&self, id: ObjectId) -> bool {
        self.objects.contains_key(&id)
            || self
                .deleted
                .kept(id)
                .is_some_and(|row| row.restoring.is_some() || row.awaits_finality.is_some())
    }

    /// The current entry has an envelope of an object that a purge may have overtaken, so it has to be erased too.
    pub(crate) fn mark_late_envelope(&mut self) {
        let KeptMarks { purged, expired, .. } = &mut self.deleted.marks;
        for mark in [purged, expired].into_iter().filter(|mark| mark.0 > 0) {
            *mark = self.applied;
        }
    }

    /// Gives a kept object or an earlier content its envelope of a newer generation. False if there is no such one.
    pub(crate) fn rewrap_kept(&mut self, name: ContentKey, bytes: usize) -> bool {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if self.earlier.rewrap(name, bytes) {
            return true;
        }
        let old = self.deleted.kept(name.object).map(|row| row.content);
        let is_replaced = |value: crate::DataObject| value.content.version > name.version;
        let is_newer = old.is_some_and(|old| old.version == name.version && old.generation < name.generation);
        if is_newer {
            self.deleted.kept.update(name.object, |row| (row.content, row.bytes) = (name, bytes));
        } else if old.is_none() && !self.objects.contains_key(&name.object)
            || self.supports(Feature::Transactions) && self.data_object(name.object).is_some_and(is_replaced)
        {
            self.mark_late_envelope();
        }
        is_newer
    }

    /// How long after the timer's last step the next one is due. None while nothing depends on the timer.
    pub fn next_aging(&self) -> Option<Duration> {
        let kept = self.deleted.kept.by_expiry.get_min();
        let kept = kept.map(|(first, _)| first.unwrap_or(0).saturating_sub(self.deleted.timer_ms));
        let leases = (self.leases.count() > 0).then_some(u64::MAX);
        let left = [kept, self.earlier_left_ms(), leases].into_iter().flatten().min()?;
        Some(Duration::from_millis(left).min(limits::KEPT_AGING_INTERVAL))
    }

    pub(crate) fn age_kept(&mut self, since: LogIndex, elapsed_ms: u64) -> Effects {
        let mut effects = Effects::default();
        // Otherwise two primaries could report the same time.
        if since != self.deleted.marks.aged {
            return effects;
        }
        let now = self.deleted.timer_ms.saturating_add(elapsed_ms);
        (self.deleted.timer_ms, self.deleted.marks.aged) = (now, self.applied);
        for (expires, id) in Vec::from_iter(self.deleted.kept.due(now)) {
            if expires.is_none() {
                self.deleted.kept.update(id, |row| row.expires_ms = Some(now.saturating_add(row.keep_ms)));
                if mutant::is_on(Mutant::ReviveKeptKey) && !self.is_unsettled(id) {
                    self.revive(id);
                    effects.objects.push(id);
                }
            } else if !self.is_unsettled(id) {
                self.deleted.kept.remove(id);
                self.earlier.forget(id);
                self.deleted.marks.expired = self.applied;
            }
        }
        self.leases.age(since, now);
        if self.age_earlier(since) {
            self.deleted.marks.expired = self.applied;
        }
        effects
    }

    /// The deliberate defect.
    fn revive(&mut self, id: ObjectId) {
        if let Some(KeptObject { content, class, partition, .. }) = self.deleted.kept.remove(id) {
            let (phase, excluded, index) = (Phase::Active, BTreeMap::new(), self.applied);
            self.insert_object(Object { content, class, not_approved: None, phase, excluded, index });
            self.place(id, Placement { partition, ..Placement::default() });
        }
    }
}

// The table of deleted objects that are kept, with its bounds and its timer.
//
// An object leaves early only for the client that has both created and deleted it, and only when that client deletes
// another one in the same partition. Keys and other objects have bounds of their own, so that data never takes the place of
// a key. An object's time begins when its deletion is final. Time is what primaries have measured with monotonic clocks, so no date matters.

/// Kept objects whose time begins or ends with one entry.
const KEPT_AGED_PER_ENTRY_MAX: usize = 8192;

/// A deleted object that can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptObject {
    pub content: ContentKey,
    pub class: ObjectClass,
    pub partition: PartitionId,
    pub protected: bool,
    /// Who deleted it.
    pub by: Principal,
    /// When, by the primary's clock. Only for display.
    pub deleted: UnixMillis,
    /// For how long it is kept.
    pub keep_ms: u64,
    /// See [`State::origin`](crate::State::origin).
    pub(crate) origin: ObjectId,
    pub(crate) bytes: u32,
    /// True if `key delete` has deleted it.
    pub(crate) is_manual: bool,
    /// The entry that deleted it, if it may be evicted.
    pub(crate) evictable: Option<LogIndex>,
    /// The value of the timer at which it expires. None until the timer's next step, which began before the deletion.
    pub(crate) expires_ms: Option<u64>,
    /// The restore that waits to be finalized.
    pub(crate) restoring: Option<RequestId>,
    /// The entry that deleted it, until that is final.
    #[serde(skip)] // Checkpoints have it in a later part.
    pub awaits_finality: Option<LogIndex>,
}

/// The objects that share bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pool {
    Keys,
    Others,
}

impl Pool {
    pub const ALL: &[Self] = &[Self::Keys, Self::Others];
}

type EvictionKey = (PartitionId, Principal, Pool, LogIndex, ObjectId);

/// What a bound applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Client(PartitionId, Principal),
    /// Apart from the operators' programs, whose share would otherwise fill up with objects that are never evicted.
    Manual(PartitionId),
    Partition(PartitionId),
    Group,
}

impl KeptObject {
    fn scopes(&self) -> [Scope; 3] {
        let share = match self.is_manual {
            true => Scope::Manual(self.partition),
            false => Scope::Client(self.partition, self.by.clone()),
        };
        [share, Scope::Partition(self.partition), Scope::Group]
    }

    pub(crate) fn pool(&self) -> Pool {
        match self.class {
            ObjectClass::SecretKey | ObjectClass::PrivateKey | ObjectClass::PublicKey => Pool::Keys,
            ObjectClass::Data | ObjectClass::Certificate => Pool::Others,
        }
    }

    fn eviction_key(&self) -> Option<EvictionKey> {
        let index = self.evictable.filter(|_| self.restoring.is_none())?;
        Some((self.partition, self.by.clone(), self.pool(), index, self.content.object))
    }
}

/// The kept objects. Only `rows` is encoded: the other fields are derived from it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeptTable {
    pub rows: OrdMap<ObjectId, KeptObject>,
    /// Each object is in one of these two.
    pub by_expiry: OrdSet<(Option<u64>, ObjectId)>,
    pub awaiting_finality: OrdSet<(LogIndex, ObjectId)>,
    pub restoring: OrdSet<(RequestId, ObjectId)>,
    evictable: OrdSet<EvictionKey>,
    usage: OrdMap<(Scope, Pool), QuotaUsage>,
    pub generations: super::generations::GenerationCounts,
}

impl KeptTable {
    pub fn usage(&self, scope: &Scope, pools: &[Pool]) -> QuotaUsage {
        let parts = pools.iter().filter_map(|pool| self.usage.get(&(scope.clone(), *pool)));
        parts.fold(QuotaUsage::default(), |sum, part| QuotaUsage {
            objects: sum.objects + part.objects,
            bytes: sum.bytes + part.bytes,
        })
    }

    /// The objects whose time begins or ends when the timer steps to `now`.
    pub fn due(&self, now: u64) -> impl Iterator<Item = (Option<u64>, ObjectId)> {
        let due = self.by_expiry.iter().take_while(move |(expires, _)| *expires <= Some(now));
        due.take(KEPT_AGED_PER_ENTRY_MAX).copied()
    }

    /// Adds an object, and returns the others that it has to evict. Without `has_pools`, all objects share the bounds.
    /// After an error, the table has to be discarded.
    pub fn admit(&mut self, new: KeptObject, has_pools: bool) -> Result<Vec<ObjectId>, Scope> {
        let (scopes, id, is_manual) = (new.scopes(), new.content.object, new.is_manual);
        let (home, by, own_pool) = (new.partition, new.by.clone(), [new.pool()]);
        let pools = if has_pools { &own_pool } else { Pool::ALL };
        let before = self.usage(&scopes[0], pools);
        self.insert(new);
        let mut evicted = Vec::new();
        loop {
            let [own, partition, group] = scopes.each_ref().map(|scope| self.usage(scope, pools));
            let bounds = [
                (own, limits::KEPT_EACH_CLIENT_MAX),
                (partition, limits::KEPT_EACH_PARTITION_MAX),
                (group, limits::KEPT_MAX),
            ];
            let full = bounds.iter().position(|(used, max)| exceeds(*used, *max));
            if is_manual && full == Some(0) {
                return Err(scopes[0].clone());
            }
            // Large shares stop growing at half of a common bound, which leaves room for the deletions of others.
            let is_crowded = bounds[1..].iter().any(|(used, max)| {
                exceeds(*used, QuotaUsage { objects: max.objects / 2, bytes: max.bytes / 2 })
            });
            let takes_too_much = !is_manual
                && is_crowded
                && exceeds(own, before)
                && exceeds(own, limits::KEPT_EACH_CLIENT_MIN);
            if full.is_none() && !takes_too_much {
                return Ok(evicted);
            }
            let oldest = pools.iter().filter_map(|pool| {
                let key = |at| (home, by.clone(), *pool, LogIndex(at), ObjectId(at));
                self.evictable.range(key(0)..=key(u64::MAX)).next().map(|key| (key.3, key.4))
            });
            match oldest.min().map(|(_, oldest)| oldest).filter(|oldest| *oldest != id) {
                Some(oldest) => evicted.extend(self.remove(oldest).map(|_| oldest)),
                None => return full.map_or(Ok(evicted), |at| Err(scopes[at].clone())),
            }
        }
    }

    pub fn update(&mut self, id: ObjectId, change: impl FnOnce(&mut KeptObject)) {
        if let Some(mut row) = self.remove(id) {
            change(&mut row);
            self.insert(row);
        }
    }

    pub fn remove(&mut self, id: ObjectId) -> Option<KeptObject> {
        let row = self.rows.remove(&id)?;
        self.generations.remove(row.content, row.class);
        match row.awaits_finality {
            Some(deletion) => drop(self.awaiting_finality.remove(&(deletion, id))),
            None => drop(self.by_expiry.remove(&(row.expires_ms, id))),
        }
        if let Some(request) = row.restoring {
            self.restoring.remove(&(request, id));
        }
        if let Some(key) = row.eviction_key() {
            self.evictable.remove(&key);
        }
        for scope in row.scopes().map(|scope| (scope, row.pool())) {
            if let Some(used) = self.usage.remove(&scope).filter(|used| used.objects > 1) {
                let rest = QuotaUsage { objects: used.objects - 1, bytes: used.bytes - u64::from(row.bytes) };
                self.usage.insert(scope, rest);
            }
        }
        Some(row)
    }

    fn insert(&mut self, row: KeptObject) {
        let id = row.content.object;
        self.remove(id);
        match row.awaits_finality {
            Some(deletion) => drop(self.awaiting_finality.insert((deletion, id))),
            None => drop(self.by_expiry.insert((row.expires_ms, id))),
        }
        self.restoring.extend(row.restoring.map(|request| (request, id)));
        self.evictable.extend(row.eviction_key());
        for scope in row.scopes() {
            let used = self.usage.entry((scope, row.pool())).or_default();
            used.objects += 1;
            used.bytes += u64::from(row.bytes);
        }
        self.generations.add(row.content, row.class);
        self.rows.insert(id, row);
    }
}

pub(crate) fn exceeds(used: QuotaUsage, max: QuotaUsage) -> bool {
    used.objects > max.objects || used.bytes > max.bytes
}

impl Serialize for KeptTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Vec::from_iter(self.rows.values()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for KeptTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut table = Self::default();
        Vec::<KeptObject>::deserialize(deserializer)?.into_iter().for_each(|row| table.insert(row));
        Ok(table)
    }
}

#[cfg(test)]
pub(crate) mod tests;
