//! How much a partition holds, and whether more fits into its quotas.

use crate::{Author, NewObject, PartitionRejection, Rejection, State};
use keyraft_core::domain::{PartitionId, QuotaUsage, Resource};

impl State {
    /// The objects of a partition in any phase, and their size.
    pub fn partition_usage(&self, id: PartitionId) -> QuotaUsage {
        let mut usage = self.partition(id).map(|partition| partition.placed).unwrap_or_default();
        if id.is_default() {
            usage.objects += self.objects.len().saturating_sub(self.partitions.placements.len()) as u64;
        }
        usage
    }

    /// Checks whether a partition may hold this much more.
    ///
    /// # Errors
    /// [`PartitionRejection::Quota`].
    pub fn check_partition_growth(&self, id: PartitionId, added: QuotaUsage) -> Result<(), Rejection> {
        let (Some(partition), used) = (self.partition(id), self.partition_usage(id)) else { return Ok(()) };
        for (resource, used, added) in
            [(Resource::Objects, used.objects, added.objects), (Resource::Bytes, used.bytes, added.bytes)]
        {
            if let Some(quota) =
                partition.quotas.get(&resource).filter(|quota| added > quota.saturating_sub(used))
            {
                return Err(PartitionRejection::Quota(partition.name.clone(), resource, *quota).into());
            }
        }
        Ok(())
    }

    /// Checks whether new objects or versions fit into the quotas of their owner and of their partition.
    ///
    /// # Errors
    /// A quota would be exceeded.
    pub fn check_quotas(&self, author: &Author, objects: &[NewObject]) -> Result<(), Rejection> {
        self.quotas.check_objects(objects)?;
        let mut added = QuotaUsage::default();
        for NewObject { content, envelope, owner, .. } in objects {
            let is_new = !self.objects.contains_key(&content.object);
            // A version without an owner has not grown, or revokes its key.
            if is_new || owner.is_some() {
                added.objects += u64::from(is_new);
                added.bytes += (envelope.sealed.len() as u64)
                    .saturating_sub(self.placement(content.object).bytes.into());
            }
        }
        self.check_partition_growth(author.partition, added)
    }
}
