//! The fingerprints of the group's objects, and whether the group has a certain key. Ids and origins only say where to
//! look, because another history of the group may have given them to other keys.

use super::key_comparison::{are_equal, compare_without_token};
use super::{Objects, SlotResult};
use crate::context::token_failure;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    Generation, KeyFingerprint, NoFingerprint, ObjectId, PartitionId,
};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_policy::Permit;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, RetryAdvice, SlotAnswer};
use keyraft_state::Phase;
use keyraft_token::fingerprint_without_token;
use std::collections::BTreeSet;

impl Objects {
    /// Answers for as many of the objects as a slow token manages in time, and at least for the first.
    pub(super) async fn list_fingerprints(&self, permit: &Permit<'_>, objects: &[ObjectId]) -> SlotResult {
        let partition = permit.partition();
        if objects.len() > limits::FINGERPRINTS_PER_REQUEST_MAX {
            return Err(ApiError::new(FailureKind::BadRequest, "too many objects are named in one request"));
        }
        let (mut fingerprints, end) = (Vec::new(), self.cx.clock.now() + limits::FINGERPRINTS_TIME);
        for object in objects {
            fingerprints.push(self.fingerprint(partition, *object).await?);
            if self.cx.clock.now() >= end {
                break;
            }
        }
        Ok(SlotAnswer::Fingerprints(fingerprints))
    }

    async fn fingerprint(&self, partition: PartitionId, object: ObjectId) -> ApiResult<KeyFingerprint> {
        let (generation, content) = {
            let pinned = self.cx.consensus.pin_applied();
            let kept = || Some(pinned.state.kept_in(partition, object).ok()?.content);
            let Some(name) = pinned.state.content_in(partition, object).or_else(kept) else {
                return Ok(KeyFingerprint::Absent(NoFingerprint::Gone));
            };
            (name.generation, self.keyring.content(name)?)
        };
        if let Some(known) = fingerprint_without_token(&content) {
            return Ok(known);
        }
        let computed = async {
            self.serving.check_token_works()?;
            self.token
                .fingerprint(generation, content)
                .await
                .map_err(|error| token_failure(self.cx.me, &error))
        };
        Ok(computed
            .await
            .unwrap_or_else(|failure| KeyFingerprint::Absent(NoFingerprint::Token(failure.message))))
    }

    /// Held from the search for a key until its restore has ended, so that two restores do not both find it missing.
    pub async fn lock_restores(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.restoring.lock().await
    }

    /// The object that is this key, and has its origin, or its label and id in `partition`. The same key under another
    /// name does not count: it is a copy, which other applications use. The caller has waited for the read index.
    pub async fn find_same_key(
        &self,
        (generation, content): (Generation, &EnvelopeContent),
        origin: ObjectId,
        partition: Option<PartitionId>,
    ) -> ApiResult<Option<(ObjectId, PartitionId)>> {
        let pinned = self.cx.consensus.pin_applied();
        let (state, record) = (&pinned.state, &content.record);
        let of_origin = Vec::from_iter(state.objects_with_origin(origin));
        let mut namesakes = BTreeSet::new();
        if partition.is_some() && NAME.iter().any(|part| !record.bytes(*part).is_empty()) {
            let is_there = |id| Some(state.placement(id).partition) == partition;
            namesakes
                .extend(self.index.search(&name_of(record), true, None, limits::FOUND_MAX, is_there).objects);
            // The index may still lack an object whose restore has timed out.
            namesakes.extend(state.pending_objects().map(|(id, _)| id).filter(|id| is_there(*id)));
        }
        for id in of_origin.iter().copied().chain(namesakes) {
            let Some(row) = state.object(id).filter(|row| !matches!(row.phase, Phase::Deleting(_))) else {
                continue;
            };
            let present = self.keyring.content(row.content)?;
            if (of_origin.contains(&id) || are_equal(&present.record, record, &NAME))
                && (mutant::is_on(Mutant::TrustObjectIds) && of_origin.contains(&id)
                    || self.is_same_key((row.content.generation, &present), (generation, content)).await?)
            {
                if row.phase != Phase::Active {
                    let text = format!("the key is being created as object {id}: try again");
                    return Err(ApiError::new(FailureKind::Busy, text));
                }
                return Ok(Some((id, state.placement(id).partition)));
            }
        }
        Ok(None)
    }

    /// Refuses kept objects that a backup has brought back.
    pub(super) async fn check_not_restored(&self, kept: &[(ContentKey, EnvelopeContent)]) -> ApiResult<()> {
        for (name, content) in kept {
            let origin = self.cx.state.read(|state| state.origin(name.object));
            if let Some((id, _)) = self.find_same_key((name.generation, content), origin, None).await? {
                let text = format!(
                    "the deleted object {} was already restored from a backup, as object {id}: see 'keyraft key list'",
                    name.object
                );
                return Err(ApiError::new(FailureKind::Refused, text));
            }
        }
        Ok(())
    }

    /// False also if this token can never compare them: a key that exists twice does less harm than a lost one.
    async fn is_same_key(
        &self,
        one: (Generation, &EnvelopeContent),
        other: (Generation, &EnvelopeContent),
    ) -> ApiResult<bool> {
        if let Some(known) = compare_without_token(one, other) {
            return Ok(known);
        }
        self.serving.check_token_works()?;
        let keys = [one, other].map(|(generation, content)| (generation, content.clone()));
        match self.token.is_same_secret(keys).await.map_err(|error| token_failure(self.cx.me, &error)) {
            Err(failure) if failure.retry_advice() == RetryAdvice::Fail => Ok(false),
            result => result,
        }
    }
}

const NAME: [A; 2] = [A::LABEL, A::ID];

fn name_of(record: &AttributeRecord) -> Attributes {
    let parts = NAME.into_iter().filter_map(|part| Some((part, record.attributes.get(&part)?.clone())));
    parts.chain([(A::CLASS, V::Number(record.class.number()))]).collect()
}
