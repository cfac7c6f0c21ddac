//! The table of deleted objects that are kept, with its bounds and its timer.
//!
//! An object leaves early only for the client that has both created and deleted it, and only when that client deletes
//! another one in the same partition. Keys and other objects have bounds of their own, so that data never takes the place of
//! a key. An object's time begins when its deletion is final. Time is what primaries have measured with monotonic clocks, so no date matters.

use imbl::{OrdMap, OrdSet};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    ContentKey, LogIndex, ObjectClass, ObjectId, PartitionId, Principal, QuotaUsage, RequestId,
};
use keyraft_core::limits;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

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

    /// Adds an object, and evicts others if that is necessary. Without `has_pools`, all objects share the bounds.
    /// After an error, the table has to be discarded.
    pub fn admit(&mut self, new: KeptObject, has_pools: bool) -> Result<(), Scope> {
        let (scopes, id, is_manual) = (new.scopes(), new.content.object, new.is_manual);
        let (home, by, own_pool) = (new.partition, new.by.clone(), [new.pool()]);
        let pools = if has_pools { &own_pool } else { Pool::ALL };
        let before = self.usage(&scopes[0], pools);
        self.insert(new);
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
                return Ok(());
            }
            let oldest = pools.iter().filter_map(|pool| {
                let key = |at| (home, by.clone(), *pool, LogIndex(at), ObjectId(at));
                self.evictable.range(key(0)..=key(u64::MAX)).next().map(|key| (key.3, key.4))
            });
            match oldest.min().map(|(_, oldest)| oldest).filter(|oldest| *oldest != id) {
                Some(oldest) => drop(self.remove(oldest)),
                None => return full.map_or(Ok(()), |at| Err(scopes[at].clone())),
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
        self.rows.insert(id, row);
    }
}

fn exceeds(used: QuotaUsage, max: QuotaUsage) -> bool {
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
