//! Copies objects from another group or from a backup. Only operators may do that.

use super::{ObjectClient, SendRequest};
use keyraft_core::domain::{Envelope, Generation, Name, ObjectId};
use keyraft_protocol::{
    Answer, ApiError, BackupAnswer, ClientRequest, CopyAnswer, CopyRecipient, CopyRequest, KeyCopyAnswer,
    KeyCopyRequest, KeyRestoreRequest,
};

impl<R: SendRequest> ObjectClient<R> {
    /// Copies one object or both keys of a pair to another group, completely or not at all. Returns their ids there.
    /// They get the partition and the protection of the objects that `other` creates.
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
            let (partition, protected) = (other.partition, other.protects);
            other.send_key_copy(KeyCopyRequest::Import { target, objects, partition, protected }).await
        };
        match other.with_change_id(copy).await? {
            KeyCopyAnswer::Imported(objects) => Ok(objects),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// Begins the ceremony in which this group receives a locked key.
    ///
    /// # Errors
    /// Another ceremony runs, or the group does not answer in time.
    pub async fn prepare_locked_copy(&self) -> Result<Box<CopyRecipient>, ApiError> {
        match self.send_key_copy(KeyCopyRequest::PrepareLocked).await? {
            KeyCopyAnswer::PreparedLocked(recipient) => Ok(recipient),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// The request that lets the holder of this group's recovery key copy a locked key, which is the first object.
    ///
    /// # Errors
    /// Like [`Self::copy_to`].
    pub async fn export_locked(
        &self,
        recipient: Box<CopyRecipient>,
        objects: Vec<ObjectId>,
        partition: Name,
        protected: bool,
    ) -> Result<Box<CopyRequest>, ApiError> {
        let export = |change| {
            let (recipient, objects, partition) = (recipient.clone(), objects.clone(), partition.clone());
            self.send_key_copy(KeyCopyRequest::ExportLocked {
                change,
                recipient,
                objects,
                partition,
                protected,
            })
        };
        match self.with_change_id(export).await? {
            KeyCopyAnswer::ExportedLocked(request) => Ok(request),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// Creates the objects in one part of that holder's answer.
    ///
    /// # Errors
    /// Its ceremony has ended, or the group refuses the objects or does not answer in time.
    pub async fn import_locked(&self, answer: &CopyAnswer, part: u8) -> Result<Vec<ObjectId>, ApiError> {
        let import = |change| {
            let (answer, partition) = (answer.clone().into(), self.partition);
            self.send_key_copy(KeyCopyRequest::ImportLocked { change, answer, part, partition })
        };
        match self.with_change_id(import).await? {
            KeyCopyAnswer::Imported(objects) => Ok(objects),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// Creates objects of a backup, which were sealed under the envelope key of a generation. Returns their new ids.
    ///
    /// # Errors
    /// The group refuses the objects, or does not answer in time.
    pub async fn restore_from_backup(
        &self,
        generation: Generation,
        objects: &Envelope,
        source: Option<keyraft_protocol::RestoreSource>,
    ) -> Result<Vec<ObjectId>, ApiError> {
        let create = |change| {
            let step = KeyRestoreRequest::Create {
                change,
                partition: self.partition,
                generation,
                objects: objects.clone(),
                source: source.clone(),
            };
            self.requests.send(ClientRequest::KeyRestore(Box::new(step)))
        };
        match self.with_change_id(create).await? {
            Answer::Backup(BackupAnswer::Restored(objects)) => Ok(objects),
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
