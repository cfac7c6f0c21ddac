//! What members do for key rings, whichever interface a caller uses. A ring's versions are ordinary keys, and its
//! newest one encrypts or signs if it has that usage. So a version loses the usage before it can become the newest again.
//!
//! The primary gives each generated version its HMAC key, and passes the settings on before the version that has them
//! leaves. So they survive programs that know nothing of them.
//!
//! Members also report their counts of encryptions to the primary, which rotates a ring whose newest version is used
//! up.

use crate::context::{calls, internal};
use crate::objects::Objects;
use crate::objects::call::by_operator;
use crate::objects::names::Ring;
use crate::transport::random_bytes;
use cryptoki_sys::{CKM_AES_KEY_GEN, CKR_ACTION_PROHIBITED};
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_client::objects::NewObject;
use keyraft_client::objects::rings::{HMAC_KEY_BYTES, hmac_key_template};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Feature, KeyAlgorithm, Name,
    ObjectId, PartitionId, RingChange, RingRecord, RingVersion, UseCounts, ring_usage,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::names::{usage_in_ring, version_of};
use keyraft_policy::object_flags::FLAGS;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Batch, BatchPart, Change, Condition, CreateMethod, FailureKind, Persistence,
    RetryAdvice, SlotAnswer, SlotCall, SlotRequest,
};
use keyraft_state::RotationChange;
use std::sync::Arc;
use tracing::{debug, warn};

/// The flags that only a token sets, or that only the security officer may.
const NOT_INHERITED: [A; 4] = [A::LOCAL, A::NEVER_EXTRACTABLE, A::ALWAYS_SENSITIVE, A::TRUSTED];
/// The type of a version's separate HMAC key.
const HMAC_KEY: KeyAlgorithm = KeyAlgorithm::GenericSecret { bytes: HMAC_KEY_BYTES };

/// The template of a version that is like its predecessor.
fn successor_template(predecessor: &AttributeRecord, next: &RingVersion) -> Attributes {
    let mut template = predecessor.attributes.clone();
    template.retain(|name, _| *name == A::RING || FLAGS.contains(name) && !NOT_INHERITED.contains(name));
    template.extend([(A::LABEL, V::Bytes(next.label().into())), (A::ID, V::Bytes(next.id().into()))]);
    template
}

fn refused(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(FailureKind::Refused, why)
}

impl Objects {
    /// The same creation with the HMAC key of the version that it generates. None if it needs none. Runs at the primary.
    pub(super) async fn with_hmac_key(&self, call: &SlotCall) -> ApiResult<Option<SlotCall>> {
        let SlotRequest::Create { change, keep, ref by } = call.request else { return Ok(None) };
        let CreateMethod::Batch(batch) = &**by else { return Ok(None) };
        let template = match &batch.parts[..] {
            [BatchPart::Generate(mechanism, template)] if mechanism.number == CKM_AES_KEY_GEN => template,
            [BatchPart::GeneratePair { private, .. }] if private.contains_key(&A::RING) => private,
            _ => return Ok(None),
        };
        let Some((version, false)) = RingVersion::named_by(template) else { return Ok(None) };
        self.quorum.wait_read_index_with_retry().await?;
        let record = self.lookup.ring_record(call.partition(), &version).or(RingRecord::of(template));
        if !record.unwrap_or_default().settings.has_hmac_keys {
            return Ok(None);
        }
        let (mut call, mut batch) = (call.clone(), batch.clone());
        batch
            .parts
            .push(NewObject::Generated(HMAC_KEY).batch_part(&hmac_key_template(&version), change.request)?);
        call.request = SlotRequest::Create { change, keep, by: Box::new(CreateMethod::Batch(batch)) };
        Ok(Some(call))
    }

    /// The record of a version that takes over the settings of its ring, and the condition for that. Only the newest
    /// version can change them, and only while it is the newest. Otherwise two changes could get the same revision, and
    /// programs that watch the newest version would miss one. Runs at the primary.
    pub(super) async fn with_ring_change(
        &self,
        permit: &Permit<'_>,
        object: ObjectId,
        old: &AttributeRecord,
        change: RingChange,
    ) -> ApiResult<(AttributeRecord, Option<Condition>)> {
        let partition = permit.partition();
        let (Some(version), Some(algorithm)) = (version_of(old), old.algorithm) else {
            return Err(refused("the key is no version of a key ring, so it has no such settings"));
        };
        let Ring { condition, versions } = self.names.ring_of(partition, &version).await?;
        let (mut latest, ring) =
            (self.lookup.ring_record(partition, &version).unwrap_or_default(), &version.ring);
        if !change.is_empty() {
            // This version may have no protection, but the settings hold for those that have.
            if !permit.is_operator() && self.names.is_in_protected_ring(partition, old) {
                let text =
                    format!("the key ring '{ring}' is protected, so only an operator changes its settings");
                return Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, text));
            }
            if versions.last().is_some_and(|(_, newest)| *newest != object) {
                return Err(refused(format!(
                    "the key ring '{ring}' has a later version: change its settings there"
                )));
            }
            latest.settings = change.apply(latest.settings, algorithm, version.number).map_err(refused)?;
            latest.is_transferred = false;
        }
        let RingRecord { created, announced, .. } = RingRecord::of(&old.attributes).unwrap_or_default();
        let record = RingRecord { created, announced, revision: latest.revision.saturating_add(1), ..latest };
        let mut new = old.clone();
        new.attributes.extend([record.attribute()]);
        Ok((new, (!change.is_empty()).then_some(condition)))
    }

    /// The JWKS of a ring for anybody, from this member's own state. None both if the ring does not exist and if it is not
    /// published.
    pub fn published_jwks(&self, partition: &Name, ring: &str) -> ApiResult<Option<String>> {
        self.serving.check_may_answer()?;
        let partition =
            self.cx.state.read(|state| state.partitions().named(partition).ok().map(|(id, _)| id));
        Ok(self
            .lookup
            .read_rings(|rings| Some(rings.get(partition?, &ring.parse().ok()?)?.published_jwks()?.into())))
    }

    /// None if the change will be refused anyway. A damaged envelope must not keep its object from being deleted.
    pub(super) fn record_if_changeable(
        &self,
        partition: PartitionId,
        object: ObjectId,
        is_forced: bool,
    ) -> Option<AttributeRecord> {
        let content =
            self.cx.active_content(partition, object).filter(|_| self.is_changeable(object, is_forced));
        self.keyring.record(content?).ok()
    }

    pub(super) fn is_changeable(&self, object: ObjectId, is_forced: bool) -> bool {
        is_forced || !self.cx.state.read(|state| state.partitions().placement(object).protected)
    }

    /// Precedes the deletion of an object, and any other change after which it is no version of its ring. Older versions
    /// count too, because the newer ones may be deleted at the same time.
    pub(super) fn prevent_fallback<'a>(
        &'a self,
        permit: &'a Permit<'_>,
        object: ObjectId,
        record: &'a AttributeRecord,
    ) -> BoxFuture<'a, ApiResult<()>> {
        let partition = permit.partition();
        let prevent = async move {
            let Some(version) = version_of(record) else { return Ok(()) };
            let Ring { versions, .. } = self.names.ring_of(partition, &version).await?;
            let earlier = versions.iter().rfind(|(other, _)| *other < version);
            let usage = usage_in_ring(record);
            let disable = earlier.filter(|(_, id)| self.lookup.has_flag(*id, usage)).map(|earlier| {
                let is_newest = versions.last().is_some_and(|(_, newest)| *newest == object);
                (earlier, (usage, V::Bool(false)), is_newest.then_some("would take its place"))
            });
            let records = self.lookup.read_rings(|rings| {
                rings.get(partition, &version.ring).map(|ring| (ring.latest(), ring.latest_without(object)))
            });
            let (latest, left) = records.unwrap_or_default();
            let loss = (left.settings != latest.settings).then_some("would lack the settings");
            // With the highest revision, it would undo later changes once it is restored.
            let needs_heir = loss.is_some() || left.revision < latest.revision;
            let heir = versions.iter().rfind(|(_, other)| needs_heir && *other != object);
            let hand_over = heir.map(|heir| (heir, RingChange::default().attribute(), loss));
            for step in [hand_over, disable] {
                let Some(((other, id), change, danger)) = step else { continue };
                match (self.change_on_behalf(permit, *id, change).await, danger) {
                    (Err(failure), _) if failure.retry_advice() != RetryAdvice::Fail => return Err(failure),
                    (Err(failure), Some(danger)) if !failure.is_not_found() => {
                        let (label, other, ring) = (version.label(), other.label(), &version.ring);
                        return Err(refused(format!(
                            "'{label}' is the newest version of its key ring, and '{other}' {danger}, because it cannot be \
                             changed ({failure}): run 'keyraft key-ring rotate {ring}' first"
                        )));
                    }
                    _ => {}
                }
            }
            Ok(())
        };
        prevent.boxed()
    }

    /// Adds a version like this one, unless its ring has a later one. A protected ring gains no extractable one. The audit
    /// log gets the reason, which is a sentence about the object.
    pub(super) async fn rotate_ring(&self, object: ObjectId, reason: &str) -> ApiResult<()> {
        let placement = self.cx.state.read(|state| state.partitions().placement(object));
        let Some(name) = self.cx.active_content(placement.partition, object) else { return Ok(()) };
        let record = self.keyring.record(name)?;
        let (Some(version), Some(algorithm)) = (version_of(&record), record.algorithm) else { return Ok(()) };
        let Ring { condition, versions } = self.names.ring_of(placement.partition, &version).await?;
        if versions.last().is_none_or(|(_, newest)| *newest != object) {
            return Ok(());
        }
        if !record.flag(ring_usage(algorithm)) {
            return Err(refused(
                "its newest version was deleted: restore that, or run 'keyraft key-ring rotate'",
            ));
        }
        let number = version.number.checked_add(1).filter(|_| versions.len() < limits::RING_VERSIONS_MAX);
        let number = number.ok_or_else(|| {
            refused("it has the most versions, or the last number: retire some, or use a new ring")
        })?;
        let next =
            RingVersion { number, random: u64::from_be_bytes(random_bytes().map_err(internal)?), ..version };
        let mut template = successor_template(&record, &next);
        if !record.flag(A::EXTRACTABLE) || self.names.is_in_protected_ring(placement.partition, &record) {
            template.extend([(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(false))]);
        }
        let change = Change { request: self.cx.own_request()?, watermark: 0 };
        let key = NewObject::Generated(algorithm).batch_part(&template, change.request)?;
        // Programs that rotate at the same time get one version, as among themselves.
        let request = SlotRequest::Create {
            change,
            keep: Persistence::Replicated,
            by: Box::new(CreateMethod::Batch(Batch { parts: vec![key], condition })),
        };
        if let Answer::Slot(reply) = self.slot_here(&by_operator(placement.partition, request)).await?
            && matches!(reply.answer, SlotAnswer::Created(created) if !created.is_empty())
        {
            let label = next.label();
            let detail = format!("'{label}' follows object {object}, which {reason}");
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
            let reason = format!("has encrypted about {} times", limits::GCM_USES_MAX);
            if let Err(failure) = self.rotate_ring(object, &reason).boxed().await {
                warn!(
                    code = Event::RotationDelayed.code(), %object, %failure,
                    "a key ring was not rotated, although its newest version has encrypted as much as it may"
                );
            }
        }
        Ok(())
    }
}
