//! Values: the private data objects of a partition, by their labels.
//!
//! A value is a private data object, so access, quotas, backups, rotation and the audit log need no second mechanism.
//! But labels are encrypted in the log, and the state machine cannot look up a name. So each member derives an index of
//! the names and a history of the changes from the entries that it applies (`feed`). Any member answers a get or a list
//! from its index, after a read barrier unless the caller asks for a local read.
//!
//! **The primary decides, and the state machine checks that the decision still holds.** The entry of a transaction
//! names the log index at which the primary looked the names up, and their *buckets*: 12 bits of a keyed hash of a name.
//! The state has the last write of each bucket, and for each partition the last change of a data object by any other
//! command. If either is later than the lookup, the entry is rejected, and the primary decides again. That holds across
//! a change of the primary and a cancelled request, without a barrier entry. A lock for each bucket only avoids such
//! rejections. The alternative, a keyed hash of every name in the state, would have to be computed for existing
//! objects, and again in every rotation.
//!
//! **A transaction is one entry.** No token imports a data object, so its entry also finalizes it. A failed condition is an
//! entry too. Otherwise a delayed attempt of the same request could succeed after its caller was told that it had
//! failed.
//!
//! **A revision is a log index plus an offset.** A new group takes its offset from its random id. Two restores of one
//! backup have the same epoch and the same indexes, and know nothing of each other. So each restore sets the offset by
//! the clock, and gives all values the first revision of the new range. Revisions stay plain numbers that JSON can
//! hold.
//!
//! **The history is in memory.** Unlike the earlier contents that the state keeps, it has every change, also of values
//! that expire, and never gives way to a full disk. Each member records the envelopes of the entries that it applies, and asks the others for
//! what it lacks. The state only has the last entry that may have removed a name from a partition. With that and the
//! revisions of the current values, a member without any history can tell that a watch has missed nothing.
//!
//! **A listing of an earlier revision undoes the later changes.** Each change in the history has the value before it. So a
//! member keeps nothing between two pages, and any member can answer the next one.
//!
//! **A watch is a series of calls.** Members keep nothing between them, so a watch uses the failover, the access checks
//! and the audit log of any other call. Its position is a revision and a name, because one entry can change more values
//! than fit into an answer.
//!
//! **A secret of OpenBao's KV is a value.** Its settings, and the times and states of its versions, are an attribute of its
//! present envelope (`versions`). So they are encrypted, follow the value through restores and rotations, and cost a write
//! no second object. An edit replaces that envelope, and tells the state only what it has to enforce. The primary also
//! merges a patch, because a read and a conditional put at a follower would lose every race against the primary's callers.
//!
//! **Concurrent reads share a read index,** but only one that was requested after they arrived. Their audit records are
//! deferred unless `audit_full` is `stop`, because a disk sync would take longer than the read.

mod edits; // the next envelope of a value
mod feed; // keeps the index and the history up to date
mod history; // the recent changes (pure)
mod index; // the objects by name (pure)
mod leases; // expiry and locks
mod patch; // JSON merge patches (pure)
mod reads; // get, list and earlier contents
pub(super) mod versions; // the metadata of a value and its versions (pure)
mod watches; // the changes after a position
mod writes; // transactions

use std::sync::Arc;
use std::time::Instant;

use cryptoki_sys::CKR_FUNCTION_REJECTED;
use keyraft_core::domain::{ObjectId, PartitionId, ValueOutcome};
use keyraft_core::limits;
use keyraft_policy::Permit;
use keyraft_policy::key_uses::may_see_private;
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, NameRange, SlotCall, Transaction, ValueAnswer, ValueCall,
    ValueCondition,
};
use keyraft_state::Author;
use parking_lot::{Mutex, RwLock};

use super::call::Permits;
use super::creation::Creation;
use super::names::Names;
use crate::audit::AuditLog;
use crate::context::Context;
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::router::Router;
use crate::serving::Serving;
use index::Holder;
use reads::Listing;
use writes::{Found, Write, Written, single};

/// Executes the requests about values, and has what a member keeps in memory about them.
#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each part that it uses")]
pub(crate) struct Values {
    cx: Arc<Context>,
    keys: Arc<EnvelopeKeys>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    audit: Arc<AuditLog>,
    quotas: Arc<Quotas>,
    primary: Arc<Primary>,
    serving: Arc<Serving>,
    router: Arc<Router>,
    permits: Arc<Permits>,
    names: Arc<Names>,
    creation: Arc<Creation>,
    /// None while it is being built.
    #[new(default)]
    view: RwLock<Option<feed::View>>,
    /// At the primary, each is held from the lookup of a name in its bucket until the write is applied. The state machine
    /// would reject all but one of concurrent writes, so this only spares them from trying again.
    #[new(value = "(0..limits::VALUE_BUCKETS).map(|_| Default::default()).collect()")]
    turns: Vec<tokio::sync::RwLock<()>>,
    #[new(default)]
    deadlines: Mutex<leases::Deadlines>,
}

impl Values {
    /// The objects that an operator's call would read, replace or delete now, for each of its names or its lease's values.
    /// Empty if the condition of a single write fails.
    pub async fn affected_objects(
        &self,
        partition: PartitionId,
        call: &ValueCall,
    ) -> ApiResult<Vec<Option<ObjectId>>> {
        self.read_view(partition, |view, live| {
            let (state, value) = (&live.state, |holders: &[Holder]| holders.first().map(Holder::id));
            let written = |transaction: &Transaction, may_fail: bool| {
                let found = Found::of(&view.index, partition, transaction);
                match found.unmet(state, transaction).filter(|_| may_fail) {
                    None => found.written.iter().map(|holders| value(holders)).collect(),
                    Some(_) => Vec::new(),
                }
            };
            match call {
                ValueCall::Write { name, data, condition, .. } => {
                    written(&single(name, data.as_ref(), *condition), true)
                }
                // Its sender could make a condition on another name hold right after this check.
                ValueCall::Transact(_, transaction) => written(transaction, false),
                ValueCall::Get { name, .. } => vec![view.index.visible(partition, name).map(Holder::id)],
                ValueCall::Versions { name, .. } | ValueCall::Edit(_, name, _) => {
                    vec![value(view.index.holders(partition, name))]
                }
                ValueCall::EndLease(_, lease)
                    if state.may_end_lease(&Author::operator(partition), *lease) =>
                {
                    state.guarded_values_of(*lease).into_iter().map(Some).collect()
                }
                _ => Vec::new(),
            }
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
        let (partition, wait) = (permit.partition(), request.wait().min(call.time_left() / 2));
        let answer = match request {
            ValueCall::Write { change, name, data, condition } => {
                let parameters = (partition, name, data, condition);
                let request = self.keyring.request_context(change.request, change.watermark, &parameters)?;
                let transaction = &single(name, data.as_ref(), *condition);
                ValueAnswer::Written(
                    self.write(&Write { request, transaction, is_single: true, edit: None, permit }, until)
                        .await?
                        .outcome,
                )
            }
            ValueCall::Transact(change, transaction) => {
                let request = self.keyring.request_context(
                    change.request,
                    change.watermark,
                    &(partition, transaction),
                )?;
                ValueAnswer::Written(
                    self.write(&Write { request, transaction, is_single: false, edit: None, permit }, until)
                        .await?
                        .outcome,
                )
            }
            ValueCall::Edit(change, name, edit) => {
                let parameters = (partition, name, edit, "edit");
                let request = self.keyring.request_context(change.request, change.watermark, &parameters)?;
                let transaction = &single(name, None, ValueCondition::Always);
                let write = Write { request, transaction, is_single: false, edit: Some(edit), permit };
                let Written { outcome, custom } = self.write(&write, until).await?;
                // The change has happened, so nothing may fail it now.
                let custom = match (&outcome, custom) {
                    (ValueOutcome::Added { .. }, Some(custom)) => custom,
                    (ValueOutcome::Added { .. }, None) => {
                        self.custom_metadata(partition, name).await.unwrap_or_default()
                    }
                    _ => Default::default(),
                };
                ValueAnswer::Edited(outcome, custom)
            }
            &ValueCall::Names { ref prefix, ref after, is_recursive, consistency } => ValueAnswer::Names(
                self.list_names(permit, (prefix, after.as_deref()), is_recursive, consistency).await?,
            ),
            ValueCall::GrantLease(change, life_ms) => {
                ValueAnswer::Written(self.grant_lease(change, *life_ms, permit).await?)
            }
            ValueCall::RenewLease(lease) => ValueAnswer::Written(self.renew_lease(*lease, permit).await?),
            ValueCall::EndLease(change, lease) => {
                ValueAnswer::Written(self.end_lease(change, *lease, permit).await?)
            }
            ValueCall::Get { name, consistency } => {
                ValueAnswer::Value(self.get(partition, name, *consistency).await?)
            }
            ValueCall::Versions { name, version, consistency } => {
                ValueAnswer::Versions(self.versions(permit, name, *version, *consistency).await?.into())
            }
            &ValueCall::List { ref prefix, ref after, with_data, consistency } => {
                let (names, after) = (&NameRange::Prefix(prefix.clone()), after.as_ref());
                self.list(
                    partition,
                    &Listing { names, after, limit: u32::MAX, with_data, consistency, permit },
                )
                .await?
            }
            &ValueCall::Range { ref names, ref after, limit, with_data, consistency } => {
                self.list(
                    partition,
                    &Listing { names, after: after.as_ref(), limit, with_data, consistency, permit },
                )
                .await?
            }
            ValueCall::Changes { prefix, after, .. } => {
                self.wait_for_changes(permit, prefix, after.clone(), wait).await?
            }
            ValueCall::AwaitLock { name, token, .. } => {
                ValueAnswer::Turn(self.wait_for_lock(partition, (name, *token), wait).await?)
            }
        };
        if !request.is_write() {
            // The entries that a read waits for may end the caller's login, and then store what it must not see.
            may_see_private(true, &self.permits.of_call(permit.caller(), call, false)?)?;
        }
        match answer {
            ValueAnswer::TooOld(_) => {
                Ok(Box::pin(self.ask_other_members(call, request)).await?.unwrap_or(answer))
            }
            answer => Ok(answer),
        }
    }
}
