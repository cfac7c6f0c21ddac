//! Creates objects: the primary's token generates a key, the log replicates it, all in-sync members import
//! it, and only then is the request acknowledged.

use super::exclusions::{check_feature_level, excluded_members, may_pass_by_value};
use super::slot::{self, ObjectSource};
use super::{Core, consensus_failure, failpoints};
use crate::envelope;
use crate::telemetry::step_ended;
use crate::virtual_slot::key_owner;
use cryptoki_sys::{CKR_DEVICE_MEMORY, CKR_KEY_SIZE_RANGE};
use keyraft_core::domain::{
    AttributeType, ContentKey, EnvelopeContent, Generation, KeyAlgorithm, MemberId, ObjectId, Principal,
    WeakKeys, fips,
};
use keyraft_core::events::Event;
use keyraft_core::mutant::Mutant;
use keyraft_core::{limits, mutant};
use keyraft_protocol::{ApiError, FailureKind};
use keyraft_state::command::{FIRST_VERSION, RequestContext};
use keyraft_state::{Command, CommandResult, NewObject, Refusal, Rejection, RequestState};
use keyraft_token::TransferMode;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

impl Core {
    /// The context of a request, by which a repeated id with other parameters is detected.
    pub(super) fn context(
        &self,
        id: keyraft_core::domain::RequestId,
        watermark: u64,
        parameters: &impl serde::Serialize,
    ) -> Result<RequestContext, ApiError> {
        let bytes = keyraft_core::codec::encode_secret(parameters)
            .map_err(|e| ApiError::new(FailureKind::BadRequest, e))?;
        // The MAC is in the log, and the parameters may contain a short secret, so a plain hash would not do.
        let generation = self.local.keys.newest();
        let mac = self.envelope_key(generation)?.mac(b"keyraft request parameters", &[&bytes]);
        Ok(RequestContext { id, watermark, parameters: std::array::from_fn(|at| mac[at]), generation })
    }

    /// Creates and replicates objects. If the SMK generation changes in the meantime, the objects are
    /// generated and wrapped again. Nothing is proposed after `until`. They count against the quotas of `owner`.
    pub(super) async fn create_and_replicate(
        &self,
        context: RequestContext,
        source: &ObjectSource,
        owner: Option<&Principal>,
        until: Instant,
    ) -> Result<Vec<ObjectId>, ApiError> {
        for _ in 0..limits::STALE_GENERATION_TRIES {
            if let Some(state) = self.repeated(&context)? {
                return self.created(self.wait_finished(context.id, state).await?);
            }
            self.check_object_quota(owner, source.count())?;
            let expected = self.consensus.expect_proposal();
            let mut objects = self.run_until(until, Box::pin(self.new_objects(source))).await?;
            drop(expected);
            self.assign_owner(&mut objects, owner)?;
            step_ended("generate");
            let put = Command::CreateObjects { request: context, objects };
            let (_, outcome) = self.consensus.propose(put).await.map_err(|e| consensus_failure(&e))?;
            step_ended("commit");
            failpoints::point("create.committed").await;
            match outcome {
                CommandResult::Request(RequestState::Rejected(Rejection::StaleGeneration(_)))
                | CommandResult::Rejected(Rejection::StaleGeneration(_)) => {}
                CommandResult::Request(state) => {
                    let state = self.wait_finished(context.id, state).await?;
                    step_ended("finalize");
                    failpoints::point("create.finalized").await;
                    let ids = self.created(state)?;
                    for warning in ids.iter().flat_map(|id| self.exclusion_warnings(*id)) {
                        tracing::warn!(code = Event::KeyNotOnAllMembers.code(), "{warning}");
                    }
                    return Ok(ids);
                }
                CommandResult::Rejected(rejection) => {
                    return Err(super::delete::rejection_failure(&rejection));
                }
                other => return Err(super::delete::unexpected(&other)),
            }
        }
        Err(ApiError::new(FailureKind::Busy, "the group's SMK keeps changing: try again"))
    }

    /// Generates the objects in the token, and encrypts them.
    async fn new_objects(&self, source: &ObjectSource) -> Result<Vec<NewObject>, ApiError> {
        self.check_key_type(source.key_algorithm())?;
        self.check_limits()?;
        if source.needs_token() {
            // A primary whose token has failed is about to step down. The request is repeated at its successor.
            self.check_token_works()?;
        }
        let generation = self.writable_generation().await?;
        failpoints::point("create.checked").await;
        let ids = self.take_ids(source.count()).await?;
        let mut created = self.create_on_token(source, generation).await?;
        self.wait_for_deferred_intents().await;
        failpoints::point("create.generated").await;
        // The type of an unwrapped or derived key is only known now.
        let excluded = self.check_key_type(key_algorithm(&created))?;
        let sealed = ids.iter().zip(&mut created).map(|(id, content)| {
            slot::set_storage_attributes(&mut content.record, true, format!("{:016x}", id.0));
            let name = ContentKey { object: *id, version: FIRST_VERSION, generation };
            self.seal(name, content, &excluded)
        });
        sealed.collect()
    }

    /// Refuses new or longer objects once the group has reached its limits.
    pub(super) fn check_limits(&self) -> Result<(), ApiError> {
        let (objects, bytes) = self.local.index.size();
        if objects < limits::OBJECTS_MAX && bytes < limits::OBJECTS_MAX_BYTES {
            return Ok(());
        }
        let text = format!(
            "the group holds {objects} objects of {bytes} bytes; the maximum is {} objects and {} bytes. \
             Nothing was changed. Delete objects that are no longer needed: 'keyraft key list' shows them, \
             'keyraft key delete' deletes them",
            limits::OBJECTS_MAX,
            limits::OBJECTS_MAX_BYTES
        );
        Err(ApiError::pkcs11(CKR_DEVICE_MEMORY, text))
    }

    /// The objects of a finalized request.
    pub(super) fn created(&self, state: RequestState) -> Result<Vec<ObjectId>, ApiError> {
        match state {
            RequestState::Created(ids) => Ok(ids),
            RequestState::Aborted(refusal) => Err(refused(&self.named(refusal.member), &refusal)),
            RequestState::Rejected(rejection) => Err(super::delete::rejection_failure(&rejection)),
            _ => Err(ApiError::new(FailureKind::Expired, "the request id was used for another change")),
        }
    }

    /// See [`excluded_members`]. In addition, weak keys are refused unless the group allows them.
    pub(super) fn check_key_type(
        &self,
        algorithm: Option<KeyAlgorithm>,
    ) -> Result<BTreeMap<MemberId, Refusal>, ApiError> {
        let Some(algorithm) = algorithm else { return Ok(BTreeMap::new()) };
        if algorithm.is_weak() && self.state.read(|state| state.options().weak_keys) == WeakKeys::Refuse {
            let text = format!(
                "the group creates no keys of type {algorithm}, which are weak. Choose a larger one, or \
                 allow them with 'keyraft option set weak_keys allow'"
            );
            return Err(ApiError::pkcs11(CKR_KEY_SIZE_RANGE, text));
        }
        self.state.read(|state| excluded_members(state, algorithm))
    }

    /// A message for each member that does not get an object.
    pub(super) fn exclusion_warnings(&self, object: ObjectId) -> Vec<String> {
        let excluded = self.state.read(|state| state.object(object).map(|row| row.excluded.clone()));
        let warning = |Refusal { member, reason }| {
            format!("object {object} is not on {}: {reason}", self.named(member))
        };
        excluded.unwrap_or_default().into_values().map(warning).collect()
    }

    /// How new keys are exported from this member's token, so that every member that can import them does.
    pub(super) fn transfer_mode(&self, generation: Generation) -> Result<TransferMode, ApiError> {
        let in_memory = self.state.read(|state| {
            let listed =
                state.members().flat_map(|(_, row)| row.info.profile.supported_in_memory.iter().copied());
            let listed: BTreeSet<_> = listed.collect();
            listed.into_iter().filter(|algorithm| may_pass_by_value(state, *algorithm)).collect()
        });
        Ok(TransferMode { generation, in_memory, cloning: self.clone_recipients(generation)? })
    }

    /// Refuses content that a member of an older release could not decode or protect, such as a public key of a
    /// newer type.
    pub(super) fn check_decodable(&self, content: &EnvelopeContent) -> Result<(), ApiError> {
        if content.record.attributes.contains_key(&AttributeType::OWNER) {
            key_owner::check_feature_level(self.feature_level())?;
        }
        let check = |algorithm| self.state.read(|state| check_feature_level(state, algorithm));
        content.record.algorithm.map_or(Ok(()), check)
    }

    pub(super) fn seal(
        &self,
        content: ContentKey,
        body: &EnvelopeContent,
        excluded: &BTreeMap<MemberId, Refusal>,
    ) -> Result<NewObject, ApiError> {
        let internal = |e: &dyn std::fmt::Display| ApiError::new(FailureKind::Internal, e);
        self.check_decodable(body)?;
        let generation = content.generation;
        let class = body.record.class;
        let key = self.envelope_key(generation)?;
        let nonce = crate::transport::random_bytes().map_err(|e| internal(&e))?;
        let envelope = envelope::seal(&key, self.group, content, body, nonce).map_err(|e| internal(&e))?;
        let excluded = if class.is_resident() { excluded.clone() } else { BTreeMap::new() };
        let not_approved =
            body.record.algorithm.filter(|key| class.is_resident() && !fips::is_approved_key(*key));
        Ok(NewObject { content, class, not_approved, envelope, excluded, owner: None })
    }

    /// Returns object ids from this primary's block, and reserves a new block if necessary. Gaps are
    /// harmless.
    async fn take_ids(&self, count: u64) -> Result<Vec<ObjectId>, ApiError> {
        let mut block = self.primary.ids.lock().await;
        if block.is_empty() && mutant::is_on(Mutant::ReuseAReservedBlock) {
            let newest = self.state.read(|s| s.objects().last().map_or(0, |(id, _)| id.0));
            *block = newest..newest.next_multiple_of(limits::ID_BLOCK_COUNT);
        }
        if block.end.saturating_sub(block.start) < count {
            let reserve = Command::ReserveIds { member: self.me, count: limits::ID_BLOCK_COUNT };
            match self.consensus.propose(reserve).await.map_err(|e| consensus_failure(&e))?.1 {
                CommandResult::Reserved { first, count } => *block = first.0..first.0 + count,
                other => return Err(super::delete::unexpected(&other)),
            }
        }
        let first = block.start;
        block.start += count;
        Ok((first..first + count).map(ObjectId).collect())
    }
}

/// The key type that tokens must support.
fn key_algorithm(created: &[EnvelopeContent]) -> Option<KeyAlgorithm> {
    created
        .iter()
        .find(|content| content.record.class.is_resident())
        .and_then(|content| content.record.algorithm)
}

fn refused(member: &str, refusal: &Refusal) -> ApiError {
    let text = format!("{member} refused the key: {}. Nothing was created", refusal.reason);
    ApiError::new(FailureKind::Refused, text)
}
