//! The objects that a client knows to be deleted. A member that is cut off may still have them, and nobody could decrypt
//! what it encrypts with such a key. Pure.
//!
//! An id alone proves nothing: a restored or new group gives it to another object, and a search also misses an object
//! that was renamed. So an entry only demands proof that the object exists, from a member that is not behind.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use cryptoki_sys::{
    CKO_PRIVATE_KEY, CKO_SECRET_KEY, CKR_KEY_HANDLE_INVALID, CKR_OBJECT_HANDLE_INVALID,
    CKR_WRAPPING_KEY_HANDLE_INVALID,
};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, LogIndex, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::{
    ApiError, FailureKind, InDoubt, KeyManagement, KeyRef, Role, SlotAnswer, SlotReply, SlotRequest,
    StreamStep, Ticket,
};

use super::{CallResult, Found, SendRequest, Session};
use crate::failover::GroupCallError;
use crate::health::CallClass;

/// The deletions that a client remembers. A further one replaces the oldest.
const DELETIONS_MAX: usize = 16_384;
/// The searches whose last results it remembers.
const SEARCHES_MAX: usize = 256;
/// The objects of such a result.
const RESULT_MAX: usize = 256;
/// An error does not say which state it is based on, so only a quorum can refute it.
const UNKNOWN_INDEX: LogIndex = LogIndex(u64::MAX);

/// What the answer to a request can say about deletions.
#[derive(Clone, Copy)]
pub(super) struct Subject {
    /// The objects of the group that it names, each with the CKR_ constant for an invalid handle.
    objects: [Option<(ObjectId, u64)>; 2],
    deletes: bool,
    /// True if a member that is behind could execute it.
    runs_anywhere: bool,
    /// Identifies the first page of a search.
    search: Option<u64>,
}

impl Subject {
    pub fn of(request: &SlotRequest, is_logged_in: bool) -> Self {
        let key = |key: &KeyRef, code| if let KeyRef::Object(id) = key { Some((*id, code)) } else { None };
        let (mut deletes, mut search) = (false, None);
        let objects = match request {
            SlotRequest::Stream { step: StreamStep::Close(_), .. } => [None, None],
            SlotRequest::Use { key: used, .. } | SlotRequest::Stream { key: used, .. } => {
                [key(used, CKR_KEY_HANDLE_INVALID), None]
            }
            SlotRequest::Wrap { wrapping, key: wrapped, .. } => {
                [key(wrapping, CKR_WRAPPING_KEY_HANDLE_INVALID), key(wrapped, CKR_KEY_HANDLE_INVALID)]
            }
            SlotRequest::Create { by, .. } => {
                [by.used_key().and_then(|used| key(used, by.bad_handle())), None]
            }
            SlotRequest::SetAttributes { key: changed, .. } => {
                [key(changed, CKR_OBJECT_HANDLE_INVALID), None]
            }
            SlotRequest::Read(id)
            | SlotRequest::ReadValue(id)
            | SlotRequest::ReadAhead { object: id, .. } => [Some((*id, CKR_OBJECT_HANDLE_INVALID)), None],
            SlotRequest::Destroy { object: id, .. }
            | SlotRequest::Manage(KeyManagement::Destroy(_, id) | KeyManagement::ForceDestroy(_, id)) => {
                deletes = true;
                [Some((*id, CKR_OBJECT_HANDLE_INVALID)), None]
            }
            // A version leaves the list of key rings with each rotation.
            SlotRequest::Find { template, after: None } if !template.contains_key(&A::RING_SEARCH) => {
                let mut hasher = DefaultHasher::new();
                (template, is_logged_in).hash(&mut hasher);
                search = Some(hasher.finish());
                [None, None]
            }
            _ => [None, None],
        };
        Self { objects, deletes, runs_anywhere: request.in_doubt() == InDoubt::Nothing, search }
    }

    fn objects(self) -> impl Iterator<Item = (ObjectId, u64)> {
        self.objects.into_iter().flatten()
    }
}

/// An object of a request that was missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Missing {
    pub object: ObjectId,
    /// The CKR_ constant of the request if it still is.
    pub code: u64,
    /// A member that has applied less may have missed its deletion.
    pub index: LogIndex,
}

#[derive(Clone, Default)]
pub(super) struct Deletions {
    missing: BTreeMap<ObjectId, LogIndex>,
    /// The keys of `missing`, the oldest first.
    order: VecDeque<ObjectId>,
    searches: BTreeMap<u64, (LogIndex, Vec<ObjectId>)>,
}

impl Deletions {
    /// The objects whose existence must be proven before a request is sent.
    pub fn to_prove(&self, subject: Subject) -> Vec<Missing> {
        let missing = |(object, code)| Some(Missing { object, code, index: *self.missing.get(&object)? });
        subject.objects().filter(|_| subject.runs_anywhere).filter_map(missing).collect()
    }

    pub fn record_missing(&mut self, object: ObjectId, index: LogIndex) {
        let known = self.missing.entry(object).or_insert_with(|| {
            self.order.push_back(object);
            index
        });
        *known = index.max(*known);
        if self.order.len() > DELETIONS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.missing.remove(&oldest);
        }
    }

    /// Forgets an entry, unless another thread has deleted the object during the proof.
    pub fn record_proof(&mut self, Missing { object, index, .. }: Missing) {
        if self.missing.get(&object) == Some(&index) {
            self.missing.remove(&object);
            self.order.retain(|other| *other != object);
        }
    }

    pub fn record_failure(&mut self, subject: Subject, failure: &ApiError) {
        if let Some((object, _)) = subject.objects().find(|(_, code)| *code == failure.ckr()) {
            self.record_missing(object, UNKNOWN_INDEX);
        }
    }

    /// Learns from a reply, and removes from it what its member still has only because it is behind.
    pub fn record_reply(&mut self, subject: Subject, reply: &mut SlotReply) {
        let index = reply.index;
        match &mut reply.answer {
            SlotAnswer::Done if subject.deletes => {
                subject.objects().for_each(|(object, _)| self.record_missing(object, index));
            }
            SlotAnswer::Found { objects, more } => {
                if let Some(search) = subject.search.filter(|_| !*more) {
                    self.record_search(search, index, objects);
                }
                if reply.may_be_stale {
                    // The next page continues after the last object of this one.
                    let last = objects.last().copied().filter(|_| *more);
                    objects.retain(|object| Some(*object) == last || !self.is_deleted_after(index, *object));
                }
            }
            _ => {}
        }
    }

    fn is_deleted_after(&self, index: LogIndex, object: ObjectId) -> bool {
        self.missing.get(&object).is_some_and(|missing| index < *missing)
    }

    /// A client also learns of a deletion when a search no longer finds an object.
    fn record_search(&mut self, search: u64, index: LogIndex, found: &[ObjectId]) {
        if self.searches.get(&search).is_some_and(|(last, _)| *last > index) {
            return;
        }
        let (_, before) = self.searches.remove(&search).unwrap_or((index, Vec::new()));
        for object in before.into_iter().filter(|object| found.binary_search(object).is_err()) {
            self.record_missing(object, index);
        }
        if (1..=RESULT_MAX).contains(&found.len()) {
            if self.searches.len() >= SEARCHES_MAX {
                self.searches.pop_first();
            }
            self.searches.insert(search, (index, found.to_vec()));
        }
    }
}

// Answers of members that may be behind: neither a deleted key nor a missing one may look like a fact.

/// Attributes that only certificates and data objects have.
const OF_NO_KEY: [A; 7] = [
    A::CERTIFICATE_TYPE,
    A::CERTIFICATE_CATEGORY,
    A::ISSUER,
    A::SERIAL_NUMBER,
    A::URL,
    A::APPLICATION,
    A::OBJECT_ID,
];

/// A template for the label of a search, and one for its id. None of them if it can match no private or secret key.
pub fn key_names(template: &Attributes) -> Vec<Attributes> {
    let may_match_key =
        matches!(template.get(&A::CLASS), None | Some(V::Number(CKO_PRIVATE_KEY | CKO_SECRET_KEY)))
            && !OF_NO_KEY.iter().any(|attribute| template.contains_key(attribute));
    let name = |attribute| Some([(attribute, template.get(&attribute)?.clone())].into());
    [A::LABEL, A::ID].into_iter().filter(|_| may_match_key).filter_map(name).collect()
}

impl Session {
    /// Checks the first page of a search. Programs take an empty result for proof that a key does not exist, and a member
    /// without a quorum may have missed its creation. That is unlikely if another object has the key's label or id,
    /// because programs create a key's objects together. Without a login, private objects are missing in any case.
    ///
    /// # Errors
    /// No quorum confirms that there is no such key, and no object has its label or id.
    pub async fn confirm_absence(
        &self,
        group: &impl SendRequest,
        template: &Attributes,
        found: Found,
    ) -> CallResult<Found> {
        let is_final = |found: &Found| found.is_confirmed || !found.objects.is_empty();
        let sees_matches =
            self.role() == Some(Role::User) || template.get(&A::PRIVATE) == Some(&V::Bool(false));
        if is_final(&found) || !sees_matches {
            return Ok(found);
        }
        let names = key_names(template);
        if names.is_empty() {
            return Ok(found);
        }
        let until = Clock.now() + limits::QUORUM_WAIT;
        for _ in 0..limits::SEARCH_TRIES {
            let mut is_named = false;
            for name in names.iter().filter(|name| *name != template) {
                is_named = is_named || !self.first_page(group, name).await?.objects.is_empty();
            }
            let found = self.first_page(group, template).await?;
            if is_named || is_final(&found) {
                return Ok(found);
            }
            if Clock.now() >= until {
                break;
            }
        }
        let text = "the members that answer know no object with this label or id, but may have missed it, because they \
                    reach no quorum: see 'keyraft status'";
        Err(ApiError::new(FailureKind::NoQuorum, text).into())
    }

    async fn first_page(&self, group: &impl SendRequest, template: &Attributes) -> CallResult<Found> {
        let request = || SlotRequest::Find { template: template.clone(), after: None };
        Ok(self.call(group, CallClass::Search, request).await?.found()?)
    }

    /// Records that a confirmed search has not found an object whose attributes matched when they were read.
    pub fn record_missing(&self, object: ObjectId, index: LogIndex) {
        self.memory.lock().deletions.record_missing(object, index);
    }

    /// Succeeds if an object that was missing exists according to a member that is not behind.
    pub(super) async fn prove_existence(
        &self,
        group: &(impl SendRequest + ?Sized),
        ticket: Option<Ticket>,
        missing: Missing,
    ) -> CallResult<()> {
        let Missing { object, code, index } = missing;
        let send = |request| group.send_call(self.slot_call(ticket.clone(), request), CallClass::Search);
        let read = send(SlotRequest::Read(object)).await.map_err(|error| match error {
            GroupCallError::Failed(failure) if failure.is_not_found() => {
                ApiError { kind: FailureKind::Pkcs11 { code }, ..failure }.into()
            }
            error => error,
        })?;
        if read.body.index < index {
            // Only the answer to a search says whether a quorum has confirmed it.
            let template = [(A::CLASS, V::Number(read.record()?.class.number()))].into();
            let after = object.0.checked_sub(1).map(ObjectId);
            let found = send(SlotRequest::Find { template, after }).await?.found()?;
            if !found.is_confirmed || found.objects.first() != Some(&object) {
                let text =
                    format!("object {object} was deleted, and only a member that is behind still has it");
                return Err(ApiError::pkcs11(code, text).into());
            }
        }
        self.memory.lock().deletions.record_proof(missing);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cryptoki_sys::{CKO_CERTIFICATE, CKO_PUBLIC_KEY};

    use super::*;

    fn search(deletions: &mut Deletions, index: u64, ids: &[u64], is_logged_in: bool) -> Vec<u64> {
        let request = SlotRequest::Find { template: [].into(), after: None };
        let found = SlotAnswer::Found { objects: ids.iter().copied().map(ObjectId).collect(), more: false };
        let mut reply = SlotReply { may_be_stale: true, ..SlotReply::new(LogIndex(index), found) };
        deletions.record_reply(Subject::of(&request, is_logged_in), &mut reply);
        let SlotAnswer::Found { objects, .. } = reply.answer else { panic!("is another answer") };
        objects.iter().map(|object| object.0).collect()
    }

    fn missing_since(deletions: &Deletions, id: u64) -> Option<u64> {
        let subject = Subject::of(&SlotRequest::Read(ObjectId(id)), true);
        deletions.to_prove(subject).pop().map(|missing| missing.index.0)
    }

    #[test]
    fn only_a_later_state_shows_that_a_found_object_is_gone() {
        let deletions = &mut Deletions::default();
        assert_eq!(search(deletions, 10, &[1, 2, 3], true), [1, 2, 3]);
        assert_eq!(search(deletions, 9, &[1, 2], true), [1, 2]);
        assert!(search(deletions, 11, &[], false).is_empty());
        assert_eq!(search(deletions, 12, &[1, 3], true), [1, 3]);
        assert_eq!([1, 2, 3].map(|id| missing_since(deletions, id)), [None, Some(12), None]);
        assert_eq!(search(deletions, 11, &[1, 2, 3], true), [1, 3], "this member is behind");
        assert_eq!(search(deletions, 13, &[1, 2, 3], true), [1, 2, 3], "it has its label again");
    }

    #[test]
    fn oldest_deletion_is_forgotten_first_and_a_late_proof_forgets_none() {
        let deletions = &mut Deletions::default();
        (0..=DELETIONS_MAX as u64).rev().for_each(|id| deletions.record_missing(ObjectId(id), LogIndex(5)));
        assert_eq!([0, DELETIONS_MAX as u64].map(|id| missing_since(deletions, id)), [Some(5), None]);
        deletions.record_missing(ObjectId(1), LogIndex(6));
        for object in [0, 1].map(ObjectId) {
            deletions.record_proof(Missing { object, code: 0, index: LogIndex(5) });
        }
        assert_eq!([0, 1].map(|id| missing_since(deletions, id)), [None, Some(6)]);
    }

    #[test]
    fn only_a_search_that_can_match_a_private_or_secret_key_has_names() {
        let (label, id) = ((A::LABEL, V::Bytes(vec![1])), (A::ID, V::Bytes(vec![2])));
        let count = |more| key_names(&[label.clone(), more].into()).len();
        let classes = [CKO_PRIVATE_KEY, CKO_SECRET_KEY, CKO_PUBLIC_KEY, CKO_CERTIFICATE];
        assert_eq!(classes.map(|class| count((A::CLASS, V::Number(class)))), [1, 1, 0, 0]);
        assert_eq!([count(id), count((A::CERTIFICATE_TYPE, V::Number(0)))], [2, 0]);
        assert!(key_names(&[(A::CLASS, V::Number(CKO_PRIVATE_KEY))].into()).is_empty());
    }
}
