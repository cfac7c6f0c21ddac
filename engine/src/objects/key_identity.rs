//! The fingerprints of the group's objects, and whether the group has a certain key. Ids and origins only say where to
//! look, because another history of the group may have given them to other keys. Values are compared in constant time,
//! because they can be secrets.

use super::call::SlotResult;
use crate::context::{Context, token_failure};
use crate::keyring::Keyring;
use crate::reconciler::ObjectIndex;
use crate::serving::Serving;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    Generation, KeyFingerprint, NoFingerprint, ObjectClass, ObjectId, PartitionId, WrapAlgorithm,
};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_policy::Permit;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, RetryAdvice, SlotAnswer};
use keyraft_state::Phase;
use keyraft_token::{Token, clear_secret, fingerprint_without_token};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;

/// After this time, a member answers with the fingerprints that it has computed so far.
const FINGERPRINTS_TIME: Duration = Duration::from_millis(250);

/// Tells keys apart by their content.
#[derive(derive_new::new)]
pub(crate) struct Identities {
    cx: Arc<Context>,
    token: Token,
    index: Arc<ObjectIndex>,
    keyring: Arc<Keyring>,
    serving: Arc<Serving>,
    /// See [`Identities::lock_restores`].
    #[new(default)]
    restoring: tokio::sync::Mutex<()>,
}

impl Identities {
    /// Answers for as many of the objects as a slow token manages in time, and at least for the first.
    pub(super) async fn list_fingerprints(&self, permit: &Permit<'_>, objects: &[ObjectId]) -> SlotResult {
        let partition = permit.partition();
        if objects.len() > limits::FINGERPRINTS_PER_REQUEST_MAX {
            return Err(ApiError::new(FailureKind::BadRequest, "too many objects are named in one request"));
        }
        let (mut fingerprints, end) = (Vec::new(), self.cx.clock.now() + FINGERPRINTS_TIME);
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
            let kept = || Some(pinned.state.deleted().kept_in(partition, object).ok()?.content);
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
            let is_there = |id| Some(state.partitions().placement(id).partition) == partition;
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
                return Ok(Some((id, state.partitions().placement(id).partition)));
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

fn are_equal(one: &AttributeRecord, other: &AttributeRecord, attributes: &[A]) -> bool {
    attributes.iter().all(|attribute| one.bytes(*attribute).ct_eq(other.bytes(*attribute)).into())
}

/// None for two secrets that only a token can compare. Unlike their fingerprints, this works for short ones too.
fn compare_without_token(
    (one_generation, one): (Generation, &EnvelopeContent),
    (other_generation, other): (Generation, &EnvelopeContent),
) -> Option<bool> {
    let has_equal = |attributes: &[A]| are_equal(&one.record, &other.record, attributes);
    if (one.record.class, one.record.algorithm) != (other.record.class, other.record.algorithm) {
        return Some(false);
    }
    match one.record.class {
        // Unrelated data objects can have the same value, such as an empty one.
        ObjectClass::Data => Some(has_equal(&[A::VALUE, A::LABEL, A::APPLICATION, A::OBJECT_ID])),
        ObjectClass::Certificate => Some(has_equal(&[A::VALUE, A::URL, A::HASH_OF_SUBJECT_PUBLIC_KEY])),
        ObjectClass::PublicKey | ObjectClass::PrivateKey => {
            let [one, other] = [one, other].map(|key| fingerprint_without_token(key)?.value().ok());
            Some(one.is_some() && one == other)
        }
        ObjectClass::SecretKey => {
            if let Some((one, other)) = clear_secret(one).zip(clear_secret(other)) {
                return Some(one.ct_eq(other).into());
            }
            let [sum, other_sum] = [one, other].map(|key| key.record.bytes(A::CHECK_VALUE));
            if !sum.is_empty() && !other_sum.is_empty() && sum != other_sum {
                return Some(false);
            }
            // RFC 5649 is deterministic: under one SMK, equal keys give equal bytes.
            let (one, other) = one.wrapped.as_ref().zip(other.wrapped.as_ref())?;
            let has_same_smk = match (one.algorithm, other.algorithm) {
                (WrapAlgorithm::Rfc5649, WrapAlgorithm::Rfc5649) => one_generation == other_generation,
                (one, other) => one.locked_smk().is_some() && one.locked_smk() == other.locked_smk(),
            };
            has_same_smk.then(|| one.bytes == other.bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{AttributeValue as V, WrappedKey};

    fn object(class: ObjectClass, attributes: &[(A, u8)], wrapped: Option<u8>) -> EnvelopeContent {
        let attributes = attributes.iter().map(|(name, byte)| (*name, V::Bytes(vec![*byte]))).collect();
        EnvelopeContent {
            record: AttributeRecord { class, algorithm: None, attributes },
            wrapped: wrapped.map(|byte| WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes: vec![byte] }),
        }
    }

    fn compare(one: &EnvelopeContent, other: &EnvelopeContent, generation: u32) -> Option<bool> {
        compare_without_token((Generation(1), one), (Generation(generation), other))
    }

    #[test]
    fn equal_check_values_prove_nothing() {
        let key = |sum, wrapped| object(ObjectClass::SecretKey, &[(A::CHECK_VALUE, sum)], Some(wrapped));
        assert_eq!(compare(&key(1, 1), &key(1, 1), 1), Some(true));
        assert_eq!(compare(&key(1, 1), &key(1, 2), 1), Some(false));
        assert_eq!(compare(&key(1, 1), &key(1, 1), 2), None);
        assert_eq!(compare(&key(1, 1), &key(2, 1), 2), Some(false));
    }

    #[test]
    fn other_objects_are_compared_by_their_content() {
        use ObjectClass::{Certificate, Data, PrivateKey, PublicKey};
        let with =
            |class, value, public| object(class, &[(A::VALUE, value), (A::PUBLIC_KEY_INFO, public)], None);
        for (one, other, is_same) in [
            (with(Certificate, 1, 1), with(Certificate, 1, 2), true),
            (with(Certificate, 1, 1), with(Certificate, 2, 1), false),
            (with(PublicKey, 1, 1), with(PublicKey, 1, 1), true),
            (with(PublicKey, 1, 1), with(PrivateKey, 1, 1), false),
            (object(PrivateKey, &[], Some(1)), object(PrivateKey, &[], Some(2)), false),
            (with(Data, 1, 1), with(Data, 2, 1), false),
            (object(Data, &[(A::LABEL, 1)], None), object(Data, &[(A::LABEL, 2)], None), false),
        ] {
            assert_eq!(compare(&one, &other, 1), Some(is_same), "{one:?} and {other:?}");
        }
    }
}
