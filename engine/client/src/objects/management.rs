//! Reads and changes the host configurations of a group. Only operators may do that.

use super::{ObjectClient, SendRequest};
use keyraft_core::domain::{Certification, ManagementChange, Name};
use keyraft_protocol::typed::{self, Certified, TypedRequest};
use keyraft_protocol::{ApiError, Enrollment, GroupSettings};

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

    async fn request<T>(&self, typed: TypedRequest<T>) -> Result<T, ApiError> {
        (typed.read)(self.requests.send(typed.request).await?)
    }
}
