//! Members whose history differs from the group's, and what only such a member knows.

use crate::{Object, Phase, State, SyncState};
use keyraft_core::domain::{
    ConflictReport, ConflictingObject, LeaveReason, MemberId, ObjectDifference, ObjectId, Permission,
    Principal, Role,
};
use keyraft_core::limits::CONFLICT_ROWS_MAX;
use std::collections::BTreeSet;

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
                let role =
                    group.role_in(client, id).filter(|role| Some(*role) > self.role_in(client, own_id));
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
mod tests {
    use super::*;
    use crate::Command;
    use crate::history::tests::{commit, group};
    use crate::tests::fixtures::{create_objects, object, remove_objects, request_context};
    use keyraft_core::domain::{ContentKey, Fingerprint, Generation, ObjectClass, Version};
    use keyraft_core::domain::{Name, PartitionId};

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
