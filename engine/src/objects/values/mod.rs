//! Values: the private data objects of a partition, by their labels.
//!
//! A value is a private data object, so access, quotas, backups, rotation and the audit log need no second mechanism.
//! But labels are encrypted in the log, and the state machine cannot look up a name. So each member derives an index of
//! the names and a history of the changes from the entries that it applies (`feed`). Any member answers a get or a list
//! from its index, after a read barrier unless the caller asks for a local read.
//!
//! **The primary decides, and the state machine checks that the decision still holds.** The entry of a put or a delete
//! names the log index at which the primary looked the name up, and a *bucket*: 12 bits of a keyed hash of the name.
//! The state has the last write of each bucket, and for each partition the last change of a data object by any other
//! command. If either is later than the lookup, the entry is rejected, and the primary decides again. That holds across
//! a change of the primary and a cancelled request, without a barrier entry. A lock for each bucket only avoids such
//! rejections. The alternative, a keyed hash of every name in the state, would have to be computed for existing
//! objects, and again in every rotation.
//!
//! **A write is one entry.** No token imports a data object, so its entry also finalizes it. A failed condition is an
//! entry too. Otherwise a delayed attempt of the same request could succeed after its caller was told that it had
//! failed.
//!
//! **A revision is a log index plus an offset.** A new group takes its offset from its random id. Two restores of one
//! backup have the same epoch and the same indexes, and know nothing of each other. So each restore sets the offset by
//! the clock, and gives all values the first revision of the new range. Revisions stay plain numbers that JSON can
//! hold.
//!
//! **The history is in memory.** In the state, it would keep old contents in checkpoints and backups, and a rotation
//! would have to rewrap it. Each member records the envelopes of the entries that it applies, and asks the others for
//! what it lacks. The state only has the last entry that may have removed a name from a partition. With that and the
//! revisions of the current values, a member without any history can tell that a watch has missed nothing.
//!
//! **A watch is a series of calls.** Members keep nothing between them, so a watch uses the failover, the access checks
//! and the audit log of any other call. Its position is a revision and a name, because one entry can change more values
//! than fit into an answer.
//!
//! **Concurrent reads share a read index,** but only one that was requested after they arrived. Their audit records are
//! deferred unless `audit_full` is `stop`, because a disk sync would take longer than the read.

mod feed; // keeps the index and the history up to date
mod index; // the objects by name (pure)
mod reads; // get, list and watch
mod writes; // put and delete

use super::creation::Creation;
use super::names::Names;
use super::permits::Permits;
use crate::context::Context;
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::router::Router;
use crate::serving::Serving;
use cryptoki_sys::CKR_FUNCTION_REJECTED;
use keyraft_core::domain::{ObjectId, PartitionId};
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::key_uses::may_see_private;
use keyraft_protocol::{ApiError, ApiResult, FailureKind, SlotCall, ValueAnswer, ValueCall, ValueCondition};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

/// Executes the requests about values, and has what a member keeps in memory about them.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each part that it uses")]
pub(crate) struct Values {
    cx: Arc<Context>,
    keys: Arc<EnvelopeKeys>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    quotas: Arc<Quotas>,
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    router: Arc<Router>,
    permits: Arc<Permits>,
    names: Arc<Names>,
    creation: Arc<Creation>,
    /// None while it is being built.
    #[new(default)]
    view: Mutex<Option<feed::View>>,
    /// At the primary, each is held from the lookup of a name in its bucket until the write is applied. The state machine
    /// would reject all but one of concurrent writes, so this only spares them from trying again.
    #[new(value = "(0..limits::VALUE_BUCKETS).map(|_| Default::default()).collect()")]
    turns: Vec<tokio::sync::Mutex<()>>,
}

impl Values {
    /// The object that a call would read, replace or delete now. None if there is none, or the call's condition fails.
    pub async fn affected_object(
        &self,
        partition: PartitionId,
        call: &ValueCall,
    ) -> ApiResult<Option<ObjectId>> {
        let (name, condition) = match call {
            ValueCall::Write { name, condition, .. } => (name, *condition),
            ValueCall::Get { name, .. } => (name, ValueCondition::Always),
            ValueCall::List { .. } | ValueCall::Changes { .. } => return Ok(None),
        };
        self.read_view(partition, |view, live| {
            let value = view.index.holders(partition, name).first()?;
            condition.holds_for(Some(live.state.revisions().at(value.object.index))).then(|| value.id())
        })
        .await
    }

    /// Refuses the protection of a data object that is hidden behind the value with its name, which it would replace.
    pub(super) async fn check_none_is_replaced(
        &self,
        partition: PartitionId,
        protected: &[ObjectId],
    ) -> ApiResult<()> {
        self.quorum.wait_read_index_with_retry().await?;
        let is_data = |id: &&ObjectId| self.cx.state.read(|state| state.data_object(**id).is_some());
        for object in protected.iter().filter(is_data) {
            let value = self.read_view(partition, |view, _| view.index.value_in_front_of(*object)).await?;
            if let Some(value) = value.filter(|value| !protected.contains(value)) {
                let text = format!(
                    "object {object} would replace the value {value}, which has the same name. Under an approval rule, \
                     first run 'keyraft key delete id:{value}'"
                );
                return Err(ApiError::new(FailureKind::Refused, text));
            }
        }
        Ok(())
    }

    /// Executes a request about values. Writes run at the primary.
    pub(super) async fn execute(
        &self,
        call: &SlotCall,
        request: &ValueCall,
        permit: &Permit<'_>,
        until: Instant,
    ) -> ApiResult<ValueAnswer> {
        if call.is_to_member_slot() {
            return Err(ApiError::pkcs11(
                CKR_FUNCTION_REJECTED,
                "values belong to the group: use the group's slot",
            ));
        }
        may_see_private(true, permit)?;
        request.check().map_err(|invalid| ApiError::new(FailureKind::BadRequest, invalid))?;
        let partition = permit.partition();
        // The entries that a read waits for may end the caller's login, and then store what it must not see.
        let check_login = || may_see_private(true, &self.permits.of_call(permit.caller(), call, false)?);
        match request {
            ValueCall::Write { change, name, data, condition } => {
                let parameters = (partition, name, data, condition);
                let request = self.keyring.request_context(change.request, change.watermark, &parameters)?;
                let write =
                    writes::Write { request, name, data: data.as_ref(), condition: *condition, permit };
                self.write(&write, until).await.map(ValueAnswer::Written)
            }
            ValueCall::Get { name, consistency } => {
                let value = self.get(partition, name, *consistency).await?;
                check_login().map(|()| ValueAnswer::Value(value))
            }
            ValueCall::List { prefix, after, with_data, consistency } => {
                let page = self.list(partition, prefix, after.as_ref(), *with_data, *consistency).await?;
                check_login().map(|()| page)
            }
            ValueCall::Changes { prefix, after, is_second_opinion, .. } => {
                let wait = request.wait().min(call.time_left() / 2);
                let answer = self.wait_for_changes(partition, prefix, after.clone(), wait).await?;
                check_login()?;
                match answer {
                    ValueAnswer::TooOld(revision) if !is_second_opinion => {
                        Box::pin(self.ask_for_changes(call, prefix, after, revision)).await
                    }
                    answer => Ok(answer),
                }
            }
        }
    }
}
