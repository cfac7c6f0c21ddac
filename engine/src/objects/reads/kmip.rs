//! What only the calls of KMIP clients need: Locate, tombstones, and the Digest of a sensitive key.

use super::Reads;
use crate::objects::call::{SlotResult, is_kmip};
use crate::virtual_slot::visible;
use cryptoki_sys::CKR_ACTION_PROHIBITED;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, Attributes, Fingerprint, ObjectId, Tombstone,
};
use keyraft_kmip::{IndexedObjects, Term};
use keyraft_policy::key_uses::may_see;
use keyraft_policy::{ObjectFlags, Permit, key_owner};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, RetryAdvice, SlotAnswer};
use keyraft_token::UsedKey;

/// The objects that the holder of a permit can see.
struct VisibleObjects<'a>(&'a Reads, &'a Permit<'a>);

impl IndexedObjects for VisibleObjects<'_> {
    fn find(&self, template: &Attributes, terms: &[Term]) -> Vec<ObjectId> {
        let Self(reads, permit) = self;
        reads.cx.state.read(|state| {
            let is_active = |id| state.content_in(permit.partition(), id).is_some();
            reads.index.search_with_terms((template, terms), permit.sees_private(), is_active)
        })
    }

    fn outline(&self, object: ObjectId) -> Option<AttributeRecord> {
        Some(self.0.index.entry(object)?.kmip_outline())
    }

    fn read(&self, object: ObjectId) -> ApiResult<Option<AttributeRecord>> {
        let Self(reads, permit) = self;
        let Some(name) = reads.cx.active_content(permit.partition(), object) else { return Ok(None) };
        let record = reads.keyring.record(name)?;
        Ok(may_see(&ObjectFlags::of(&record), permit).is_ok().then(|| visible(&record)))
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
    pub(super) async fn locate(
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
    pub(super) fn with_tombstone(
        &self,
        failure: ApiError,
        object: ObjectId,
        permit: &Permit<'_>,
    ) -> ApiError {
        if !failure.is_not_found() || !is_kmip(permit) {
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
