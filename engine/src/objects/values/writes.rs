//! Stores and deletes values, each with one log entry. Runs at the primary.

use super::Values;
use super::index::Holder;
use crate::context::{internal, quoted_label, rejection_failure, unexpected};
use crate::objects::creation::plan::set_token_attributes;
use crate::virtual_slot::template::{self, ImportedObject};
use futures::FutureExt;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ContentKey, EnvelopeContent, Generation, ObjectClass,
    PartitionId, Revision, ValueOutcome, Version,
};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_policy::key_uses::may_touch;
use keyraft_policy::names::Origin;
use keyraft_policy::{ObjectFlags, Permit};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, SecretBytes, ValueCondition};
use keyraft_state::command::FIRST_VERSION;
use keyraft_state::{
    Command, CommandResult, NewObject, ObjectChange, Rejection, RequestContext, RequestState, State,
    ValueAction, ValueWrite,
};
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::sync::MutexGuard;

/// A put or a delete.
pub(super) struct Write<'a> {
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
    pub(super) async fn write(&self, write: &Write<'_>, until: Instant) -> ApiResult<ValueOutcome> {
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
