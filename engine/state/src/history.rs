//! The digest of the applied entries.
//!
//! Raft takes two entries with the same term and index for equal. That is wrong after a majority was restored from
//! snapshots, because it then writes these terms and indexes again. So each entry is hashed together with the digest of
//! all before it, and members compare the result.
//!
//! Only the last digests are kept. Older positions are compared by marks: each primary begins its term with a random
//! entry, so two members that have applied the same such entry have followed the same process since.

use std::collections::BTreeSet;

use imbl::OrdMap;
use keyraft_core::codec::{self, CodecError};
use keyraft_core::domain::{
    ConflictReport, ConflictingObject, GrantScope, HistoryDigest, LeaveReason, LogIndex, MemberId,
    ObjectDifference, ObjectId, Permission, Position, Principal, Role,
};
use keyraft_core::hash::sha256;
use keyraft_core::limits::{CONFLICT_ROWS_MAX, HISTORY_DIGESTS_MAX, HISTORY_MARKS_MAX};
use serde::{Deserialize, Serialize};

use crate::raft::{Entry, LogId, command_of};
use crate::released::Rule;
use crate::{Command, Object, Phase, State, SyncState, shared};

fn digest_of(value: &impl Serialize) -> Result<HistoryDigest, CodecError> {
    Ok(hash(&codec::encode(value)?))
}

fn hash(bytes: &[u8]) -> HistoryDigest {
    let hash = sha256(bytes);
    HistoryDigest(std::array::from_fn(|at| hash[at]))
}

fn chain(previous: HistoryDigest, entry: HistoryDigest) -> HistoryDigest {
    hash([previous.0, entry.0].as_flattened())
}

/// The first entry of a term, or its random one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    digest: HistoryDigest,
    /// All lower ids were reserved by then.
    next_object: ObjectId,
}

/// Empty while the group awaits its upgrade, and before the first entry of an epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The first entry with a digest.
    first: LogIndex,
    /// The digest before that entry.
    origin: Option<HistoryDigest>,
    /// The term of the last entry.
    term: u64,
    /// The last term with a random entry.
    marked_term: u64,
    #[serde(deserialize_with = "shared::map")]
    digests: OrdMap<LogIndex, HistoryDigest>,
    #[serde(deserialize_with = "shared::map")]
    marks: OrdMap<LogIndex, Mark>,
}

/// How a position relates to a state. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// The state has passed through it, as far as it remembers.
    Contained,
    /// The state has not reached its index.
    Ahead,
    /// The state has applied other entries up to its index.
    Diverged,
}

/// What the history needs of an entry, whose command is consumed when it is applied.
#[derive(Clone, Copy, Debug)]
pub struct EntryDigest {
    id: LogId,
    digest: HistoryDigest,
    is_random: bool,
}

impl EntryDigest {
    /// Hashes an entry.
    ///
    /// # Errors
    /// It cannot be encoded.
    pub fn of(entry: &Entry) -> Result<Self, CodecError> {
        let is_random = matches!(command_of(entry), Some(Command::MarkTerm(_)));
        Ok(Self { id: entry.log_id, digest: digest_of(entry)?, is_random })
    }
}

fn insert_bounded<V: Clone>(map: &mut OrdMap<LogIndex, V>, index: LogIndex, value: V, limit: usize) {
    map.insert(index, value);
    if let Some(oldest) = map.get_min().map(|(oldest, _)| *oldest).filter(|_| map.len() > limit) {
        map.remove(&oldest);
    }
}

impl History {
    /// True once the applied entries have a digest.
    pub fn has_begun(&self) -> bool {
        !self.digests.is_empty()
    }

    /// The digest with which the history begins. Only members and former members know it.
    pub fn origin(&self) -> Option<HistoryDigest> {
        self.origin
    }

    /// True if the primary of this term has yet to propose [`Command::MarkTerm`].
    pub fn lacks_mark_of(&self, term: u64) -> bool {
        self.has_begun() && self.marked_term != term
    }

    /// True if this state is known to have applied another entry at the index of this one.
    pub fn has_applied_other_than(&self, entry: &Entry) -> bool {
        let digest_at = |index: u64| self.digests.get(&LogIndex(index)).copied();
        let index = entry.log_id.index;
        let Some((own, previous)) = digest_at(index).zip(index.checked_sub(1).and_then(digest_at)) else {
            return false;
        };
        digest_of(entry).is_ok_and(|entry| chain(previous, entry) != own)
    }
}

impl State {
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Adds the entry that was just applied.
    ///
    /// # Errors
    /// The state cannot be encoded.
    pub fn extend_history(&mut self, entry: EntryDigest) -> Result<(), CodecError> {
        let (index, term) = (LogIndex(entry.id.index), entry.id.leader_id.term);
        if !self.follows(Rule::History) {
            return Ok(());
        }
        let previous = match self.history.digests.get_max().copied() {
            Some((last, _)) if last >= index => return Ok(()),
            Some((_, digest)) => digest,
            None => {
                let origin = self.initial_digest()?;
                (self.history.first, self.history.origin) = (index, Some(origin));
                origin
            }
        };
        let (history, digest) = (&mut self.history, chain(previous, entry.digest));
        insert_bounded(&mut history.digests, index, digest, HISTORY_DIGESTS_MAX);
        if entry.is_random || term != history.term || history.marks.is_empty() {
            let mark = Mark { digest, next_object: ObjectId(self.object_ids.next) };
            insert_bounded(&mut history.marks, index, mark, HISTORY_MARKS_MAX);
        }
        history.term = term;
        if entry.is_random {
            history.marked_term = term;
        }
        Ok(())
    }

    /// Stands for the entries before the first digest, so that members that had diverged before their upgrade are found.
    /// It has no texts, which releases word differently. The random ids of clients tell equal rows of objects apart.
    fn initial_digest(&self) -> Result<HistoryDigest, CodecError> {
        let objects = Vec::from_iter(
            self.objects().map(|(id, row)| (row.index, self.partitions.placement(id).protected)),
        );
        let access = (
            &self.applications,
            &self.access.operators,
            self.partitions.grants(),
            Vec::from_iter(self.all_pins()),
        );
        let (members, partitions) = (Vec::from_iter(self.members.keys()), &self.partitions.all);
        let contents = Vec::from_iter(self.contents());
        digest_of(&(objects, contents, access, members, partitions, &self.smks, self.requests.clients()))
    }

    pub fn position(&self) -> Position {
        let last = self.history.digests.get_max().zip(self.history.marks.get_max());
        Position { index: self.applied, digests: last.map(|((_, digest), (_, mark))| (*digest, mark.digest)) }
    }

    /// Looks for another member's position in this state's history.
    pub fn relation_of(&self, other: Position) -> Relation {
        let history = &self.history;
        if other.index > self.applied {
            return Relation::Ahead;
        }
        let had_history = self.history.has_begun() && history.first <= other.index;
        let is_equal = match other.digests {
            None => !had_history,
            Some((digest, last_mark)) => {
                let by_digest = history.digests.get(&other.index).map(|own| *own == digest);
                let by_mark = || history.marks.get_prev(&other.index).map(|(_, own)| own.digest == last_mark);
                had_history && by_digest.or_else(by_mark).unwrap_or(true)
            }
        };
        if is_equal { Relation::Contained } else { Relation::Diverged }
    }

    /// At the leader of `term`, while no later term can have begun: true if a position is of another history although it
    /// is ahead. A follower can be ahead of its leader, but only within the leader's term.
    pub fn is_ahead_in_other_term(&self, other: Position, term: u64) -> bool {
        let last_mark = |position: Position| position.digests.map(|(_, mark)| mark);
        self.history.has_begun()
            && self.history.marked_term == term
            && other.index > self.applied
            && last_mark(other) != last_mark(self.position())
    }

    /// Below which id an object is the same in this state and in one with another history, and whether all higher ids were
    /// reserved after they diverged.
    pub(crate) fn ids_shared_with(&self, other: &Self) -> (ObjectId, bool) {
        let is_shared = |(index, mark): &(&LogIndex, &Mark)| other.history.marks.get(*index) == Some(*mark);
        let Some((index, shared)) = self.history.marks.iter().rev().find(is_shared) else {
            return (ObjectId(0), false);
        };
        // A history usually leaves the shared one with a new term. That of a machine that has resumed with its memory does
        // so earlier, and fills the same block of ids with other keys.
        let after = LogIndex(index.0.saturating_add(1));
        let next_marks = [self, other].into_iter().filter_map(|state| state.history.marks.get_next(&after));
        let is_shared_before = |(next, _): &(&LogIndex, &Mark)| {
            let previous = LogIndex(next.0 - 1);
            let digests = [self, other].map(|state| state.history.digests.get(&previous));
            previous == *index || digests[0].is_some() && digests[0] == digests[1]
        };
        match next_marks.min_by_key(|(next, _)| **next).filter(is_shared_before) {
            Some((_, mark)) => (mark.next_object, true),
            None => (shared.next_object, false),
        }
    }
}

// Members whose history differs from the group's, and what only such a member knows.

impl State {
    /// The members that a primary has found to have another history.
    pub fn members_in_conflict(&self) -> impl Iterator<Item = MemberId> {
        let conflict = SyncState::OutOfSync(Some(LeaveReason::HistoryDiffers));
        self.members().filter(move |(_, row)| row.sync_state == conflict).map(|(id, _)| id)
    }

    /// What this state knows and the group's does not. Labels are in the envelopes, so the caller adds them.
    pub fn conflict_with(&self, group: &Self) -> ConflictReport {
        let (boundary, is_exact) = self.ids_shared_with(group);
        let in_group = |id: ObjectId| group.existing(id).filter(|_| id < boundary);
        let own = || self.objects().map(|(id, _)| id).filter(|id| self.existing(*id).is_some());
        let created = own().filter(|id| in_group(*id).is_none());
        let deleted = group.objects().map(|(id, _)| id);
        let deleted = deleted.filter(|id| in_group(*id).is_some() && self.existing(*id).is_none());
        let changed = own().filter(|id| {
            let place = |state: &Self| {
                (state.partitions.placement(*id).partition, state.partitions.placement(*id).protected)
            };
            in_group(*id).zip(self.existing(*id)).is_some_and(|(theirs, ours)| {
                // Both may have changed it, and then have the same version.
                let is_rewritten = ours.content == theirs.content && ours.index != theirs.index;
                ours.content.version > theirs.content.version || is_rewritten || place(self) != place(group)
            })
        });
        let mut objects = created
            .filter_map(|id| self.conflicting(id, ObjectDifference::Created))
            .chain(deleted.filter_map(|id| group.conflicting(id, ObjectDifference::Deleted)))
            .chain(changed.filter_map(|id| self.conflicting(id, ObjectDifference::Changed)));
        let mut permissions = self.permissions_only_in(group).into_iter();
        ConflictReport {
            objects: objects.by_ref().take(CONFLICT_ROWS_MAX).collect(),
            permissions: permissions.by_ref().take(CONFLICT_ROWS_MAX).collect(),
            left_out: (objects.count() + permissions.count()) as u64,
            is_exact,
        }
    }

    /// An object that is being created counts, because its creation may have been acknowledged.
    fn existing(&self, id: ObjectId) -> Option<&Object> {
        self.object(id).filter(|row| !matches!(row.phase, Phase::Deleting(_)))
    }

    fn conflicting(&self, object: ObjectId, difference: ObjectDifference) -> Option<ConflictingObject> {
        let partition = self.partitions.get(self.partitions.placement(object).partition)?.name.clone();
        Some(ConflictingObject {
            difference,
            object,
            class: self.object(object)?.class,
            partition,
            label: None,
        })
    }

    fn permissions_only_in(&self, group: &Self) -> Vec<Permission> {
        let members = group.members().map(|(id, _)| id).filter(|id| self.member(*id).is_none());
        let mut found: Vec<_> = members.map(Permission::Member).collect();
        let clients = group.applications.all().filter(|(name, tls)| !self.applications.has(name, *tls));
        found.extend(clients.map(|(name, _)| Permission::Client(name.clone())));
        let operators = group.access.operators().filter(|(name, tls)| {
            !self.access.has_operator(name, *tls)
                || self.is_suspended_operator(name) && !group.is_suspended_operator(name)
        });
        found.extend(operators.map(|(name, _)| Permission::Operator(name.clone())));

        let mut clients =
            BTreeSet::from_iter(group.applications.all().map(|(name, _)| Principal::of_application(name)));
        clients
            .extend(group.partitions.grants().clients().chain(self.partitions.grants().clients()).cloned());
        clients.retain(|client| !self.is_removed_client(client));
        for (id, partition) in group.partitions.iter() {
            let Ok((own_id, _)) = self.partitions.named(&partition.name) else { continue };
            for client in &clients {
                let (ours, theirs) = (self.scope_of(client, own_id), group.scope_of(client, id));
                let role = group.role_in(client, id).filter(|role| {
                    Some(*role) > self.role_in(client, own_id) || GrantScope::widens(ours, theirs)
                });
                found
                    .extend(role.map(|role| Permission::Grant(client.clone(), partition.name.clone(), role)));
            }
            for role in [Role::User, Role::SecurityOfficer] {
                let (ours, theirs) = (self.pin((own_id, role)), group.pin((id, role)));
                if theirs.hash.is_some() && ours.version > theirs.version {
                    found.push(Permission::Pin(partition.name.clone(), role));
                }
            }
        }
        found
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::raft::LeaderId;
    use crate::tests::fixtures::{create_objects, object, remove_objects, request_context};
    use crate::tests::fixtures::{group_at, group_of_three};
    use keyraft_core::domain::{
        ContentKey, Fingerprint, Generation, Name, ObjectClass, PartitionId, Version,
    };
    use keyraft_core::domain::{Feature, MemberId};
    use openraft::EntryPayload;

    fn entry(state: &State, term: u64, command: Command) -> Entry {
        let log_id = LogId::new(LeaderId { term }, state.applied().0 + 1);
        Entry { log_id, payload: EntryPayload::Normal(command) }
    }

    /// Applies a command like a member.
    pub fn commit(state: &mut State, term: u64, command: Command) {
        let entry = entry(state, term, command.clone());
        state.apply(LogIndex(entry.log_id.index), command);
        state.extend_history(EntryDigest::of(&entry).expect("encodes")).expect("encodes");
    }

    pub fn group() -> State {
        let mut state = group_of_three();
        commit(&mut state, 1, Command::MarkTerm([1; 16]));
        state
    }

    fn weight(weight: u32) -> Command {
        Command::SetWeight { member: MemberId(1), weight }
    }

    /// Members of different releases would otherwise report a conflict.
    #[test]
    fn digests_are_those_of_release_0_3_0() {
        let mut state = group_at(Feature::Base.level());
        commit(&mut state, 1, Command::MarkTerm([1; 16]));
        commit(&mut state, 1, weight(2));
        let (last, mark) = state.position().digests.expect("has digests");
        assert_eq!(
            [last, mark].map(|digest| data_encoding::HEXLOWER.encode(&digest.0)),
            ["a8ffdbbbec1db3cd852a8569480e5c64", "574970f236ab22bc17027fa3607327ab"]
        );
    }

    #[test]
    fn other_entry_with_the_same_term_and_index_is_found_also_after_a_checkpoint() {
        let (before, mut one, mut other) = (group(), group(), group());
        commit(&mut one, 1, weight(2));
        commit(&mut other, 1, weight(3));
        let one: State = codec::decode(&codec::encode(&one).expect("encodes"), 1 << 20).expect("decodes");
        assert_eq!(one.relation_of(other.position()), Relation::Diverged);
        assert_eq!(one.relation_of(before.position()), Relation::Contained);
        assert_eq!(before.relation_of(one.position()), Relation::Ahead);
        assert!(one.history.has_applied_other_than(&entry(&before, 1, weight(3))));
        assert!(!one.history.has_applied_other_than(&entry(&before, 1, weight(2))));
        assert!(!one.history.has_applied_other_than(&entry(&one, 1, weight(3))));
    }

    #[test]
    fn position_that_is_older_than_the_digests_is_compared_by_its_mark() {
        let (mut ahead, mut lost) = (group(), group());
        commit(&mut ahead, 2, Command::MarkTerm([2; 16]));
        commit(&mut lost, 2, Command::MarkTerm([3; 16]));
        [&mut ahead, &mut lost].into_iter().for_each(|state| commit(state, 2, weight(2)));
        let behind = ahead.position();
        (0..HISTORY_DIGESTS_MAX).for_each(|_| commit(&mut ahead, 2, weight(2)));
        assert_eq!(ahead.history.digests.len(), HISTORY_DIGESTS_MAX);
        assert_eq!(ahead.relation_of(behind), Relation::Contained);
        assert_eq!(ahead.relation_of(lost.position()), Relation::Diverged);
    }

    #[test]
    fn only_a_follower_of_the_same_term_may_be_ahead_of_its_leader() {
        let (mut leader, mut lost) = (group(), group());
        commit(&mut leader, 2, Command::MarkTerm([2; 16]));
        let mut follower = leader.clone();
        commit(&mut follower, 2, weight(2));
        (0..2).for_each(|_| commit(&mut lost, 1, weight(2)));
        assert!(leader.is_ahead_in_other_term(lost.position(), 2));
        assert!(!leader.is_ahead_in_other_term(follower.position(), 2));
        assert!(!leader.is_ahead_in_other_term(lost.position(), 3), "its own term has no mark yet");
    }

    fn create(state: &mut State, term: u64, id: u64) {
        let content = ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) };
        let (request, objects) =
            (request_context(1, id, 1, 0), vec![object(content, ObjectClass::SecretKey)]);
        commit(state, term, Command::ReserveIds { member: MemberId(1), count: 1 });
        commit(state, term, create_objects(request, objects.clone()));
        let result =
            crate::FinalizationResult::Done { holders: state.required(), excluded: Default::default() };
        let finalizations = vec![crate::Finalization { request: request.id, result }];
        commit(state, term, Command::Finalize { finalizations });
        assert_eq!(state.content_in(PartitionId::DEFAULT, ObjectId(id)), Some(content));
    }

    #[test]
    fn keys_deletions_and_revocations_of_the_lost_history_are_listed() {
        let (mut shared, web) = (group(), "web".parse::<Name>().expect("a name"));
        (1..=2).for_each(|id| create(&mut shared, 1, id));
        commit(
            &mut shared,
            1,
            Command::AddClient { name: web.clone(), tls: Fingerprint([1; 32]), host_config: None },
        );
        let (mut lost, mut current) = (shared.clone(), shared);
        create(&mut lost, 1, 3);
        commit(&mut lost, 1, remove_objects(request_context(1, 9, 1, 0), vec![ObjectId(1)]));
        commit(&mut lost, 1, Command::RemoveClient { name: web.clone() });
        commit(&mut current, 2, Command::MarkTerm([2; 16]));
        (3..=4).for_each(|id| create(&mut current, 2, id));

        let report = lost.conflict_with(&current);
        let objects = Vec::from_iter(report.objects.iter().map(|row| (row.difference, row.object.0)));
        assert_eq!(objects, [(ObjectDifference::Created, 3), (ObjectDifference::Deleted, 1)]);
        assert_eq!((report.permissions, report.is_exact), (vec![Permission::Client(web)], true));
    }

    #[test]
    fn key_is_listed_although_the_same_term_has_given_its_id_to_another() {
        let (mut lost, mut current) = (group(), group());
        create(&mut lost, 1, 1);
        commit(&mut current, 1, Command::SetWeight { member: MemberId(1), weight: 2 });
        create(&mut current, 1, 1);
        commit(&mut current, 2, Command::MarkTerm([2; 16]));
        let report = lost.conflict_with(&current);
        let objects = Vec::from_iter(report.objects.iter().map(|row| (row.difference, row.object.0)));
        assert_eq!((objects, report.is_exact), (vec![(ObjectDifference::Created, 1)], false));
    }
}
