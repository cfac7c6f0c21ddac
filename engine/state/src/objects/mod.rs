//! Objects: their ids, their creation and deletion, and the finalization of both.
//!
//! An envelope is encrypted for the id of its object, so the primary needs the id before it proposes the entry. It reserves
//! a block of ids in the log. Each is used at most once, so a handle never names another object.
//!
//! A key is usable only where a token has it. So a creation takes two entries. The first one adds the object in the
//! [`Phase`] `Creating`, in which no application sees it, and every member imports it. The second one finalizes it, and is
//! accepted only if it names every member that changes wait for at that moment. If a member refuses the key, the creation is
//! aborted, or the member is excluded, as the group's options say. A deletion hides the object at once, and is finalized in
//! the same way. It is never aborted.
//!
//! A change of attributes replaces the envelope by its next version in one entry. Of two changes that are based on the same
//! version, the second is rejected.

pub(crate) mod backups; // the last backup
pub(crate) mod deleted; // restores, purges and expires deleted objects
pub(crate) mod erasure; // earlier versions of keys that members erase
pub(crate) mod fips; // keys that members in FIPS mode may not hold
pub(crate) mod kept; // the bounds of the deleted objects that are kept
pub(crate) mod quotas; // the quotas of clients
pub(crate) mod tombstones; // the destroyed objects that KMIP clients can ask about

use crate::apply::{Applied, malformed, truncate_refusal};
use crate::command::FIRST_VERSION;
use crate::released::Rule;
use crate::{
    Author, CommandResult, DeletionKind, Effects, Finalization, FinalizationResult, NewObject, Object, Phase,
    Placement, Refusal, Rejection, RequestContext, RequestState, State,
};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Envelope, LogIndex, MemberId, ObjectId, PartialKeys, RequestId, Version};
use keyraft_core::limits::{
    ENVELOPE_MAX_BYTES, FINALIZATIONS_PER_ENTRY_MAX, ID_BLOCK_COUNT, MEMBERS_MAX, OBJECTS_PER_BATCH_MAX,
    OBJECTS_PER_REQUEST_MAX, RESERVED_IDS_MAX,
};
use keyraft_core::mutant;
use keyraft_core::mutant::Mutant;
use std::collections::{BTreeMap, BTreeSet};

/// Object ids are below the top bit. Handles with the top bit are an application's session objects.
const OBJECT_ID_END: u64 = 1 << 63;

impl State {
    pub(crate) fn reserve_ids(&mut self, member: MemberId, count: u64) -> Applied {
        if !self.members.contains_key(&member) {
            return Err(Rejection::NoSuchMember(member));
        }
        let count = count.min(ID_BLOCK_COUNT);
        let first = self.next_object;
        if count == 0 || OBJECT_ID_END - first < count {
            return Err(malformed("no ids were requested, or none are left"));
        }
        if !mutant::is_on(Mutant::ReuseAnId) {
            self.next_object = first + count;
        }
        let reserved = self.reserved.entry(member).or_default();
        reserved.extend((first..first + count).map(ObjectId));
        // Unused ids of a primary's older blocks expire: gaps are harmless, but the list must not grow
        // without limit.
        while reserved.len() > RESERVED_IDS_MAX {
            reserved.remove_min();
        }
        Ok(Effects {
            outcome: CommandResult::Reserved { first: ObjectId(first), count },
            ..Effects::default()
        })
    }

    pub(crate) fn create_objects(
        &mut self,
        index: LogIndex,
        request: &RequestContext,
        author: &Author,
        objects: Vec<NewObject>,
        protected: bool,
    ) -> Applied {
        // A rejected creation is not recorded: the primary corrects it and repeats it with the same request
        // id.
        self.check_new_objects(request, &objects)?;
        self.check_quotas(author, &objects)?;
        let at = Placement { partition: author.partition, protected, creator_owns: !protected, bytes: 0 };
        let ids: Vec<ObjectId> = objects.iter().map(|object| object.content.object).collect();
        let mut contents = Vec::with_capacity(objects.len());
        for NewObject { content, class, not_approved, envelope, excluded, owner } in objects {
            self.count_envelope(content.object, owner, at, envelope.sealed.len());
            self.mark_id_used(content.object);
            let mut excluded =
                if class.is_resident() { self.of_current_members(excluded) } else { BTreeMap::new() };
            if not_approved.is_some() {
                excluded.extend(self.fips_exclusions());
            }
            let phase = Phase::Creating(request.id);
            self.objects
                .insert(content.object, Object { content, class, not_approved, phase, excluded, index });
            self.count_for_backup(content.object);
            contents.push((content, envelope));
        }
        self.pending.insert(request.id);
        let recorded = self.record_result(index, request, RequestState::Creating(ids.clone()));
        Ok(Effects { contents, objects: ids, ..recorded })
    }

    fn check_new_objects(&self, request: &RequestContext, objects: &[NewObject]) -> Result<(), Rejection> {
        let has_batches = self.follows(Rule::Batches);
        let max = if has_batches { OBJECTS_PER_BATCH_MAX } else { OBJECTS_PER_REQUEST_MAX };
        check_ids(request, objects.iter().map(|object| object.content.object), max)?;
        for NewObject { content, envelope, excluded, .. } in objects {
            if content.version != FIRST_VERSION {
                return Err(malformed("a new object has version 1"));
            }
            check_envelope(envelope)?;
            if excluded.len() > MEMBERS_MAX {
                return Err(malformed("more members are excluded than a group has"));
            }
            if !excluded.is_empty() && self.options.partial_keys == PartialKeys::Refuse {
                return Err(malformed("members are excluded, but partial_keys is refuse"));
            }
            self.check_writable(content.generation)?;
            if self.reserver(content.object).is_none() && !mutant::is_on(Mutant::ReuseAReservedBlock) {
                return Err(Rejection::IdNotFree(content.object));
            }
        }
        Ok(())
    }

    /// The primary that an unused id is reserved for.
    fn reserver(&self, id: ObjectId) -> Option<MemberId> {
        self.reserved.iter().find(|(_, ids)| ids.contains(&id)).map(|(member, _)| *member)
    }

    fn mark_id_used(&mut self, id: ObjectId) {
        if let Some(ids) = self.reserver(id).and_then(|member| self.reserved.get_mut(&member)) {
            ids.remove(&id);
        }
    }

    fn record_result(&mut self, index: LogIndex, request: &RequestContext, state: RequestState) -> Effects {
        self.requests.record(request, index, state.clone());
        Effects { outcome: CommandResult::Request(state), ..Effects::default() }
    }

    /// The exclusions of current members, with shortened reasons.
    fn of_current_members(&self, excluded: BTreeMap<MemberId, Refusal>) -> BTreeMap<MemberId, Refusal> {
        let current = excluded.into_iter().filter(|(member, _)| self.members.contains_key(member));
        current.map(|(member, refusal)| (member, truncate_refusal(refusal))).collect()
    }

    pub(crate) fn delete_objects(
        &mut self,
        index: LogIndex,
        request: &RequestContext,
        author: &Author,
        ids: Vec<ObjectId>,
        kind: DeletionKind,
        at: UnixMillis,
    ) -> Applied {
        check_ids(request, ids.iter().copied(), OBJECTS_PER_REQUEST_MAX)?;
        if let Some(missing) = ids.iter().find(|id| self.content_in(author.partition, **id).is_none()) {
            let state = RequestState::Rejected(Rejection::NoSuchObject(*missing));
            return Ok(self.record_result(index, request, state));
        }
        if kind != DeletionKind::Forced {
            ids.iter().try_for_each(|id| self.check_unprotected(author.partition, *id))?;
        }
        self.keep_objects(author, &ids, kind, at, true)?;
        for id in &ids {
            if let Some(object) = self.objects.get_mut(id) {
                object.phase = Phase::Deleting(request.id);
                object.index = index;
            }
        }
        self.pending.insert(request.id);
        let recorded = self.record_result(index, request, RequestState::Removing(ids.clone()));
        Ok(Effects { objects: ids, ..recorded })
    }

    pub(crate) fn replace_object(
        &mut self,
        index: LogIndex,
        request: &RequestContext,
        author: &Author,
        new: NewObject,
    ) -> Applied {
        self.check_next_version(request, author, &new)?;
        self.check_unprotected(author.partition, new.content.object)?;
        self.store_next_version(index, request, author, new)
    }

    fn check_next_version(
        &self,
        request: &RequestContext,
        author: &Author,
        new: &NewObject,
    ) -> Result<(), Rejection> {
        self.check_quotas(author, std::slice::from_ref(new))?;
        check_ids(request, std::iter::once(new.content.object), 1)?;
        check_envelope(&new.envelope)?;
        self.check_writable(new.content.generation)
    }

    fn store_next_version(
        &mut self,
        index: LogIndex,
        request: &RequestContext,
        author: &Author,
        new: NewObject,
    ) -> Applied {
        let NewObject { content, class, envelope, owner, .. } = new;
        let id = content.object;
        let exists = self.content_in(author.partition, id).is_some();
        let Some(object) = self.objects.get_mut(&id).filter(|_| exists) else {
            return Err(Rejection::NoSuchObject(id));
        };
        let old_version = object.content.version;
        if old_version.0.checked_add(1) != Some(content.version.0) {
            return Err(Rejection::Superseded(old_version));
        }
        if class != object.class {
            return Err(malformed("a new version must keep the object's class"));
        }
        object.content = content;
        object.index = index;
        let mut at = self.partitions.placement(id);
        at.creator_owns &= owner.is_none() || owner.as_ref() == self.quotas.owner_of(id);
        self.count_envelope(id, owner, at, envelope.sealed.len());
        let recorded = self.record_result(index, request, RequestState::Replaced(id));
        Ok(Effects { contents: vec![(content, envelope)], objects: vec![id], ..recorded })
    }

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
        Ok(self.record_result(index, request, RequestState::Differs(id)))
    }

    /// Replaces all exclusions by those of the only member of a restored group, whose token is a new one.
    pub fn reset_exclusions(&mut self, member: MemberId, reasons: &BTreeMap<ObjectId, String>) {
        let reset = self.objects().map(|(id, object)| {
            let refusal = reasons.get(&id).map(|reason| Refusal { member, reason: reason.clone() });
            let excluded = refusal.into_iter().map(|refusal| (member, truncate_refusal(refusal))).collect();
            (id, Object { excluded, ..object.clone() })
        });
        self.objects = reset.collect();
    }

    pub(crate) fn finalize(&mut self, index: LogIndex, finalizations: Vec<Finalization>) -> Applied {
        if finalizations.len() > FINALIZATIONS_PER_ENTRY_MAX {
            return Err(malformed("too many changes finished in one entry"));
        }
        let mut objects = Vec::new();
        let mut was_finalized = Vec::new();
        for Finalization { request, result } in finalizations {
            let changed = self.finalize_one(index, request, result);
            was_finalized.push(changed.is_some());
            objects.extend(changed.into_iter().flatten());
        }
        Ok(Effects { outcome: CommandResult::Finalized(was_finalized), objects, ..Effects::default() })
    }

    /// Finalizes one request if the result is valid now. Returns the changed objects.
    pub(crate) fn finalize_one(
        &mut self,
        index: LogIndex,
        id: RequestId,
        result: FinalizationResult,
    ) -> Option<Vec<ObjectId>> {
        let (state, objects) = match (self.requests.get(id)?, result) {
            (RequestState::Creating(ids), FinalizationResult::Done { holders, excluded }) => {
                let excluded = self.valid_exclusions(&holders, excluded);
                if !ids.iter().all(|id| self.is_on_required_members(*id, &holders, &excluded)) {
                    return None;
                }
                ids.iter().for_each(|id| self.publish(index, *id, &excluded));
                (RequestState::Created(ids.clone()), ids)
            }
            (RequestState::Creating(ids), FinalizationResult::Aborted(refusal)) => {
                self.remove_objects(&ids);
                (RequestState::Aborted(truncate_refusal(refusal)), ids)
            }
            (RequestState::Removing(ids), FinalizationResult::Done { holders, .. }) => {
                if !ids.iter().all(|id| self.must_act(*id).is_subset(&holders)) {
                    return None;
                }
                self.remove_objects(&ids);
                (RequestState::Removed(ids.clone()), ids)
            }
            // A deletion cannot be aborted, and a finalized request does not change.
            _ => return None,
        };
        self.deleted.finish_restore(id, matches!(state, RequestState::Created(_)));
        self.pending.remove(&id);
        self.requests.finish(id, index, state);
        Some(objects)
    }

    /// The valid exclusions of a Done. Those of the creation itself are already recorded.
    fn valid_exclusions(
        &self,
        holders: &BTreeSet<MemberId>,
        mut excluded: BTreeMap<MemberId, Refusal>,
    ) -> BTreeMap<MemberId, Refusal> {
        if self.options.partial_keys == PartialKeys::Refuse {
            return BTreeMap::new();
        }
        excluded.retain(|member, _| !holders.contains(member));
        self.of_current_members(excluded)
    }

    /// True if all required members have the object or are excluded, and at least one has it.
    fn is_on_required_members(
        &self,
        id: ObjectId,
        holders: &BTreeSet<MemberId>,
        excluded: &BTreeMap<MemberId, Refusal>,
    ) -> bool {
        let Some(object) = self.objects.get(&id) else { return false };
        if !object.class.is_resident() {
            return true;
        }
        let required = self.must_act(id);
        required.iter().all(|member| holders.contains(member) || excluded.contains_key(member))
            && required.iter().any(|member| holders.contains(member))
    }

    fn publish(&mut self, index: LogIndex, id: ObjectId, excluded: &BTreeMap<MemberId, Refusal>) {
        let Some(object) = self.objects.get_mut(&id) else { return };
        object.phase = Phase::Active;
        object.index = index;
        if object.class.is_resident() {
            for (member, refusal) in excluded {
                object.excluded.entry(*member).or_insert_with(|| refusal.clone());
            }
        }
    }

    pub(crate) fn remove_objects(&mut self, ids: &[ObjectId]) {
        for id in ids {
            self.uncount_for_backup(*id);
            self.objects.remove(id);
            self.quotas.release_object(*id);
            self.partitions.unplace(*id);
        }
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
