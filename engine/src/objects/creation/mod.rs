//! Creates objects by all functions of PKCS#11. Objects of the group are replicated through the log. Session
//! objects are encrypted and returned to the module, which keeps them.

pub(crate) mod replication; // replicates new objects
pub(crate) mod source; // how objects are created (pure)

use super::names::conditions::{check_form, public_key_of};
use super::{Destination, Objects, OpenedObject, SlotError};
use crate::context::{internal, token_failure};
use crate::keyring::may_pass_by_value;
use crate::transport::random_bytes;
use crate::virtual_slot::mechanisms::unusable_hmac_warning;
use crate::virtual_slot::template::{ImportPlan, ImportedObject, KeyPlan, PairPlan, Provenance};
use crate::virtual_slot::{certificate, check_usable, inputs, key_lock, template, visible_to_creator};
use cryptoki_sys::{
    CKK_GENERIC_SECRET, CKM_HKDF_DATA, CKR_KEY_HANDLE_INVALID, CKR_OBJECT_HANDLE_INVALID,
    CKR_UNWRAPPING_KEY_HANDLE_INVALID,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    FipsMixed, Generation, KeyAlgorithm, Mechanism, ObjectClass, ObjectId, PartitionId, SessionObjectId,
};
use keyraft_policy::key_uses::{KeyUsage, check_trusted, may_see_private, may_touch, may_unwrap, may_use};
use keyraft_policy::{ObjectFlags, Permit, key_owner, usages};
use keyraft_protocol::{
    ApiError, ApiResult, Batch, BatchPart, Change, CreateMethod, CreatedObject, FailureKind, KeyRef,
    Persistence, Role, SlotAnswer, SlotCall,
};
use keyraft_state::State;
use keyraft_token::WrappedNewKey;
use source::{ObjectSource, PartSource, origin_of, set_storage_attributes, templates_of};
use std::time::Instant;

impl Objects {
    pub(super) async fn slot_create(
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
            Some(state) => self.created(self.wait_finished(change.request, state).await?)?,
            None => {
                let (source, condition) = match by {
                    CreateMethod::Batch(batch) => (
                        self.cx.run_until(until, Box::pin(self.plan_batch(batch, permit))).await?,
                        (!batch.condition.unused.is_empty()).then_some(&batch.condition),
                    ),
                    _ => (self.cx.run_until(until, Box::pin(self.plan_create(by, permit))).await?, None),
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
                    Ok(()) => self.create_and_replicate(context, &source, &to, until).await,
                    Err(refusal) => Err(refusal),
                };
                match created.map_err(|failure| self.explain_missing_key(call, failure)) {
                    Err(refusal) if refusal.needs_another_token() => {
                        let created = Box::pin(self.delegate_creation(call, refusal, until)).await?;
                        let source = ObjectSource::Delegated(created);
                        self.create_and_replicate(context, &source, &to, until).await?
                    }
                    created => created?,
                }
            }
        };
        let created = ids
            .into_iter()
            .map(|id| self.created_object(permit.partition(), id))
            .collect::<Result<_, _>>()?;
        Ok(SlotAnswer::Created(created))
    }

    /// Creates the objects of a request as session objects.
    pub(super) async fn slot_create_in_session(
        &self,
        by: &CreateMethod,
        permit: &Permit<'_>,
    ) -> Result<Vec<CreatedObject>, SlotError> {
        self.check_may_serve(permit)?;
        let source = match by {
            // The primary checks the condition.
            CreateMethod::Batch(batch) if permit.is_delegated() => {
                Box::pin(self.plan_batch(batch, permit)).await?
            }
            _ => self.plan_create(by, permit).await?,
        };
        let created =
            self.create_session_objects(&source, self.audit.copies_recorded_key(by), permit).await?;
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

    /// A created object, even if it was deleted since: the caller receives its handle, and using it will
    /// report the deletion.
    fn created_object(&self, partition: PartitionId, object: ObjectId) -> ApiResult<CreatedObject> {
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
        Ok((generation, creation.await.map_err(|_| self.timeout_error(limit))??))
    }

    /// Creates session objects. Nothing of them is stored here.
    async fn create_session_objects(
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
            let unique = self.new_session_name(permit.partition())?.recorded_if(is_recorded);
            set_storage_attributes(&mut content.record, false, data_encoding::HEXLOWER.encode(&unique.0));
            let record = visible_to_creator(&content.record);
            Ok(CreatedObject {
                key: self.seal_session(unique, generation, content)?,
                record: Some(record),
                warnings: Vec::new(),
            })
        };
        contents.into_iter().map(seal).collect()
    }

    /// Like [`Objects::check_key_type`], but one member that supports the type is enough, because the others delegate
    /// the uses of a session key. `fips_mixed` still applies. A readable secret is never wrapped, so any length will do.
    fn check_session_key_type(&self, algorithm: Option<KeyAlgorithm>, is_readable: bool) -> ApiResult<()> {
        let has_holder = |key: KeyAlgorithm| {
            self.cx.state.read(|state| {
                let tokens = || state.members().map(|(_, row)| &row.info.profile);
                let by_value = may_pass_by_value(state, key) || is_readable && !key.is_pair();
                state.supports(key.feature())
                    && tokens().any(|token| token.supports(key, by_value).is_ok())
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

    pub(super) fn new_session_name(&self, partition: PartitionId) -> ApiResult<SessionObjectId> {
        let bytes = random_bytes().map_err(internal)?;
        Ok(SessionObjectId::new_in(partition, bytes))
    }

    /// Checks a request and its templates, and refuses what is not allowed.
    pub async fn plan_create(
        &self,
        by: &CreateMethod,
        permit: &Permit<'_>,
    ) -> Result<ObjectSource, SlotError> {
        templates_of(by).into_iter().try_for_each(|template| check_trusted(template, permit))?;
        let source = match by {
            CreateMethod::Create { template }
            | CreateMethod::Generate { template, .. }
            | CreateMethod::GeneratePair { private: template, .. }
                if key_owner::is_requested(template) =>
            {
                self.plan_owned_key(by, template, permit)?
            }
            CreateMethod::Generate { mechanism, template } => {
                let plan = template::generate(mechanism.number, template)?;
                ObjectSource::Key { plan, mechanism: mechanism.number }
            }
            CreateMethod::GeneratePair { mechanism, public, private } => {
                let plan = template::generate_pair(mechanism.number, public, private)?;
                ObjectSource::Pair { plan, mechanism: mechanism.number }
            }

            CreateMethod::Create { template } => match template::create(template)? {
                ImportedObject::Key(plan, value) => ObjectSource::Value { plan, value },
                ImportedObject::Plain(mut record) => {
                    certificate::fill_in_names(&mut record);
                    self.cx.state.read(|state| {
                        check_usable(&record, state.members().map(|(_, row)| &row.info.profile))
                    })?;
                    let content = Box::new(EnvelopeContent { record, wrapped: None });
                    ObjectSource::Record { generation: None, content }
                }
            },
            CreateMethod::Copy { of, template } => {
                let original = self.open_object(permit, of, CKR_OBJECT_HANDLE_INVALID).await?;
                may_touch(&ObjectFlags::of(&original.content.record), A::COPYABLE, permit)?;
                copy(&original, &self.record_for(&original, permit), template, permit.role())?
            }
            CreateMethod::Unwrap { mechanism, unwrapping, wrapped, template } => {
                let by = self.open_object(permit, unwrapping, CKR_UNWRAPPING_KEY_HANDLE_INVALID).await?;
                let record = &by.content.record;
                may_unwrap(record, mechanism.number, permit)?;
                let plan = self.plan_unwrapped_key(record, template, permit)?;
                check_trusted(&plan.attributes, permit)?;
                inputs::check_unwrap(record.algorithm, mechanism, wrapped)?;
                ObjectSource::Unwrapped {
                    plan,
                    mechanism: mechanism.clone(),
                    unwrapping: by.used_key(),
                    wrapped: wrapped.clone(),
                }
            }
            CreateMethod::Derive { mechanism, base, template } => {
                self.plan_derive(mechanism, base, template, permit).await?
            }
            CreateMethod::Encapsulate { mechanism, public, template } => {
                self.plan_encapsulation(mechanism, public, None, template, permit).await?
            }
            CreateMethod::Decapsulate { mechanism, private, ciphertext, template } => {
                self.plan_encapsulation(mechanism, private, Some(ciphertext), template, permit).await?
            }
            CreateMethod::Batch(_) => {
                let text = "only token objects of the group can be created together";
                return Err(ApiError::new(FailureKind::BadRequest, text).into());
            }
        };
        Ok(self.complete_plan(source, by, permit)?)
    }

    /// Checks each part like a request of its own.
    async fn plan_batch(&self, batch: &Batch, permit: &Permit<'_>) -> Result<ObjectSource, SlotError> {
        check_form(batch).map_err(|why| ApiError::new(FailureKind::BadRequest, why))?;
        let mut parts = Vec::new();
        for part in &batch.parts {
            let source = self.plan_create(&part.method(), permit).await?;
            let public =
                if let BatchPart::CreatePair { public, .. } = part { Some(public.clone()) } else { None };
            if let Some(public) = &public {
                check_trusted(public, permit)?;
                may_see_private(public.get(&A::PRIVATE) == Some(&V::Bool(true)), permit)?;
            }
            parts.push(PartSource { source, public });
        }
        Ok(ObjectSource::Batch(parts))
    }

    /// What all ways of creating an object have in common.
    fn complete_plan(
        &self,
        mut source: ObjectSource,
        by: &CreateMethod,
        permit: &Permit<'_>,
    ) -> ApiResult<ObjectSource> {
        if self.cx.state.read(State::is_locked) {
            source.remove_default_derive(by);
        }
        if let ObjectSource::Unwrapped { plan, .. }
        | ObjectSource::Derived { plan, .. }
        | ObjectSource::Encapsulated { plan, .. } = &source
        {
            key_owner::check_not_registered(&plan.attributes)?;
        }
        may_see_private(source.is_private(), permit)?;
        Ok(source)
    }

    /// Checks a C_DeriveKey request.
    async fn plan_derive(
        &self,
        mechanism: &Mechanism,
        base: &KeyRef,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> Result<ObjectSource, SlotError> {
        let opened = self.open_object(permit, base, CKR_KEY_HANDLE_INVALID).await?;
        let (record, base) = (&opened.content.record, opened.used_key());
        may_use(&ObjectFlags::of(record), KeyUsage::Derive, mechanism.number, permit)?;
        key_owner::check_derive(record, permit.certificate())?;
        let demanded = usages::check_derive(&self.record_for(&opened, permit), mechanism.number)?;
        let mechanism = mechanism.clone();
        if mechanism.number == CKM_HKDF_DATA {
            let (data, length) = template::derived_data(template, record)?;
            inputs::check_derive(record.algorithm, &mechanism, length)?;
            return Ok(ObjectSource::DerivedData { record: data, length, mechanism, base });
        }
        let required = record.attributes.get(&A::DERIVE_TEMPLATE);
        let default = Some((ObjectClass::SecretKey, CKK_GENERIC_SECRET));
        let provenance = Provenance::Derived {
            always_sensitive: record.flag(A::ALWAYS_SENSITIVE),
            never_extractable: record.flag(A::NEVER_EXTRACTABLE),
        };
        let template = template::with_required(template, Some(&V::Template(demanded)))?;
        let plan = template::unwrap_or_derive_template(&template, required, default)?;
        check_trusted(&plan.attributes, permit)?;
        inputs::check_derive(record.algorithm, &mechanism, plan.value_len)?;
        Ok(ObjectSource::Derived { plan, mechanism, base, provenance })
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
    pub(super) async fn create_on_token(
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

fn copy(
    original: &OpenedObject,
    record: &AttributeRecord,
    template: &Attributes,
    role: Option<Role>,
) -> ApiResult<ObjectSource> {
    let mut record = template::copy(record, template, role)?;
    // It is only for the caller that has encapsulated the original.
    record.attributes.remove(&A::CIPHERTEXT);
    let content = Box::new(key_lock::with_record(&original.content, record)?);
    let generation = content.wrapped.is_some().then_some(original.generation);
    Ok(ObjectSource::Record { generation, content })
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
