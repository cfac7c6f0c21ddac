//! Makes new objects, in three steps that the group's slot, a member's own slot, restores and copies share.
//!
//! 1. [`plan`] checks the request, and turns it into an [`ObjectSource`].
//! 2. This file has the token make the key, and wrap it. The token keeps nothing, so a failure leaves nothing behind.
//! 3. [`replication`] commits the wrapped key to the log. A session object is encrypted and returned to the module
//!    instead.

pub(super) mod plan; // checks requests and templates
pub(super) mod replication; // replicates new objects
pub(super) mod source; // how objects are created (pure)

use super::names::Names;
use super::operations::timeout_error;
use super::session_objects::{SessionObjects, new_session_name};
use crate::audit::AuditLog;
use crate::context::{Context, internal, token_failure};
use crate::keyring::{Keyring, may_pass_by_value};
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::reconciler::ObjectIndex;
use crate::rotation::Rotation;
use crate::serving::Serving;
use crate::virtual_slot::template::{self, ImportPlan, ImportedObject, KeyPlan, PairPlan, Provenance};
use crate::virtual_slot::{key_lock, visible_to_creator};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    FipsMixed, Generation, KeyAlgorithm, LockedSmk, ObjectClass, PartitionId,
};
use keyraft_policy::{Permit, key_owner};
use keyraft_protocol::{ApiError, ApiResult, CreatedObject, FailureKind};
use keyraft_token::{Token, WrappedNewKey};
use source::{ObjectSource, PartSource, set_storage_attributes};
use std::sync::Arc;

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
            set_storage_attributes(&mut content.record, false, data_encoding::HEXLOWER.encode(&unique.0));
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
