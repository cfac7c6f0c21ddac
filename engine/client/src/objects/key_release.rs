//! `key release`: gives a key that was registered by KMIP to a client.

use super::{ObjectClient, SendRequest};
use keyraft_core::domain::{ApplicationName, AttributeType, AttributeValue, ObjectId};
use keyraft_protocol::ApiError;

impl<R: SendRequest> ObjectClient<R> {
    /// Makes a client the owner of a registered key, so that it can fetch the key and no other client can. Only for
    /// operators.
    ///
    /// # Errors
    /// The key or the client does not exist, the key was not registered, or the group does not answer in time.
    pub async fn release_key(&self, key: ObjectId, client: &ApplicationName) -> Result<(), ApiError> {
        let owner = [(AttributeType::OWNER, AttributeValue::Bytes(client.to_string().into_bytes()))];
        self.set_attributes(key, &owner.into()).await
    }
}
