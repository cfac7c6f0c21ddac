//! Objects: their ids, their creation and deletion, and the finalization of both.
//!
//! A key is usable only where a token has it. So a creation takes two entries. The first one adds the object in the
//! [`Phase`] `Creating`, in which no application sees it, and every member imports it. The second one finalizes it, and is
//! accepted only if it names every member that changes wait for at that moment. If a member refuses the key, the creation is
//! aborted, or the member is excluded, as the group's options say. A deletion hides the object at once, and is finalized in
//! the same way. It is never aborted.
//!
//! If the members have imported a key before its entry, that entry takes both steps, with the same check.
//!
//! A change of attributes replaces the envelope by its next version in one entry. Of two changes that are based on the same
//! version, the second is rejected.

pub(crate) mod backups; // the last backup
mod contents; // the envelopes that a state names
pub(crate) mod deleted; // keeps, purges and expires deleted objects
pub(crate) mod erasure; // earlier versions of keys that members erase
pub(crate) mod generations; // counts the envelopes of each generation
pub(crate) mod ids; // reserves the ids of objects
pub(crate) mod quotas; // the quotas of clients
pub(crate) mod tombstones; // the destroyed objects that KMIP clients can ask about
pub(crate) mod writer; // creates, replaces and deletes objects

use std::collections::{BTreeMap, BTreeSet};

use keyraft_core::domain::{LogIndex, MemberId, ObjectId, PartialKeys, RequestId, UnsupportedReason};
use keyraft_core::limits::FINALIZATIONS_PER_ENTRY_MAX;

use crate::{
    Applied, CommandResult, Effects, Finalization, FinalizationResult, Object, Phase, Refusal, RequestState,
    State, malformed, truncate_refusal,
};

impl State {
    /// The exclusions of current members, with shortened reasons.
    pub(crate) fn of_current_members(
        &self,
        excluded: BTreeMap<MemberId, Refusal>,
    ) -> BTreeMap<MemberId, Refusal> {
        let current = excluded.into_iter().filter(|(member, _)| self.members.contains_key(member));
        current.map(|(member, refusal)| (member, truncate_refusal(refusal))).collect()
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
                let aborted = RequestState::Aborted(truncate_refusal(refusal));
                self.carried_records.note_abort(id, &aborted);
                (aborted, ids)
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
        self.finish_restore(id, if matches!(state, RequestState::Created(_)) { &objects } else { &[] });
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
            if let Some(object) = self.objects.remove(id) {
                self.generations.remove(object.content, object.class);
            }
            self.quotas.release_object(*id);
            self.partitions.unplace(*id);
        }
    }
}

// Keeps keys that are not approved off the members in FIPS mode. The log says which keys these are, so members
// with different editions of the table still reach the same state.

impl State {
    /// The exclusions of a key that is not approved.
    pub(crate) fn fips_exclusions(&self) -> impl Iterator<Item = (MemberId, Refusal)> {
        let reason = UnsupportedReason::NotApproved;
        self.members()
            .filter(|(_, row)| row.info.profile.fips)
            .map(move |(member, _)| (member, Refusal { member, reason: reason.to_string() }))
    }

    /// Updates the exclusions of a member that has entered or left FIPS mode. Returns the objects concerned.
    pub(crate) fn update_fips_exclusions(&mut self, member: MemberId) -> Vec<ObjectId> {
        let Some(profile) = self.members.get(&member).map(|row| &row.info.profile) else { return Vec::new() };
        let keys: Vec<_> =
            self.objects.iter().filter_map(|(id, row)| Some((*id, row.not_approved?))).collect();
        for (id, algorithm) in &keys {
            let Some(object) = self.objects.get_mut(id) else { continue };
            let support = match profile.fips {
                true => Err(UnsupportedReason::NotApproved),
                false => profile.supports(*algorithm, false),
            };
            match support {
                Ok(()) => object.excluded.remove(&member),
                Err(reason) => object.excluded.insert(member, Refusal { member, reason: reason.to_string() }),
            };
        }
        keys.into_iter().map(|(id, _)| id).collect()
    }
}
