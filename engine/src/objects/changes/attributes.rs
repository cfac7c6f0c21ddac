//! C_SetV, compare-and-set, and the release of a key to a client.

use crate::context::{rejection_failure, token_failure, unexpected, unexpected_answer};
use crate::objects::Objects;
use crate::objects::call::{SlotError, SlotResult, by_operator};
use crate::objects::session_objects::new_session_name;
use crate::objects::values::versions::note_change;
use crate::virtual_slot::{key_lock, kmip_change, template, visible};
use cryptoki_sys::{CKR_OBJECT_HANDLE_INVALID, CKR_TEMPLATE_INCONSISTENT};
use keyraft_core::domain::{
    ApplicationName, AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey,
    EnvelopeContent, Feature, Generation, ObjectId, RingChange, Version, WrapAlgorithm,
};
use keyraft_core::limits;
use keyraft_policy::key_uses::{may_change, may_touch};
use keyraft_policy::names::{Claim, Origin, version_of};
use keyraft_policy::{ObjectFlags, Permit, key_owner, usages};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Change, CompareAndSet, Condition, CreatedObject, FailureKind, KeyRef,
    SlotAnswer, SlotRequest, may_change_protected,
};
use keyraft_state::{Command, CommandResult, ObjectChange, Rejection, RequestContext, RequestState};
use std::collections::BTreeMap;
use std::time::Instant;

/// A change of an object's attributes.
struct Swap<'a> {
    request: RequestContext,
    object: ObjectId,
    attributes: &'a Attributes,
    /// The expected current value of an attribute.
    expected: Option<(A, Option<&'a V>)>,
    /// The client to which an operator releases the key.
    release_to: Option<ApplicationName>,
    /// When the caller stops waiting.
    until: Instant,
}

/// The error for a request that has a result which a change of attributes cannot have.
fn unexpected_state(state: &RequestState) -> ApiError {
    match state {
        RequestState::Rejected(rejection) => rejection_failure(rejection),
        _ => ApiError::new(FailureKind::Expired, "the request id was used for another change"),
    }
}

/// The empty change precedes a deletion, whose approval covers only restrictions.
fn restricts_ring(attributes: &Attributes) -> bool {
    RingChange::of(attributes).is_some_and(|change| change.is_empty() || change.may_restrict())
}

impl Objects {
    pub async fn set_session_attributes(
        &self,
        key: &KeyRef,
        attributes: &Attributes,
        permit: &Permit<'_>,
    ) -> Result<SlotAnswer, SlotError> {
        let old = self.lookup.open_object(permit, key, CKR_OBJECT_HANDLE_INVALID).await?;
        let record = &old.content.record;
        may_touch(&ObjectFlags::of(record), A::MODIFIABLE, permit)?;
        let record = template::change(record, attributes, permit.role())?;
        let generation = self.keyring.writable_generation().await?;
        let content = self.change_local_object(&old.content, record, old.generation, generation).await?;
        let record = Some(visible(&content.record));
        // A token finds a session object by its name, so a changed object needs a new name.
        let name = new_session_name(permit.partition())?.recorded_if(self.audit.is_recorded_key(key));
        let key = self.session_objects.seal(name, generation, content)?;
        Ok(SlotAnswer::Created(vec![CreatedObject { key, record, warnings: Vec::new() }]))
    }

    /// Replaces an object by its next version. Runs at the primary.
    pub async fn set_object_attributes(
        &self,
        change: Change,
        object: ObjectId,
        attributes: &Attributes,
        permit: &Permit<'_>,
        until: Instant,
    ) -> SlotResult {
        let request =
            self.keyring.request_context(change.request, change.watermark, &(object, attributes))?;
        // For everybody but operators, CKA_KEYRAFT_OWNER is read-only.
        let release_to = key_owner::released_to(attributes).filter(|_| permit.is_operator());
        let swap = Swap { request, object, attributes, expected: None, release_to, until };
        match self.swap(&swap, permit).await? {
            RequestState::Replaced(object) => {
                self.primary.wait_until_applied(object).await?;
                // It was changed, but may have been deleted since.
                let Some(name) = self.cx.active_content(permit.partition(), object) else {
                    return Ok(SlotAnswer::Done);
                };
                Ok(SlotAnswer::Record(Box::new(visible(&self.keyring.record(name)?))))
            }
            other => Err(unexpected_state(&other)),
        }
    }

    /// Sets an attribute if it has the expected value. Runs at the primary.
    pub async fn compare_and_set(&self, compare: CompareAndSet, until: Instant) -> ApiResult<Answer> {
        let CompareAndSet { request, watermark, object, attribute, expected, value, .. } = compare;
        let request =
            self.keyring.request_context(request, watermark, &(object, attribute, &expected, &value))?;
        // The request names no partition. A new primary may not have applied the object's creation yet.
        if self.cx.state.read(|state| state.object(object).is_none()) {
            self.cx.run_until(until, Box::pin(self.quorum.wait_read_index_with_retry())).await?;
        }
        let permit = &self
            .permits
            .of_operator(self.cx.state.read(|state| state.partitions().placement(object).partition))?;
        let attributes = &Attributes::from([(attribute, value)]);
        let swap = Swap {
            request,
            object,
            attributes,
            expected: Some((attribute, expected.as_ref())),
            release_to: None,
            until,
        };
        match self.swap(&swap, permit).await? {
            RequestState::Replaced(object) => {
                self.primary.wait_until_applied(object).await?;
                Ok(Answer::ComparedAndSet(true))
            }
            RequestState::Differs(_) => Ok(Answer::ComparedAndSet(false)),
            other => Err(unexpected_state(&other)),
        }
    }

    /// Changes an attribute of a key in the name of a caller, because no approval rule restricts an application. One that has not
    /// logged in as the user, as for C_InitToken, acts as an operator. Runs at the primary.
    pub(super) async fn change_on_behalf(
        &self,
        permit: &Permit<'_>,
        object: ObjectId,
        attribute: (A, V),
    ) -> ApiResult<()> {
        let change = Change { request: self.cx.own_request()?, watermark: 0 };
        let (attributes, operator) = ([attribute].into(), self.permits.of_operator(permit.partition())?);
        let permit = if permit.sees_private() { permit } else { &operator };
        let until = self.cx.clock.now() + limits::OVERALL;
        self.set_object_attributes(change, object, &attributes, permit, until).await.map(drop)
    }

    /// Records that a locked key has an unlocked copy in another group. Runs at the primary.
    pub async fn mark_was_unlocked(&self, change: Change, object: ObjectId, until: Instant) -> ApiResult<()> {
        let request = self.keyring.request_context(change.request, change.watermark, &object)?;
        let partition = self.cx.state.read(|state| state.partitions().placement(object).partition);
        let mark = async {
            let name = self.lookup.linearizable_lookup(partition, object, CKR_OBJECT_HANDLE_INVALID).await?;
            let mut content = self.keyring.content(name)?;
            match content.wrapped.as_mut().map(|key| &mut key.algorithm) {
                Some(WrapAlgorithm::Locked { was_unlocked: was @ false, .. }) => *was = true,
                _ => return Ok(()),
            }
            let generation = self.keyring.writable_generation().await?;
            let next = ContentKey { object, version: Version(name.version.0 + 1), generation };
            let content = self.rotation.rewrap_content(content, name.generation, generation).await?;
            let replace = ObjectChange::Replace(self.creation.seal(next, &content, &BTreeMap::new())?);
            match self.cx.propose(self.permits.of_operator(partition)?.command(request, replace)).await? {
                CommandResult::Request(RequestState::Replaced(_)) => {
                    self.primary.wait_until_applied(object).await
                }
                CommandResult::Request(other) => Err(unexpected_state(&other)),
                CommandResult::Rejected(rejection) => Err(rejection_failure(&rejection)),
                other => Err(unexpected(&other)),
            }
        };
        self.cx.run_until(until, Box::pin(mark)).await
    }

    /// The result of a change, now or from an earlier attempt.
    async fn swap(&self, swap: &Swap<'_>, permit: &Permit<'_>) -> ApiResult<RequestState> {
        if let Some(known) = self.cx.repeated(&swap.request)? {
            return Ok(known);
        }
        for _ in 0..limits::SUPERSEDED_TRIES {
            if let Some(state) = self.swap_once(swap, permit).await? {
                return Ok(state);
            }
        }
        let text = format!("object {} keeps changing: try again", swap.object);
        Err(ApiError::new(FailureKind::Busy, text))
    }

    /// The condition of a change by which a KMIP client gives an object another Name.
    fn unique_name(&self, swap: &Swap<'_>, old: &[u8], permit: &Permit<'_>) -> Option<Condition> {
        swap.attributes.get(&A::KMIP_PREVIOUS)?;
        let V::Bytes(name) = swap.attributes.get(&A::LABEL)? else { return None };
        let client = permit.caller().application()?;
        let is_unique = keyraft_kmip::is_unique_name(
            name,
            self.cx.state.read(|state| state.clients().key_defaults(client)),
        );
        (is_unique && name != old)
            .then(|| Condition { unused: [(A::LABEL, name.clone())].into(), except: [swap.object].into() })
    }

    /// True for `key restrict` and `key-ring set` with a protected key.
    fn restricts_protected_key(&self, swap: &Swap<'_>, permit: &Permit<'_>) -> bool {
        permit.is_operator()
            && may_change_protected(swap.attributes)
            && self.cx.supports(Feature::ProtectedRestrictions)
            && self.cx.state.read(|state| state.partitions().placement(swap.object).protected)
    }

    /// Proposes one replacement, or the result that the comparison failed. None if another change came first.
    /// Both are only valid for the version that was read here.
    async fn swap_once(&self, swap: &Swap<'_>, permit: &Permit<'_>) -> ApiResult<Option<RequestState>> {
        let Swap { request, object, .. } = *swap;
        let found =
            Box::pin(self.lookup.linearizable_lookup(permit.partition(), object, CKR_OBJECT_HANDLE_INVALID));
        let name = self.cx.run_until(swap.until, found).await?;
        let old = self.keyring.content(name)?;
        let differs = swap.expected.is_some_and(|(a, expected)| old.record.attributes.get(&a) != expected);
        let (before, was_locked) = (old.record.clone(), old.locked_smk().is_some());
        let mut condition = self.unique_name(swap, old.record.bytes(A::LABEL), permit);
        let (mut content, grows) = if let Some(client) = &swap.release_to {
            let change = Change { request: request.id, watermark: request.watermark };
            let released = Box::pin(self.release_key(permit, change, name, old, client, swap.until));
            (self.cx.run_until(swap.until, released).await?, false)
        } else if let Some(change) = RingChange::of(swap.attributes) {
            may_change(&old.record, swap.attributes, permit)?;
            let changed = Box::pin(self.with_ring_change(permit, object, &old.record, change));
            let record;
            (record, condition) = self.cx.run_until(swap.until, changed).await?;
            // A record has a few bytes, and no quota keeps a minimum from being raised.
            (key_lock::with_record(&old, record)?, false)
        } else {
            may_change(&old.record, swap.attributes, permit)?;
            let record = kmip_change::apply(&old.record, swap.attributes, permit.role(), permit.now())?;
            // No quota prevents a revocation.
            let grows =
                !swap.attributes.keys().eq([&A::STATE]) && record.value_bytes() > old.record.value_bytes();
            (key_lock::with_record(&old, record)?, grows)
        };
        if grows {
            self.creation.check_limits()?;
        }
        let command = if differs {
            Command::CompareFailed { request, object, version: name.version }
        } else {
            if let Some(value) = self.cx.state.read(|state| state.data_object(object))
                && self.cx.supports(Feature::Transactions)
            {
                note_change(&mut content.record, &value, self.cx.clock.unix())?;
            }
            let origin = Origin::Changed(&before);
            let is_other_version = version_of(&content.record) != version_of(&before);
            if is_other_version {
                let entered =
                    Box::pin(self.names.enter_ring(permit.partition(), &mut content.record, origin));
                self.cx.run_until(swap.until, entered).await?;
            }
            let claim = Claim { record: &content.record, origin };
            permit.check_claim(claim)?;
            if claim.takes(A::LABEL) || claim.takes(A::ID) {
                self.cx
                    .run_until(swap.until, Box::pin(self.names.check(&content, claim.origin, permit)))
                    .await?;
                // A move checks the names that its objects have, so a new one waits for its turn.
                condition.get_or_insert_default();
            }
            if is_other_version && self.is_changeable(object, false) {
                self.prevent_fallback(permit, object, &before).await?;
            }
            let generation =
                self.cx.run_until(swap.until, Box::pin(self.keyring.writable_generation())).await?;
            let next = ContentKey { object, version: Version(name.version.0 + 1), generation };
            let rewrapped = Box::pin(self.rotation.rewrap_content(content, name.generation, generation));
            let content = self.cx.run_until(swap.until, rewrapped).await?;
            let mut object = self.creation.seal(next, &content, &BTreeMap::new())?;
            // Otherwise a client could store its data in the objects of others.
            if grows {
                self.quotas.assign_owner(std::slice::from_mut(&mut object), &permit.author())?;
            }
            if before.bytes(A::LABEL) != content.record.bytes(A::LABEL) {
                Box::pin(self.keyring.retire_labels(permit.author(), &[swap.object])).await?;
            }
            let locks = !was_locked && content.locked_smk().is_some();
            let change = if self.restricts_protected_key(swap, permit) {
                ObjectChange::RestrictProtected { object, locks }
            } else if locks
                || usages::permits_less(&before, &content.record)
                || restricts_ring(swap.attributes)
            {
                ObjectChange::Restrict { object, locks }
            } else {
                ObjectChange::Replace(object)
            };
            permit.command(request, change)
        };
        let result = match condition {
            Some(condition) => {
                Box::pin(self.names.propose_if(
                    &condition,
                    permit,
                    &request,
                    async { Ok(command) },
                    swap.until,
                ))
                .await?
            }
            None => self.cx.propose(command).await?,
        };
        match result {
            CommandResult::Request(RequestState::Created(none)) if none.is_empty() => {
                let taken = ApiError::pkcs11(CKR_TEMPLATE_INCONSISTENT, "another object has this name");
                // A ring that has gained an object is looked at again.
                RingChange::of(swap.attributes).map_or(Err(taken), |_| Ok(None))
            }
            CommandResult::Request(state) => Ok(Some(state)),
            CommandResult::Rejected(Rejection::Superseded(_) | Rejection::StaleGeneration(_)) => Ok(None),
            CommandResult::Rejected(Rejection::NoSuchObject(_)) => {
                Err(ApiError::pkcs11(CKR_OBJECT_HANDLE_INVALID, "the object was destroyed in the meantime"))
            }
            CommandResult::Rejected(rejection) => Err(rejection_failure(&rejection)),
            other => Err(unexpected(&other)),
        }
    }

    /// An object that is not replicated with another record, moved from one generation to another or to the same.
    pub async fn change_local_object(
        &self,
        old: &EnvelopeContent,
        record: AttributeRecord,
        from: Generation,
        to: Generation,
    ) -> ApiResult<EnvelopeContent> {
        Box::pin(self.rotation.rewrap_unless_closed(key_lock::with_record(old, record)?, from, to)).await
    }

    /// The next version of a key that an operator releases to a client. Runs at the primary.
    async fn release_key(
        &self,
        permit: &Permit<'_>,
        change: Change,
        name: ContentKey,
        old: EnvelopeContent,
        client: &ApplicationName,
        until: Instant,
    ) -> ApiResult<EnvelopeContent> {
        let refusal = match self.release_here(name, old, client).await {
            Err(refusal) if refusal.needs_another_token() => refusal,
            result => return result,
        };
        let attributes = [(A::OWNER, V::Bytes(client.to_string().into_bytes()))].into();
        let call = by_operator(
            permit.partition(),
            SlotRequest::SetAttributes { change, key: KeyRef::Object(name.object), attributes },
        );
        // If that member has read a later version, the log rejects the replacement of this one.
        match self.delegate_creation(&call, refusal, until).await.map(|mut released| released.pop()) {
            Ok(Some((_, content))) => Ok(content),
            Err(SlotError::Failed(failure)) => Err(failure),
            Ok(None) | Err(SlotError::Unknown(_)) => Err(unexpected_answer("a member")),
        }
    }

    /// The same for a primary whose token cannot read the key, encrypted like a session object.
    pub async fn release_for_primary(
        &self,
        permit: &Permit<'_>,
        object: ObjectId,
        change: &Attributes,
    ) -> ApiResult<CreatedObject> {
        let partition = permit.partition();
        let client = key_owner::released_to(change).ok_or_else(|| {
            ApiError::new(FailureKind::BadRequest, "of all changes, only a release can be delegated")
        })?;
        let name = self.lookup.linearizable_lookup(partition, object, CKR_OBJECT_HANDLE_INVALID).await?;
        let content = self.release_here(name, self.keyring.content(name)?, &client).await?;
        let temporary = new_session_name(partition)?;
        let key = self.session_objects.seal(temporary, self.keyring.writable_generation().await?, content)?;
        self.session_objects.forget(temporary);
        Ok(CreatedObject { key, record: None, warnings: Vec::new() })
    }

    async fn release_here(
        &self,
        name: ContentKey,
        old: EnvelopeContent,
        client: &ApplicationName,
    ) -> ApiResult<EnvelopeContent> {
        let certificate = self.cx.state.read(|state| state.first_key_of(client)).ok_or_else(|| {
            let text = format!("there is no client '{client}': see 'keyraft client list'");
            ApiError::new(FailureKind::Refused, text)
        })?;
        let mut record = key_owner::release(name.object, &old.record, key_owner::value(client, certificate))?;
        let Some(key) = old.wrapped.as_ref().filter(|_| !record.flag(A::SENSITIVE)) else {
            return Ok(EnvelopeContent { record, wrapped: old.wrapped });
        };
        // The value of a readable key is in its record.
        let value = if key.algorithm == WrapAlgorithm::InEnvelope {
            key.bytes.clone()
        } else {
            self.serving.check_token_works()?;
            // The token would report a missing SMK as its own failure.
            self.keyring.envelope_key(name.generation)?;
            let value = self.token.read_wrapped_key(name.generation, &old.record, key).await;
            value.map_err(|error| token_failure(self.cx.me, &error))?.to_vec()
        };
        record.attributes.insert(A::VALUE, V::Bytes(value));
        Ok(EnvelopeContent { record, wrapped: None })
    }
}
