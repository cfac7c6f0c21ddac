//! Finds a client's partitions, and lets operators protect, delete by force and restore objects.

use super::{ObjectClient, SendRequest};
use crate::health::CallClass;
use keyraft_core::domain::{ManagementChange, Name, ObjectId, PartitionChange, PartitionId};
use keyraft_protocol::{
    ApiError, DeletedObject, FailureKind, GrantedPartition, KeyLocks, KeyManagement, KeyRef, SlotAnswer,
    SlotRequest,
};

impl<R: SendRequest> ObjectClient<R> {
    /// Works in this partition instead of `default`. It has to be chosen before the login.
    #[must_use]
    pub fn in_partition(self, partition: PartitionId) -> Self {
        Self { partition, ..self }
    }

    /// The same by its name.
    ///
    /// # Errors
    /// This client has no such partition, or the group does not answer in time.
    pub async fn in_partition_named(self, name: &Name) -> Result<Self, ApiError> {
        let Some(partition) = self.find_partition(Some(name)).await? else {
            let text = if self.is_operator {
                format!("there is no partition '{name}': see 'keyraft partition list'")
            } else {
                format!(
                    "this client has no partition '{name}': an operator gives it one with 'keyraft client grant'"
                )
            };
            return Err(ApiError::new(FailureKind::NotFound, text));
        };
        Ok(self.in_partition(partition))
    }

    /// This client's partition with a name, or without one that of its oldest grant. A member without a quorum may name
    /// a grant that has just ended, as it would have a moment earlier: isolated sites have to keep working.
    ///
    /// # Errors
    /// The group does not answer in time, or no quorum confirms that there is none.
    pub async fn find_partition(&self, name: Option<&Name>) -> Result<Option<PartitionId>, ApiError> {
        let (granted, may_be_stale) = self.request_partitions().await?;
        let found = granted.iter().find(|row| name.is_none_or(|name| row.name == *name));
        if found.is_none() && may_be_stale {
            let name = name.map(|name| format!(" '{name}'")).unwrap_or_default();
            let text =
                format!("a member without a quorum knows no partition{name} for this client: try again");
            return Err(ApiError::new(FailureKind::NoQuorum, text));
        }
        Ok(found.map(|row| row.id))
    }

    /// The partition in which it works.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// This client's partitions, the oldest grant first. An operator has all.
    ///
    /// # Errors
    /// The group does not answer in time.
    pub async fn partitions(&self) -> Result<Vec<GrantedPartition>, ApiError> {
        Ok(self.request_partitions().await?.0)
    }

    /// The same, and whether the list may be stale.
    ///
    /// # Errors
    /// The group does not answer in time.
    pub async fn request_partitions(&self) -> Result<(Vec<GrantedPartition>, bool), ApiError> {
        let reply = self.session.send(self, None, SlotRequest::Partitions, CallClass::Search).await?.body;
        let SlotAnswer::Partitions(partitions) = reply.answer else {
            return Err(ApiError::unexpected_answer());
        };
        Ok((partitions, reply.may_be_stale))
    }

    /// Changes a partition, its grants or its objects. All members in sync have applied the change afterwards.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn change_partition(&self, partition: &Name, change: PartitionChange) -> Result<(), ApiError> {
        self.manage(ManagementChange::Partition(partition.clone(), change)).await
    }

    /// Makes such a change of any number of objects, in as many requests as that takes.
    ///
    /// # Errors
    /// Those of [`ObjectClient::change_partition`]. The earlier requests stay in effect.
    pub async fn change_each(
        &self,
        partition: &Name,
        change: fn(Vec<ObjectId>) -> PartitionChange,
        objects: &[ObjectId],
    ) -> Result<(), ApiError> {
        for part in objects.chunks(keyraft_core::limits::OBJECTS_PER_PARTITION_CHANGE_MAX) {
            self.change_partition(partition, change(part.to_vec())).await?;
        }
        Ok(())
    }

    /// Protects the objects that this operator creates, from the start.
    #[must_use]
    pub fn protecting(self, protects: bool) -> Self {
        Self { protects, ..self }
    }

    /// The protected objects, ascending.
    ///
    /// # Errors
    /// This client is no operator, or the group does not answer in time.
    pub async fn protected(&self) -> Result<Vec<ObjectId>, ApiError> {
        let mut all = Vec::new();
        loop {
            let request = SlotRequest::Manage(KeyManagement::ListProtected(all.last().copied()));
            let page = self.call(request).await?.found()?;
            all.extend(page.objects);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Which of these objects are locked keys. None unless the group is locked.
    ///
    /// # Errors
    /// This client is no operator, or the group does not answer in time.
    pub async fn locks(&self, objects: &[ObjectId]) -> Result<Option<KeyLocks>, ApiError> {
        let mut all = KeyLocks::default();
        for part in
            objects.chunks(keyraft_core::limits::READ_AHEAD_MAX).chain(objects.is_empty().then_some(objects))
        {
            match self.call(SlotRequest::Manage(KeyManagement::ListLocks(part.to_vec()))).await?.body.answer {
                SlotAnswer::Locks(Some(locks)) => {
                    all.refuses_unlocked = locks.refuses_unlocked;
                    all.keys.extend(locks.keys);
                }
                SlotAnswer::Locks(None) => return Ok(None),
                _ => return Err(ApiError::unexpected_answer()),
            }
        }
        Ok(Some(all))
    }

    /// Deletes an object. If it is kept, later deletions never evict it.
    ///
    /// # Errors
    /// Like [`ObjectClient::delete`], or this client is no operator.
    pub async fn delete_manually(&self, object: ObjectId) -> Result<(), ApiError> {
        self.change(|change| Ok(SlotRequest::Manage(KeyManagement::Destroy(change, object)))).await.map(drop)
    }

    /// Deletes an object even if it is protected, or has CKA_DESTROYABLE = false.
    ///
    /// # Errors
    /// It does not exist, this client is no operator, or the group does not answer in time.
    pub async fn force_delete(&self, object: ObjectId) -> Result<(), ApiError> {
        self.change(|change| Ok(SlotRequest::Manage(KeyManagement::ForceDestroy(change, object))))
            .await
            .map(drop)
    }

    /// The deleted objects that can be restored, ascending.
    ///
    /// # Errors
    /// This client is no operator, or the group does not answer in time.
    pub async fn deleted(&self) -> Result<Vec<DeletedObject>, ApiError> {
        let mut all: Vec<DeletedObject> = Vec::new();
        loop {
            let request = SlotRequest::Manage(KeyManagement::ListDeleted(all.last().map(|last| last.object)));
            let SlotAnswer::Deleted { objects, more } = self.call(request).await?.body.answer else {
                return Err(ApiError::unexpected_answer());
            };
            all.extend(objects);
            if !more {
                return Ok(all);
            }
        }
    }

    /// One deleted object. None if it is not kept.
    ///
    /// # Errors
    /// Like [`ObjectClient::deleted`].
    pub async fn find_deleted(&self, object: ObjectId) -> Result<Option<DeletedObject>, ApiError> {
        let request = SlotRequest::Manage(KeyManagement::ListDeleted(object.0.checked_sub(1).map(ObjectId)));
        let SlotAnswer::Deleted { objects, .. } = self.call(request).await?.body.answer else {
            return Err(ApiError::unexpected_answer());
        };
        Ok(objects.into_iter().find(|kept| kept.object == object))
    }

    /// Purges deleted objects.
    ///
    /// # Errors
    /// One is not kept, this client is no operator, or the group does not answer in time.
    pub async fn purge(&self, objects: &[ObjectId]) -> Result<(), ApiError> {
        if !objects.is_empty()
            && let Some(own) = self.partitions().await?.into_iter().find(|row| row.id == self.partition)
        {
            self.change_each(&own.name, PartitionChange::Purge, objects).await?;
        }
        Ok(())
    }

    /// Creates new objects from one or two deleted ones. Returns their ids in the same order.
    ///
    /// # Errors
    /// One is not kept, this client is no operator, or the group does not answer in time.
    pub async fn restore(&self, deleted: &[ObjectId]) -> Result<Vec<ObjectId>, ApiError> {
        let request = |change| Ok(SlotRequest::Manage(KeyManagement::Restore(change, deleted.to_vec())));
        let ids = self.change(request).await?.created()?.into_iter().map(|new| match new.key {
            KeyRef::Object(id) => Ok(id),
            KeyRef::Session { .. } => Err(ApiError::unexpected_answer()),
        });
        ids.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_blocking;
    use keyraft_core::domain::LogIndex;
    use keyraft_protocol::{Answer, ClientRequest, SlotReply};

    struct NoGrants {
        may_be_stale: bool,
    }

    impl SendRequest for NoGrants {
        async fn send(&self, _: ClientRequest) -> Result<Answer, ApiError> {
            let reply = SlotReply::new(LogIndex(1), SlotAnswer::Partitions(Vec::new()));
            Ok(Answer::Slot(Box::new(SlotReply { may_be_stale: self.may_be_stale, ..reply })))
        }
    }

    #[test]
    fn only_a_confirmed_list_shows_that_a_partition_is_missing() {
        let name: Name = "ca".parse().expect("is a name");
        for (may_be_stale, kind) in [(false, FailureKind::NotFound), (true, FailureKind::NoQuorum)] {
            let client = ObjectClient::new(NoGrants { may_be_stale }, 1);
            assert_eq!(run_blocking(client.find_partition(None)).is_err(), may_be_stale);
            assert_eq!(
                run_blocking(client.in_partition_named(&name)).err().map(|error| error.kind),
                Some(kind)
            );
        }
    }
}
