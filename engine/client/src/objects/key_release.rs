//! `key release`: gives a key that was registered by KMIP to a client.

use super::{ObjectClient, SendRequest};
use cryptoki_sys::CKR_ATTRIBUTE_TYPE_INVALID;
use keyraft_core::domain::{ApplicationName, AttributeType, AttributeValue, Feature, ObjectId};
use keyraft_protocol::{ApiError, FailureKind};

impl<R: SendRequest> ObjectClient<R> {
    /// Makes a client the owner of a registered key, so that it can fetch the key and no other client can. Only for
    /// operators.
    ///
    /// # Errors
    /// The key or the client does not exist, the key was not registered, or the group does not answer in time.
    pub async fn release_key(&self, key: ObjectId, client: &ApplicationName) -> Result<(), ApiError> {
        let owner = [(AttributeType::OWNER, AttributeValue::Bytes(client.to_string().into_bytes()))];
        match self.set_attributes(key, &owner.into()).await {
            // A primary of an older release does not know the attribute.
            Err(failure) if failure.ckr() == CKR_ATTRIBUTE_TYPE_INVALID => {
                let text = format!(
                    "key {key} was not released, because that needs feature level {}. Upgrade all members: 'keyraft \
                     status' shows their versions",
                    Feature::KeyOwners.level()
                );
                Err(ApiError::new(FailureKind::Refused, text))
            }
            result => result,
        }
    }
}
