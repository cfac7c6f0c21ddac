//! Gives a key its owner: when a client registers or generates it, and when an operator releases it.

use super::creation::source::ObjectSource;
use super::{Objects, SlotError, by_operator};
use crate::context::{token_failure, unexpected_answer};
use crate::virtual_slot::template;
use crate::virtual_slot::template::ImportedObject;
use cryptoki_sys::{CKR_ATTRIBUTE_READ_ONLY, CKR_OBJECT_HANDLE_INVALID};
use keyraft_core::domain::{
    ApplicationName, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    ObjectId, WrapAlgorithm,
};
use keyraft_policy::{Permit, key_owner};
use keyraft_protocol::{
    ApiError, ApiResult, Change, CreateMethod, CreatedObject, FailureKind, KeyRef, SlotRequest,
};
use std::time::Instant;

impl Objects {
    /// Checks an import or a generation whose caller becomes the owner of the key.
    pub(super) fn plan_owned_key(
        &self,
        by: &CreateMethod,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> ApiResult<ObjectSource> {
        self.cx.state.read(key_owner::check_supported)?;
        let owner = permit
            .caller()
            .application()
            .zip(permit.certificate())
            .map(|(name, tls)| key_owner::value(name, tls));
        let mut template = template.clone();
        template.remove(&A::OWNER);
        let refusal = || {
            let text =
                format!("{} is only for secret and private keys of clients with a certificate", A::OWNER);
            ApiError::pkcs11(CKR_ATTRIBUTE_READ_ONLY, text)
        };
        let owner = owner.ok_or_else(refusal)?;
        Ok(match by {
            CreateMethod::Generate { mechanism, .. } => {
                let mut plan = template::generate(mechanism.number, &template)?;
                plan.attributes.insert(A::OWNER, owner);
                ObjectSource::Key { plan, mechanism: mechanism.number }
            }
            CreateMethod::GeneratePair { mechanism, public, .. } => {
                let mut plan = template::generate_pair(mechanism.number, public, &template)?;
                plan.private.insert(A::OWNER, owner);
                ObjectSource::Pair { plan, mechanism: mechanism.number }
            }
            _ => {
                let ImportedObject::Key(mut plan, value) = template::create(&template)? else {
                    return Err(refusal());
                };
                plan.attributes.insert(A::OWNER, owner);
                ObjectSource::Value { plan, value }
            }
        })
    }

    /// The next version of a key that an operator releases to a client. Runs at the primary.
    pub(super) async fn release_key(
        &self,
        permit: &Permit<'_>,
        change: Change,
        name: ContentKey,
        old: EnvelopeContent,
        client: &ApplicationName,
        until: Instant,
    ) -> ApiResult<EnvelopeContent> {
        let refusal = match self.release_here(name, old, client).await {
            Err(refusal) if refusal.needs_another_token() => refusal,
            result => return result,
        };
        let attributes = [(A::OWNER, V::Bytes(client.to_string().into_bytes()))].into();
        let call = by_operator(
            permit.partition(),
            SlotRequest::SetAttributes { change, key: KeyRef::Object(name.object), attributes },
        );
        // If that member has read a later version, the log rejects the replacement of this one.
        match self.delegate_creation(&call, refusal, until).await.map(|mut released| released.pop()) {
            Ok(Some((_, content))) => Ok(content),
            Err(SlotError::Failed(failure)) => Err(failure),
            Ok(None) | Err(SlotError::Unknown(_)) => Err(unexpected_answer("a member")),
        }
    }

    /// The same for a primary whose token cannot read the key, encrypted like a session object.
    pub(super) async fn release_for_primary(
        &self,
        permit: &Permit<'_>,
        object: ObjectId,
        change: &Attributes,
    ) -> ApiResult<CreatedObject> {
        let partition = permit.partition();
        let client = key_owner::released_to(change).ok_or_else(|| {
            ApiError::new(FailureKind::BadRequest, "of all changes, only a release can be delegated")
        })?;
        let name = self.linearizable_lookup(partition, object, CKR_OBJECT_HANDLE_INVALID).await?;
        let content = self.release_here(name, self.keyring.content(name)?, &client).await?;
        let temporary = self.new_session_name(partition)?;
        let key = self.seal_session(temporary, self.keyring.writable_generation().await?, content)?;
        self.session_objects.lock().forget(temporary);
        Ok(CreatedObject { key, record: None, warnings: Vec::new() })
    }

    async fn release_here(
        &self,
        name: ContentKey,
        old: EnvelopeContent,
        client: &ApplicationName,
    ) -> ApiResult<EnvelopeContent> {
        self.cx.state.read(key_owner::check_supported)?;
        let certificate = self.cx.state.read(|state| state.first_key_of(client)).ok_or_else(|| {
            let text = format!("there is no client '{client}': see 'keyraft client list'");
            ApiError::new(FailureKind::Refused, text)
        })?;
        let mut record = key_owner::release(name.object, &old.record, key_owner::value(client, certificate))?;
        let Some(key) = old.wrapped.as_ref().filter(|_| !record.flag(A::SENSITIVE)) else {
            return Ok(EnvelopeContent { record, wrapped: old.wrapped });
        };
        // The value of a readable key is in its record.
        let value = if key.algorithm == WrapAlgorithm::InEnvelope {
            key.bytes.clone()
        } else {
            self.serving.check_token_works()?;
            // The token would report a missing SMK as its own failure.
            self.keyring.envelope_key(name.generation)?;
            let value = self.token.read_wrapped_key(name.generation, &old.record, key).await;
            value.map_err(|error| token_failure(self.cx.me, &error))?.to_vec()
        };
        record.attributes.insert(A::VALUE, V::Bytes(value));
        Ok(EnvelopeContent { record, wrapped: None })
    }
}
