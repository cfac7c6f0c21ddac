//! What only the calls of KMIP clients need: Locate, tombstones, the Digest of a sensitive key, and unwrapped keys with an owner.

use crate::objects::{Objects, SlotResult};
use crate::virtual_slot::template::{self, ImportPlan};
use crate::virtual_slot::visible;
use cryptoki_sys::CKR_ACTION_PROHIBITED;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Feature, Fingerprint, ObjectId,
    Tombstone,
};
use keyraft_kmip::{IndexedObjects, Term};
use keyraft_policy::key_uses::may_see;
use keyraft_policy::{Caller, ObjectFlags, Permit, key_owner};
use keyraft_protocol::{ApiError, ApiResult, Condition, CreateMethod, FailureKind, RetryAdvice, SlotAnswer};
use keyraft_token::UsedKey;

fn is_kmip(permit: &Permit<'_>) -> bool {
    matches!(permit.caller(), Caller::Kmip(_))
}

/// The objects that the holder of a permit can see.
struct VisibleObjects<'a>(&'a Objects, &'a Permit<'a>);

impl IndexedObjects for VisibleObjects<'_> {
    fn find(&self, template: &Attributes, terms: &[Term]) -> Vec<ObjectId> {
        let Self(objects, permit) = self;
        objects.cx.state.read(|state| {
            let is_active = |id| state.content_in(permit.partition(), id).is_some();
            objects.index.search_with_terms((template, terms), permit.sees_private(), is_active)
        })
    }

    fn outline(&self, object: ObjectId) -> Option<AttributeRecord> {
        Some(self.0.index.entry(object)?.kmip_outline())
    }

    fn read(&self, object: ObjectId) -> ApiResult<Option<AttributeRecord>> {
        let Self(objects, permit) = self;
        let Some(name) = objects.cx.active_content(permit.partition(), object) else { return Ok(None) };
        let record = objects.keyring.record(name)?;
        Ok(may_see(&ObjectFlags::of(&record), permit).is_ok().then(|| visible(&record)))
    }

    fn certificate(&self) -> Option<Fingerprint> {
        self.1.certificate()
    }

    fn yield_now(&self) -> impl Future<Output = ()> + Send {
        tokio::task::coop::consume_budget()
    }
}

impl Objects {
    /// The result of a Locate, and whether it has stopped early. None for all other searches.
    pub(crate) async fn locate(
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
    pub(crate) fn new_tombstone(&self, object: ObjectId, permit: &Permit<'_>) -> Option<Tombstone> {
        let record = self.keyring.record(self.cx.active_content(permit.partition(), object)?).ok()?;
        let is_known = is_kmip(permit) || record.attributes.contains_key(&A::KMIP_ATTRIBUTES);
        (is_known && self.cx.supports(Feature::Tombstones))
            .then(|| keyraft_kmip::tombstone(&record, self.cx.clock.unix()))
    }

    /// Adds the object's tombstone to the error of a read.
    pub(crate) fn with_tombstone(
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
    pub(crate) async fn slot_read_value(&self, object: ObjectId, permit: &Permit<'_>) -> SlotResult {
        let mut answer = self.slot_read(object, permit).await?;
        if let SlotAnswer::Record(record) = &mut answer
            && is_kmip(permit)
            && key_owner::has_token_digest(record.algorithm, &record.attributes)
            && key_owner::check_caller(record, permit.certificate(), CKR_ACTION_PROHIBITED).is_ok()
        {
            self.check_may_serve(permit)?;
            let token = self.token.for_client(permit.token_share());
            let hash =
                self.with_timeout(token.timeouts().use_key, token.digest_key(UsedKey::Replicated(object)));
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

    /// The condition that the Name of a key from a wrapped Register is unused. Other creations are batches, which bring
    /// their condition with them.
    pub(crate) fn unique_name_of_unwrapped(
        &self,
        by: &CreateMethod,
        permit: &Permit<'_>,
    ) -> Option<Condition> {
        let (CreateMethod::Unwrap { template, .. }, Caller::Kmip(client)) = (by, permit.caller()) else {
            return None;
        };
        let V::Bytes(name) = template.get(&A::LABEL)? else { return None };
        keyraft_kmip::is_unique_name(name, self.cx.state.read(|state| state.key_defaults(client)))
            .then(|| Condition { unused: [(A::LABEL, name.clone())].into(), ..Condition::default() })
    }

    /// A private key cannot be trusted itself, but unwraps what its trusted public key has wrapped.
    fn has_trusted_public_key(&self, key: &AttributeRecord, permit: &Permit<'_>) -> bool {
        let Some(public) = key.attributes.get(&A::PUBLIC_KEY_INFO) else { return false };
        let template = [(A::PUBLIC_KEY_INFO, public.clone()), (A::TRUSTED, V::Bool(true))].into();
        self.cx.state.read(|state| {
            let is_own = |id| state.content_in(permit.partition(), id).is_some();
            !self.index.search(&template, true, None, 1, is_own).objects.is_empty()
        })
    }

    /// An owner may wrap its key with any other, whatever restricts the key. That must not free a key that only a trusted key
    /// could wrap, or lift the demands of a template.
    fn check_stays_inside(
        &self,
        unwrapping: &AttributeRecord,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> ApiResult<()> {
        let is_restricted = unwrapping.flag(A::TRUSTED)
            || unwrapping.has_requirements(A::UNWRAP_TEMPLATE)
            || self.has_trusted_public_key(unwrapping, permit);
        if is_restricted && template.get(&A::EXTRACTABLE) == Some(&V::Bool(true)) {
            let text = "the wrapping key is trusted, or has a template for the keys that it unwraps: register the key with \
                    No Encoding and Extractable = false";
            return Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, text));
        }
        Ok(())
    }

    /// Checks the template of an unwrapped key. Only a KMIP client can ask to own that key.
    pub(crate) fn plan_unwrapped_key(
        &self,
        unwrapping: &AttributeRecord,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> ApiResult<ImportPlan> {
        let required = unwrapping.attributes.get(&A::UNWRAP_TEMPLATE);
        if is_kmip(permit) {
            self.check_stays_inside(unwrapping, template, permit)?;
        }
        let (Caller::Kmip(client), Some(certificate), true) =
            (permit.caller(), permit.certificate(), key_owner::is_requested(template))
        else {
            return template::unwrap_or_derive_template(template, required, None);
        };
        let mut template = template.clone();
        template.remove(&A::OWNER);
        let mut plan = template::unwrap_or_derive_template(&template, required, None)?;
        plan.attributes.insert(A::OWNER, key_owner::value(client, certificate));
        Ok(plan)
    }
}
