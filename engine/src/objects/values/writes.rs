//! Stores and deletes values. Each transaction takes one log entry, and a single put or delete is a short transaction. Runs
//! at the primary.

use std::collections::BTreeMap;
use std::time::Instant;

use futures::FutureExt;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ContentKey, EnvelopeContent, Expiry, Generation, ObjectClass,
    PartitionId, Revision, ValueOutcome, Version,
};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_policy::key_uses::may_touch;
use keyraft_policy::names::Origin;
use keyraft_policy::{ObjectFlags, Permit};
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, SecretBytes, Transaction, ValueCondition, ValuePut,
};
use keyraft_state::command::FIRST_VERSION;
use keyraft_state::{
    Command, CommandResult, NewObject, ObjectChange, Rejection, RequestContext, RequestState, State,
    ValueAction, ValueStep, ValueTransaction, ValueWrite,
};
use tokio::sync::{RwLockReadGuard, RwLockWriteGuard};

use super::Values;
use super::index::{Holder, NameIndex};
use crate::context::{internal, quoted_label, rejection_failure, unexpected};
use crate::objects::creation::plan::set_token_attributes;
use crate::virtual_slot::template::{self, ImportedObject};

/// A transaction with its request.
pub(super) struct Write<'a> {
    pub request: RequestContext,
    pub transaction: &'a Transaction,
    /// True for a put or a delete by itself, which has the outcomes and the entry of release 0.3.0.
    pub is_single: bool,
    pub permit: &'a Permit<'a>,
}

/// Other transactions wait for these buckets until this is dropped.
#[derive(Default)]
struct Turn<'a> {
    checked: Vec<RwLockReadGuard<'a, ()>>,
    written: Vec<RwLockWriteGuard<'a, ()>>,
}

/// What the index has for the names of a transaction.
pub(super) struct Found {
    /// The value of each condition.
    checked: Vec<Option<Holder>>,
    /// The objects with the name of each write, the value first.
    pub written: Vec<Vec<Holder>>,
}

impl Found {
    pub fn of(index: &NameIndex, partition: PartitionId, transaction: &Transaction) -> Self {
        let holders = |name: &String| index.holders(partition, name);
        Self {
            checked: transaction.conditions.iter().map(|(name, _)| holders(name).first().cloned()).collect(),
            written: transaction.writes.iter().map(|(name, _)| holders(name).to_vec()).collect(),
        }
    }

    /// The first condition that does not hold, and the revision of its value.
    pub fn unmet(&self, state: &State, transaction: &Transaction) -> Option<(u16, Option<Revision>)> {
        let mut conditions = (0..).zip(&transaction.conditions).zip(&self.checked);
        conditions.find_map(|((at, (name, condition)), value)| {
            let current = value.as_ref().map(|it| (state.revisions().at(it.object.index), it.object.version));
            let defect = || match transaction.writes.iter().find(|(written, _)| written == name) {
                Some((_, Some(_))) => Mutant::IgnorePutCondition,
                Some((_, None)) => Mutant::IgnoreDeleteCondition,
                None => Mutant::IgnoreOtherConditions,
            };
            (!condition.holds_for(current) && !mutant::is_on(defect())).then(|| (at, current.map(|it| it.0)))
        })
    }
}

/// A put or a delete as a transaction.
pub(super) fn single(name: &str, data: Option<&SecretBytes>, condition: ValueCondition) -> Transaction {
    let put = data.map(|data| ValuePut { data: data.clone(), expiry: Expiry::Never });
    Transaction { conditions: vec![(name.into(), condition)], writes: vec![(name.into(), put)] }
}

/// The entry of a [`single`] transaction.
fn single_entry(mut decided: ValueTransaction) -> ObjectChange {
    let ValueTransaction { basis, generation, is_unconditional: is_unconditional_put, at, .. } = decided;
    if let Err(ValueOutcome::Unmet { current, .. }) = decided.steps {
        decided.steps = Err(ValueOutcome::ConditionFailed(current));
        // Only the longer form notices that the value has expired since.
        if !decided.expiring.is_empty() {
            return ObjectChange::Transact(decided);
        }
    }
    let action = match decided.steps.map(|mut steps| steps.pop()) {
        Err(outcome) => ValueAction::Nothing(outcome),
        Ok(Some((_, ValueStep::Put(new, _)))) => ValueAction::Put(new),
        Ok(Some((_, ValueStep::Delete(object)))) => ValueAction::Delete(vec![object], at),
        Ok(Some((_, ValueStep::Absent)) | None) => ValueAction::Nothing(ValueOutcome::Absent),
    };
    let bucket = decided.checked.first().copied().unwrap_or(limits::VALUE_BUCKETS);
    ObjectChange::Value(ValueWrite { basis, generation, bucket, is_unconditional_put, action })
}

/// The outcome of an entry about values or leases.
pub(super) fn outcome_of(result: CommandResult) -> ApiResult<ValueOutcome> {
    match result {
        CommandResult::Request(RequestState::Value(outcome)) => Ok(outcome),
        CommandResult::Request(_) => {
            Err(ApiError::new(FailureKind::Expired, "the request id was used for another change"))
        }
        CommandResult::Rejected(rejection) => Err(rejection_failure(&rejection)),
        other => Err(unexpected(&other)),
    }
}

/// A delete or an expiry would either destroy objects that no listing has shown, or leave an earlier content as the value.
fn several_holders(name: &str, count: usize, value: &Holder, hidden: &Holder) -> ApiError {
    let text = format!(
        "nothing was changed, because {count} data objects have the name {}, and only object {} is the value: delete \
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
                return outcome_of(CommandResult::Request(known));
            }
            let (_turn, decided) = decided?;
            let early = decided.writes().find_map(|step| match step {
                ValueStep::Put(..) if write.is_single && mutant::is_on(Mutant::AcknowledgePutEarly) => {
                    step.object()
                }
                _ => None,
            });
            let change =
                if write.is_single { single_entry(decided) } else { ObjectChange::Transact(decided) };
            let command = Command::of_objects(write.request, write.permit.author(), change);
            if let Some(object) = early {
                drop(self.cx.propose(command).now_or_never());
                let applied = self.cx.state.read(|state| state.revisions().at(state.applied()));
                return Ok(ValueOutcome::Changed { revision: Revision(applied.0 + 1), object });
            }
            match self.cx.propose_for(write.permit, command).await? {
                CommandResult::Rejected(
                    Rejection::NameChanged
                    | Rejection::Superseded(_)
                    | Rejection::NoSuchObject(_)
                    | Rejection::StaleGeneration(_),
                ) => {}
                result => return outcome_of(result),
            }
        }
        Err(ApiError::new(FailureKind::Busy, "the partition's data objects keep changing: try again"))
    }

    /// Looks the names up, and makes the entry.
    async fn decide_write(
        &self,
        &Write { transaction, permit, .. }: &Write<'_>,
    ) -> ApiResult<(Turn<'_>, ValueTransaction)> {
        let (partition, Transaction { conditions, writes }) = (permit.partition(), transaction);
        let generation = match writes.iter().any(|(_, put)| put.is_some()) {
            true => self.keyring.writable_generation().await?,
            false => self.keyring.wait_for_generation(State::generation).await?,
        };
        let key = self.keyring.envelope_key(generation)?;
        let checked = Vec::from_iter(conditions.iter().map(|(name, _)| bucket_of(&key, partition, name)));
        let written = Vec::from_iter(writes.iter().map(|(name, _)| bucket_of(&key, partition, name)));
        let turn = self.wait_for_turn(&checked, &written).await;
        let (found, live) = self
            .read_view(partition, |view, live| (Found::of(&view.index, partition, transaction), live.clone()))
            .await?;
        let state = &live.state;
        if state.generation() < Some(generation) {
            return Err(rejection_failure(&Rejection::StaleGeneration(generation)));
        }
        let only_puts = writes.iter().all(|(_, put)| put.is_some());
        let steps = match found.unmet(state, transaction) {
            Some((condition, current)) => Err(ValueOutcome::Unmet { condition, current }),
            None => {
                let mut steps = Vec::with_capacity(writes.len());
                for ((write, holders), bucket) in writes.iter().zip(&found.written).zip(written) {
                    let mut step = self.decide_step(state, write, holders, permit, generation).await?;
                    // A refusal here spares the log an entry. Only the state knows how much room deletions make.
                    if let ValueStep::Put(new @ NewObject { owner: Some(_), .. }, _) = &mut step
                        && only_puts
                    {
                        self.quotas.assign_owner(std::slice::from_mut(new), &permit.author())?;
                    }
                    steps.push((bucket, step));
                }
                Ok(steps)
            }
        };
        let expiring = found.checked.iter().flatten().filter(|value| value.object.expiry != Expiry::Never);
        let (expiring, at) = (expiring.map(Holder::id).collect(), self.cx.clock.unix());
        let is_unconditional = only_puts && conditions.iter().all(|(_, it)| *it == ValueCondition::Always);
        Ok((
            turn,
            ValueTransaction {
                basis: state.applied(),
                generation,
                checked,
                expiring,
                is_unconditional,
                at,
                steps,
            },
        ))
    }

    /// All transactions take their buckets in the same order, so no two wait for each other.
    async fn wait_for_turn(&self, checked: &[u16], written: &[u16]) -> Turn<'_> {
        let mut is_written = BTreeMap::from_iter(checked.iter().map(|bucket| (*bucket, false)));
        is_written.extend(written.iter().map(|bucket| (*bucket, true)));
        let mut turn = Turn::default();
        for (bucket, is_written) in is_written {
            let lock = &self.turns[usize::from(bucket)];
            match is_written {
                true => turn.written.push(lock.write().await),
                false => turn.checked.push(lock.read().await),
            }
        }
        turn
    }

    async fn decide_step(
        &self,
        state: &State,
        (name, put): &(String, Option<ValuePut>),
        holders: &[Holder],
        permit: &Permit<'_>,
        generation: Generation,
    ) -> ApiResult<ValueStep> {
        Ok(match (put, holders) {
            (Some(put), [value, hidden, ..]) if put.expiry != Expiry::Never && !value.object.protected => {
                return Err(several_holders(name, holders.len(), value, hidden));
            }
            (Some(put), []) => {
                ValueStep::Put(self.first_version(name, &put.data, permit, generation).await?, put.expiry)
            }
            (Some(put), [value, ..]) => {
                ValueStep::Put(self.next_version(state, value, put, permit, generation)?, put.expiry)
            }
            (None, []) => ValueStep::Absent,
            (None, [value, others @ ..]) => {
                may_touch(&ObjectFlags::of(&self.record_of(state, value)?), A::DESTROYABLE, permit)?;
                // The log refuses a protected value, which deleting the others would not change.
                if let Some(hidden) = others.first().filter(|_| !value.object.protected) {
                    return Err(several_holders(name, holders.len(), value, hidden));
                }
                ValueStep::Delete(value.id())
            }
        })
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
        new.owner = permit.author().owner().cloned();
        Ok(new)
    }

    /// The object with another CKA_VALUE, and all its other attributes.
    fn next_version(
        &self,
        state: &State,
        holder: &Holder,
        ValuePut { data, expiry }: &ValuePut,
        permit: &Permit<'_>,
        generation: Generation,
    ) -> ApiResult<NewObject> {
        let mut record = self.record_of(state, holder)?;
        may_touch(&ObjectFlags::of(&record), A::MODIFIABLE, permit)?;
        if *expiry != Expiry::Never {
            may_touch(&ObjectFlags::of(&record), A::DESTROYABLE, permit)?;
        }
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
            new.owner = permit.author().owner().cloned();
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
