//! What members do for key rings, whichever interface a caller uses. A ring's versions are ordinary keys, and its
//! newest one encrypts if it has CKA_ENCRYPT. So a version loses that before it can become the newest again.

use crate::context::internal;
use crate::objects::{Objects, by_operator};
use crate::transport::random_bytes;
use cryptoki_sys::CKM_AES_KEY_GEN;
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism,
    ObjectClass, ObjectId, PartitionId, RingVersion,
};
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::names::version_of;
use keyraft_policy::object_flags::FLAGS;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Batch, BatchPart, Change, Condition, CreateMethod, FailureKind, Persistence,
    RetryAdvice, SlotAnswer, SlotRequest,
};
use std::collections::BTreeSet;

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

/// The objects with the CKA_ID of a ring.
struct Ring {
    objects: BTreeSet<ObjectId>,
    /// Those that are versions, the oldest first.
    versions: BTreeSet<(RingVersion, ObjectId)>,
}

impl Objects {
    /// The version that an object is if it also has the ring's CKA_ID. This decrypts nothing.
    pub(crate) fn version_by_label(&self, object: ObjectId) -> Option<RingVersion> {
        let entry = self.index.entry(object)?;
        RingVersion::of_label(entry.algorithm, &entry.label)
    }

    async fn ring_of(&self, partition: PartitionId, version: &RingVersion) -> ApiResult<Ring> {
        self.quorum.wait_read_index_with_retry().await?;
        let template = [(A::ID, V::Bytes(version.id().into()))].into();
        let page = self.cx.state.read(|state| {
            let is_active = |id| state.content_in(partition, id).is_some();
            self.index.search(&template, true, None, state.content_count(), is_active)
        });
        let versions = page.objects.iter().filter_map(|id| Some((self.version_by_label(*id)?, *id)));
        let versions = versions.filter(|(other, _)| other.ring == version.ring).collect();
        Ok(Ring { objects: page.objects.into_iter().collect(), versions })
    }

    /// None if the change will be refused anyway. A damaged envelope must not keep its object from being deleted.
    fn record_if_changeable(
        &self,
        partition: PartitionId,
        object: ObjectId,
        is_forced: bool,
    ) -> Option<AttributeRecord> {
        let is_refused = !is_forced && self.cx.state.read(|state| state.placement(object).protected);
        self.keyring.record(self.cx.active_content(partition, object).filter(|_| !is_refused)?).ok()
    }

    /// Precedes the deletion of an object, and any other change after which it is no version of its ring. Older versions
    /// count too, because the newer ones may be deleted at the same time.
    pub(crate) fn prevent_fallback<'a>(
        &'a self,
        permit: &'a Permit<'_>,
        object: ObjectId,
        is_forced: bool,
    ) -> BoxFuture<'a, ApiResult<()>> {
        let partition = permit.partition();
        let prevent = async move {
            let record = self.record_if_changeable(partition, object, is_forced);
            let Some(version) = record.as_ref().and_then(version_of) else { return Ok(()) };
            let Ring { versions, .. } = self.ring_of(partition, &version).await?;
            let Some((earlier, id)) = versions.iter().rfind(|(other, _)| *other < version) else {
                return Ok(());
            };
            if self.index.entry(*id).is_none_or(|entry| !entry.flags.is_set(A::ENCRYPT)) {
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

    /// The same before objects move to another partition.
    pub(crate) async fn prevent_fallback_by_move(
        &self,
        from: PartitionId,
        objects: &[ObjectId],
        to: PartitionId,
    ) -> ApiResult<()> {
        let permit = &self.operator_permit(from)?;
        for object in objects {
            self.prevent_fallback(permit, *object, false).await?;
            if let Some(record) = self.record_if_changeable(from, *object, false)
                && self.is_superseded(to, &record, false).await?
            {
                self.remove_usage(permit, *object, A::ENCRYPT).await?;
            }
        }
        Ok(())
    }

    /// True if a version would enter a partition as the newest of its ring while a later one stays deleted. One that
    /// `was_deleted` itself may have leaked, so it also yields to a key that has replaced it under its number.
    pub(crate) async fn is_superseded(
        &self,
        partition: PartitionId,
        record: &AttributeRecord,
        was_deleted: bool,
    ) -> ApiResult<bool> {
        let Some(version) = version_of(record).filter(|_| record.flag(A::ENCRYPT)) else { return Ok(false) };
        match self.ring_of(partition, &version).await?.versions.last() {
            Some((newest, _)) if *newest > version => return Ok(false),
            Some((newest, _)) if was_deleted && newest.number == version.number && *newest != version => {
                return Ok(true);
            }
            _ => {}
        }
        let pinned = self.cx.consensus.pin_applied();
        let kept = pinned.state.kept_after(None);
        Ok(kept
            .filter(|row| row.partition == partition && row.class == ObjectClass::SecretKey)
            .filter_map(|row| version_of(&self.keyring.record(row.content).ok()?))
            .any(|other| other.ring == version.ring && other.number > version.number))
    }

    /// Adds a version like this one, unless its ring has a later one. A protected ring gains no extractable one.
    pub(crate) async fn rotate_ring(&self, object: ObjectId) -> ApiResult<()> {
        let placement = self.cx.state.read(|state| state.placement(object));
        let Some(name) = self.cx.active_content(placement.partition, object) else { return Ok(()) };
        let record = self.keyring.record(name)?;
        let (Some(version), Some(KeyAlgorithm::Aes { bits })) = (version_of(&record), record.algorithm)
        else {
            return Ok(());
        };
        let Ring { objects, versions } = self.ring_of(placement.partition, &version).await?;
        if versions.last().is_none_or(|(_, newest)| *newest != object) || !record.flag(A::ENCRYPT) {
            return Ok(());
        }
        let last_number = || ApiError::new(FailureKind::Refused, "it has the last number: use a new ring");
        let number = version.number.checked_add(1).ok_or_else(last_number)?;
        let next =
            RingVersion { number, random: u64::from_be_bytes(random_bytes().map_err(internal)?), ..version };
        let mut template = successor_template(&record, bits, &next);
        if self.is_in_protected_ring(placement.partition, &record) {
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
}
