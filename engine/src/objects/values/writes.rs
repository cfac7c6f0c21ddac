//! Stores and deletes values. Each transaction takes one log entry, and a single put or delete is a short transaction. Runs
//! at the primary.

use std::collections::BTreeMap;
use std::time::Instant;

use futures::FutureExt;
use keyraft_core::domain::{Expiry, PartitionId, Revision, ValueOutcome};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_policy::Permit;
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, SecretBytes, Transaction, ValueCondition, ValueEdit, ValuePut,
};
use keyraft_state::{
    CommandResult, ObjectChange, Rejection, RequestContext, RequestState, State, ValueAction, ValueStep,
    ValueTransaction, ValueWrite,
};
use tokio::sync::{RwLockReadGuard, RwLockWriteGuard};

use super::Values;
use super::edits::Target;
use super::index::{Holder, NameIndex};
use crate::context::{rejection_failure, unexpected};

/// A transaction with its request.
pub(super) struct Write<'a> {
    pub request: RequestContext,
    pub transaction: &'a Transaction,
    /// True for a put or a delete by itself, which has the outcomes and the entry of release 0.3.0.
    pub is_single: bool,
    /// It takes the place of the only write, of which just the name counts.
    pub edit: Option<&'a ValueEdit>,
    pub permit: &'a Permit<'a>,
}

pub(super) type CustomMetadata = BTreeMap<String, String>;

/// The result of a write.
pub(super) struct Written {
    pub outcome: ValueOutcome,
    /// What an edit has found, for its answer. None if the outcome is that of an earlier attempt.
    pub custom: Option<CustomMetadata>,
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
            checked: transaction
                .conditions
                .iter()
                .map(|(name, _)| index.visible(partition, name).cloned())
                .collect(),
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

    /// The same for the `cas` of an edit, for which a hidden value counts too. A patch of no value is not compared.
    fn unmet_cas(&self, state: &State, edit: &ValueEdit) -> Option<(u16, Option<Revision>)> {
        let value = self.written.first()?.first().map(|holder| holder.object);
        let expected = match edit {
            ValueEdit::Put { cas, .. } => (*cas)?,
            ValueEdit::Patch { cas, .. } if value.is_some() => (*cas)?,
            _ => return None,
        };
        let differs = value.map_or(0, |value| value.version) != expected;
        differs.then(|| (0, value.map(|value| state.revisions().at(value.index))))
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
        Ok(Some(step @ (_, ValueStep::Edit(_)))) => {
            return ObjectChange::Transact(ValueTransaction { steps: Ok(vec![step]), ..decided });
        }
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

impl Values {
    /// The result of a write, now or from an earlier attempt. Nothing is proposed after `until`.
    pub(super) async fn write(&self, write: &Write<'_>, until: Instant) -> ApiResult<Written> {
        let Written { outcome, custom } = self.commit(write, until).await?;
        let outcome = match outcome {
            // The put of a secret needs the longer form of an entry.
            ValueOutcome::Committed { revision, objects } if write.is_single => {
                let object = objects.into_iter().flatten().next();
                object.map_or(ValueOutcome::Absent, |object| ValueOutcome::Changed { revision, object })
            }
            outcome => outcome,
        };
        Ok(Written { outcome, custom })
    }

    async fn commit(&self, write: &Write<'_>, until: Instant) -> ApiResult<Written> {
        for _ in 0..limits::SUPERSEDED_TRIES {
            let decided = self.cx.run_until(until, Box::pin(self.decide_write(write))).await;
            // An earlier attempt may have ended during the wait, and what it has done may refuse this one.
            if let Some(known) = self.cx.repeated(&write.request)? {
                return Ok(Written { outcome: outcome_of(CommandResult::Request(known))?, custom: None });
            }
            let (_turn, decided, custom) = decided?;
            let early = decided.writes().find_map(|step| match step {
                ValueStep::Put(..) if write.is_single && mutant::is_on(Mutant::AcknowledgePutEarly) => {
                    step.object()
                }
                _ => None,
            });
            let change =
                if write.is_single { single_entry(decided) } else { ObjectChange::Transact(decided) };
            let command = self.audit.carry(write.permit.command(write.request, change)).await;
            if let Some(object) = early {
                drop(self.cx.propose(command).now_or_never());
                let applied = self.cx.state.read(|state| state.revisions().at(state.applied()));
                let outcome = ValueOutcome::Changed { revision: Revision(applied.0 + 1), object };
                return Ok(Written { outcome, custom });
            }
            match self.cx.propose(command).await? {
                CommandResult::Rejected(
                    Rejection::NameChanged
                    | Rejection::Superseded(_)
                    | Rejection::NoSuchObject(_)
                    | Rejection::StaleGeneration(_),
                ) => {}
                result => return Ok(Written { outcome: outcome_of(result)?, custom }),
            }
        }
        Err(ApiError::new(FailureKind::Busy, "the partition's data objects keep changing: try again"))
    }

    /// Looks the names up, and makes the entry.
    async fn decide_write(
        &self,
        &Write { transaction, permit, edit, .. }: &Write<'_>,
    ) -> ApiResult<(Turn<'_>, ValueTransaction, Option<CustomMetadata>)> {
        let (partition, Transaction { conditions, writes }) = (permit.partition(), transaction);
        let generation = match edit.is_some() || writes.iter().any(|(_, put)| put.is_some()) {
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
        let (at, only_puts) =
            (self.cx.clock.unix(), edit.is_some() || writes.iter().all(|(_, put)| put.is_some()));
        let unmet = edit.map_or_else(|| found.unmet(state, transaction), |edit| found.unmet_cas(state, edit));
        let mut custom = None;
        let steps = match unmet {
            Some((condition, current)) => Err(ValueOutcome::Unmet { condition, current }),
            None => {
                let mut steps = Vec::with_capacity(writes.len());
                for (((name, put), holders), bucket) in writes.iter().zip(&found.written).zip(written) {
                    let target = Target { state, name, holders, permit, generation, now: at };
                    let step = match (edit, put, holders.first()) {
                        (Some(edit), ..) => {
                            let (step, metadata) = self.decide_edit(target, edit).await?;
                            custom = Some(metadata);
                            step
                        }
                        (None, Some(put), _) => {
                            let has_condition =
                                conditions.iter().any(|(other, it)| other == name && it.names_a_version());
                            self.decide_put(target, put, has_condition).await?
                        }
                        (None, None, None) => ValueStep::Absent,
                        (None, None, Some(value)) => {
                            target.check_may_remove(&self.record_of(state, value)?)?;
                            ValueStep::Delete(value.id())
                        }
                    };
                    // A refusal here spares the log an entry. Only the state knows how much room deletions make.
                    if let Some(new) = step.stored().filter(|new| only_puts && new.owner.is_some()) {
                        self.quotas.check_room(std::slice::from_ref(new), &permit.author())?;
                    }
                    steps.push((bucket, step));
                }
                let changes_nothing = edit.is_some() && matches!(steps[..], [(_, ValueStep::Absent)]);
                if changes_nothing { Err(ValueOutcome::Absent) } else { Ok(steps) }
            }
        };
        let expiring =
            found.checked.iter().flatten().filter(|value| value.object.expires()).map(Holder::id).collect();
        let is_unconditional = match edit {
            Some(edit) => matches!(edit, ValueEdit::Put { cas: None, .. }),
            None => only_puts && conditions.iter().all(|(_, it)| *it == ValueCondition::Always),
        };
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
            custom,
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
