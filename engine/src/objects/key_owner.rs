//! Gives a key its owner: when a client registers it, and when an operator releases it.

use super::Objects;
use super::create::ObjectSource;
use crate::context::token_failure;
use crate::virtual_slot::policy::CallerContext;
use crate::virtual_slot::template::ImportedObject;
use crate::virtual_slot::{key_owner, template};
use cryptoki_sys::CKR_ATTRIBUTE_READ_ONLY;
use keyraft_core::domain::{
    ApplicationName, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    WrapAlgorithm,
};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};

impl Objects {
    /// Checks a C_CreateObject whose caller becomes the owner of the key.
    pub(super) fn plan_owned_key(
        &self,
        template: &Attributes,
        caller: CallerContext,
    ) -> ApiResult<ObjectSource> {
        key_owner::check_feature_level(self.cx.feature_level())?;
        let owner = self.cx.state.read(|state| {
            let (name, tls) = state.applications().all().find(|(_, tls)| Some(*tls) == caller.certificate)?;
            Some(key_owner::value(name, tls))
        });
        let mut template = template.clone();
        template.remove(&A::OWNER);
        let (Some(owner), ImportedObject::Key(mut plan, value)) = (owner, template::create(&template)?)
        else {
            let text =
                format!("{} is only for secret and private keys of clients with a certificate", A::OWNER);
            return Err(ApiError::pkcs11(CKR_ATTRIBUTE_READ_ONLY, text));
        };
        plan.attributes.insert(A::OWNER, owner);
        Ok(ObjectSource::Value { plan, value })
    }

    /// The next version of a key that an operator releases to a client. Runs at the primary.
    pub(super) async fn release_key(
        &self,
        name: ContentKey,
        old: EnvelopeContent,
        client: &ApplicationName,
    ) -> ApiResult<EnvelopeContent> {
        key_owner::check_feature_level(self.cx.feature_level())?;
        let certificate =
            self.cx.state.read(|state| state.applications().key_of(client)).ok_or_else(|| {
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
