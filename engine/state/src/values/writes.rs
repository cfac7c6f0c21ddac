//! The entries that store and delete values.

use std::collections::{BTreeMap, BTreeSet};

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Expiry, Generation, LogIndex, ObjectClass, ObjectId, ValueOutcome};
use keyraft_core::limits::{TRANSACTION_STEPS_MAX, VALUE_BUCKETS};
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};

use crate::command::FIRST_VERSION;
use crate::objects::writer::ObjectWriter;
use crate::{
    Applied, Author, DeletionKind, EditedValue, Effects, FinalizationResult, NewObject, Rejection,
    RequestState, State, malformed,
};

/// A transaction, as the primary has decided it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueTransaction {
    /// The last entry of the state in which the names were looked up.
    pub basis: LogIndex,
    /// The current generation in that state.
    pub generation: Generation,
    /// The buckets of the conditions. Each is a hash of the partition and a name, keyed with the envelope key of that
    /// generation.
    pub checked: Vec<u16>,
    /// The values that expire among those that the lookup has found. They can vanish without a write of their buckets.
    pub expiring: Vec<ObjectId>,
    /// True if it only puts, without conditions. Only a protected object can keep such a put from becoming the value.
    pub is_unconditional: bool,
    /// The primary's time, for the objects that are kept.
    pub at: UnixMillis,
    /// The writes with their buckets, or the result if a condition does not hold. That is recorded too, so that a delayed
    /// attempt of the same request cannot succeed later.
    pub steps: Result<Vec<(u16, ValueStep)>, ValueOutcome>,
}

/// A write of a [`ValueTransaction`]. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueStep {
    /// Creates a data object, or replaces one by its next version.
    Put(NewObject, Expiry),
    Delete(ObjectId),
    /// There is nothing to delete.
    Absent,
    /// Like Put, for a secret.
    Edit(Box<EditedValue>),
}

impl ValueStep {
    /// The envelope that it stores.
    pub fn stored(&self) -> Option<&NewObject> {
        match self {
            Self::Put(new, _) => Some(new),
            Self::Edit(edited) => Some(&edited.object),
            Self::Delete(_) | Self::Absent => None,
        }
    }

    pub fn object(&self) -> Option<ObjectId> {
        match self {
            Self::Delete(object) => Some(*object),
            _ => self.stored().map(|new| new.content.object),
        }
    }
}

/// A single put or delete, in the shorter form that release 0.3.0 has. The fields are those of a [`ValueTransaction`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueWrite {
    pub basis: LogIndex,
    pub generation: Generation,
    pub bucket: u16,
    pub is_unconditional_put: bool,
    pub action: ValueAction,
}

/// What a [`ValueWrite`] does. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueAction {
    Put(NewObject),
    /// Deletes all data objects with the name, at this time of the primary.
    Delete(Vec<ObjectId>, UnixMillis),
    /// Only records the result.
    Nothing(ValueOutcome),
}

impl ValueWrite {
    pub(crate) fn apply(self, writer: &mut ObjectWriter<'_>) -> Applied {
        let Self { basis, generation, bucket, is_unconditional_put, action } = self;
        writer.check_lookup((basis, generation), [bucket], is_unconditional_put)?;
        let (index, revision) = (writer.state.applied, writer.state.revisions.at(writer.state.applied));
        let (outcome, effects) = match action {
            ValueAction::Put(new) => {
                let object = new.content.object;
                (ValueOutcome::Changed { revision, object }, writer.put_value(new, Expiry::Never)?)
            }
            ValueAction::Delete(objects, at) => {
                let object = *objects.first().ok_or_else(|| malformed("a deletion names no object"))?;
                (
                    ValueOutcome::Changed { revision, object },
                    writer.state.delete_values(writer.author, objects, at)?,
                )
            }
            ValueAction::Nothing(outcome) => (outcome, Effects::default()),
        };
        if !effects.objects.is_empty() {
            writer.state.revisions.note_write(bucket, index);
        }
        Ok(writer.record_outcome(outcome, effects))
    }
}

impl ValueTransaction {
    /// Its writes. None if a condition does not hold.
    pub fn writes(&self) -> impl Iterator<Item = &ValueStep> {
        self.steps.iter().flatten().map(|(_, step)| step)
    }

    pub(crate) fn edits(&self) -> impl Iterator<Item = &EditedValue> {
        self.writes()
            .filter_map(|step| if let ValueStep::Edit(edited) = step { Some(&**edited) } else { None })
    }

    /// The values that it replaces or deletes.
    pub(crate) fn existing_objects(&self) -> Vec<ObjectId> {
        let is_new =
            |step: &&ValueStep| step.stored().is_some_and(|new| new.content.version == FIRST_VERSION);
        self.writes().filter(|step| !is_new(step)).filter_map(ValueStep::object).collect()
    }

    pub(crate) fn apply(self, writer: &mut ObjectWriter<'_>) -> Applied {
        let objects = Vec::from_iter(self.writes().map(ValueStep::object));
        let distinct = BTreeSet::from_iter(objects.iter().flatten());
        if objects.len().max(self.checked.len()) > TRANSACTION_STEPS_MAX
            || distinct.len() != objects.iter().flatten().count()
        {
            return Err(malformed("a transaction has too many steps, or writes an object twice"));
        }
        let buckets = self.steps.iter().flatten().map(|(bucket, _)| bucket).chain(&self.checked).copied();
        writer.check_lookup((self.basis, self.generation), buckets, self.is_unconditional)?;
        if self.expiring.iter().any(|id| writer.state.data_object(*id).is_none_or(|it| it.is_hidden())) {
            return Err(Rejection::NameChanged);
        }
        let puts =
            self.writes().filter_map(|step| if let ValueStep::Put(_, it) = step { Some(*it) } else { None });
        let missing_lease = puts.chain(self.edits().map(|it| it.expiry)).find_map(|expiry| match expiry {
            Expiry::With(lease) => (!writer.state.may_put_with(writer.author, lease)).then_some(lease),
            Expiry::Never | Expiry::After(_) => None,
        });
        let added = self.edits().find_map(|it| Some((it.object.content.object, it.version, it.reported?)));
        let steps = match self
            .steps
            .and_then(|steps| missing_lease.map_or(Ok(steps), |id| Err(ValueOutcome::NoLease(id))))
        {
            Ok(steps) => steps,
            Err(outcome) => return Ok(writer.record_outcome(outcome, Effects::default())),
        };
        // A step that is rejected changes nothing, but those before it have.
        let before = (steps.len() > 1).then(|| writer.state.clone());
        let effects = writer.write_all(steps, self.at).inspect_err(|_| {
            if let Some(before) = before {
                *writer.state = before;
            }
        })?;
        let revision = writer.state.revisions.at(writer.state.applied);
        let outcome = match added {
            Some((object, version, metadata)) => ValueOutcome::Added { revision, object, version, metadata },
            None => ValueOutcome::Committed { revision, objects },
        };
        Ok(writer.record_outcome(outcome, effects))
    }
}

impl ObjectWriter<'_> {
    /// Rejects an entry whose names may have other values now than when the primary looked them up.
    fn check_lookup(
        &self,
        (basis, generation): (LogIndex, Generation),
        buckets: impl IntoIterator<Item = u16>,
        is_unconditional: bool,
    ) -> Result<(), Rejection> {
        buckets.into_iter().try_for_each(|bucket| {
            if bucket >= VALUE_BUCKETS || self.request.id.sequence == 0 {
                return Err(malformed("a value's bucket or its request is out of range"));
            }
            // Buckets of different generations cannot be compared.
            if Some(generation) != self.state.generation() {
                return Err(Rejection::StaleGeneration(generation));
            }
            match self.state.revisions.may_have_changed(
                self.author.partition,
                bucket,
                basis,
                is_unconditional,
            ) {
                true => Err(Rejection::NameChanged),
                false => Ok(()),
            }
        })
    }

    fn write_all(&mut self, mut steps: Vec<(u16, ValueStep)>, at: UnixMillis) -> Applied {
        if steps.len() > 1 && mutant::is_on(Mutant::CommitPartOfTransaction) {
            steps.pop();
        }
        // Deletions make room in the quotas.
        steps.sort_by_key(|(_, step)| step.stored().is_some());
        let mut all = Effects::default();
        for (bucket, step) in steps {
            let Effects { contents, objects, .. } = match step {
                ValueStep::Put(new, expiry) => self.put_value(new, expiry)?,
                ValueStep::Delete(object) => self.state.delete_values(self.author, vec![object], at)?,
                ValueStep::Absent => continue,
                ValueStep::Edit(edited) => self.edit_value(*edited)?,
            };
            all.contents.extend(contents);
            all.objects.extend(objects);
            self.state.revisions.note_write(bucket, self.state.applied);
        }
        Ok(all)
    }

    pub(super) fn put_value(&mut self, new: NewObject, expiry: Expiry) -> Applied {
        if new.class != ObjectClass::Data {
            return Err(malformed("a value is a data object"));
        }
        let id = new.content.object;
        self.state.leases.check_expiry(id, expiry)?;
        let effects = if new.content.version == FIRST_VERSION {
            let effects = self.create(vec![new], false)?;
            // No token imports a data object, so there is nobody to wait for.
            let done = FinalizationResult::Done { holders: BTreeSet::new(), excluded: BTreeMap::new() };
            self.state.finalize_one(self.state.applied, self.request.id, done);
            effects
        } else {
            self.replace(new)?
        };
        self.state.leases.set_expiry(id, expiry, self.author, self.state.applied);
        Ok(effects)
    }

    pub(super) fn record_outcome(&mut self, outcome: ValueOutcome, effects: Effects) -> Effects {
        Effects { outcome: self.record_result(RequestState::Value(outcome)).outcome, ..effects }
    }
}

impl State {
    pub(super) fn delete_values(
        &mut self,
        author: &Author,
        objects: Vec<ObjectId>,
        at: UnixMillis,
    ) -> Applied {
        for id in &objects {
            let object = self.data_object(*id).filter(|object| object.partition == author.partition);
            object.ok_or(Rejection::NoSuchObject(*id))?;
            self.check_unprotected(author.partition, *id)?;
        }
        if !mutant::is_on(Mutant::KeepDeletedValue) {
            self.keep_objects(author, &objects, DeletionKind::Ordinary, at, false)?;
            self.remove_objects(&objects);
        }
        self.revisions.note_delete(author.partition, self.applied);
        Ok(Effects { objects, ..Effects::default() })
    }
}
