//! Answers of members that may be behind: neither a deleted key nor a missing one may look like a fact.

use super::deletions::Missing;
use super::{CallResult, Found, SendRequest, Session};
use crate::failover::GroupCallError;
use crate::health::CallClass;
use cryptoki_sys::{CKO_PRIVATE_KEY, CKO_SECRET_KEY};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, LogIndex, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, Role, SlotRequest, Ticket};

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
    use super::*;
    use cryptoki_sys::{CKO_CERTIFICATE, CKO_PUBLIC_KEY};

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
