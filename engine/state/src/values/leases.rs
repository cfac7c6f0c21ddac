//! The lifetimes of values, and the leases to which values belong. A lifetime is a lease with a single value, under the id of
//! that value's object.
//!
//! The state has no clock. Each member measures the time since it has applied a lease's last renewal, and the primary
//! proposes the expiry. That entry names the renewal, so it does nothing if another one has overtaken it. For members that
//! start later, the timer of kept objects says how much time has passed at least.
//!
//! Invariants: a value with an expiry exists in the partition of its lease, and is not protected.

use imbl::{OrdMap, OrdSet};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Expiry, LogIndex, ObjectId, PartitionId, Principal, ValueLeaseId, ValueOutcome};
use keyraft_core::limits::UNGUARDED_LOCK_LIFE_MAX_MS;
use keyraft_core::limits::{LEASED_VALUES_MAX, VALUE_LEASES_EACH_MAX, VALUE_LIFE};
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::time::Duration;

use crate::objects::writer::ObjectWriter;
use crate::{Applied, Author, CommandResult, Effects, Rejection, RequestState, State, malformed};

/// What a client does to a lease once. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChange {
    /// Creates it with this lifetime, in milliseconds. Its id comes from a block that is reserved for this primary.
    Grant(ValueLeaseId, u64),
    /// Deletes it with its values, at this time of the primary.
    End(ValueLeaseId, UnixMillis),
}

/// The order of the fields is the format of checkpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueLease {
    /// Who has granted it, or has put the value with this lifetime.
    pub owner: Author,
    pub life_ms: u64,
    /// The entry from which its time counts.
    pub renewed: LogIndex,
    /// The timer at its first step after that entry.
    began_ms: Option<u64>,
    is_lifetime: bool,
}

/// Only `rows` and `leased` are encoded: the other fields are derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValueLeases {
    rows: OrdMap<ValueLeaseId, ValueLease>,
    /// The values of the leases that are no lifetimes.
    leased: OrdMap<ObjectId, ValueLeaseId>,
    values: OrdSet<(ValueLeaseId, ObjectId)>,
    by_renewal: OrdSet<(LogIndex, ValueLeaseId)>,
    /// How many of those leases each owner has in a partition.
    granted: OrdMap<(PartitionId, Principal), usize>,
}

impl ValueLeases {
    pub fn get(&self, id: ValueLeaseId) -> Option<&ValueLease> {
        self.rows.get(&id)
    }

    /// The number of leases and lifetimes.
    pub fn count(&self) -> usize {
        self.rows.len()
    }

    /// The leases that were created or last renewed after an entry.
    pub fn renewed_after(&self, index: LogIndex) -> impl Iterator<Item = (ValueLeaseId, &ValueLease)> {
        let later = self.by_renewal.range((LogIndex(index.0 + 1), ValueLeaseId(0))..);
        later.filter_map(|(_, id)| Some((*id, self.get(*id)?)))
    }

    /// The values that end with a lease.
    pub fn values_of(&self, id: ValueLeaseId) -> impl Iterator<Item = ObjectId> {
        let own = self.get(id).filter(|row| row.is_lifetime).map(|_| ObjectId(id.0));
        self.values.range((id, ObjectId(0))..=(id, ObjectId(u64::MAX))).map(|(_, value)| *value).chain(own)
    }

    pub fn expiry_of(&self, object: ObjectId) -> Expiry {
        match self.get(object.into()) {
            Some(lifetime) => Expiry::After(lifetime.life_ms),
            None => self.leased.get(&object).map_or(Expiry::Never, |lease| Expiry::With(*lease)),
        }
    }

    pub(super) fn check_expiry(&self, object: ObjectId, expiry: Expiry) -> Result<(), Rejection> {
        match expiry {
            Expiry::After(life_ms) => check_life(life_ms),
            Expiry::With(id)
                if self.values_of(id).filter(|value| *value != object).count() >= LEASED_VALUES_MAX =>
            {
                Err(malformed(&format!(
                    "the lease {id} has {LEASED_VALUES_MAX} values, which is the maximum: use another"
                )))
            }
            Expiry::Never | Expiry::With(_) => Ok(()),
        }
    }

    pub(super) fn set_expiry(&mut self, object: ObjectId, expiry: Expiry, author: &Author, now: LogIndex) {
        self.end_expiry(object);
        match expiry {
            Expiry::Never => {}
            Expiry::After(life_ms) => {
                let owner = author.clone();
                self.insert(
                    object.into(),
                    ValueLease { owner, life_ms, renewed: now, began_ms: None, is_lifetime: true },
                );
            }
            Expiry::With(lease) => self.attach(object, lease),
        }
    }

    pub(super) fn end_expiry(&mut self, object: ObjectId) {
        // Even a removal that finds nothing copies the shared nodes on its way.
        match self.expiry_of(object) {
            Expiry::Never => {}
            Expiry::After(_) => self.remove(object.into()),
            Expiry::With(lease) => {
                self.leased.remove(&object);
                self.values.remove(&(lease, object));
            }
        }
    }

    /// No client of the old partition decides about a moved value. It keeps a lifetime, and leaves a lease.
    pub(super) fn follow_move(&mut self, object: ObjectId, to: PartitionId) {
        match self.rows.get_mut(&ValueLeaseId::from(object)) {
            Some(lifetime) => lifetime.owner = Author::operator(to),
            None => self.end_expiry(object),
        }
    }

    /// The timer has stepped to `now_ms`. Its last step was at `since`.
    pub(crate) fn age(&mut self, since: LogIndex, now_ms: u64) {
        for id in Vec::from_iter(self.renewed_after(since).map(|(id, _)| id)) {
            if let Some(row) = self.rows.get_mut(&id) {
                row.began_ms = Some(now_ms);
            }
        }
    }

    fn attach(&mut self, object: ObjectId, lease: ValueLeaseId) {
        self.leased.insert(object, lease);
        self.values.insert((lease, object));
    }

    fn insert(&mut self, id: ValueLeaseId, row: ValueLease) {
        self.remove(id);
        self.by_renewal.insert((row.renewed, id));
        if !row.is_lifetime {
            *self.granted.entry(key_of(&row.owner)).or_default() += 1;
        }
        self.rows.insert(id, row);
    }

    fn remove(&mut self, id: ValueLeaseId) {
        let Some(row) = self.rows.remove(&id) else { return };
        self.by_renewal.remove(&(row.renewed, id));
        if !row.is_lifetime
            && let Some(count @ 2..) = self.granted.remove(&key_of(&row.owner))
        {
            self.granted.insert(key_of(&row.owner), count - 1);
        }
    }
}

fn key_of(owner: &Author) -> (PartitionId, Principal) {
    (owner.partition, owner.who.clone())
}

fn check_life(life_ms: u64) -> Result<(), Rejection> {
    match VALUE_LIFE.contains(&Duration::from_millis(life_ms)) {
        true => Ok(()),
        false => Err(malformed("a lifetime is out of range")),
    }
}

impl LeaseChange {
    pub(crate) fn apply(self, writer: &mut ObjectWriter<'_>) -> Applied {
        let (state, author) = (&mut *writer.state, writer.author);
        let (outcome, effects) = match self {
            Self::Grant(id, life_ms) => {
                state.grant_lease(author, id, life_ms)?;
                (ValueOutcome::Leased(id), Effects::default())
            }
            Self::End(id, at) if state.may_end_lease(author, id) => {
                let effects = state.end_lease(id, at)?;
                (state.ended(&effects.objects), effects)
            }
            Self::End(id, _) => (ValueOutcome::NoLease(id), Effects::default()),
        };
        Ok(writer.record_outcome(outcome, effects))
    }
}

impl State {
    pub fn leases(&self) -> &ValueLeases {
        &self.leases
    }

    /// How much of a lease's time is left at most.
    pub fn left_of(&self, lease: &ValueLease) -> Duration {
        let passed = lease.began_ms.map_or(0, |began| self.deleted.timer_ms().saturating_sub(began));
        Duration::from_millis(lease.life_ms.saturating_sub(passed))
    }

    /// True for its owner, and for an operator in its partition.
    pub fn may_end_lease(&self, author: &Author, id: ValueLeaseId) -> bool {
        self.leases.get(id).is_some_and(|row| {
            self.owns_lease(author, row)
                || row.owner.partition == author.partition && author.who.is_operator()
        })
    }

    /// A lease from before a narrowing may have values that its client can no longer write.
    fn owns_lease(&self, author: &Author, lease: &ValueLease) -> bool {
        lease.owner == *author && !self.is_narrowed_after(author, lease.renewed)
    }

    /// The values for which an operator needs approval to end their lease. That of an operator's lock needs none, because
    /// it could not be released otherwise. Its entry has no earlier content, and would soon expire anyway.
    pub fn guarded_values_of(&self, id: ValueLeaseId) -> Vec<ObjectId> {
        let is_lock = self
            .leases
            .get(id)
            .is_some_and(|row| row.owner.who.is_operator() && row.life_ms <= UNGUARDED_LOCK_LIFE_MAX_MS)
            && self.data_object(ObjectId(id.0)).is_some_and(|entry| entry.version == 1);
        self.leases.values_of(id).filter(|_| !is_lock).collect()
    }

    pub(crate) fn has_expiring_value(&self, partition: PartitionId, objects: &[ObjectId]) -> bool {
        let mut values = objects.iter().filter_map(|id| self.data_object(*id));
        values.any(|value| value.partition == partition && value.expires())
    }

    pub(super) fn may_put_with(&self, author: &Author, id: ValueLeaseId) -> bool {
        self.leases.get(id).is_some_and(|row| self.owns_lease(author, row) && !row.is_lifetime)
    }

    fn grant_lease(&mut self, author: &Author, id: ValueLeaseId, life_ms: u64) -> Result<(), Rejection> {
        check_life(life_ms)?;
        if self.leases.granted.get(&key_of(author)).is_some_and(|count| *count >= VALUE_LEASES_EACH_MAX) {
            return Err(malformed(&format!(
                "{} has {VALUE_LEASES_EACH_MAX} leases in this partition, which is the maximum: end some, or let them expire",
                author.who
            )));
        }
        if !self.object_ids.is_reserved(ObjectId(id.0)) {
            return Err(Rejection::IdNotFree(ObjectId(id.0)));
        }
        self.object_ids.mark_used(ObjectId(id.0));
        let (owner, renewed) = (author.clone(), self.applied);
        self.leases.insert(id, ValueLease { owner, life_ms, renewed, began_ms: None, is_lifetime: false });
        Ok(())
    }

    pub(crate) fn renew_lease(&mut self, author: &Author, id: ValueLeaseId) -> Effects {
        let outcome = match self.leases.get(id).filter(|row| self.owns_lease(author, row)).cloned() {
            Some(_) if mutant::is_on(Mutant::IgnoreRenewal) => ValueOutcome::Leased(id),
            Some(row) => {
                self.leases.insert(id, ValueLease { renewed: self.applied, began_ms: None, ..row });
                ValueOutcome::Leased(id)
            }
            None => ValueOutcome::NoLease(id),
        };
        Effects { outcome: CommandResult::Request(RequestState::Value(outcome)), ..Effects::default() }
    }

    /// Ends the leases that were not renewed since the named entries, and hides the values that are due. The result has
    /// all those values, if there are any.
    pub(crate) fn expire_leases(&mut self, at: UnixMillis, due: &[(ValueLeaseId, LogIndex)]) -> Effects {
        // Before the deletions, which would let further values move up among those that are due.
        let (hidden, mut objects) = (self.hide_due(at), Vec::new());
        for (id, renewed) in due {
            if self.leases.get(*id).is_some_and(|row| row.renewed == *renewed) {
                objects.extend(self.end_lease(*id, at).into_iter().flat_map(|effects| effects.objects));
            }
        }
        if !objects.is_empty() {
            self.deleted.mark_expired(self.applied);
        }
        objects.extend(hidden.into_iter().filter(|id| self.objects.contains_key(id)));
        if objects.is_empty() {
            return Effects::default();
        }
        let outcome = CommandResult::Request(RequestState::Value(self.ended(&objects)));
        Effects { outcome, objects, ..Effects::default() }
    }

    fn ended(&self, values: &[ObjectId]) -> ValueOutcome {
        let objects = values.iter().copied().map(Some).collect();
        ValueOutcome::Committed { revision: self.revisions.at(self.applied), objects }
    }

    /// By the invariants, nothing refuses the deletion of its values.
    fn end_lease(&mut self, id: ValueLeaseId, at: UnixMillis) -> Applied {
        let values = Vec::from_iter(self.leases.values_of(id));
        let effects = match self.leases.get(id).map(|row| row.owner.clone()).filter(|_| !values.is_empty()) {
            Some(owner) => self.delete_values(&owner, values, at)?,
            None => Effects::default(),
        };
        self.leases.remove(id);
        Ok(effects)
    }
}

impl Serialize for ValueLeases {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (Vec::from_iter(&self.rows), Vec::from_iter(&self.leased)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ValueLeases {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (rows, leased) = <(Vec<_>, Vec<_>)>::deserialize(deserializer)?;
        let mut all = Self::default();
        rows.into_iter().for_each(|(id, row)| all.insert(id, row));
        leased.into_iter().for_each(|(object, lease)| all.attach(object, lease));
        Ok(all)
    }
}
