//! Reads and changes the host configurations of a group. Only operators may do that.

use super::{ObjectClient, SendRequest};
use keyraft_core::domain::{Certification, ManagementChange, Name};
use keyraft_protocol::typed::Certified;
use keyraft_protocol::{Answer, ApiError, ClientRequest, Enrollment, GroupSettings, ManagementRequest};

impl<R: SendRequest> ObjectClient<R> {
    /// Makes a change, once however often its request has to be repeated.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn manage(&self, change: ManagementChange) -> Result<(), ApiError> {
        let send = |id| self.send_management(ManagementRequest::Change { id, change: change.clone() });
        match self.with_change_id(send).await? {
            Answer::Done => Ok(()),
            _ => Err(ApiError::unexpected_answer()),
        }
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
        let send = |id| {
            let (name, signing_request, purpose) = (name.clone(), signing_request.to_vec(), purpose.clone());
            self.send_management(ManagementRequest::Certify { id, name, signing_request, purpose })
        };
        match self.with_change_id(send).await? {
            Answer::Certified { certificate, topology } => Ok((certificate, topology)),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// Adds a client, or renews its certificate.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn enroll(&self, enrollment: &Enrollment) -> Result<Certified, ApiError> {
        let send = |id| self.send_management(ManagementRequest::Enroll(id, enrollment.clone()));
        match self.with_change_id(send).await? {
            Answer::Certified { certificate, topology } => Ok((certificate, topology)),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// The options and the host configurations, including every change that was answered before.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn settings(&self) -> Result<GroupSettings, ApiError> {
        match self.send_management(ManagementRequest::Settings).await? {
            Answer::Settings(settings) => Ok(*settings),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    async fn send_management(&self, request: ManagementRequest) -> Result<Answer, ApiError> {
        self.requests.send(ClientRequest::Management(Box::new(request))).await
    }
}
