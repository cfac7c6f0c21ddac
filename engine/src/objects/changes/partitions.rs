//! What precedes the move of objects to another partition, and their protection. Both depend on labels, which the state
//! machine cannot read.

use crate::context::rejection_failure;
use crate::objects::Objects;
use keyraft_core::domain::{
    AttributeValue as V, ManagementChange, ObjectId, PartitionChange, PartitionId, RingChange, RingRecord,
};
use keyraft_core::limits;
use keyraft_policy::names::{Origin, usage_in_ring, version_of};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, ManagementRequest};
use keyraft_state::{PartitionRejection, Rejection};
use tokio::sync::MutexGuard;

impl Objects {
    /// Precedes a change of a partition. Objects that it moves must be able to have their names there, and get no others until
    /// the result is dropped.
    pub async fn prepare_partition_change(
        &self,
        request: &ManagementRequest,
    ) -> ApiResult<Option<MutexGuard<'_, crate::objects::names::SettledIn>>> {
        let ManagementRequest::Change { id, change: ManagementChange::Partition(from, change) } = request
        else {
            return Ok(None);
        };
        let id_of = |name| self.cx.state.read(|state| state.partitions().named(name).ok().map(|(id, _)| id));
        let objects =
            &change.objects()[..change.objects().len().min(limits::OBJECTS_PER_PARTITION_CHANGE_MAX)];
        let to = match (change, id_of(from)) {
            (PartitionChange::Move(_, to), _) if to != from => to,
            (PartitionChange::Protect(_), Some(partition))
                if self.cx.state.read(|state| state.is_guarded(partition)) =>
            {
                return self.values.check_none_is_replaced(partition, objects).await.map(|()| None);
            }
            _ => return Ok(None),
        };
        let (turn, _) = self.names.lock().await?;
        if self.cx.state.read(|state| state.request(id.request).is_some()) {
            return Ok(None);
        }
        let [from, to] = self
            .cx
            .state
            .read(|state| [from, to].map(|name| state.partitions().named(name).map(|(id, _)| id)));
        let missing = |rejection: PartitionRejection| rejection_failure(&rejection.into());
        let (from, permit) = (from.map_err(missing)?, self.permits.of_operator(to.map_err(missing)?)?);
        for object in objects {
            // One that is still being created would arrive unchecked.
            let name = self.cx.active_content(from, *object);
            let name = name.ok_or_else(|| rejection_failure(&Rejection::NoSuchObject(*object)))?;
            let content = self.keyring.content(name)?;
            self.names.check_known(&content, Origin::Elsewhere, &permit)?;
            // That key may begin another ring with the name.
            if let Some(version) = version_of(&content.record)
                && self.lookup.read_rings(|rings| rings.is_pending(permit.partition(), &version.ring))
            {
                let text = format!(
                    "the key ring '{}' of the other partition is getting a key: try again",
                    version.ring
                );
                return Err(ApiError::new(FailureKind::Busy, text));
            }
            self.names.check_same_ring(permit.partition(), &content.record)?;
            // A move keeps the record of a version, whose settings could then replace those of the ring there.
            if let Some(version) = version_of(&content.record)
                && let Some(there) = self.lookup.ring_record(permit.partition(), &version)
                && self.lookup.ring_record(from, &version).is_some_and(|here| here.settings != there.settings)
            {
                let text = format!(
                    "both partitions have a key ring '{}', with different settings: first make them equal with 'keyraft \
                     key-ring set'",
                    version.ring
                );
                return Err(ApiError::new(FailureKind::Refused, text));
            }
        }
        self.prevent_fallback_by_move(from, objects, permit.partition()).await.map(|()| Some(turn))
    }

    /// See [`Self::prevent_fallback`]. A version also takes the present settings of its ring along.
    async fn prevent_fallback_by_move(
        &self,
        from: PartitionId,
        objects: &[ObjectId],
        to: PartitionId,
    ) -> ApiResult<()> {
        let permit = &self.permits.of_operator(from)?;
        for object in objects {
            let Some(record) = self.record_if_changeable(from, *object, false) else { continue };
            let own = RingRecord::of(&record.attributes).unwrap_or_default();
            let latest = version_of(&record).and_then(|version| self.lookup.ring_record(from, &version));
            if latest.is_some_and(|latest| latest.settings != own.settings) {
                self.change_on_behalf(permit, *object, RingChange::default().attribute()).await?;
            }
            self.prevent_fallback(permit, *object, &record).await?;
            if self.names.is_superseded(to, &record, false).await? {
                self.change_on_behalf(permit, *object, (usage_in_ring(&record), V::Bool(false))).await?;
            }
        }
        Ok(())
    }
}
