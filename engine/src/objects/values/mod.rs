//! Values: the private data objects of a partition, by their labels. Each member derives an index of their names and a
//! history of their changes from the entries that it applies.

mod feed; // keeps the index and the history up to date
mod history; // the recent changes (pure)
mod index; // the objects by name (pure)
mod reads; // get and list
mod watch; // the changes after a revision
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
            condition.holds_for(Some(live.state.revision_at(value.object.index))).then(|| value.id())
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
