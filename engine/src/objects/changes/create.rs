//! The requests that create objects. The primary lets another member's token do the work if its own cannot.

use crate::objects::Objects;
use crate::objects::call::SlotError;
use crate::objects::creation::Destination;
use crate::objects::creation::plan::{ObjectSource, origin_of};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, PartitionId};
use keyraft_custody::envelope;
use keyraft_policy::{Caller, Permit};
use keyraft_protocol::{
    Adoption, Answer, ApiError, ApiResult, Change, Condition, CreateMethod, CreatedObject, FailureKind,
    KeyRef, Persistence, SlotAnswer, SlotCall, SlotRequest,
};
use std::time::Instant;

impl Objects {
    pub async fn slot_create(
        &self,
        call: &SlotCall,
        change: Change,
        keep: Persistence,
        by: &CreateMethod,
        permit: &Permit<'_>,
        until: Instant,
    ) -> Result<SlotAnswer, SlotError> {
        if keep == Persistence::Session {
            return Ok(SlotAnswer::Created(self.slot_create_in_session(by, permit).await?));
        }
        // The template may contain a secret, whose MAC a former member must not be able to test.
        self.keyring.writable_generation().await?;
        let context =
            self.keyring.request_context(change.request, change.watermark, &without_sealed_objects(by))?;
        let ids = match self.cx.repeated(&context)? {
            Some(state) => self.creation.created(change.request, state).await?,
            None => {
                let completed = self.cx.run_until(until, Box::pin(self.with_hmac_key(call))).await?;
                let (call, by) = match &completed {
                    Some(call @ SlotCall { request: SlotRequest::Create { by, .. }, .. }) => (call, &**by),
                    _ => (call, by),
                };
                let (source, condition) = match by {
                    CreateMethod::Batch(batch) => (
                        self.cx.run_until(until, Box::pin(self.planner.plan_batch(batch, permit))).await?,
                        (!batch.condition.unused.is_empty()).then_some(&batch.condition),
                    ),
                    _ => (self.cx.run_until(until, Box::pin(self.planner.plan(by, permit))).await?, None),
                };
                let unique_name = self.unique_name_of_unwrapped(by, permit);
                let condition = condition.or(unique_name.as_ref());
                let to = Destination {
                    permit,
                    protected: keep == Persistence::Protected,
                    is_recorded: self.audit.copies_recorded_key(by),
                    condition,
                    origin: origin_of(by),
                };
                let created = match self.check_own_abilities(call) {
                    Ok(()) => self.creation.create_and_replicate(context, &source, &to, until).await,
                    Err(refusal) => Err(refusal),
                };
                match created.map_err(|failure| self.explain_missing_key(call, failure)) {
                    Err(refusal) if refusal.needs_another_token() => {
                        let created = Box::pin(self.delegate_creation(call, refusal, until)).await?;
                        let source = ObjectSource::Delegated(created);
                        self.creation.create_and_replicate(context, &source, &to, until).await?
                    }
                    created => created?,
                }
            }
        };
        let created = ids
            .into_iter()
            .map(|id| self.creation.created_object(permit.partition(), id))
            .collect::<Result<_, _>>()?;
        Ok(SlotAnswer::Created(created))
    }

    /// The condition that the Name of a key from a wrapped Register is unused. Other creations are batches, which bring
    /// their condition with them.
    fn unique_name_of_unwrapped(&self, by: &CreateMethod, permit: &Permit<'_>) -> Option<Condition> {
        let (CreateMethod::Unwrap { template, .. }, Caller::Kmip(client)) = (by, permit.caller()) else {
            return None;
        };
        let V::Bytes(name) = template.get(&A::LABEL)? else { return None };
        keyraft_kmip::is_unique_name(name, self.cx.state.read(|state| state.clients().key_defaults(client)))
            .then(|| Condition { unused: [(A::LABEL, name.clone())].into(), ..Condition::default() })
    }

    /// Creates the objects of a request as session objects.
    pub async fn slot_create_in_session(
        &self,
        by: &CreateMethod,
        permit: &Permit<'_>,
    ) -> Result<Vec<CreatedObject>, SlotError> {
        self.operations.check_may_serve(permit)?;
        let source = match by {
            // The primary checks the condition.
            CreateMethod::Batch(batch) if permit.is_delegated() => {
                Box::pin(self.planner.plan_batch(batch, permit)).await?
            }
            _ => self.planner.plan(by, permit).await?,
        };
        let created =
            self.creation.create_session_objects(&source, self.audit.copies_recorded_key(by), permit).await?;
        self.serving.check_lease()?;
        self.check_source_exists(permit.partition(), by)?;
        Ok(created)
    }

    /// Refuses an object whose source was deleted while the token was working: the answer would come after
    /// that of the deletion.
    fn check_source_exists(&self, partition: PartitionId, by: &CreateMethod) -> ApiResult<()> {
        match by.used_key() {
            Some(KeyRef::Object(object)) if self.cx.active_content(partition, *object).is_none() => {
                Err(ApiError::pkcs11(by.bad_handle(), format!("there is no object {object} any more")))
            }
            _ => Ok(()),
        }
    }

    /// Makes an object of a single member an object of the group: the same key with a new id. Runs at the
    /// primary.
    pub async fn adopt(
        &self,
        adoption: Adoption,
        partition: PartitionId,
        until: Instant,
    ) -> ApiResult<Answer> {
        let name = adoption.content;
        let context = self.keyring.request_context(adoption.request, 0, &(name.object, name.version))?;
        let bad_request = |text: String| ApiError::new(FailureKind::BadRequest, text);
        let key = self.keyring.envelope_key(name.generation)?;
        let content = envelope::open(&key, self.cx.group, name, &adoption.envelope)
            .map_err(|error| bad_request(format!("the object is not one of this group's: {error}")))?;
        self.keyring.check_not_forged(&content, name.generation, cryptoki_sys::CKR_ACTION_PROHIBITED)?;
        let generation = content.wrapped.is_some().then_some(name.generation);
        let source = ObjectSource::Record { generation, content: Box::new(content) };
        let permit = self.permits.of_operator(partition)?;
        self.creation.create_and_replicate(context, &source, &Destination::new(&permit), until).await?;
        Ok(Answer::Done)
    }
}

/// The part of a request that is the same when it is repeated: session objects are compared by name, whether
/// or not their encrypted form is included.
fn without_sealed_objects(by: &CreateMethod) -> CreateMethod {
    let mut by = by.clone();
    if let Some(KeyRef::Session { sealed, .. }) = by.used_key_mut() {
        *sealed = None;
    }
    by
}
