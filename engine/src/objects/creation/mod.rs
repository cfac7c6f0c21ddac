//! Makes new objects, in three steps that the group's slot, a member's own slot, restores and copies share.
//!
//! 1. [`plan`] checks the request, and turns it into an [`ObjectSource`].
//! 2. This file has the token make the key, and wrap it. The token keeps nothing, so a failure leaves nothing behind.
//! 3. It commits the wrapped key to the log. A session object is encrypted and returned to the module
//!    instead.

pub(super) mod plan; // checks requests and templates

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use cryptoki_sys::{CKR_DEVICE_MEMORY, CKR_KEY_SIZE_RANGE};
use futures::FutureExt;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    FipsMixed, Generation, KeyAlgorithm, LockedSmk, MemberId, ObjectClass, ObjectId, PartitionId, RequestId,
    WeakKeys, fips,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::names::{Origin, usage_in_ring};
use keyraft_policy::{Permit, key_owner};
use keyraft_protocol::{ApiError, ApiResult, Condition, CreatedObject, FailureKind, KeyRef};
use keyraft_state::command::{FIRST_VERSION, RequestContext};
use keyraft_state::{CommandResult, NewObject, ObjectChange, Refusal, Rejection, RequestState};
use keyraft_token::{Token, WrappedNewKey};

use super::names::Names;
use super::operations::timeout_error;
use super::session_objects::{SessionObjects, new_session_name};
use crate::audit::AuditLog;
use crate::context::{Context, failpoints, internal, rejection_failure, token_failure, unexpected};
use crate::keyring::{Keyring, excluded_members, may_pass_by_value};
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::reconciler::ObjectIndex;
use crate::rotation::Rotation;
use crate::serving::Serving;
use crate::telemetry::step_ended;
use crate::virtual_slot::mechanisms::unusable_hmac_warning;
use crate::virtual_slot::template::{self, ImportPlan, ImportedObject, KeyPlan, PairPlan, Provenance};
use crate::virtual_slot::{key_lock, visible_to_creator};
use plan::{ObjectSource, PartSource, set_storage_attributes, set_token_attributes};

/// Makes the objects that a [`plan::Planner`] has permitted.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each part that it uses")]
pub(crate) struct Creation {
    cx: Arc<Context>,
    token: Token,
    index: Arc<ObjectIndex>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    audit: Arc<AuditLog>,
    quotas: Arc<Quotas>,
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    rotation: Arc<Rotation>,
    session_objects: Arc<SessionObjects>,
    names: Arc<Names>,
}

impl Creation {
    /// Creates session objects. Nothing of them is stored here.
    pub(super) async fn create_session_objects(
        &self,
        source: &ObjectSource,
        is_recorded: bool,
        permit: &Permit<'_>,
    ) -> ApiResult<Vec<CreatedObject>> {
        let is_readable = matches!(source, ObjectSource::Key { plan, .. } | ObjectSource::Value { plan, .. }
            if plan.attributes.get(&A::SENSITIVE) == Some(&V::Bool(false)));
        self.check_session_key_type(source.key_algorithm(), is_readable)?;
        let (generation, contents) = self.create_local_objects(source, permit).await?;
        // The type of an unwrapped or derived key is only known now.
        for content in contents.iter().filter(|content| content.record.class.is_resident()) {
            self.check_session_key_type(content.record.algorithm, content.wrapped.is_none())?;
        }
        let seal = |mut content: EnvelopeContent| {
            let unique = new_session_name(permit.partition())?.recorded_if(is_recorded);
            let id = permit.marked_id(data_encoding::HEXLOWER.encode(&unique.0));
            set_storage_attributes(&mut content.record, false, id);
            let record = visible_to_creator(&content.record);
            Ok(CreatedObject {
                key: self.session_objects.seal(unique, generation, content)?,
                record: Some(record),
                warnings: Vec::new(),
            })
        };
        contents.into_iter().map(seal).collect()
    }

    /// Creates objects that are not replicated. Returns the generation of the keys that wrapped them.
    pub async fn create_local_objects(
        &self,
        source: &ObjectSource,
        permit: &Permit<'_>,
    ) -> ApiResult<(Generation, Vec<EnvelopeContent>)> {
        let generation = self.keyring.writable_generation().await?;
        let limit = if source.has_large_rsa() {
            self.token.timeouts().generate_large()
        } else {
            self.token.timeouts().generate
        };
        let creation = tokio::time::timeout(limit, self.create_on_token(source, generation, permit));
        Ok((generation, creation.await.map_err(|_| timeout_error(&self.cx, &self.token, limit))??))
    }

    /// Like [`Self::check_key_type`], but one member that supports the type is enough, because the others delegate
    /// the uses of a session key. `fips_mixed` still applies. A readable secret is never wrapped, so any length will do.
    fn check_session_key_type(&self, algorithm: Option<KeyAlgorithm>, is_readable: bool) -> ApiResult<()> {
        let has_holder = |key: KeyAlgorithm| {
            self.cx.state.read(|state| {
                let tokens = || state.members().map(|(_, row)| &row.info.profile);
                let by_value = may_pass_by_value(state, key) || is_readable && !key.is_pair();
                tokens().any(|token| token.supports(key, by_value).is_ok())
                    && (state.options().fips_mixed == FipsMixed::Exclude
                        || tokens().all(|token| token.check_approved(key).is_ok()))
            })
        };
        match self.check_key_type(algorithm) {
            Err(refusal) if refusal.kind == FailureKind::Refused && algorithm.is_some_and(has_holder) => {
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// A private key comes before its public key.
    async fn create_parts(
        &self,
        parts: &[PartSource],
        generation: Generation,
        permit: &Permit<'_>,
    ) -> ApiResult<Vec<EnvelopeContent>> {
        parts.iter().try_for_each(|part| self.check_key_type(part.source.key_algorithm()).map(drop))?;
        let mut contents = Vec::new();
        for PartSource { source, public } in parts {
            contents
                .extend(Box::pin(self.create_on_token(source, generation, permit)).await?.into_iter().rev());
            if let (Some(public), Some(private)) = (public, contents.last()) {
                contents.extend(public_key_of(&private.record, public)?);
            }
        }
        Ok(contents)
    }

    /// Creates the objects on the token, without names. The public key comes before the private key.
    async fn create_on_token(
        &self,
        source: &ObjectSource,
        generation: Generation,
        permit: &Permit<'_>,
    ) -> ApiResult<Vec<EnvelopeContent>> {
        let token_error = |error| token_failure(self.cx.me, &error);
        let (token, mut mode) =
            (self.token.for_client(permit.token_share()), self.keyring.transfer_mode(generation)?);
        let key_content = |plan: KeyPlan, created: WrappedNewKey, provenance| EnvelopeContent {
            record: template::key_record(plan, &created.public_attributes, provenance),
            wrapped: created.wrapped,
        };
        // Only the token knows the size of an unwrapped or derived key.
        let sized_key = |plan: &ImportPlan, (algorithm, created), provenance| {
            vec![key_content(KeyPlan { algorithm, attributes: plan.attributes.clone() }, created, provenance)]
        };
        match source {
            ObjectSource::Key { plan, mechanism } => {
                let created = token.generate_and_wrap(mode, plan.algorithm, &plan.attributes).await;
                let provenance = Provenance::Generated(*mechanism);
                Ok(vec![key_content(plan.clone(), created.map_err(token_error)?, provenance)])
            }
            ObjectSource::Pair { plan, mechanism } => {
                let PairPlan { algorithm, public, private } = plan.clone();
                let created =
                    token.generate_and_wrap(mode, algorithm, &private).await.map_err(token_error)?;
                let provenance = Provenance::Generated(*mechanism);
                let public =
                    template::public_record(algorithm, public, &created.public_attributes, provenance);
                let private = key_content(KeyPlan { algorithm, attributes: private }, created, provenance);
                Ok(vec![EnvelopeContent { record: public, wrapped: None }, private])
            }
            ObjectSource::Value { plan, value } => {
                mode.locked.take_if(|_| key_owner::is_read_by_release(&plan.attributes));
                let created = token.create_and_wrap(mode, plan.algorithm, &plan.attributes, value).await;
                Ok(vec![key_content(plan.clone(), created.map_err(token_error)?, Provenance::Imported)])
            }
            ObjectSource::Record { generation: wrapped_under, content } => {
                let from = wrapped_under.unwrap_or(generation);
                Ok(vec![self.rotation.rewrap_unless_closed((**content).clone(), from, generation).await?])
            }
            ObjectSource::Kept(kept) => {
                let rewrap = |(name, content): (ContentKey, _)| {
                    self.rotation.rewrap_content(content, name.generation, generation)
                };
                futures::future::try_join_all(kept.iter().cloned().map(rewrap)).await
            }
            ObjectSource::Batch(parts) => self.create_parts(parts, generation, permit).await,
            ObjectSource::Delegated(contents) => of_generation(contents, generation),
            ObjectSource::Unwrapped { plan, mechanism, unwrapping, wrapped } => {
                let ImportPlan { class, key_type, attributes, .. } = plan;
                let key = unwrapping.clone();
                let created =
                    token.unwrap_and_rewrap(mode, mechanism, key, wrapped, *class, *key_type, attributes);
                Ok(sized_key(plan, created.await.map_err(token_error)?, Provenance::Imported))
            }
            ObjectSource::Derived { plan, mechanism, base, provenance } => {
                let ImportPlan { key_type, value_len, attributes, .. } = plan;
                let created =
                    token.derive_and_wrap(mode, mechanism, base.clone(), *key_type, *value_len, attributes);
                Ok(sized_key(plan, created.await.map_err(token_error)?, *provenance))
            }
            ObjectSource::Encapsulated { plan, mechanism, key, ciphertext } => {
                let ImportPlan { key_type, attributes, .. } = plan;
                let (key, ciphertext) = (key.clone(), ciphertext.clone());
                let created =
                    token.encapsulate_or_decapsulate(mode, mechanism, key, ciphertext, *key_type, attributes);
                Ok(sized_key(plan, created.await.map_err(token_error)?, Provenance::Imported))
            }
            ObjectSource::DerivedData { record, length, mechanism, base } => {
                let value = token.derive_data(mechanism, base.clone(), *length).await.map_err(token_error)?;
                let mut record = record.clone();
                record.attributes.insert(A::VALUE, V::Bytes(value.to_vec()));
                Ok(vec![EnvelopeContent { record, wrapped: None }])
            }
        }
    }

    /// Checks a new token object. A locked SMK lives only while a generation names it, so a key under any other than that of
    /// its own generation would be lost.
    pub fn check_lock(
        &self,
        partition: PartitionId,
        generation: Generation,
        content: &EnvelopeContent,
    ) -> ApiResult<()> {
        self.cx.state.read(|state| {
            // The log rejects a retired generation, and the creation is repeated.
            let is_other = |smk: &_| {
                state.is_live(generation) && state.locked_smk(generation).map(LockedSmk::id) != Some(*smk)
            };
            match content.locked_smk().filter(is_other) {
                Some(old) => Err(key_lock::needs_ceremony(old)),
                None => key_lock::check_partition(state, partition, content),
            }
        })
    }
}

/// The objects that another member has created, unless the SMK was replaced in the meantime.
fn of_generation(
    contents: &[(Generation, EnvelopeContent)],
    current: Generation,
) -> ApiResult<Vec<EnvelopeContent>> {
    if contents.iter().any(|(generation, _)| *generation != current) {
        return Err(ApiError::new(
            FailureKind::Busy,
            "the SMK was rotated while the key was created: try again",
        ));
    }
    Ok(contents.iter().map(|(_, content)| content.clone()).collect())
}

/// None if the token has reported no public key.
fn public_key_of(private: &AttributeRecord, template: &Attributes) -> ApiResult<Option<EnvelopeContent>> {
    let spki = private.bytes(A::PUBLIC_KEY_INFO);
    let Some(algorithm) = private.algorithm.filter(|_| !spki.is_empty()) else { return Ok(None) };
    let mut template = template.clone();
    template.extend([
        (A::CLASS, V::Number(ObjectClass::PublicKey.number())),
        (A::KEY_TYPE, V::Number(algorithm.key_type())),
        (A::PUBLIC_KEY_INFO, V::Bytes(spki.to_vec())),
    ]);
    match template::create(&template)? {
        ImportedObject::Plain(record) => Ok(Some(EnvelopeContent { record, wrapped: None })),
        ImportedObject::Key(..) => Err(internal("a public key has a secret value")),
    }
}

// Creates objects: the primary's token generates a key, the log replicates it, all in-sync members import
// it, and only then is the request acknowledged.

/// Total length of all attribute values of all objects in a group, bytes.
const OBJECTS_MAX_BYTES: usize = 1024 * 1024 * 1024;
/// Attempts to create a key while the SMK generation changes, or its id is withdrawn.
const CREATION_TRIES: u32 = 3;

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

    /// For objects from a backup or another group.
    pub fn of_transfer(permit: &'a Permit<'a>, protected: bool) -> Self {
        Self { protected, origin: Origin::Transferred, ..Self::new(permit) }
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
        for _ in 0..CREATION_TRIES {
            if let Some(state) = self.cx.repeated(&context)? {
                return self.created(context.id, state).await;
            }
            self.quotas.check_object_quota(&author, source.count())?;
            // A version is checked against its ring, so no other ring may take the name before it is proposed.
            let ring = match source.transferred_version(to.origin) {
                Some(version) => {
                    let ring = Box::pin(self.names.ring_of(to.permit.partition(), &version));
                    Some(self.cx.run_until(until, ring).await?.condition)
                }
                None => None,
            };
            let condition = to.condition.or(ring.as_ref());
            let expected = self.cx.consensus.expect_proposal();
            let (mut objects, names) =
                self.cx.run_until(until, Box::pin(self.new_objects(source, to))).await?;
            // Conditions are checked one at a time, so no proposal may wait for one that has a condition.
            let expected = condition.is_none().then_some(expected);
            self.quotas.assign_owner(&mut objects, &author)?;
            step_ended("generate");
            let put = names.map(|is_in_protected_ring| {
                Box::pin(async move {
                    let change =
                        self.prepare(source, objects, to.protected || is_in_protected_ring, to.is_recorded);
                    let change = self.cx.run_until(until, Box::pin(change.map(ApiResult::Ok))).await?;
                    drop(expected);
                    ApiResult::Ok(self.audit.carry(to.permit.command(context, change)).await)
                })
            });
            let outcome = match (condition, put) {
                (Some(condition), put) => {
                    let put = async move { put?.await };
                    Box::pin(self.names.propose_if(condition, to.permit, &context, put, until)).await?
                }
                (None, Ok(put)) => self.cx.propose(put.await?).await?,
                // An earlier attempt of this request may have created the key that has the name.
                (None, Err(refusal)) => CommandResult::Request(self.cx.repeated(&context)?.ok_or(refusal)?),
            };
            step_ended("commit");
            failpoints::point("create.committed").await;
            match outcome {
                CommandResult::Request(RequestState::Rejected(Rejection::StaleGeneration(_)))
                | CommandResult::Rejected(Rejection::StaleGeneration(_)) => {}
                // The proposal took so long that the members' copies counted as abandoned.
                CommandResult::Rejected(Rejection::IdNotFree(_)) => {}
                CommandResult::Request(RequestState::Created(ids)) if ids.is_empty() && ring.is_some() => {}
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
        Err(ApiError::new(
            FailureKind::Busy,
            "the group's SMK or the key's ring keeps changing, or its primary is overloaded: try again",
        ))
    }

    /// The change that creates objects. The members import them first if they can, which saves the second entry.
    async fn prepare(
        &self,
        source: &ObjectSource,
        objects: Vec<NewObject>,
        protected: bool,
        is_recorded: bool,
    ) -> ObjectChange {
        if let ObjectSource::Kept(kept) = source {
            let deleted = kept.iter().map(|(name, _)| name.object).collect();
            return ObjectChange::Restore { deleted, objects };
        }
        let holders = self.primary.prepare(&objects).await;
        step_ended("prepare");
        failpoints::point("create.prepared").await;
        match holders {
            Some(holders) => ObjectChange::CreatePrepared { objects, protected, is_recorded, holders },
            None if is_recorded => ObjectChange::CreateRecorded { objects, protected },
            None => ObjectChange::Create { objects, protected },
        }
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
        let (partition, was_deleted) = (permit.partition(), matches!(origin, Origin::Kept));
        for EnvelopeContent { record, .. } in &mut created {
            Box::pin(self.names.enter_ring(partition, record, origin)).await?;
            if source.existed_before()
                && Box::pin(self.names.is_superseded(partition, record, was_deleted)).await?
            {
                let usage = usage_in_ring(record);
                record.attributes.insert(usage, V::Bool(false));
            }
        }
        let mut names = Ok(());
        for content in &created {
            let origin = origin.among(&content.record, &created);
            names = names.and(self.names.check(content, origin, permit).await);
        }
        let is_version =
            |new: &EnvelopeContent| self.names.is_in_protected_ring(permit.partition(), &new.record);
        let names = names.map(|()| matches!(origin, Origin::Generated) && created.iter().any(is_version));
        failpoints::point("create.generated").await;
        let sealed = ids.iter().zip(&mut created).map(|(id, content)| {
            // The type of an unwrapped or derived key is only known now.
            let record = &content.record;
            let excluded = self.check_key_type(record.algorithm.filter(|_| record.class.is_resident()))?;
            self.check_lock(permit.partition(), generation, content)?;
            set_token_attributes(&mut content.record, *id);
            // The state continues the versions of a kept value.
            if !matches!(origin, Origin::Kept)
                && self.cx.supports(keyraft_core::domain::Feature::Transactions)
            {
                super::values::versions::note_creation(&mut content.record, self.cx.clock.unix())?;
            }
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
