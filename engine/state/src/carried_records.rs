//! Audit records that have travelled in the entries of their changes, and may not be in an audit log yet.
//!
//! The log is purged, and a member may be away for any time, so the state keeps each record with the outcome of its change.
//! It drops the record when the member that has received the request says that its audit log has it.

use crate::{Command, CommandResult, RequestState, State};
use imbl::OrdMap;
use keyraft_core::domain::{Envelope, Generation, LogIndex, MemberId, RequestId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The first audit record of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CarriedRecord {
    /// The member that has received the request.
    pub member: MemberId,
    /// A random number that its process has drawn.
    pub process: u64,
    /// The number of the request in that process.
    pub number: u64,
    /// That member's audit log has the records of the entries up to this one.
    pub written: LogIndex,
    pub generation: Generation,
    /// It has labels, so it is encrypted with the envelope key of that generation.
    pub sealed: Envelope,
}

/// A carried record whose entry was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptRecord {
    pub record: CarriedRecord,
    pub request: RequestId,
    /// A creation that succeeds later stays at `Creating`.
    pub outcome: RequestState,
}

/// By the member that has received the request, and by the entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CarriedRecords(
    #[serde(deserialize_with = "crate::shared::map")] OrdMap<(MemberId, LogIndex), Arc<KeptRecord>>,
);

impl CarriedRecords {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The records of a member that follow an entry, oldest first.
    pub fn after(&self, member: MemberId, index: LogIndex) -> impl Iterator<Item = (LogIndex, &KeptRecord)> {
        let rows = self.0.range((member, LogIndex(index.0.saturating_add(1)))..=(member, LogIndex(u64::MAX)));
        rows.map(|((_, index), row)| (*index, &**row))
    }

    /// The members that have records, which may be former ones.
    pub fn members(&self) -> Vec<MemberId> {
        let mut members = Vec::from_iter(self.0.keys().map(|(member, _)| *member));
        members.dedup();
        members
    }

    pub(crate) fn uses_generation(&self, generation: Generation) -> bool {
        self.0.values().any(|row| row.record.generation == generation)
    }

    pub(crate) fn release(&mut self, member: MemberId, up_to: LogIndex) {
        let rows = self.0.range((member, LogIndex(0))..=(member, up_to));
        for key in Vec::from_iter(rows.map(|(key, _)| *key)) {
            self.0.remove(&key);
        }
    }

    /// A rejected entry has changed nothing, so it needs no record here.
    pub(crate) fn keep(
        &mut self,
        index: LogIndex,
        (request, record): (RequestId, CarriedRecord),
        result: &CommandResult,
    ) {
        self.release(record.member, record.written);
        if let CommandResult::Request(outcome) = result {
            self.0.insert(
                (record.member, index),
                Arc::new(KeptRecord { record, request, outcome: outcome.clone() }),
            );
        }
    }

    /// The request table forgets an outcome when its client goes on. Only aborts are noted, because this looks at all records.
    pub(crate) fn note_abort(&mut self, request: RequestId, aborted: &RequestState) {
        let rows = self.0.iter().filter(|(_, row)| row.request == request);
        for key in Vec::from_iter(rows.map(|(key, _)| *key)) {
            Arc::make_mut(&mut self.0[&key]).outcome = aborted.clone();
        }
    }
}

impl State {
    pub fn carried_records(&self) -> &CarriedRecords {
        &self.carried_records
    }
}

impl Command {
    pub(crate) fn take_record(&mut self) -> Option<(RequestId, CarriedRecord)> {
        let Self::ChangeObjects { request, record, .. } = self else { return None };
        Some((request.id, *record.take()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{apply, envelope, group_at, group_of_three, object, request_context};
    use crate::{Author, Authorship, Finalization, FinalizationResult, ObjectChange, Refusal, Rejection};
    use keyraft_core::codec::{decode, encode};
    use keyraft_core::domain::{ContentKey, Feature, ObjectClass, ObjectId, PartitionId, Version};

    const M1: MemberId = MemberId(1);

    fn create(id: u64, member: MemberId, written: LogIndex, generation: u32) -> Command {
        let content = ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
        let (generation, sealed) = (Generation(generation), envelope());
        Command::ChangeObjects {
            request: request_context(1, 1, id, id),
            author: Authorship::Checked(Author::operator(PartitionId::DEFAULT)),
            change: ObjectChange::Create {
                objects: vec![object(content, ObjectClass::SecretKey)],
                protected: false,
            },
            record: Some(
                CarriedRecord { member, process: 7, number: id, written, generation, sealed }.into(),
            ),
        }
    }

    fn group() -> State {
        let mut state = group_of_three();
        apply(&mut state, Command::ReserveIds { member: M1, count: 9 });
        state
    }

    fn numbers(state: &State, member: MemberId) -> Vec<u64> {
        state.carried_records().after(member, LogIndex(0)).map(|(_, row)| row.record.number).collect()
    }

    #[test]
    fn record_is_kept_until_its_own_member_releases_it() {
        let state = &mut group();
        apply(state, create(1, M1, LogIndex(0), 1));
        let first = state.applied();
        apply(state, create(2, M1, LogIndex(0), 1));
        apply(state, create(3, MemberId(2), LogIndex(99), 1));
        assert_eq!((numbers(state, M1), numbers(state, MemberId(2))), (vec![1, 2], vec![3]));
        assert_eq!(decode(&encode(&*state).expect("encodes"), 1 << 20).as_ref(), Ok(&*state));
        apply(state, create(4, M1, first, 1));
        assert_eq!(numbers(state, M1), [2, 4]);
        assert!(state.carried_records.uses_generation(Generation(1)));
        apply(state, Command::ReleaseRecords(M1, LogIndex(99)));
        assert_eq!(state.carried_records().members(), [MemberId(2)]);
    }

    #[test]
    fn change_is_rejected_if_its_record_could_become_unreadable() {
        let state = &mut group();
        let stale = CommandResult::Rejected(Rejection::StaleGeneration(Generation(2)));
        assert_eq!(apply(state, create(1, M1, LogIndex(0), 2)), stale);
        assert_eq!((state.object_count(), state.carried_records().count()), (0, 0));
    }

    #[test]
    fn record_of_an_aborted_creation_says_so() {
        let state = &mut group();
        apply(state, create(1, M1, LogIndex(0), 1));
        let (request, refusal) =
            (request_context(1, 1, 1, 1).id, Refusal { member: M1, reason: "full".into() });
        let result = FinalizationResult::Aborted(refusal.clone());
        apply(state, Command::Finalize { finalizations: vec![Finalization { request, result }] });
        let outcomes = state.carried_records().after(M1, LogIndex(0)).map(|(_, row)| row.outcome.clone());
        assert_eq!(Vec::from_iter(outcomes), [RequestState::Aborted(refusal)]);
    }

    #[test]
    fn entry_with_a_record_has_a_form_that_the_previous_release_is_not_sent() {
        let command = create(1, M1, LogIndex(5), 1);
        let bytes = encode(&command).expect("encodes");
        assert_eq!(bytes[1], 55);
        assert!(bytes.ends_with(&[&[1, 7, 1, 5, 1][..], &[0; 12], &[3, 5, 5, 5]].concat()), "{bytes:?}");
        assert_eq!(decode(&bytes, 999).as_ref(), Ok(&command));
        assert!(group_at(Feature::Base.level()).decodable(command).is_err());
    }
}
