//! The changes of objects that a client asks for: creation, restore, a new version and deletion.

use crate::command::FIRST_VERSION;
use crate::released::Rule;
use crate::{
    Applied, Author, CommandResult, DeletionKind, Effects, FinalizationResult, Holders, NewObject, Object,
    ObjectChange, PartitionRejection, Phase, Placement, Rejection, RequestContext, RequestState, State,
    malformed,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Envelope, LogIndex, ObjectId, PartialKeys, Tombstone, Version};
use keyraft_core::limits::{ENVELOPE_MAX_BYTES, MEMBERS_MAX, OBJECTS_PER_BATCH_MAX, OBJECTS_PER_REQUEST_MAX};
use keyraft_core::mutant::{self, Mutant};
use std::collections::{BTreeMap, BTreeSet};

/// Applies the current entry, which is one request of an author whose role was checked.
pub(crate) struct ObjectWriter<'a> {
    pub state: &'a mut State,
    pub request: &'a RequestContext,
    pub author: &'a Author,
}

impl ObjectWriter<'_> {
    pub fn apply(&mut self, change: ObjectChange) -> Applied {
        match change {
            ObjectChange::Create { objects, protected } => self.create(objects, protected),
            ObjectChange::CreateRecorded { objects, protected } => {
                self.create(objects, protected).inspect(|created| self.state.record_uses_of_created(created))
            }
            ObjectChange::CreatePrepared { objects, protected, is_recorded, holders } => {
                let created = self.create(objects, protected)?;
                if is_recorded {
                    self.state.record_uses_of_created(&created);
                }
                Ok(self.finalize_prepared(created, holders))
            }
            ObjectChange::Replace(object) => self.replace(object),
            ObjectChange::Restrict { object, locks } => self.restrict(object, locks),
            ObjectChange::RestrictProtected { object, locks } => self.restrict_protected(object, locks),
            ObjectChange::Remove { objects, kind, at } => self.delete(objects, kind, at),
            ObjectChange::Destroy(object, kind, tombstone) => self.destroy(object, kind, tombstone),
            ObjectChange::Restore { deleted, objects } => self.restore(&deleted, objects),
            ObjectChange::Value(write) => write.apply(self),
            ObjectChange::Transact(transaction) => transaction.apply(self),
            ObjectChange::Lease(change) => change.apply(self),
        }
    }

    pub fn create(&mut self, objects: Vec<NewObject>, protected: bool) -> Applied {
        // A rejected creation is not recorded: the primary corrects it and repeats it with the same request
        // id.
        self.check_new_objects(&objects)?;
        self.state.check_quotas(self.author, &objects)?;
        let at =
            Placement { partition: self.author.partition, protected, creator_owns: !protected, bytes: 0 };
        let ids: Vec<ObjectId> = objects.iter().map(|object| object.content.object).collect();
        let mut contents = Vec::with_capacity(objects.len());
        for NewObject { content, class, not_approved, envelope, excluded, owner } in objects {
            self.state.count_envelope(content.object, owner, at, envelope.sealed.len());
            self.state.object_ids.mark_used(content.object);
            let mut excluded =
                if class.is_resident() { self.state.of_current_members(excluded) } else { BTreeMap::new() };
            if not_approved.is_some() {
                excluded.extend(self.state.fips_exclusions());
            }
            let phase = Phase::Creating(self.request.id);
            let index = self.state.applied;
            self.state.insert_object(Object { content, class, not_approved, phase, excluded, index });
            self.state.count_for_backup(content.object);
            contents.push((content, envelope));
        }
        self.state.pending.insert(self.request.id);
        let recorded = self.record_result(RequestState::Creating(ids.clone()));
        Ok(Effects { contents, objects: ids, ..recorded })
    }

    /// If the holders are not enough any more, the creation stays pending, like one that was not prepared.
    fn finalize_prepared(&mut self, created: Effects, Holders { mut members, since }: Holders) -> Effects {
        members.retain(|id| self.state.member(*id).is_some_and(|member| member.index <= since));
        let done = FinalizationResult::Done { holders: members, excluded: BTreeMap::new() };
        let index = self.state.applied;
        match self.state.finalize_one(index, self.request.id, done) {
            Some(ids) => Effects { outcome: CommandResult::Request(RequestState::Created(ids)), ..created },
            None => created,
        }
    }

    fn check_new_objects(&self, objects: &[NewObject]) -> Result<(), Rejection> {
        let has_batches = self.state.follows(Rule::Batches);
        let max = if has_batches { OBJECTS_PER_BATCH_MAX } else { OBJECTS_PER_REQUEST_MAX };
        check_ids(self.request, objects.iter().map(|object| object.content.object), max)?;
        for NewObject { content, envelope, excluded, .. } in objects {
            if content.version != FIRST_VERSION {
                return Err(malformed("a new object has version 1"));
            }
            check_envelope(envelope)?;
            if excluded.len() > MEMBERS_MAX {
                return Err(malformed("more members are excluded than a group has"));
            }
            if !excluded.is_empty() && self.state.options.partial_keys == PartialKeys::Refuse {
                return Err(malformed("members are excluded, but partial_keys is refuse"));
            }
            self.state.check_writable(content.generation)?;
            if !self.state.object_ids.is_reserved(content.object)
                && !mutant::is_on(Mutant::ReuseAReservedBlock)
            {
                return Err(Rejection::IdNotFree(content.object));
            }
        }
        Ok(())
    }

    fn delete(&mut self, ids: Vec<ObjectId>, kind: DeletionKind, at: UnixMillis) -> Applied {
        check_ids(self.request, ids.iter().copied(), OBJECTS_PER_REQUEST_MAX)?;
        if let Some(missing) =
            ids.iter().find(|id| self.state.stored_in(self.author.partition, **id).is_none())
        {
            let state = RequestState::Rejected(Rejection::NoSuchObject(*missing));
            return Ok(self.record_result(state));
        }
        if kind != DeletionKind::Forced {
            ids.iter().try_for_each(|id| self.state.check_unprotected(self.author.partition, *id))?;
        }
        self.state.keep_objects(self.author, &ids, kind, at, true)?;
        for id in &ids {
            if let Some(object) = self.state.objects.get_mut(id) {
                object.phase = Phase::Deleting(self.request.id);
                object.index = self.state.applied;
            }
        }
        self.state.pending.insert(self.request.id);
        let recorded = self.record_result(RequestState::Removing(ids.clone()));
        Ok(Effects { objects: ids, ..recorded })
    }

    fn destroy(&mut self, object: ObjectId, kind: DeletionKind, tombstone: Tombstone) -> Applied {
        let effects = self.delete(vec![object], kind, tombstone.at)?;
        if effects.objects.contains(&object) {
            self.state.tombstones.add((self.author.partition, self.state.applied), (object, tombstone));
        }
        Ok(effects)
    }

    pub fn replace(&mut self, new: NewObject) -> Applied {
        self.check_next_version(&new)?;
        self.state.check_unprotected(self.author.partition, new.content.object)?;
        self.store_next_version(new)
    }

    fn restrict(&mut self, object: NewObject, locks: bool) -> Applied {
        let id = object.content.object;
        let effects = self.replace(object)?;
        self.state.record_restriction(id, locks);
        Ok(effects)
    }

    /// Only the primary can see that the new version differs in nothing else than being unextractable, or in the
    /// settings of its key ring.
    fn restrict_protected(&mut self, object: NewObject, locks: bool) -> Applied {
        let id = object.content.object;
        self.check_next_version(&object)?;
        if !self.author.who.is_operator() {
            self.state.check_unprotected(self.author.partition, id)?;
        }
        let effects = self.store_next_version(object)?;
        self.state.record_restriction(id, locks);
        Ok(effects)
    }

    fn check_next_version(&self, new: &NewObject) -> Result<(), Rejection> {
        self.state.check_quotas(self.author, std::slice::from_ref(new))?;
        check_ids(self.request, std::iter::once(new.content.object), 1)?;
        check_envelope(&new.envelope)?;
        self.state.check_writable(new.content.generation)
    }

    fn store_next_version(&mut self, new: NewObject) -> Applied {
        let NewObject { content, class, envelope, owner, .. } = new;
        let id = content.object;
        let exists = self.state.stored_in(self.author.partition, id).is_some();
        let Some(object) = self.state.objects.get_mut(&id).filter(|_| exists) else {
            return Err(Rejection::NoSuchObject(id));
        };
        let old_version = object.content.version;
        if old_version.0.checked_add(1) != Some(content.version.0) {
            return Err(Rejection::Superseded(old_version));
        }
        if class != object.class {
            return Err(malformed("a new version must keep the object's class"));
        }
        self.state.generations.set_content(object, content);
        object.index = self.state.applied;
        let mut at = self.state.partitions.placement(id);
        at.creator_owns &= owner.is_none() || owner.as_ref() == self.state.quotas.owner_of(id);
        self.state.count_envelope(id, owner, at, envelope.sealed.len());
        let recorded = self.record_result(RequestState::Replaced(id));
        Ok(Effects { contents: vec![(content, envelope)], objects: vec![id], ..recorded })
    }

    fn restore(&mut self, deleted: &[ObjectId], objects: Vec<NewObject>) -> Applied {
        if !self.author.who.is_operator()
            || [deleted.len(), BTreeSet::from_iter(deleted).len()] != [objects.len(); 2]
        {
            return Err(malformed("an operator restores one deleted object, or two different ones"));
        }
        let mut protections = Vec::new();
        for (old, new) in deleted.iter().zip(&objects) {
            match self.state.deleted.kept_in(self.author.partition, *old) {
                Ok(row) if row.restoring.is_some() => return Err(PartitionRejection::KeptBusy(*old).into()),
                Ok(row)
                    if !self.state.follows(Rule::EqualOrigins)
                        && self.state.objects_with_origin(row.origin).next().is_some() =>
                {
                    return Err(malformed(
                        "the key was already restored from a backup: see 'keyraft key list'",
                    ));
                }
                Ok(row) => protections.push((new.content.object, row.protected)),
                Err(gone) => {
                    self.state.mark_late_envelope();
                    return Ok(Effects { outcome: CommandResult::Rejected(gone), ..Effects::default() });
                }
            }
        }
        let effects = self.create(objects, false)?;
        for (old, (new, protected)) in deleted.iter().zip(protections) {
            // Otherwise a backup would restore the same key a second time.
            self.state.record_origins(vec![(new, self.state.origin(*old))]);
            self.state.deleted.begin_restore(*old, self.request.id);
            self.state.place(
                new,
                Placement { protected, creator_owns: false, ..self.state.partitions.placement(new) },
            );
            self.state.record_uses_of(new, self.state.records_uses_of(*old));
        }
        Ok(effects)
    }

    pub fn record_result(&mut self, result: RequestState) -> Effects {
        self.state.requests.record(self.request, self.state.applied, result.clone());
        Effects { outcome: CommandResult::Request(result), ..Effects::default() }
    }
}

impl State {
    pub(crate) fn record_failed_comparison(
        &mut self,
        index: LogIndex,
        request: &RequestContext,
        id: ObjectId,
        version: Version,
    ) -> Applied {
        check_ids(request, std::iter::once(id), 1)?;
        let active = self.objects.get(&id).filter(|object| object.phase == Phase::Active);
        let current = active.ok_or(Rejection::NoSuchObject(id))?.content.version;
        if current != version {
            return Err(Rejection::Superseded(current));
        }
        self.requests.record(request, index, RequestState::Differs(id));
        Ok(Effects { outcome: CommandResult::Request(RequestState::Differs(id)), ..Effects::default() })
    }
}

pub(crate) fn check_envelope(envelope: &Envelope) -> Result<(), Rejection> {
    if envelope.sealed.is_empty() || envelope.sealed.len() > ENVELOPE_MAX_BYTES {
        return Err(malformed("an envelope is empty or too long"));
    }
    Ok(())
}

fn check_ids(
    request: &RequestContext,
    ids: impl ExactSizeIterator<Item = ObjectId>,
    max: usize,
) -> Result<(), Rejection> {
    let count = ids.len();
    let distinct: BTreeSet<_> = ids.collect();
    if request.id.sequence == 0 {
        return Err(malformed("request sequences count from 1"));
    }
    if count == 0 || count > max || distinct.len() != count {
        return Err(malformed("a request names one object or two different ones"));
    }
    Ok(())
}
