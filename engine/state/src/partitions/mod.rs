//! The partitions, and the partition of each object.
//!
//! A partition is access control in the state. Tokens know nothing of it: each object has a [`Placement`] here, and each
//! client has grants. So moving or protecting a key changes no envelope and no token. Every change of an object names its
//! author, whose role is checked when the entry is applied, so a revocation holds for all later entries.
//!
//! Invariants: `default` always exists. Every placement and every grant names an existing partition. A partition's
//! `placed` is the sum of its placements.

pub(crate) mod grants; // the roles of clients in partitions
pub(crate) mod partition_rejection; // why a change in a partition is rejected
pub(crate) mod recorded_uses; // whose uses the audit log records
pub(crate) mod scopes; // what grants name

use crate::released::Rule;
use crate::{Author, Grants, NewObject, PartitionRejection, Phase, Rejection, State, malformed};
use imbl::{OrdMap, OrdSet};
use keyraft_core::domain::{
    ClientRole, ContentKey, Feature, LogIndex, Name, ObjectId, PartitionChange, PartitionId,
    PartitionSettings, Principal, QuotaUsage, Resource, RuleScope, UNLIMITED,
};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    pub name: Name,
    /// How long a deleted object can be restored, seconds.
    pub keep_deleted_seconds: u64,
    /// The quotas that were set.
    pub quotas: BTreeMap<Resource, u64>,
    placed: QuotaUsage,
    /// True if it takes no further keys that are not locked.
    #[serde(skip)] // Checkpoints have it in a later part.
    pub(crate) refuses_unlocked_keys: bool,
}

impl Partition {
    fn new(name: Name) -> Self {
        Self {
            name,
            keep_deleted_seconds: 0,
            quotas: BTreeMap::new(),
            placed: QuotaUsage::default(),
            refuses_unlocked_keys: false,
        }
    }

    fn with(mut self, settings: PartitionSettings) -> Result<Self, Rejection> {
        self.keep_deleted_seconds = settings.keep_deleted_seconds.unwrap_or(self.keep_deleted_seconds);
        self.quotas.extend(settings.quotas);
        self.quotas.retain(|_, quota| *quota != UNLIMITED);
        if self.keep_deleted_seconds > limits::KEEP_DELETED_MAX_SECONDS
            || self.quotas.contains_key(&Resource::Connections)
            || self.quotas.iter().any(|(resource, quota)| !resource.valid_quotas().contains(quota))
        {
            return Err(malformed("a setting is out of range: see 'keyraft partition set --help'"));
        }
        Ok(self)
    }
}

/// Where an object is. The default is that of an object that was last written before its group had partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub partition: PartitionId,
    /// True if it cannot be changed, and is deleted only by force.
    pub protected: bool,
    /// The size of its envelope.
    pub bytes: u32,
    /// True if it counts against the quotas of its creator, and was never protected, moved or restored.
    pub creator_owns: bool,
}

/// The partitions with their objects and clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partitions {
    pub(crate) all: OrdMap<PartitionId, Partition>,
    pub(crate) last: PartitionId,
    pub(crate) placements: OrdMap<ObjectId, Placement>,
    pub(crate) grants: Grants,
    /// Follows from the placements.
    pub(crate) protected: OrdSet<(PartitionId, ObjectId)>,
}

impl Partitions {
    /// Completes what was read from a checkpoint.
    pub(crate) fn list_protected(&mut self) {
        let protected = self.placements.iter().filter(|(_, at)| at.protected);
        self.protected = protected.map(|(id, at)| (at.partition, *id)).collect();
    }

    /// All partitions, `default` first.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.all.iter().map(|(id, partition)| (*id, partition))
    }

    pub fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.all.get(&id)
    }

    /// The partition with a name.
    ///
    /// # Errors
    /// There is none.
    pub fn named(&self, name: &Name) -> Result<(PartitionId, &Partition), PartitionRejection> {
        let found = self.iter().find(|(_, partition)| partition.name == *name);
        found.ok_or_else(|| PartitionRejection::NoSuchPartition(name.clone()))
    }

    /// A partition in logs: its name, or its number if it does not exist. None for `default`.
    pub fn shown(&self, id: PartitionId) -> Option<String> {
        (!id.is_default())
            .then(|| self.get(id).map_or_else(|| format!("#{id}"), |found| found.name.to_string()))
    }

    /// True if a partition takes no further keys that are not locked.
    pub fn refuses_unlocked_keys(&self, id: PartitionId) -> bool {
        self.get(id).is_some_and(|partition| partition.refuses_unlocked_keys)
    }

    pub fn grants(&self) -> &Grants {
        &self.grants
    }

    /// Where an existing object is.
    pub fn placement(&self, object: ObjectId) -> Placement {
        self.placements.get(&object).copied().unwrap_or_default()
    }

    /// The protected objects of a partition with an id above `last`.
    pub fn protected_after(
        &self,
        partition: PartitionId,
        last: Option<ObjectId>,
    ) -> impl Iterator<Item = ObjectId> {
        let later = self.protected.range((partition, last.unwrap_or_default())..);
        later
            .take_while(move |(of, _)| *of == partition)
            .map(|(_, id)| *id)
            .filter(move |id| Some(*id) != last)
    }

    pub(crate) fn unplace(&mut self, object: ObjectId) {
        let Some(at) = self.placements.remove(&object) else { return };
        if at.protected {
            self.protected.remove(&(at.partition, object));
        }
        if let Some(Partition { placed, .. }) = self.all.get_mut(&at.partition) {
            placed.objects = placed.objects.saturating_sub(1);
            placed.bytes = placed.bytes.saturating_sub(at.bytes.into());
        }
    }

    /// Gives the default time to each partition that keeps no deleted objects.
    pub(crate) fn keep_deleted_by_default(&mut self) {
        let without = self.iter().filter(|(_, partition)| partition.keep_deleted_seconds == 0);
        for id in Vec::from_iter(without.map(|(id, _)| id)) {
            self.all[&id].keep_deleted_seconds = limits::KEEP_DELETED_DEFAULT_SECONDS;
        }
    }
}

impl Default for Partitions {
    fn default() -> Self {
        let default = Partition::new(PartitionId::DEFAULT_NAME.parse().expect("is a valid name"));
        Self {
            all: OrdMap::unit(PartitionId::DEFAULT, default),
            last: PartitionId::DEFAULT,
            placements: OrdMap::new(),
            grants: Grants::default(),
            protected: OrdSet::new(),
        }
    }
}

impl State {
    pub fn partitions(&self) -> &Partitions {
        &self.partitions
    }

    /// The label of a partition's token.
    pub fn token_label(&self, id: PartitionId) -> Option<String> {
        Some(if id.is_default() {
            self.group()?.label.clone()
        } else {
            self.partitions.get(id)?.name.to_string()
        })
    }

    /// A caller's role in a partition. Operators are officers of all.
    pub fn role_in(&self, who: &Principal, partition: PartitionId) -> Option<ClientRole> {
        if who.is_operator() {
            return self.partitions.get(partition).map(|_| ClientRole::Officer);
        }
        // The grants of a removed application are gone, which must not make it an officer of `default`.
        self.partitions.grants().role(who, partition).filter(|_| !self.is_removed_client(who))
    }

    /// True for an application that is not listed.
    pub fn is_removed_client(&self, who: &Principal) -> bool {
        self.follows(Rule::RemovedClients)
            && who.application().is_some_and(|name| !self.applications.contains(&name))
    }

    /// Checks that a caller has at least this role in a partition.
    ///
    /// # Errors
    /// It has a lower one, or none.
    pub fn check_role(
        &self,
        who: &Principal,
        partition: PartitionId,
        needed: ClientRole,
    ) -> Result<(), Rejection> {
        let role = self.role_in(who, partition);
        if role >= Some(needed) {
            return Ok(());
        }
        Err(Rejection::Partition(match role.and(self.partitions.get(partition)) {
            Some(partition) => PartitionRejection::NotAnOfficer(who.clone(), partition.name.clone()),
            None => PartitionRejection::NotGranted(who.clone()),
        }))
    }

    /// True if the object exists, in any phase, in another partition than this one.
    pub fn is_foreign(&self, partition: PartitionId, object: ObjectId) -> bool {
        let home = self.partitions.placement(object).partition;
        home != partition
            && self.objects.contains_key(&object)
            && (home.is_default() || partition.is_default() || !mutant::is_on(Mutant::ShowForeignKeys))
    }

    /// The envelope name of a finalized object of a partition. Objects of other partitions do not exist, and neither do
    /// hidden values.
    pub fn content_in(&self, partition: PartitionId, object: ObjectId) -> Option<ContentKey> {
        self.stored_in(partition, object).filter(|_| self.earlier.hiding_of(object) != crate::Hiding::Hidden)
    }

    /// The same with hidden values, for what replaces or deletes an object.
    pub fn stored_in(&self, partition: PartitionId, object: ObjectId) -> Option<ContentKey> {
        let row = self.object(object).filter(|row| row.phase == Phase::Active)?;
        (!self.is_foreign(partition, object)).then_some(row.content)
    }

    /// Checks that an object is no protected one of this partition.
    ///
    /// # Errors
    /// It is one.
    pub fn check_unprotected(&self, partition: PartitionId, object: ObjectId) -> Result<(), Rejection> {
        if self.partitions.placement(object).protected && self.content_in(partition, object).is_some() {
            return Err(PartitionRejection::Protected(object).into());
        }
        Ok(())
    }

    pub(crate) fn place(&mut self, object: ObjectId, at: Placement) {
        let before = self.partitions.placements.get(&object).copied();
        let before = before.or_else(|| self.object(object).map(|_| Placement::default()));
        self.partitions.unplace(object);
        self.partitions.placements.insert(object, at);
        self.partitions.protected.extend(at.protected.then_some((at.partition, object)));
        self.record_uses_after(object, before);
        if let Some(Partition { placed, .. }) = self.partitions.all.get_mut(&at.partition) {
            placed.objects += 1;
            placed.bytes += u64::from(at.bytes);
        }
    }

    /// Counts a new envelope of an object against its owner and its partition.
    pub(crate) fn count_envelope(
        &mut self,
        object: ObjectId,
        owner: Option<Principal>,
        at: Placement,
        bytes: usize,
    ) {
        self.quotas.count_object(object, owner, bytes);
        if self.follows(Rule::Placements) {
            self.place(object, Placement { bytes: u32::try_from(bytes).unwrap_or(u32::MAX), ..at });
        }
    }

    pub(crate) fn change_partition(
        &mut self,
        index: LogIndex,
        name: Name,
        change: PartitionChange,
    ) -> Result<(), Rejection> {
        if change.objects().len() > limits::OBJECTS_PER_PARTITION_CHANGE_MAX {
            return Err(malformed("too many objects are named in one change"));
        }
        let (id, partition) = match (self.partitions.named(&name), &change) {
            (Err(_), PartitionChange::Create(settings)) => {
                return self.create_partition(name, settings.clone());
            }
            (found, _) => found?,
        };
        match change {
            PartitionChange::Create(_) => Err(PartitionRejection::Exists(name).into()),
            PartitionChange::Set(settings) => {
                let changed = partition.clone().with(settings)?;
                self.partitions.all.insert(id, changed);
                Ok(())
            }
            PartitionChange::Delete => self.delete_partition(id, name),
            PartitionChange::Grant(client, role) => {
                self.check_client(Some(&client))?;
                self.partitions.grants.set(index, client, id, Some(role))
            }
            PartitionChange::GrantScope(client, role, scope) => {
                self.check_client(Some(&client))?;
                self.grant_scope(index, client, (id, role), scope)
            }
            PartitionChange::Revoke(_) if mutant::is_on(Mutant::IgnoreRevocation) => Ok(()),
            PartitionChange::Revoke(client) => {
                self.check_client(Some(&client))?;
                if self.role_in(&client, id).is_none() {
                    return Err(PartitionRejection::NoSuchGrant(client, name).into());
                }
                self.scopes.forget_grant(&client, id);
                self.partitions.grants.set(index, client, id, None)
            }
            PartitionChange::Move(objects, to) => {
                let (partition, _) = self.partitions.named(&to)?;
                if partition == id {
                    return self.change_placements(id, objects, |at| at);
                }
                if self.follows(Rule::ProtectedMoves) {
                    objects.iter().try_for_each(|object| self.check_unprotected(id, *object))?;
                }
                let bytes =
                    objects.iter().map(|object| u64::from(self.partitions.placement(*object).bytes)).sum();
                self.check_partition_growth(partition, QuotaUsage { objects: objects.len() as u64, bytes })?;
                self.change_placements(id, objects.clone(), |at| Placement {
                    partition,
                    creator_owns: false,
                    ..at
                })?;
                // Their creator may no longer be able to delete them.
                objects.into_iter().for_each(|object| drop(self.quotas.release_object(object)));
                Ok(())
            }
            PartitionChange::Protect(objects) if self.has_expiring_value(id, &objects) => Err(malformed(
                "a value that expires cannot be protected: put it again without a lifetime or a lease first",
            )),
            PartitionChange::Protect(objects) => self.change_placements(id, objects, |at| Placement {
                protected: true,
                creator_owns: false,
                ..at
            }),
            PartitionChange::Unprotect(objects) => {
                self.change_placements(id, objects, |at| Placement { protected: false, ..at })
            }
            PartitionChange::RecordUses(scope, is_on) => self.set_recording(id, scope, is_on),
            PartitionChange::Purge(objects) => self.purge_objects(id, &objects),
            PartitionChange::RefuseUnlocked(true) if !self.is_locked() => Err(malformed(
                "the group is not locked, so all keys would be refused: see 'keyraft lock --help'",
            )),
            PartitionChange::RefuseUnlocked(refuses_unlocked_keys) => {
                let changed = Partition { refuses_unlocked_keys, ..partition.clone() };
                self.partitions.all.insert(id, changed);
                Ok(())
            }
        }
    }

    /// Unless `settings` say otherwise, it keeps deleted objects as long as `default` does.
    fn create_partition(&mut self, name: Name, settings: PartitionSettings) -> Result<(), Rejection> {
        let label = name.to_string();
        if label.len() > limits::PARTITION_NAME_MAX_BYTES {
            return Err(malformed(
                "a partition's name is its token's label, which has at most 32 characters",
            ));
        }
        if self.token_label(PartitionId::DEFAULT) == Some(label) {
            return Err(PartitionRejection::Exists(name).into());
        }
        let default = self.partitions.get(PartitionId::DEFAULT).filter(|_| self.supports(Feature::Finality));
        let keep_deleted_seconds = default.map_or(0, |default| default.keep_deleted_seconds);
        let Partitions { all, last, .. } = &mut self.partitions;
        if all.len() >= limits::PARTITIONS_MAX || last.0 >= limits::PARTITION_ID_MAX {
            return Err(PartitionRejection::TooMany.into());
        }
        let partition = Partition { keep_deleted_seconds, ..Partition::new(name) }.with(settings)?;
        last.0 += 1;
        all.insert(*last, partition);
        Ok(())
    }

    fn delete_partition(&mut self, id: PartitionId, name: Name) -> Result<(), Rejection> {
        if id.is_default() {
            return Err(malformed("the partition 'default' cannot be deleted"));
        }
        let objects = self.partition_usage(id).objects;
        if objects > 0 {
            return Err(PartitionRejection::NotEmpty(name, objects).into());
        }
        let kept = self.deleted.kept_usage(id).objects;
        if kept > 0 {
            return Err(PartitionRejection::KeepsDeleted(name, kept).into());
        }
        self.set_approval_rule(RuleScope::Partition(name), None)?;
        self.partitions.all.remove(&id);
        self.pins.forget_partition(id);
        self.revisions.forget_partition(id);
        self.tombstones.forget_partition(id);
        self.partitions.grants.forget_partition(id);
        self.scopes.forget_partition(id);
        Ok(())
    }

    fn change_placements(
        &mut self,
        partition: PartitionId,
        objects: Vec<ObjectId>,
        change: impl Fn(Placement) -> Placement,
    ) -> Result<(), Rejection> {
        if let Some(missing) = objects.iter().find(|object| self.content_in(partition, **object).is_none()) {
            return Err(Rejection::NoSuchObject(*missing));
        }
        objects.into_iter().for_each(|object| self.place(object, change(self.partitions.placement(object))));
        Ok(())
    }

    /// The objects of a partition in any phase, and their size.
    pub fn partition_usage(&self, id: PartitionId) -> QuotaUsage {
        let mut usage = self.partitions.get(id).map(|partition| partition.placed).unwrap_or_default();
        if id.is_default() {
            usage.objects += self.objects.len().saturating_sub(self.partitions.placements.len()) as u64;
        }
        usage
    }

    /// Checks whether a partition may hold this much more.
    ///
    /// # Errors
    /// [`PartitionRejection::Quota`].
    pub fn check_partition_growth(&self, id: PartitionId, added: QuotaUsage) -> Result<(), Rejection> {
        let (Some(partition), used) = (self.partitions.get(id), self.partition_usage(id)) else {
            return Ok(());
        };
        for (resource, used, added) in
            [(Resource::Objects, used.objects, added.objects), (Resource::Bytes, used.bytes, added.bytes)]
        {
            if let Some(quota) =
                partition.quotas.get(&resource).filter(|quota| added > quota.saturating_sub(used))
            {
                return Err(PartitionRejection::Quota(partition.name.clone(), resource, *quota).into());
            }
        }
        Ok(())
    }

    /// Checks whether new objects or versions fit into the quotas of their owner and of their partition.
    ///
    /// # Errors
    /// A quota would be exceeded.
    pub fn check_quotas(&self, author: &Author, objects: &[NewObject]) -> Result<(), Rejection> {
        self.quotas.check_objects(objects)?;
        let mut added = QuotaUsage::default();
        for NewObject { content, envelope, owner, .. } in objects {
            let is_new = !self.objects.contains_key(&content.object);
            // A version without an owner has not grown, or revokes its key.
            if is_new || owner.is_some() {
                added.objects += u64::from(is_new);
                added.bytes += (envelope.sealed.len() as u64)
                    .saturating_sub(self.partitions.placement(content.object).bytes.into());
            }
        }
        self.check_partition_growth(author.partition, added)
    }
}

#[cfg(test)]
pub(crate) mod tests;
