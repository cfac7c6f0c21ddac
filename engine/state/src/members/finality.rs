//! Which revocations every member has applied.
//!
//! A member that is cut off goes on serving from its own state, so it still uses a key that was deleted meanwhile, and
//! accepts a client that was removed. A revocation is therefore *final* only when no member can serve without it. Each
//! revocation marks all members as lacking it. The primary then has them store it, and records that with
//! [`Command::ConfirmRevocations`]. With fencing, it does the same for those whose lease has ended.
//!
//! A removed member gets no more entries. Unless it was known to be stopped, it lacks its own removal and everything
//! later, until an operator states that its machine is off, or a member joins under its name.
//!
//! Invariant: `open` is empty exactly if `lacking` is, and each member in `lacking` is listed or in `removed`.

use crate::{Applied, Authorship, Command, Effects, ObjectChange, PinChange, Rejection, State, SyncState};
use keyraft_core::domain::{
    AbsentMachine, Feature, Fingerprint, GrantScope, JoinSecretCheck, LogIndex, MachineState,
    ManagementChange, MemberId, MemberInfo, Name, PartitionChange, PartitionId, Principal, Revocation, Role,
};
use keyraft_core::domain::{HttpLoginChange, TokenChange};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The removed machines whose secrets are remembered. One that may still serve is never forgotten.
const REMOVED_MACHINES_MAX: usize = 32;

/// The revocations that are not final, and the machines of removed members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Finality {
    /// The last revocation.
    last: LogIndex,
    /// The members that may lack a revocation, each with the first entry that it may lack.
    lacking: BTreeMap<MemberId, LogIndex>,
    /// The oldest first.
    open: Vec<(LogIndex, Revocation)>,
    removed: BTreeMap<MemberId, RemovedMachine>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RemovedMachine {
    name: String,
    /// True if it had confirmed fencing, so that it stops serving with its lease.
    is_fenced: bool,
    /// The versions of the PINs that setup has left there.
    pins: Vec<(Role, u32)>,
    join_secret: Option<JoinSecretCheck>,
    /// The recovery keys whose private half it had.
    recovery_keys: Vec<Fingerprint>,
}

impl State {
    /// The entry of the last revocation.
    pub fn last_revocation(&self) -> LogIndex {
        self.finality.last
    }

    /// The members, also removed ones, that may serve without a revocation up to this entry.
    pub fn members_lacking(&self, up_to: LogIndex) -> impl Iterator<Item = MemberId> {
        self.finality.lacking.iter().filter(move |(_, first)| **first <= up_to).map(|(member, _)| *member)
    }

    /// True if a member, also a removed one, uses keys only while it has a lease.
    pub fn is_fenced(&self, member: MemberId) -> bool {
        self.fence().is_some_and(|fence| match self.finality.removed.get(&member) {
            Some(machine) => machine.is_fenced,
            None => !fence.unconfirmed.contains(&member),
        })
    }

    /// The name of a member, or of a removed one whose machine is remembered.
    pub fn machine_name(&self, member: MemberId) -> Option<&str> {
        let removed = || Some(&self.finality.removed.get(&member)?.name);
        self.member(member).map(|row| &row.info.name).or_else(removed).map(String::as_str)
    }

    /// The machines that need an operator's attention. Members in sync are left out, because they confirm in a moment.
    pub fn absent_machines(&self) -> Vec<AbsentMachine> {
        let Finality { lacking, open, removed, .. } = &*self.finality;
        let away = lacking
            .keys()
            .filter(|id| self.member(**id).is_some_and(|row| row.sync_state != SyncState::InSync));
        let describe = |member: &MemberId| {
            let (first, machine) = (lacking.get(member), removed.get(member));
            let lacks = open.iter().filter(|(index, _)| first.is_some_and(|first| index >= first));
            let is_valid = |(role, version): &&(Role, u32)| {
                let id = (PartitionId::DEFAULT, *role);
                self.old_pin(id).into_iter().chain([self.pin(id)]).any(|pin| pin.version == *version)
            };
            let known = machine.into_iter().flat_map(|machine| &machine.pins);
            AbsentMachine {
                member: *member,
                name: self.machine_name(*member).unwrap_or_default().into(),
                is_removed: machine.is_some(),
                lacks: lacks.map(|(_, revocation)| revocation.clone()).collect(),
                pins: known.filter(is_valid).map(|(role, _)| *role).collect(),
                join_secret: machine.and_then(|machine| machine.join_secret),
                recovery_keys: self
                    .present_recovery_keys(machine.into_iter().flat_map(|it| &it.recovery_keys)),
            }
        };
        let machines = away.chain(removed.keys()).map(describe);
        machines
            .filter(|it| {
                !it.lacks.is_empty()
                    || !it.pins.is_empty()
                    || it.join_secret.is_some()
                    || !it.recovery_keys.is_empty()
            })
            .collect()
    }

    /// What a command takes away if it succeeds. Like an overwritten value, a deleted one is none: reads of values are
    /// confirmed by a quorum unless their caller accepts an old answer.
    pub(crate) fn revocation_by(&self, command: &Command) -> Option<Revocation> {
        let name = |id| Some(self.partitions.get(id)?.name.clone());
        match command {
            _ if !self.supports(Feature::Finality) => None,
            Command::ChangeObjects { author, change, .. } => {
                let object = match change {
                    ObjectChange::Remove { objects, .. } => *objects.first()?,
                    ObjectChange::Destroy(object, ..) => *object,
                    ObjectChange::Restrict { object, .. }
                    | ObjectChange::RestrictProtected { object, .. } => {
                        return Some(Revocation::Restriction(object.content.object));
                    }
                    _ => return None,
                };
                match author {
                    Authorship::Checked(by) | Authorship::Scoped(by, _) if !by.who.is_operator() => {
                        name(by.partition).map(Revocation::Deletions)
                    }
                    _ => Some(Revocation::Deletion(object)),
                }
            }
            Command::ChangePin {
                author: Authorship::Checked(by),
                role,
                change: PinChange::Set { .. } | PinChange::SetKeepingOld { .. },
            } => Some(Revocation::Pin(name(by.partition)?, *role)),
            Command::Tokens(TokenChange::Revoke(client, _)) => Some(Revocation::Credential(client.clone())),
            Command::RemoveClient { name } => Some(Revocation::Client(name.clone())),
            Command::RemoveMember { member } | Command::EndMembership { member, .. } => {
                Some(Revocation::Member(*member))
            }
            Command::Manage { change, .. } => self.revocation_by_operator(change),
            _ => None,
        }
    }

    fn revocation_by_operator(&self, change: &ManagementChange) -> Option<Revocation> {
        let changes_anything = match change {
            ManagementChange::Partition(name, PartitionChange::Grant(client, role)) => {
                self.role_in(client, self.partitions.named(name).ok()?.0) > Some(*role)
            }
            ManagementChange::Partition(name, PartitionChange::GrantScope(client, role, scope)) => {
                let (id, _) = self.partitions.named(name).ok()?;
                self.role_in(client, id)? > *role
                    || GrantScope::widens(scope.as_ref(), self.scope_of(client, id))
            }
            ManagementChange::HttpLogin(client, HttpLoginChange::Bind(role, binding)) => {
                self.jwt_binding(role).is_some_and(|it| !it.is_suspended)
                    && !self.is_bound(client, role, binding)
            }
            ManagementChange::SetLogin { client, method } => {
                self.access.login_method(&Principal::of_application(client)) != *method
            }
            _ => true,
        };
        change.revocation().filter(|_| changes_anything)
    }

    /// The current entry is a revocation.
    pub(crate) fn record_revocation(&mut self, revocation: Revocation) {
        let Finality { last, lacking, open, .. } = Arc::make_mut(&mut self.finality);
        *last = self.applied;
        // A member that has never been in sync serves only after a later entry.
        for (member, _) in self.members.iter().filter(|(_, row)| row.sync_state != SyncState::OutOfSync(None))
        {
            lacking.entry(*member).or_insert(self.applied);
        }
        open.retain(|(_, earlier)| *earlier != revocation);
        open.push((self.applied, revocation));
        if open.len() > limits::REVOCATIONS_LISTED_MAX {
            open.remove(0);
            open[0].1 = Revocation::Earlier;
        }
    }

    /// These members never serve again without the entries up to this one.
    pub(crate) fn confirm_revocations(&mut self, members: &BTreeSet<MemberId>, up_to: LogIndex) -> Effects {
        let Finality { last, lacking, open, .. } = Arc::make_mut(&mut self.finality);
        lacking.retain(|member, first| {
            if members.contains(member) {
                *first = LogIndex(up_to.0.saturating_add(1)).max(*first);
            }
            first <= last
        });
        let first = lacking.values().min().copied();
        open.retain(|(index, _)| first.is_some_and(|first| *index >= first));
        self.deleted.begin_keeping(first);
        Effects::default()
    }

    /// Removes a member, and remembers its machine. `has_stopped` counts only while it stays out of the in-sync set.
    pub(crate) fn end_membership(
        &mut self,
        member: MemberId,
        has_stopped: bool,
        join_secret: Option<JoinSecretCheck>,
    ) -> Applied {
        let (row, is_fenced) = (self.member(member).cloned(), self.is_fenced(member));
        let clients = self.clients_of_machine(member);
        let effects = self.remove_member(member)?;
        let Some(row) = row.filter(|_| self.supports(Feature::Finality)) else { return Ok(effects) };
        let mut info = row.info;
        // A member that has never run has reported nothing.
        let secrets = &mut info.profile.machine_secrets;
        secrets.join_secret = secrets.join_secret.or(join_secret);
        self.retire_machine(member, &info, is_fenced, (member, clients));
        let lacking = &mut Arc::make_mut(&mut self.finality).lacking;
        match row.sync_state {
            SyncState::OutOfSync(reason) if has_stopped || reason.is_none() => drop(lacking.remove(&member)),
            _ => drop(lacking.entry(member).or_insert(self.applied)),
        }
        Ok(effects)
    }

    /// Ends the clients of a machine whose member has left the list, and records under the id `member` which secrets it
    /// knew. `former` is the id that its member had.
    fn retire_machine(
        &mut self,
        member: MemberId,
        info: &MemberInfo,
        is_fenced: bool,
        (former, clients): (MemberId, Vec<Name>),
    ) {
        let (name, reported) = (&info.name, &info.profile.machine_secrets);
        // Even if it has not reported that, setup has given it the user's PIN with its client, and the first machine the
        // security officer's too.
        let is_first = former == super::FIRST_MEMBER && !clients.is_empty();
        let pins = [(Role::User, !clients.is_empty()), (Role::SecurityOfficer, is_first)];
        let pins = pins.into_iter().filter(|(role, knew)| {
            (*knew || reported.pins.contains(role)) && self.pins().pin(*role).hash.is_some()
        });
        let pins = pins.map(|(role, _)| (role, self.pins().pin(role).version)).collect();
        clients.into_iter().for_each(|client| drop(self.remove_client(client)));
        if !self.supports(Feature::Finality) {
            return;
        }
        let (join_secret, recovery_keys) =
            (reported.join_secret, self.present_recovery_keys(reported.recovery_keys.iter()));
        let Finality { lacking, removed, .. } = Arc::make_mut(&mut self.finality);
        let oldest = removed.keys().copied().find(|member| !lacking.contains_key(member));
        if let Some(oldest) = oldest.filter(|_| removed.len() >= REMOVED_MACHINES_MAX) {
            removed.remove(&oldest);
        }
        removed.insert(
            member,
            RemovedMachine { name: name.clone(), is_fenced, pins, join_secret, recovery_keys },
        );
    }

    /// Stating it for a machine that is forgotten changes nothing.
    pub(crate) fn declare_machine(
        &mut self,
        member: MemberId,
        machine: MachineState,
    ) -> Result<(), Rejection> {
        if self.member(member).is_some() || self.is_future_member(member) {
            return Err(crate::malformed(&format!(
                "{member} is no removed member: see 'keyraft member remove'"
            )));
        }
        self.confirm_revocations(&[member].into(), self.applied);
        if machine == MachineState::Wiped {
            Arc::make_mut(&mut self.finality).removed.remove(&member);
        }
        Ok(())
    }

    /// A member has joined. Whoever gives it the name of a removed one states that the old machine is off.
    pub(crate) fn replace_namesakes(&mut self, name: &str) {
        let namesakes = self.finality.removed.iter().filter(|(_, machine)| machine.name == name);
        let namesakes = namesakes.map(|(member, _)| *member).collect();
        self.confirm_revocations(&namesakes, self.applied);
    }

    /// Completes the first state of an epoch that follows `before`. Whoever begins one states that the machines of all
    /// other members are off. A member from a backup has the id and perhaps the name of its writer, but any machine.
    pub fn retire_lost_machines(&mut self, before: &Self, is_from_backup: bool) {
        if is_from_backup {
            // They belong to the audit logs of the group that was backed up.
            self.carried_records = Default::default();
        }
        let finality = Arc::make_mut(&mut self.finality);
        *finality = Finality { removed: std::mem::take(&mut finality.removed), ..Finality::default() };
        self.deleted.begin_keeping(None);
        for (member, row) in before.members() {
            let clients = (member, before.clients_of_machine(member));
            match self.member(member) {
                None => self.retire_machine(member, &row.info, false, clients),
                // The new epoch skips this id.
                Some(_) if is_from_backup => {
                    self.retire_machine(before.next_member_id(), &row.info, false, clients)
                }
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
