//! What members do for key rings, whichever interface a caller uses. A ring's versions are ordinary keys, and its
//! newest one encrypts if it has CKA_ENCRYPT. So a version loses that before it can become the newest again.
//!
//! Members also report their counts of encryptions to the primary, which rotates a ring whose newest version is used
//! up.

use crate::context::{calls, internal};
use crate::objects::Objects;
use crate::objects::call::by_operator;
use crate::objects::names::Ring;
use crate::transport::random_bytes;
use cryptoki_sys::CKM_AES_KEY_GEN;
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Feature, KeyAlgorithm, Mechanism,
    ObjectId, PartitionId, RingVersion, UseCounts,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::names::version_of;
use keyraft_policy::object_flags::FLAGS;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Batch, BatchPart, Change, Condition, CreateMethod, FailureKind, Persistence,
    RetryAdvice, SlotAnswer, SlotRequest,
};
use keyraft_state::RotationChange;
use std::sync::Arc;
use tracing::{debug, warn};

/// The flags that only a token sets, or that only the security officer may.
const NOT_INHERITED: [A; 4] = [A::LOCAL, A::NEVER_EXTRACTABLE, A::ALWAYS_SENSITIVE, A::TRUSTED];

/// The template of a version that is like its predecessor.
fn successor_template(predecessor: &AttributeRecord, bits: u16, next: &RingVersion) -> Attributes {
    let mut template = predecessor.attributes.clone();
    template.retain(|name, _| FLAGS.contains(name) && !NOT_INHERITED.contains(name));
    template.extend([
        (A::TOKEN, V::Bool(true)),
        (A::VALUE_LEN, V::Number(u64::from(bits / 8))),
        (A::LABEL, V::Bytes(next.label().into())),
        (A::ID, V::Bytes(next.id().into())),
    ]);
    template
}

impl Objects {
    /// None if the change will be refused anyway. A damaged envelope must not keep its object from being deleted.
    pub(super) fn record_if_changeable(
        &self,
        partition: PartitionId,
        object: ObjectId,
        is_forced: bool,
    ) -> Option<AttributeRecord> {
        let is_refused =
            !is_forced && self.cx.state.read(|state| state.partitions().placement(object).protected);
        self.keyring.record(self.cx.active_content(partition, object).filter(|_| !is_refused)?).ok()
    }

    /// Precedes the deletion of an object, and any other change after which it is no version of its ring. Older versions
    /// count too, because the newer ones may be deleted at the same time.
    pub(super) fn prevent_fallback<'a>(
        &'a self,
        permit: &'a Permit<'_>,
        object: ObjectId,
        is_forced: bool,
    ) -> BoxFuture<'a, ApiResult<()>> {
        let partition = permit.partition();
        let prevent = async move {
            let record = self.record_if_changeable(partition, object, is_forced);
            let Some(version) = record.as_ref().and_then(version_of) else { return Ok(()) };
            let Ring { versions, .. } = self.names.ring_of(partition, &version).await?;
            let Some((earlier, id)) = versions.iter().rfind(|(other, _)| *other < version) else {
                return Ok(());
            };
            if !self.lookup.has_flag(*id, A::ENCRYPT) {
                return Ok(());
            }
            let is_newest = versions.last().is_some_and(|(_, newest)| *newest == object);
            match self.remove_usage(permit, *id, A::ENCRYPT).await {
                Err(failure) if failure.retry_advice() != RetryAdvice::Fail => Err(failure),
                Err(failure) if is_newest && !failure.is_not_found() => {
                    let text = format!(
                        "'{}' is the newest version of its key ring, and '{}' would encrypt again, because it cannot \
                         be changed ({failure}): run 'keyraft key-ring rotate {}' first",
                        version.label(),
                        earlier.label(),
                        version.ring
                    );
                    Err(ApiError::new(FailureKind::Refused, text))
                }
                _ => Ok(()),
            }
        };
        prevent.boxed()
    }

    /// Adds a version like this one, unless its ring has a later one. A protected ring gains no extractable one.
    async fn rotate_ring(&self, object: ObjectId) -> ApiResult<()> {
        let placement = self.cx.state.read(|state| state.partitions().placement(object));
        let Some(name) = self.cx.active_content(placement.partition, object) else { return Ok(()) };
        let record = self.keyring.record(name)?;
        let (Some(version), Some(KeyAlgorithm::Aes { bits })) = (version_of(&record), record.algorithm)
        else {
            return Ok(());
        };
        let Ring { objects, versions } = self.names.ring_of(placement.partition, &version).await?;
        if versions.last().is_none_or(|(_, newest)| *newest != object) || !record.flag(A::ENCRYPT) {
            return Ok(());
        }
        let last_number = || ApiError::new(FailureKind::Refused, "it has the last number: use a new ring");
        let number = version.number.checked_add(1).ok_or_else(last_number)?;
        let next =
            RingVersion { number, random: u64::from_be_bytes(random_bytes().map_err(internal)?), ..version };
        let mut template = successor_template(&record, bits, &next);
        if self.names.is_in_protected_ring(placement.partition, &record) {
            template.extend([(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(false))]);
        }
        let key = BatchPart::Generate(Mechanism::plain(CKM_AES_KEY_GEN), template);
        // Programs that rotate at the same time get one version, as among themselves.
        let condition = Condition { unused: [(A::ID, next.id().into())].into(), except: objects };
        let request = SlotRequest::Create {
            change: Change { request: self.cx.own_request()?, watermark: 0 },
            keep: Persistence::Replicated,
            by: Box::new(CreateMethod::Batch(Batch { parts: vec![key], condition })),
        };
        if let Answer::Slot(reply) = self.slot_here(&by_operator(placement.partition, request)).await?
            && matches!(reply.answer, SlotAnswer::Created(created) if !created.is_empty())
        {
            let (label, uses) = (next.label(), limits::GCM_USES_MAX);
            let detail = format!("'{label}' follows object {object}, which has encrypted about {uses} times");
            self.audit.audit_event("key-ring rotate", detail, &[("label", &label)]);
        }
        Ok(())
    }

    /// A lost answer makes the counts too high, which only brings a rotation forward.
    pub async fn report_uses(self: Arc<Self>) {
        loop {
            let counts = self.keyring.uses.take().await;
            if let Err(failure) = self.send_counts(counts.clone()).await {
                debug!(%failure, "the counts of encryptions are reported later");
                self.keyring.uses.add(counts);
            }
            tokio::time::sleep(limits::USE_REPORT_PAUSE).await;
        }
    }

    async fn send_counts(&self, counts: UseCounts) -> ApiResult<()> {
        let primary = self.cx.consensus.current_leadership().leader;
        match primary.filter(|_| self.cx.supports(Feature::KeyUses)) {
            Some(primary) if primary == self.cx.me => self.count_uses(counts).boxed().await,
            Some(primary) => {
                self.cx.call_primary(primary, calls::count_uses(counts), 2 * limits::OVERALL).await
            }
            None => {
                Err(ApiError::new(FailureKind::NoQuorum, "the group has no primary that counts encryptions"))
            }
        }
    }

    /// Runs at the primary. The rotation of a ring that fails is repeated with the next count of its version.
    pub async fn count_uses(&self, counts: UseCounts) -> ApiResult<()> {
        self.cx.check_no_conflicts()?;
        let mut versions = Vec::from_iter(counts.versions.keys().copied());
        self.rotation.propose_rotation(RotationChange::CountUses(counts)).await?;
        self.cx.state.read(|state| versions.retain(|object| state.is_version_used_up(*object)));
        for object in versions {
            if let Err(failure) = self.rotate_ring(object).boxed().await {
                warn!(
                    code = Event::RotationDelayed.code(), %object, %failure,
                    "a key ring was not rotated, although its newest version has encrypted as much as it may"
                );
            }
        }
        Ok(())
    }
}
