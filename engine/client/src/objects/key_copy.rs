//! Copies objects from one group to another. Only an operator of both may do that.

use super::{ObjectClient, SendRequest};
use keyraft_core::domain::ObjectId;
use keyraft_protocol::{Answer, ApiError, ClientRequest, KeyCopyAnswer, KeyCopyRequest};

impl<R: SendRequest> ObjectClient<R> {
    /// Copies one object or both keys of a pair to another group, completely or not at all. Returns their ids there.
    ///
    /// # Errors
    /// The groups have no cloning domain in common, or one of them refuses the objects or does not answer in time.
    pub async fn copy_to<T: SendRequest>(
        &self,
        other: &ObjectClient<T>,
        objects: &[ObjectId],
    ) -> Result<Vec<ObjectId>, ApiError> {
        let copy = |change| async move {
            let KeyCopyAnswer::Prepared(target) =
                other.send_key_copy(KeyCopyRequest::Prepare(change)).await?
            else {
                return Err(ApiError::unexpected_answer());
            };
            let export = KeyCopyRequest::Export { target: target.clone(), objects: objects.to_vec() };
            let KeyCopyAnswer::Exported(objects) = self.send_key_copy(export).await? else {
                return Err(ApiError::unexpected_answer());
            };
            other.send_key_copy(KeyCopyRequest::Import { target, objects }).await
        };
        match other.with_change_id(copy).await? {
            KeyCopyAnswer::Imported(objects) => Ok(objects),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    async fn send_key_copy(&self, request: KeyCopyRequest) -> Result<KeyCopyAnswer, ApiError> {
        match self.requests.send(ClientRequest::KeyCopy(Box::new(request))).await? {
            Answer::KeyCopy(answer) => Ok(*answer),
            _ => Err(ApiError::unexpected_answer()),
        }
    }
}
