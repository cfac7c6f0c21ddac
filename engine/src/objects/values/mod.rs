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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use cryptoki_sys::CKR_FUNCTION_REJECTED;
use futures::FutureExt;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ContentKey, EnvelopeContent, Generation, ObjectClass, ObjectId,
    PartitionId, Revision, ValueOutcome, Version,
};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_policy::key_uses::{may_see_private, may_touch};
use keyraft_policy::names::Origin;
use keyraft_policy::{ObjectFlags, Permit};
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, SecretBytes, SlotCall, ValueAnswer, ValueCall, ValueCondition,
};
use keyraft_state::command::FIRST_VERSION;
use keyraft_state::{
    Command, CommandResult, NewObject, ObjectChange, Rejection, RequestContext, RequestState, State,
    ValueAction, ValueWrite,
};
use parking_lot::Mutex;
use tokio::sync::MutexGuard;

use super::call::Permits;
use super::creation::Creation;
use super::names::Names;
use crate::context::{Context, internal, quoted_label, rejection_failure, unexpected};
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::objects::creation::plan::set_token_attributes;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::router::Router;
use crate::serving::Serving;
use crate::virtual_slot::template::{self, ImportedObject};
use index::Holder;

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
                let write = Write { request, name, data: data.as_ref(), condition: *condition, permit };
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

// Stores and deletes values, each with one log entry. Runs at the primary.

/// A put or a delete.
struct Write<'a> {
    pub request: RequestContext,
    pub name: &'a str,
    /// None for a delete.
    pub data: Option<&'a SecretBytes>,
    pub condition: ValueCondition,
    pub permit: &'a Permit<'a>,
}

fn outcome_of(state: &RequestState) -> ApiResult<ValueOutcome> {
    match state {
        RequestState::Value(outcome) => Ok(*outcome),
        _ => Err(ApiError::new(FailureKind::Expired, "the request id was used for another change")),
    }
}

/// A delete would either destroy objects that no listing has shown, or leave an earlier content as the value.
fn several_holders(name: &str, count: usize, value: &Holder, hidden: &Holder) -> ApiError {
    let text = format!(
        "nothing was deleted, because {count} data objects have the name {}, and only object {} is the value: delete \
         the others first, as with 'keyraft key delete id:{}'",
        quoted_label(name),
        value.id(),
        hidden.id()
    );
    ApiError::new(FailureKind::Refused, text)
}

impl Values {
    /// The result of a write, now or from an earlier attempt. Nothing is proposed after `until`.
    async fn write(&self, write: &Write<'_>, until: Instant) -> ApiResult<ValueOutcome> {
        for _ in 0..limits::SUPERSEDED_TRIES {
            let decided = self.cx.run_until(until, Box::pin(self.decide_write(write))).await;
            // An earlier attempt may have ended during the wait, and what it has done may refuse this one.
            if let Some(known) = self.cx.repeated(&write.request)? {
                return outcome_of(&known);
            }
            let (_turn, decided) = decided?;
            let early = match &decided.action {
                ValueAction::Put(new) if mutant::is_on(Mutant::AcknowledgePutEarly) => {
                    Some(new.content.object)
                }
                _ => None,
            };
            let command =
                Command::of_objects(write.request, write.permit.author(), ObjectChange::Value(decided));
            if let Some(object) = early {
                drop(self.cx.propose(command).now_or_never());
                let applied = self.cx.state.read(|state| state.revisions().at(state.applied()));
                return Ok(ValueOutcome::Changed { revision: Revision(applied.0 + 1), object });
            }
            match self.cx.propose(command).await? {
                CommandResult::Request(state) => return outcome_of(&state),
                CommandResult::Rejected(
                    Rejection::NameChanged
                    | Rejection::Superseded(_)
                    | Rejection::NoSuchObject(_)
                    | Rejection::StaleGeneration(_),
                ) => {}
                CommandResult::Rejected(rejection) => return Err(rejection_failure(&rejection)),
                other => return Err(unexpected(&other)),
            }
        }
        Err(ApiError::new(FailureKind::Busy, "the partition's data objects keep changing: try again"))
    }

    /// Looks the name up, and makes the entry. Other writes of the name wait until the guard is dropped.
    async fn decide_write(&self, write: &Write<'_>) -> ApiResult<(MutexGuard<'_, ()>, ValueWrite)> {
        let partition = write.permit.partition();
        let generation = match write.data {
            Some(_) => self.keyring.writable_generation().await?,
            None => self.keyring.wait_for_generation(State::generation).await?,
        };
        let bucket = bucket_of(&self.keyring.envelope_key(generation)?, partition, write.name);
        let turn = self.turns[usize::from(bucket)].lock().await;
        let (holders, live) = self
            .read_view(partition, |view, live| {
                (view.index.holders(partition, write.name).to_vec(), live.clone())
            })
            .await?;
        let state = &live.state;
        if state.generation() < Some(generation) {
            return Err(rejection_failure(&Rejection::StaleGeneration(generation)));
        }
        let current = holders.first().map(|holder| state.revisions().at(holder.object.index));
        let defect =
            if write.data.is_some() { Mutant::IgnorePutCondition } else { Mutant::IgnoreDeleteCondition };
        let action = match (write.data, &holders[..]) {
            _ if !write.condition.holds_for(current) && !mutant::is_on(defect) => {
                ValueAction::Nothing(ValueOutcome::ConditionFailed(current))
            }
            (Some(data), []) => {
                ValueAction::Put(self.first_version(write.name, data, write.permit, generation).await?)
            }
            (Some(data), [holder, ..]) => {
                ValueAction::Put(self.next_version(state, holder, data, write.permit, generation)?)
            }
            (None, []) => ValueAction::Nothing(ValueOutcome::Absent),
            (None, [value, others @ ..]) => {
                may_touch(&ObjectFlags::of(&self.record_of(state, value)?), A::DESTROYABLE, write.permit)?;
                // The log refuses a protected value, which deleting the others would not change.
                if let Some(hidden) = others.first().filter(|_| !value.object.protected) {
                    return Err(several_holders(write.name, holders.len(), value, hidden));
                }
                ValueAction::Delete(vec![value.id()], self.cx.clock.unix())
            }
        };
        let is_unconditional_put = write.data.is_some() && write.condition == ValueCondition::Always;
        Ok((turn, ValueWrite { basis: state.applied(), generation, bucket, is_unconditional_put, action }))
    }

    async fn first_version(
        &self,
        name: &str,
        data: &SecretBytes,
        permit: &Permit<'_>,
        generation: Generation,
    ) -> ApiResult<NewObject> {
        let template = [
            (A::CLASS, V::Number(ObjectClass::Data.number())),
            (A::PRIVATE, V::Bool(true)),
            (A::LABEL, V::Bytes(name.into())),
        ];
        let ImportedObject::Plain(mut record) = template::create(&template.into())? else {
            return Err(internal("a data object has a key"));
        };
        record.attributes.insert(A::VALUE, V::Bytes(data.0.to_vec()));
        self.creation.check_limits()?;
        self.names.check_not_named_by_kmip(permit.partition(), name)?;
        let object = self.primary.take_ids(1).await?.pop().ok_or_else(|| internal("no id was reserved"))?;
        set_token_attributes(&mut record, object);
        let content = ContentKey { object, version: FIRST_VERSION, generation };
        let body = EnvelopeContent { record, wrapped: None };
        self.names.check_known(&body, Origin::Elsewhere, permit)?;
        let mut new = self.creation.seal(content, &body, &BTreeMap::new())?;
        self.quotas.assign_owner(std::slice::from_mut(&mut new), &permit.author())?;
        Ok(new)
    }

    /// The object with another CKA_VALUE, and all its other attributes.
    fn next_version(
        &self,
        state: &State,
        holder: &Holder,
        data: &SecretBytes,
        permit: &Permit<'_>,
        generation: Generation,
    ) -> ApiResult<NewObject> {
        let mut record = self.record_of(state, holder)?;
        may_touch(&ObjectFlags::of(&record), A::MODIFIABLE, permit)?;
        if let Some(V::Bytes(old)) = record.attributes.insert(A::VALUE, V::Bytes(data.0.to_vec())) {
            drop(zeroize::Zeroizing::new(old));
        }
        let version = holder.object.content.version.0.checked_add(1).ok_or_else(|| {
            ApiError::new(
                FailureKind::Refused,
                "the value's object has no versions left: delete it, and put it again",
            )
        })?;
        let content = ContentKey { object: holder.id(), version: Version(version), generation };
        let mut new =
            self.creation.seal(content, &EnvelopeContent { record, wrapped: None }, &BTreeMap::new())?;
        // Otherwise a client could store its data in the objects of others.
        if data.0.len() > holder.bytes as usize {
            self.creation.check_limits()?;
            self.quotas.assign_owner(std::slice::from_mut(&mut new), &permit.author())?;
        }
        Ok(new)
    }
}

/// The bucket is in the log, where a plain hash would confirm a guessed name.
fn bucket_of(key: &EnvelopeKey, partition: PartitionId, name: &str) -> u16 {
    let hash = key.mac(b"keyraft value bucket", &[&partition.0.to_be_bytes(), name.as_bytes()]);
    u16::from_be_bytes([hash[0], hash[1]]) % limits::VALUE_BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the primaries of two releases disagreed, their concurrent writes of one name would both be applied.
    #[test]
    fn names_keep_their_buckets() {
        let key = EnvelopeKey::from_bytes([0x42; 32]);
        for (partition, name, bucket) in [(0, "a", 1515), (1, "a", 2393), (0, "größe", 689)] {
            assert_eq!(bucket_of(&key, PartitionId(partition), name), bucket, "{partition} {name}");
        }
    }
}
