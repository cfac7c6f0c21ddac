//! What only operators do: stored changes, certificates, the settings, and the fingerprints and owners of keys.

use super::{ObjectClient, SendRequest};
use keyraft_core::domain::{
    ApplicationName, AttributeType, AttributeValue, Certification, KeyFingerprint, ManagementChange, Name,
    ObjectId,
};
use keyraft_core::limits;
use keyraft_protocol::typed::{self, Certified, TypedRequest};
use keyraft_protocol::{ApiError, Enrollment, GroupSettings, KeyManagement, SlotAnswer, SlotRequest};

impl<R: SendRequest> ObjectClient<R> {
    /// Makes a change, once however often its request has to be repeated.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn manage(&self, change: ManagementChange) -> Result<(), ApiError> {
        self.with_change_id(|id| self.request(typed::manage(id, change.clone()))).await
    }

    /// Gets a certificate for the new key of a client or an operator.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn certify(
        &self,
        name: &Name,
        signing_request: &[u8],
        purpose: &Certification,
    ) -> Result<Certified, ApiError> {
        let request = |id| typed::certify(id, name.clone(), signing_request.to_vec(), purpose.clone());
        self.with_change_id(|id| self.request(request(id))).await
    }

    /// Adds a client, or renews its certificate.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn enroll(&self, enrollment: &Enrollment) -> Result<Certified, ApiError> {
        self.with_change_id(|id| self.request(typed::enroll(id, enrollment.clone()))).await
    }

    /// The options and the host configurations, including every change that was answered before.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn settings(&self) -> Result<GroupSettings, ApiError> {
        self.request(typed::settings()).await
    }

    /// The fingerprint of each of these existing or kept objects, in the same order.
    ///
    /// # Errors
    /// This client is no operator, or the group does not answer in time.
    pub async fn fingerprints(&self, objects: &[ObjectId]) -> Result<Vec<KeyFingerprint>, ApiError> {
        let mut all = Vec::new();
        while all.len() < objects.len() {
            let rest = objects[all.len()..].iter().copied();
            let asked = Vec::from_iter(rest.take(limits::FINGERPRINTS_PER_REQUEST_MAX));
            let count = asked.len();
            match self.call(SlotRequest::Manage(KeyManagement::ListFingerprints(asked))).await?.body.answer {
                SlotAnswer::Fingerprints(page) if (1..=count).contains(&page.len()) => all.extend(page),
                _ => return Err(ApiError::unexpected_answer()),
            }
        }
        Ok(all)
    }

    /// Makes a client the owner of a registered key, so that it can fetch the key and no other client can. Only for
    /// operators.
    ///
    /// # Errors
    /// The key or the client does not exist, the key was not registered, or the group does not answer in time.
    pub async fn release_key(&self, key: ObjectId, client: &ApplicationName) -> Result<(), ApiError> {
        let owner = [(AttributeType::OWNER, AttributeValue::Bytes(client.to_string().into_bytes()))];
        self.set_attributes(key, &owner.into()).await
    }

    async fn request<T>(&self, typed: TypedRequest<T>) -> Result<T, ApiError> {
        (typed.read)(self.requests.send(typed.request).await?)
    }
}
