//! What a locked group adds to creating, changing and listing keys.

use super::{Objects, SlotResult};
use crate::virtual_slot::key_lock;
use keyraft_core::domain::{
    AttributeRecord, EnvelopeContent, Generation, KeyLock, LockedSmk, ObjectId, PartitionId, Unlocked,
};
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, KeyLocks, SlotAnswer};

impl Objects {
    /// Checks a new token object. A locked SMK lives only while a generation names it, so a key under any other than that of
    /// its own generation would be lost.
    pub fn check_lock(
        &self,
        partition: PartitionId,
        generation: Generation,
        content: &EnvelopeContent,
    ) -> ApiResult<()> {
        self.cx.state.read(|state| {
            // The log rejects a retired generation, and the creation is repeated.
            let is_other = |smk: &_| {
                state.is_live(generation) && state.locked_smk(generation).map(LockedSmk::id) != Some(*smk)
            };
            match content.locked_smk().filter(is_other) {
                Some(old) => Err(key_lock::needs_ceremony(old)),
                None => key_lock::check_partition(state, partition, content),
            }
        })
    }

    /// An object that is not replicated with another record, moved from one generation to another or to the same.
    pub async fn change_local_object(
        &self,
        old: &EnvelopeContent,
        record: AttributeRecord,
        from: Generation,
        to: Generation,
    ) -> ApiResult<EnvelopeContent> {
        Box::pin(self.rotation.rewrap_unless_closed(key_lock::with_record(old, record)?, from, to)).await
    }

    /// Leaves out the objects that are no keys, or not in this partition.
    pub(super) fn list_locks(&self, permit: &Permit<'_>, objects: &[ObjectId]) -> SlotResult {
        let partition = permit.partition();
        if objects.len() > limits::READ_AHEAD_MAX {
            return Err(ApiError::new(FailureKind::BadRequest, "too many objects are named in one request"));
        }
        let setting =
            self.cx.state.read(|state| state.is_locked().then(|| state.refuses_unlocked_keys(partition)));
        let Some(refuses_unlocked) = setting else { return Ok(SlotAnswer::Locks(None)) };
        let mut locks = KeyLocks { refuses_unlocked, keys: [].into() };
        for name in objects.iter().filter_map(|object| self.cx.active_content(partition, *object)) {
            let lock = match key_lock::of(&self.keyring.content(name)?) {
                Some(KeyLock::WasUnlocked)
                    if self.cx.state.read(|state| state.awaits_erasure(name.object)) =>
                {
                    Some(KeyLock::Unlocked(Unlocked::NotErased))
                }
                lock => lock,
            };
            locks.keys.extend(lock.map(|lock| (name.object, lock)));
        }
        Ok(SlotAnswer::Locks(Some(locks)))
    }
}
