//! C_GetSlotInfo, C_FindObjects and C_GetAttributeValue, and the lists that operators ask for.

use std::sync::Arc;

use cryptoki_sys::{CKF_ENCRYPT, CKM_AES_GCM, CKR_ACTION_PROHIBITED, CKR_OBJECT_HANDLE_INVALID};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeType as A, Attributes, CKM_KEYRAFT_AES_GCM, ClientRole,
    ContentKey, Fingerprint, IsolatedService, KeyLock, MechanismInfo, ObjectId, PartitionId, Tombstone,
    Unlocked,
};
use keyraft_core::{codec, limits};
use keyraft_kmip::{IndexedObjects, Term};
use keyraft_policy::key_uses::may_see;
use keyraft_policy::key_values::{may_match, remove_secret_value};
use keyraft_policy::{Caller, ObjectFlags, Permit, key_owner};
use keyraft_protocol::{
    ApiError, ApiResult, DeletedObject, FailureKind, GrantedPartition, KeyLocks, RetryAdvice, SlotAnswer,
    SlotCall, SlotInfo,
};
use keyraft_token::{Token, UsedKey};

use super::call::SlotResult;
use super::lookup::Lookup;
use super::operations::Operations;
use crate::context::Context;
use crate::keyring::{Keyring, may_pass_by_value};
use crate::logins::Logins;
use crate::objects::call::is_kmip;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use crate::serving::Serving;
use crate::virtual_slot::{key_lock, mechanisms, visible};

/// A page of the list of kept objects ends with the one that reaches this size.
const KEPT_PAGE_BYTES: usize = 256 * 1024;

/// Answers the calls that only read the state, the index and the envelopes.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each part that it uses")]
pub(crate) struct Reads {
    cx: Arc<Context>,
    token: Token,
    index: Arc<ObjectIndex>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    serving: Arc<Serving>,
    logins: Arc<Logins>,
    lookup: Arc<Lookup>,
    operations: Arc<Operations>,
}

impl Reads {
    pub fn slot_info(&self, permit: &Permit<'_>, partition: PartitionId) -> ApiResult<Box<SlotInfo>> {
        let (user_pin, so_pin) = self.logins.pin_states(permit.who(), partition);
        let info = self.cx.state.read(|state| {
            let group = state.group()?;
            let by_value = |key| may_pass_by_value(state, key);
            let mut mechanisms = mechanisms::of_group(state, &mechanisms::KeyRules::new(state, &by_value));
            if state.has_scope(permit.who()) {
                offer_generated_ivs(&mut mechanisms);
            }
            Some(SlotInfo {
                group: group.id,
                label: state.token_label(partition)?,
                applied: state.applied(),
                mechanisms,
                fences: state.options().isolated_service == IsolatedService::Fence,
                login: state.access().login_method(permit.who()),
                user_pin,
                so_pin,
                member: None,
            })
        });
        info.map(Box::new).ok_or_else(|| {
            ApiError::new(FailureKind::NotInSync, format!("{} does not know its group yet", self.cx.me))
        })
    }

    /// A caller's partitions, and whether this member may have missed a change of them.
    pub(super) async fn slot_partitions(&self, permit: &Permit<'_>) -> ApiResult<(SlotAnswer, bool)> {
        // Changes of grants wait for the members that serve, so these spare a new process the read index.
        // Without a primary, programs start without waiting for one, and ask the other members.
        let is_current = self.cx.has_primary_contact()
            && (self.serving.check_may_answer().is_ok() || self.quorum.catch_up(limits::FIND_WAIT).await);
        let mut partitions: Vec<GrantedPartition> = self.cx.state.read(|state| {
            let roles = match permit.is_operator() {
                true => state.partitions().iter().map(|(id, _)| (id, ClientRole::Officer)).collect(),
                false => state.partitions().grants().of(permit.who()),
            };
            let granted = |(id, role)| {
                Some(GrantedPartition {
                    id,
                    name: state.partitions().get(id)?.name.clone(),
                    role,
                    token: None,
                })
            };
            roles.into_iter().filter_map(granted).collect()
        });
        if !permit.is_operator() {
            let mut default = *self.slot_info(permit, PartitionId::DEFAULT)?;
            for GrantedPartition { id, name, token, .. } in &mut partitions {
                let (user_pin, so_pin) = self.logins.pin_states(permit.who(), *id);
                let label = if id.is_default() { default.label.clone() } else { name.to_string() };
                let mechanisms = std::mem::take(&mut default.mechanisms);
                *token = Some(SlotInfo { label, mechanisms, user_pin, so_pin, member: None, ..default });
            }
        }
        Ok((SlotAnswer::Partitions(partitions), !is_current))
    }

    pub(super) async fn list_protected(&self, permit: &Permit<'_>, after: Option<ObjectId>) -> SlotAnswer {
        self.quorum.catch_up(limits::FIND_WAIT).await;
        self.cx.state.read(|state| {
            let mut protected = state.partitions().protected_after(permit.partition(), after);
            let objects = protected.by_ref().take(limits::FOUND_MAX).collect();
            SlotAnswer::Found { objects, more: protected.next().is_some() }
        })
    }

    /// Searches at the read index, so that everything that was acknowledged before is found. If there is no
    /// quorum and isolated members may serve, the member answers from its own state. An operator only gets
    /// this answer if it contains the requested objects: that others do not exist is not certain. Neither does
    /// a KMIP client, which asks no other member. Also returns whether a primary has confirmed the answer.
    pub(super) async fn slot_find(
        &self,
        call: &SlotCall,
        template: &Attributes,
        after: Option<ObjectId>,
        permit: &Permit<'_>,
    ) -> ApiResult<(SlotAnswer, bool)> {
        let no_quorum = || ApiError::new(FailureKind::NoQuorum, "no quorum of members is reachable");
        let patience = self.quorum.quorum_patience(limits::FIND_WAIT);
        let is_confirmed = match tokio::time::timeout(patience, self.quorum.wait_read_index_with_retry())
            .await
        {
            Ok(Ok(_)) => true,
            Ok(Err(failure)) if failure.retry_advice() == RetryAdvice::Fail => return Err(failure),
            Ok(Err(_)) | Err(_) => {
                self.serving.check_may_answer()?;
                if self.cx.state.read(|state| state.options().isolated_service) == IsolatedService::Fence {
                    return Err(no_quorum());
                }
                false
            }
        };
        let (objects, more) = self.locate(template, permit).await?.unwrap_or_else(|| {
            let page = self.cx.state.read(|state| {
                if template.contains_key(&A::RING_SEARCH) {
                    return self.index.search_rings(permit, after, limits::FOUND_MAX);
                }
                let active = |id| {
                    self.cx.content_now(state, permit.partition(), id).is_some()
                        && state.object(id).is_some_and(|row| may_match(template, row.class, permit))
                };
                self.index.search_for(permit, (template, &[]), after, limits::FOUND_MAX, active)
            });
            (page.objects, page.more)
        });
        let needs_confirmation = match permit.caller() {
            Caller::AnyOperator => template.is_empty() || objects.is_empty(),
            Caller::Kmip(_) => {
                // GetAttributes finds the Link within a pair by its public key, which must work without a quorum.
                let names = [AttributeType::LABEL, AttributeType::PUBLIC_KEY_INFO];
                !names.iter().any(|name| template.contains_key(name)) || objects.is_empty()
            }
            // The first attempt of a caller that knows other members fails, so that it asks one that has a quorum.
            _ => objects.is_empty() && call.ranked && call.tries == 1,
        };
        if needs_confirmation && !is_confirmed {
            return Err(no_quorum());
        }
        self.quorum.wait_deletions_finished().await?;
        Ok((SlotAnswer::Found { objects, more }, is_confirmed))
    }

    pub async fn slot_read(&self, object: ObjectId, permit: &Permit<'_>) -> SlotResult {
        self.serving.wait_read_index_if_fenced().await?;
        let name =
            self.lookup.linearizable_lookup(permit.partition(), object, CKR_OBJECT_HANDLE_INVALID).await;
        let name = name.map_err(|failure| self.with_tombstone(failure, object, permit))?;
        let record = self.keyring.record(name)?;
        self.serving.check_lease()?;
        may_see(&ObjectFlags::of(&record), permit)?;
        Ok(SlotAnswer::Record(Box::new(visible(&record))))
    }

    /// Reads an object, and adds the readable attributes of the next objects.
    pub(super) async fn slot_read_ahead(
        &self,
        object: ObjectId,
        next: &[ObjectId],
        permit: &Permit<'_>,
    ) -> SlotResult {
        let first = self.slot_read(object, permit).await?;
        Ok(self.with_next((object, first), next, |id| {
            self.read_along(self.cx.active_content(permit.partition(), id)?, permit)
        }))
    }

    /// The attributes of an object that the caller may read but has not requested yet. None in case of any
    /// error.
    pub fn read_along(&self, name: ContentKey, permit: &Permit<'_>) -> Option<AttributeRecord> {
        let record = self.keyring.record(name).ok()?;
        may_see(&ObjectFlags::of(&record), permit).ok()?;
        Some(visible(&record))
    }

    /// Adds the attributes of the next objects to those of the requested object, as far as they are readable
    /// and fit. In a group with fencing every read is a separate call, so that reads are linearizable, and
    /// nothing is added.
    pub fn with_next(
        &self,
        (object, first): (ObjectId, SlotAnswer),
        next: &[ObjectId],
        read: impl Fn(ObjectId) -> Option<AttributeRecord>,
    ) -> SlotAnswer {
        match first {
            SlotAnswer::Record(record) if !self.cx.needs_lease() => {
                let next = next.iter().take(limits::READ_AHEAD_MAX - 1);
                let next = next.filter_map(|id| Some((*id, read(*id)?)));
                SlotAnswer::Records(fitting((object, *record), next))
            }
            first => first,
        }
    }

    /// Leaves out the objects that are no keys, or not in this partition.
    pub(super) fn list_locks(&self, permit: &Permit<'_>, objects: &[ObjectId]) -> SlotResult {
        let partition = permit.partition();
        if objects.len() > limits::READ_AHEAD_MAX {
            return Err(ApiError::new(FailureKind::BadRequest, "too many objects are named in one request"));
        }
        let setting = self
            .cx
            .state
            .read(|state| state.is_locked().then(|| state.partitions().refuses_unlocked_keys(partition)));
        let Some(refuses_unlocked) = setting else { return Ok(SlotAnswer::Locks(None)) };
        let mut locks = KeyLocks { refuses_unlocked, keys: [].into() };
        for name in objects.iter().filter_map(|object| self.cx.active_content(partition, *object)) {
            let lock = match key_lock::of(&self.keyring.content(name)?) {
                Some(KeyLock::WasUnlocked)
                    if self.cx.state.read(|state| state.awaits_erasure(name.object)) =>
                {
                    Some(KeyLock::Unlocked(Unlocked::NotErased))
                }
                lock => lock,
            };
            locks.keys.extend(lock.map(|lock| (name.object, lock)));
        }
        Ok(SlotAnswer::Locks(Some(locks)))
    }

    /// Without a quorum, this member answers from its own state.
    pub(super) async fn list_deleted(&self, permit: &Permit<'_>, after: Option<ObjectId>) -> SlotResult {
        let partition = permit.partition();
        self.quorum.catch_up(limits::FIND_WAIT).await;
        let pinned = self.cx.consensus.pin_applied();
        let (mut objects, mut bytes) = (Vec::new(), 0);
        for row in pinned.state.deleted().kept_after(after).filter(|row| row.partition == partition) {
            if bytes >= KEPT_PAGE_BYTES {
                return Ok(SlotAnswer::Deleted { objects, more: true });
            }
            let mut record = visible(&self.keyring.record(row.content)?);
            remove_secret_value(&mut record);
            // The time may have begun late. The timer steps rarely, so the date from it is used only if it is clearly later.
            let step = 2 * limits::KEPT_AGING_INTERVAL.as_millis() as u64;
            let slack = if row.awaits_finality.is_some() { step.min(row.keep_ms / 2) } else { step };
            let left = pinned.state.deleted().kept_for_ms(row).saturating_sub(slack);
            let by_timer = if left > 0 { self.cx.clock.unix().0.saturating_add(left) } else { 0 };
            let until = UnixMillis(row.deleted.0.saturating_add(row.keep_ms).max(by_timer));
            let listed = DeletedObject {
                object: row.content.object,
                record,
                by: row.by.clone(),
                deleted: row.deleted,
                until,
            };
            bytes += codec::encoded_len(&listed).unwrap_or(KEPT_PAGE_BYTES);
            objects.push(listed);
        }
        Ok(SlotAnswer::Deleted { objects, more: false })
    }
}

/// A client that may only encrypt must not choose the IV. Its programs leave that to the member if they find this mechanism.
fn offer_generated_ivs(mechanisms: &mut Vec<MechanismInfo>) {
    let find = |number| mechanisms.binary_search_by_key(&number, |info| info.number);
    if let (Ok(gcm), Err(at)) = (find(CKM_AES_GCM), find(CKM_KEYRAFT_AES_GCM)) {
        let info = MechanismInfo { number: CKM_KEYRAFT_AES_GCM, flags: CKF_ENCRYPT, ..mechanisms[gcm] };
        mechanisms.insert(at, info);
    }
}

/// The first record, and the following ones that fit in the same answer.
fn fitting(
    first: (ObjectId, AttributeRecord),
    next: impl Iterator<Item = (ObjectId, AttributeRecord)>,
) -> Vec<(ObjectId, AttributeRecord)> {
    let mut bytes = first.1.value_bytes();
    let fits = |(_, record): &(ObjectId, AttributeRecord)| {
        bytes += record.value_bytes();
        bytes <= limits::READ_AHEAD_MAX_BYTES
    };
    std::iter::once(first).chain(next.take_while(fits)).collect()
}

// What only the calls of KMIP clients need: Locate, tombstones, and the Digest of a sensitive key.

/// The objects that the holder of a permit can see.
struct VisibleObjects<'a>(&'a Reads, &'a Permit<'a>);

impl IndexedObjects for VisibleObjects<'_> {
    fn find(&self, template: &Attributes, terms: &[Term]) -> Vec<ObjectId> {
        let Self(reads, permit) = self;
        reads.cx.state.read(|state| {
            let is_active = |id| reads.cx.content_now(state, permit.partition(), id).is_some();
            reads.index.search_for(permit, (template, terms), None, usize::MAX - 1, is_active).objects
        })
    }

    fn outline(&self, object: ObjectId) -> Option<AttributeRecord> {
        Some(self.0.index.entry(object)?.kmip_outline())
    }

    fn read(&self, object: ObjectId) -> ApiResult<Option<AttributeRecord>> {
        let Self(reads, permit) = self;
        let Some(name) = reads.cx.active_content(permit.partition(), object) else { return Ok(None) };
        let record = reads.keyring.record(name)?;
        Ok(may_see(&ObjectFlags::of(&record), permit)
            .ok()
            .and_then(|()| permit.searched_record(visible(&record))))
    }

    fn certificate(&self) -> Option<Fingerprint> {
        self.1.certificate()
    }

    fn yield_now(&self) -> impl Future<Output = ()> + Send {
        tokio::task::coop::consume_budget()
    }
}

impl Reads {
    /// The result of a Locate, and whether it has stopped early. None for all other searches.
    async fn locate(
        &self,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> ApiResult<Option<(Vec<ObjectId>, bool)>> {
        if !is_kmip(permit) || !template.contains_key(&A::KMIP_SEARCH) {
            return Ok(None);
        }
        Box::pin(keyraft_kmip::search_index(&VisibleObjects(self, permit), template)).await.map(Some)
    }

    /// The tombstone of an object that is about to be deleted. Objects that KMIP has never touched get none, so that they
    /// do not displace the others. Neither does a damaged one, which must still be deleted.
    pub fn new_tombstone(&self, object: ObjectId, permit: &Permit<'_>) -> Option<Tombstone> {
        let record = self.keyring.record(self.cx.active_content(permit.partition(), object)?).ok()?;
        let is_known = is_kmip(permit) || record.attributes.contains_key(&A::KMIP_ATTRIBUTES);
        is_known.then(|| keyraft_kmip::tombstone(&record, self.cx.clock.unix()))
    }

    /// Adds the object's tombstone to the error of a read.
    fn with_tombstone(&self, failure: ApiError, object: ObjectId, permit: &Permit<'_>) -> ApiError {
        if !failure.is_not_found() || !is_kmip(permit) || permit.is_scoped() {
            return failure;
        }
        let tombstone = self.cx.state.read(|state| state.tombstone(permit.partition(), object));
        let message =
            if tombstone.is_some() { format!("object {object} was destroyed") } else { failure.message };
        ApiError { tombstone, message, ..failure }
    }

    /// Reads an object. The owner of a sensitive secret gets its Digest in place of the value.
    pub async fn slot_read_value(&self, object: ObjectId, permit: &Permit<'_>) -> SlotResult {
        let mut answer = self.slot_read(object, permit).await?;
        if let SlotAnswer::Record(record) = &mut answer
            && is_kmip(permit)
            && key_owner::has_token_digest(record.algorithm, &record.attributes)
            && key_owner::check_caller(record, permit.certificate(), CKR_ACTION_PROHIBITED).is_ok()
        {
            self.operations.check_may_serve(permit)?;
            let token = self.token.for_client(permit.token_share());
            let hash = self
                .operations
                .with_timeout(token.timeouts().use_key, token.digest_key(UsedKey::Replicated(object)));
            let hash = hash.await.map_err(|failure| match failure.retry_advice() {
                // The request is valid, so another member's token may execute it.
                RetryAdvice::Fail => ApiError::new(FailureKind::Unsupported, failure.message),
                _ => failure,
            })?;
            self.serving.check_lease()?;
            keyraft_kmip::add_token_digest(record, &hash);
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::{AttributeValue, ObjectClass};

    use super::*;

    fn record(id: u64, bytes: usize) -> (ObjectId, AttributeRecord) {
        let attributes = [(AttributeType::VALUE, AttributeValue::Bytes(vec![0; bytes]))].into();
        (ObjectId(id), AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes })
    }

    fn ids(records: &[(ObjectId, AttributeRecord)]) -> Vec<u64> {
        records.iter().map(|(id, _)| id.0).collect()
    }

    #[test]
    fn answer_contains_what_fits_but_at_least_one_object() {
        const HALF: usize = limits::READ_AHEAD_MAX_BYTES / 2;
        let next = || [record(2, HALF), record(3, 1), record(4, 1)].into_iter();
        assert_eq!(ids(&fitting(record(1, HALF - 1), next())), [1, 2, 3]);
        assert_eq!(ids(&fitting(record(1, HALF * 3), next())), [1]);
    }
}
