//! Creates objects: the primary's token generates a key, the log replicates it, all in-sync members import
//! it, and only then is the request acknowledged.

use super::Creation;
use super::source::{ObjectSource, set_token_attributes};
use crate::context::{failpoints, rejection_failure, unexpected};
use crate::keyring::excluded_members;
use crate::telemetry::step_ended;
use crate::virtual_slot::mechanisms::unusable_hmac_warning;
use crate::virtual_slot::visible_to_creator;
use cryptoki_sys::{CKR_DEVICE_MEMORY, CKR_KEY_SIZE_RANGE};
use keyraft_core::domain::{
    AttributeType, AttributeValue, ContentKey, EnvelopeContent, KeyAlgorithm, MemberId, ObjectId,
    PartitionId, RequestId, WeakKeys, fips,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::names::Origin;
use keyraft_protocol::{ApiError, ApiResult, Condition, CreatedObject, FailureKind, KeyRef};
use keyraft_state::command::{FIRST_VERSION, RequestContext};
use keyraft_state::{Command, CommandResult, NewObject, ObjectChange, Refusal, Rejection, RequestState};
use std::collections::BTreeMap;
use std::time::Instant;

/// Total length of all attribute values of all objects in a group, bytes.
const OBJECTS_MAX_BYTES: usize = 1024 * 1024 * 1024;
/// Attempts to create a key while the SMK generation changes.
const STALE_GENERATION_TRIES: u32 = 3;

/// Where new objects go, and whose quotas they count against.
pub(crate) struct Destination<'a> {
    pub permit: &'a Permit<'a>,
    pub protected: bool,
    /// True if they are copies of keys whose uses the audit log records.
    pub is_recorded: bool,
    /// If it does not hold for what the caller can see, no objects are created.
    pub condition: Option<&'a Condition>,
    pub origin: Origin<'a>,
}

impl<'a> Destination<'a> {
    pub fn new(permit: &'a Permit<'a>) -> Self {
        Self { permit, protected: false, is_recorded: false, condition: None, origin: Origin::Elsewhere }
    }
}

impl Creation {
    /// Creates and replicates objects. If the SMK generation changes in the meantime, the objects are
    /// generated and wrapped again. Nothing is proposed after `until`.
    pub async fn create_and_replicate(
        &self,
        context: RequestContext,
        source: &ObjectSource,
        to: &Destination<'_>,
        until: Instant,
    ) -> ApiResult<Vec<ObjectId>> {
        let author = to.permit.author();
        for _ in 0..STALE_GENERATION_TRIES {
            if let Some(state) = self.cx.repeated(&context)? {
                return self.created(context.id, state).await;
            }
            self.quotas.check_object_quota(&author, source.count())?;
            let expected = self.cx.consensus.expect_proposal();
            let (mut objects, names) =
                self.cx.run_until(until, Box::pin(self.new_objects(source, to))).await?;
            drop(expected);
            self.quotas.assign_owner(&mut objects, &author)?;
            step_ended("generate");
            let put = names.map(|is_in_protected_ring| {
                let protected = to.protected || is_in_protected_ring;
                let change = match source {
                    ObjectSource::Kept(kept) => ObjectChange::Restore {
                        deleted: kept.iter().map(|(name, _)| name.object).collect(),
                        objects,
                    },
                    _ if to.is_recorded => ObjectChange::CreateRecorded { objects, protected },
                    _ => ObjectChange::Create { objects, protected },
                };
                Command::of_objects(context, author.clone(), change)
            });
            let outcome = match (to.condition, put) {
                (Some(condition), put) => {
                    Box::pin(self.names.propose_if(condition, to.permit, &context, put, until)).await?
                }
                (None, Ok(put)) => self.cx.propose(put).await?,
                // An earlier attempt of this request may have created the key that has the name.
                (None, Err(refusal)) => CommandResult::Request(self.cx.repeated(&context)?.ok_or(refusal)?),
            };
            step_ended("commit");
            failpoints::point("create.committed").await;
            match outcome {
                CommandResult::Request(RequestState::Rejected(Rejection::StaleGeneration(_)))
                | CommandResult::Rejected(Rejection::StaleGeneration(_)) => {}
                CommandResult::Request(state) => {
                    let created = self.created(context.id, state).await;
                    step_ended("finalize");
                    failpoints::point("create.finalized").await;
                    let ids = created?;
                    if to.protected || matches!(to.origin, Origin::Kept) {
                        // The next check of names must find them, and nobody has waited for a public key's index.
                        self.quorum.catch_up(limits::FIND_WAIT).await;
                    }
                    for warning in ids.iter().flat_map(|id| self.exclusion_warnings(*id)) {
                        tracing::warn!(code = Event::KeyNotOnAllMembers.code(), "{warning}");
                    }
                    return Ok(ids);
                }
                CommandResult::Rejected(rejection) => {
                    return Err(rejection_failure(&rejection));
                }
                other => return Err(unexpected(&other)),
            }
        }
        Err(ApiError::new(FailureKind::Busy, "the group's SMK keeps changing: try again"))
    }

    /// Generates the objects in the token, and encrypts them. Also returns the refusal of their names, or whether
    /// they are a new version of a protected ring, which is then protected too.
    async fn new_objects(
        &self,
        source: &ObjectSource,
        &Destination { permit, origin, .. }: &Destination<'_>,
    ) -> ApiResult<(Vec<NewObject>, ApiResult<bool>)> {
        self.check_key_type(source.key_algorithm())?;
        self.check_limits()?;
        if source.needs_token() {
            // A primary whose token has failed is about to step down. The request is repeated at its successor.
            self.serving.check_token_works()?;
        }
        let generation = self.keyring.writable_generation().await?;
        failpoints::point("create.checked").await;
        let ids = self.primary.take_ids(source.count()).await?;
        let mut created = self.create_on_token(source, generation, permit).await?;
        if source.existed_before() {
            let was_deleted = matches!(source, ObjectSource::Kept(_));
            for EnvelopeContent { record, .. } in &mut created {
                if Box::pin(self.names.is_superseded(permit.partition(), record, was_deleted)).await? {
                    record.attributes.insert(AttributeType::ENCRYPT, AttributeValue::Bool(false));
                }
            }
        }
        let mut names = Ok(());
        for content in &created {
            names = names.and(self.names.check(content, origin, permit).await);
        }
        let is_version =
            |new: &EnvelopeContent| self.names.is_in_protected_ring(permit.partition(), &new.record);
        let names = names.map(|()| matches!(origin, Origin::Generated) && created.iter().any(is_version));
        self.audit.wait_for_deferred_intents().await;
        failpoints::point("create.generated").await;
        let sealed = ids.iter().zip(&mut created).map(|(id, content)| {
            // The type of an unwrapped or derived key is only known now.
            let record = &content.record;
            let excluded = self.check_key_type(record.algorithm.filter(|_| record.class.is_resident()))?;
            self.check_lock(permit.partition(), generation, content)?;
            set_token_attributes(&mut content.record, *id);
            let name = ContentKey { object: *id, version: FIRST_VERSION, generation };
            self.seal(name, content, &excluded)
        });
        Ok((sealed.collect::<ApiResult<_>>()?, names))
    }

    /// Refuses new or longer objects once the group has reached its limits.
    pub fn check_limits(&self) -> ApiResult<()> {
        let (objects, bytes) = self.index.size();
        if objects < limits::OBJECTS_MAX && bytes < OBJECTS_MAX_BYTES {
            return Ok(());
        }
        let text = format!(
            "the group is full: the maximum is {} objects and {} bytes. \
             Nothing was changed. Delete objects that are no longer needed: 'keyraft key list' shows them, \
             'keyraft key delete' deletes them",
            limits::OBJECTS_MAX,
            OBJECTS_MAX_BYTES
        );
        Err(ApiError::pkcs11(CKR_DEVICE_MEMORY, text))
    }

    /// The objects of a request, once it is finalized.
    pub async fn created(&self, request: RequestId, state: RequestState) -> ApiResult<Vec<ObjectId>> {
        match self.primary.wait_finished(request, state).await? {
            RequestState::Created(ids) => Ok(ids),
            RequestState::Aborted(refusal) => Err(refused_key(&self.cx.named(refusal.member), &refusal)),
            RequestState::Rejected(rejection) => Err(rejection_failure(&rejection)),
            _ => Err(ApiError::new(FailureKind::Expired, "the request id was used for another change")),
        }
    }

    /// See [`excluded_members`]. In addition, weak keys are refused unless the group allows them.
    pub fn check_key_type(&self, algorithm: Option<KeyAlgorithm>) -> ApiResult<BTreeMap<MemberId, Refusal>> {
        let Some(algorithm) = algorithm else { return Ok(BTreeMap::new()) };
        if algorithm.is_weak() && self.cx.state.read(|state| state.options().weak_keys) == WeakKeys::Refuse {
            let text = format!(
                "the group creates no keys of type {algorithm}, which are weak. Choose a larger one, or \
                 allow them with 'keyraft option set weak_keys allow'"
            );
            return Err(ApiError::pkcs11(CKR_KEY_SIZE_RANGE, text));
        }
        self.cx.state.read(|state| excluded_members(state, algorithm))
    }

    /// A message for each member that does not get an object.
    pub fn exclusion_warnings(&self, object: ObjectId) -> Vec<String> {
        let excluded = self.cx.state.read(|state| state.object(object).map(|row| row.excluded.clone()));
        let warning = |Refusal { member, reason }| {
            format!("object {object} is not on {}: {reason}", self.cx.named(member))
        };
        excluded.unwrap_or_default().into_values().map(warning).collect()
    }

    pub fn seal(
        &self,
        content: ContentKey,
        body: &EnvelopeContent,
        excluded: &BTreeMap<MemberId, Refusal>,
    ) -> ApiResult<NewObject> {
        let (class, envelope) = (body.record.class, self.keyring.seal_content(content, body)?);
        let excluded = if class.is_resident() { excluded.clone() } else { BTreeMap::new() };
        let not_approved =
            body.record.algorithm.filter(|key| class.is_resident() && !fips::is_approved_key(*key));
        Ok(NewObject { content, class, not_approved, envelope, excluded, owner: None })
    }

    /// A created object, even if it was deleted since: the caller receives its handle, and using it will
    /// report the deletion.
    pub fn created_object(&self, partition: PartitionId, object: ObjectId) -> ApiResult<CreatedObject> {
        let record =
            self.cx.active_content(partition, object).map(|name| self.keyring.record(name)).transpose()?;
        let mut warnings = self.exclusion_warnings(object);
        warnings
            .extend(self.cx.state.read(|state| unusable_hmac_warning(state, record.as_ref()?.algorithm?)));
        Ok(CreatedObject {
            key: KeyRef::Object(object),
            record: record.as_ref().map(visible_to_creator),
            warnings,
        })
    }
}

fn refused_key(member: &str, refusal: &Refusal) -> ApiError {
    let text = format!("{member} refused the key: {}. Nothing was created", refusal.reason);
    ApiError::new(FailureKind::Refused, text)
}
