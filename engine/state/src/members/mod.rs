//! The member list: the first member, invitations, removals and the in-sync set.
//!
//! This list says who belongs to the group, and Raft's membership follows it. A member is admitted with an invitation that
//! the same entry uses up, and gets an id that is never given out again. It keeps its own record up to date by announcing
//! it. A removal revokes all open invitations, because the removed member may know one.
//!
//! A member in Raft's quorum has the log, but its token may lack keys. So each member also has a [`SyncState`]. Changes wait
//! for those that are in sync or are entering the set, and only those in sync use keys. The last member in sync can neither
//! leave the set nor be removed, because it may be the only one with an acknowledged key.

pub(crate) mod addresses; // virtual addresses
pub(crate) mod epoch; // the first state of a new cluster epoch
pub(crate) mod finality; // which revocations every member has applied
pub(crate) mod places; // weights, and the places of removed members

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

use imbl::OrdMap;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{InviteId, IsolatedService, LogIndex, MemberId, MemberInfo};
use keyraft_core::limits::{
    DOMAINS_MAX, INVITES_MAX, MEMBERS_MAX, PUBLIC_KEY_MAX_BYTES, TEXT_MAX_BYTES, TOKEN_MECHANISMS_MAX,
};
use serde::{Deserialize, Serialize};

use crate::released::Rule;
use crate::smk::cloning::check_smk;
use crate::{
    Applied, Bootstrap, CommandResult, Effects, Group, Invite, LeaveReason, Member, Rejection,
    RejoinAttempts, ServingRole, State, SyncState, malformed, truncate_reason,
};

/// Key types that a member may announce.
const MEMBER_KEY_TYPES_MAX: usize = 64;
const FIRST_MEMBER: MemberId = MemberId(1);

fn members_changed() -> Effects {
    Effects { group_data_changed: true, ..Effects::default() }
}

/// The member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members(pub(crate) OrdMap<MemberId, Member>);

impl Deref for Members {
    type Target = OrdMap<MemberId, Member>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Members {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Members {
    pub(crate) fn set_priority(&mut self, index: LogIndex, id: MemberId, priority: u8) -> Applied {
        let member = self.get_mut(&id).ok_or(Rejection::NoSuchMember(id))?;
        member.priority = priority;
        member.index = index;
        Ok(members_changed())
    }

    pub(crate) fn leave_in_sync(&mut self, index: LogIndex, id: MemberId, reason: LeaveReason) -> Applied {
        self.check_not_last(id)?;
        let member = self.get_mut(&id).ok_or(Rejection::NoSuchMember(id))?;
        // A conflict is usually found when a member returns, and replaces the reason for which it has left.
        let is_new_conflict = reason == LeaveReason::HistoryDiffers
            && member.sync_state != SyncState::OutOfSync(Some(LeaveReason::HistoryDiffers));
        if matches!(member.sync_state, SyncState::OutOfSync(_)) && !is_new_conflict {
            return Err(Rejection::WrongSyncState(id));
        }
        member.sync_state = SyncState::OutOfSync(Some(truncate_reason(reason)));
        member.index = index;
        Ok(members_changed())
    }

    /// Members that are not in sync count as active, because they will be readmitted.
    pub(crate) fn set_serving_role(
        &mut self,
        index: LogIndex,
        id: MemberId,
        serving_role: ServingRole,
    ) -> Applied {
        let has_other_active =
            self.iter().any(|(other, member)| *other != id && member.serving_role == ServingRole::Active);
        let member = self.get_mut(&id).ok_or(Rejection::NoSuchMember(id))?;
        if member.serving_role == serving_role {
            return Ok(Effects::default());
        }
        if serving_role == ServingRole::Standby && !has_other_active {
            return Err(Rejection::LastActive(id));
        }
        member.serving_role = serving_role;
        member.index = index;
        Ok(members_changed())
    }

    pub(crate) fn count_retry(&mut self, index: LogIndex, id: MemberId) -> Applied {
        let member = self.out_of_sync_member(id)?;
        member.rejoin_attempts.tries = member.rejoin_attempts.tries.saturating_add(1);
        member.index = index;
        Ok(members_changed())
    }

    /// There is nothing to do for a member that is in sync or about to be.
    pub(crate) fn request_readmission(&mut self, index: LogIndex, id: MemberId) -> Applied {
        match self.out_of_sync_member(id) {
            Ok(member) => {
                member.rejoin_attempts.requested = true;
                member.index = index;
                Ok(members_changed())
            }
            Err(Rejection::WrongSyncState(_)) => Ok(Effects::default()),
            Err(other) => Err(other),
        }
    }

    /// A member that is not in the in-sync set.
    fn out_of_sync_member(&mut self, id: MemberId) -> Result<&mut Member, Rejection> {
        let member = self.get_mut(&id).ok_or(Rejection::NoSuchMember(id))?;
        match member.sync_state {
            SyncState::OutOfSync(Some(_)) => Ok(member),
            _ => Err(Rejection::WrongSyncState(id)),
        }
    }

    /// Members that are about to be in sync do not count, because they may lack any key.
    pub(crate) fn check_not_last(&self, id: MemberId) -> Result<(), Rejection> {
        let member = self.get(&id).ok_or(Rejection::NoSuchMember(id))?;
        let is_in_sync = |member: &&Member| member.sync_state == SyncState::InSync;
        if is_in_sync(&member) && self.values().filter(is_in_sync).count() == 1 {
            return Err(Rejection::LastInSync(id));
        }
        Ok(())
    }
}

impl State {
    pub(crate) fn bootstrap(&mut self, index: LogIndex, bootstrap: Bootstrap) -> Applied {
        if self.group.is_some() {
            return Err(Rejection::AlreadyBootstrapped);
        }
        let Bootstrap { group, epoch, label, info, smk, authority, options } = bootstrap;
        check_member_info(&info)?;
        if label.is_empty() || label.len() > TEXT_MAX_BYTES {
            return Err(malformed("the label is empty or too long"));
        }
        check_smk(&smk)?;
        self.begin_at_level_of(info.release);
        self.group = Some(Group { id: group, epoch, label, authority });
        self.choose_own_revisions();
        self.options = options;
        self.set_isolated_service(index, options.isolated_service);
        self.smks.insert(smk.generation, smk);
        self.members.insert(FIRST_MEMBER, Member::new(info, SyncState::InSync, ServingRole::Active, index));
        self.record_admitted_generation(FIRST_MEMBER);
        self.next_member = FIRST_MEMBER.0 + 1;
        self.object_ids.next = 1;
        Ok(members_changed())
    }

    pub(crate) fn create_invite(
        &mut self,
        id: InviteId,
        secret_hash: [u8; 32],
        expires: UnixMillis,
        at: UnixMillis,
        serving_role: ServingRole,
    ) -> Applied {
        self.drop_expired(at);
        if self.invites.contains_key(&id) || expires <= at {
            return Err(Rejection::InviteInvalid);
        }
        if self.invites.len() >= INVITES_MAX {
            return Err(Rejection::TooManyInvites);
        }
        self.invites.insert(id, Invite { secret_hash, expires, serving_role });
        Ok(members_changed())
    }

    pub(crate) fn admit(
        &mut self,
        index: LogIndex,
        invite: InviteId,
        at: UnixMillis,
        info: MemberInfo,
    ) -> Applied {
        self.drop_expired(at);
        let serving_role =
            self.invites.get(&invite).map(|invite| invite.serving_role).ok_or(Rejection::InviteInvalid)?;
        if self.members.len() >= MEMBERS_MAX {
            return Err(Rejection::TooManyMembers);
        }
        check_member_info(&info)?;
        self.check_release(info.release)?;
        self.check_unique(&info, None)?;
        self.invites.remove(&invite);
        let id = MemberId(self.next_member);
        self.next_member += 1;
        self.record_admitted_generation(id);
        self.replace_namesakes(&info.name);
        let is_fips = info.profile.fips;
        self.members.insert(id, Member::new(info, SyncState::OutOfSync(None), serving_role, index));
        let objects = if is_fips { self.update_fips_exclusions(id) } else { Vec::new() };
        Ok(Effects { outcome: CommandResult::Admitted(id), objects, ..members_changed() })
    }

    /// Removes expired invitations. The time is part of the command, so that all members remove the same
    /// ones.
    fn drop_expired(&mut self, at: UnixMillis) {
        let expired: Vec<InviteId> =
            self.invites.iter().filter(|(_, invite)| invite.expires <= at).map(|(id, _)| *id).collect();
        for id in expired {
            self.invites.remove(&id);
        }
    }

    pub(crate) fn announce(&mut self, index: LogIndex, id: MemberId, info: MemberInfo) -> Applied {
        check_member_info(&info)?;
        self.check_release(info.release)?;
        self.check_unique(&info, Some(id))?;
        let member = self.members.get_mut(&id).ok_or(Rejection::NoSuchMember(id))?;
        if member.info.transport_key != info.transport_key {
            self.rotation.forget_token_of(id);
            std::sync::Arc::make_mut(&mut self.lock).replacing.remove(&id);
        }
        let has_changed_mode = member.info.profile.fips != info.profile.fips;
        member.info = info;
        member.index = index;
        self.fill_vacant_places();
        let objects = if has_changed_mode { self.update_fips_exclusions(id) } else { Vec::new() };
        Ok(Effects { objects, ..members_changed() })
    }

    /// Checks what a member's removal needs. An unknown member passes, because this state may be behind.
    ///
    /// # Errors
    /// It lacks an approval, or the group cannot do without the member.
    pub fn check_removal(&self, member: MemberId) -> Result<(), Rejection> {
        self.check_approved(&crate::Command::RemoveMember { member })?;
        self.member(member).map_or(Ok(()), |_| self.check_dispensable(member))
    }

    fn check_dispensable(&self, id: MemberId) -> Result<(), Rejection> {
        self.check_not_last_holder(id)?;
        self.members.check_not_last(id)?;
        self.check_not_last_recipient(id)
    }

    /// Removes a member. Creations and deletions no longer wait for its confirmation. All open invitations
    /// are revoked, because the removed member may have created or read one and could use it to join again.
    pub(crate) fn remove_member(&mut self, id: MemberId) -> Applied {
        self.check_dispensable(id)?;
        let removed = self.members.remove(&id).ok_or(Rejection::NoSuchMember(id))?;
        self.vacate_places(id, &removed.info.name);
        self.lock_mut().accepted_names.remove(&removed.info.name);
        self.object_ids.reserved.remove(&id);
        self.invites = OrdMap::new();
        self.forget_fence_of(id);
        self.record_former_member(id);
        Ok(members_changed())
    }

    pub(crate) fn enter_in_sync(&mut self, index: LogIndex, id: MemberId) -> Applied {
        let is_waiting = self.lacks_locked_smk(id);
        let member = self.members.get_mut(&id).ok_or(Rejection::NoSuchMember(id))?;
        if is_waiting || !matches!(member.sync_state, SyncState::OutOfSync(_)) {
            return Err(Rejection::WrongSyncState(id));
        }
        if matches!(member.sync_state, SyncState::OutOfSync(Some(_))) {
            member.rejoin_attempts.tries = member.rejoin_attempts.tries.saturating_add(1);
        }
        member.sync_state = SyncState::Entering(index);
        member.index = index;
        Ok(members_changed())
    }

    pub(crate) fn reach_in_sync(&mut self, index: LogIndex, id: MemberId, reached: LogIndex) -> Applied {
        let member = self.members.get_mut(&id).ok_or(Rejection::NoSuchMember(id))?;
        match member.sync_state {
            SyncState::Entering(entered) if reached >= entered => {
                member.sync_state = SyncState::InSync;
                member.rejoin_attempts = RejoinAttempts::default();
                member.index = index;
                self.fill_vacant_places();
                Ok(members_changed())
            }
            _ => Err(Rejection::WrongSyncState(id)),
        }
    }

    fn check_unique(&self, info: &MemberInfo, except: Option<MemberId>) -> Result<(), Rejection> {
        for (_, other) in self.members.iter().filter(|(id, _)| Some(**id) != except) {
            if other.info.name == info.name {
                return Err(Rejection::MemberExists(info.name.clone()));
            }
            // Members can exchange their addresses, and announce that one after the other.
            let may_share = except.is_some() && self.follows(Rule::SharedAddresses);
            if other.info.address == info.address && !may_share {
                return Err(Rejection::MemberExists(info.address.clone()));
            }
        }
        Ok(())
    }
}

fn check_member_info(info: &MemberInfo) -> Result<(), Rejection> {
    let token = &info.profile.identity;
    let texts = [&token.manufacturer, &token.model, &token.serial, &token.label];
    if info.name.is_empty() || info.address.is_empty() || info.transport_key.is_empty() {
        return Err(malformed("a member needs a name, an address and a transport key"));
    }
    if !(1..=DOMAINS_MAX).contains(&info.domains.len())
        || info.domains.iter().any(|domain| !(1..=TEXT_MAX_BYTES).contains(&domain.name.len()))
    {
        return Err(malformed("a member needs one to three cloning domains with valid names"));
    }
    if texts.into_iter().chain([&info.name, &info.address]).any(|text| text.len() > TEXT_MAX_BYTES) {
        return Err(malformed("a text in the member's record is too long"));
    }
    if info.transport_key.len() > PUBLIC_KEY_MAX_BYTES
        || info.profile.supported_key_types.len() > MEMBER_KEY_TYPES_MAX
        || info.profile.supported_in_memory.len() > MEMBER_KEY_TYPES_MAX
        || info.profile.machine_secrets.recovery_keys.len() > keyraft_core::limits::RECOVERY_KEYS_MAX
        || info.profile.released_mechanisms().count() > TOKEN_MECHANISMS_MAX
    {
        return Err(malformed("the member's transport key or its list of key types is too long"));
    }
    Ok(())
}

// Fencing: members that have no quorum stop using keys. It holds only once every member has confirmed that it knows.

/// Fencing is enabled: a member without a lease does not use keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The entry that enabled it.
    pub since: LogIndex,
    /// Members that have not confirmed it. Such a member may be isolated and still serve. Until it confirms,
    /// deletions are only acknowledged if it is in sync and has deleted the key.
    pub unconfirmed: BTreeSet<MemberId>,
}

impl State {
    /// Setting the current value again changes nothing, so the command can be repeated.
    pub(crate) fn set_isolated_service(&mut self, index: LogIndex, value: IsolatedService) {
        self.options.isolated_service = value;
        self.fence = match value {
            IsolatedService::Serve => None,
            IsolatedService::Fence => self.fence.take().or_else(|| {
                Some(Fence { since: index, unconfirmed: self.members.keys().copied().collect() })
            }),
        };
    }

    pub(crate) fn confirm_fence(&mut self, member: MemberId, since: LogIndex) -> Applied {
        let fence = self.fence.as_mut().filter(|fence| fence.since == since);
        match fence.is_some_and(|fence| fence.unconfirmed.remove(&member)) {
            true => Ok(Effects { group_data_changed: true, ..Effects::default() }),
            false => Err(Rejection::WrongSyncState(member)),
        }
    }

    pub(crate) fn forget_fence_of(&mut self, member: MemberId) {
        if let Some(fence) = &mut self.fence {
            fence.unconfirmed.remove(&member);
        }
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::{ClusterEpoch, GroupOption};
    use keyraft_core::limits::FORCED_GAP;

    use super::*;
    use crate::Command;
    use crate::tests::fixtures::{apply, group_of_three, info, invite};

    fn fence(state: &mut State, value: IsolatedService) {
        apply(state, Command::SetOption(GroupOption::IsolatedService(value)));
    }

    #[test]
    fn every_member_must_confirm_a_fence_once() {
        let mut state = group_of_three();
        assert_eq!(state.fence(), None);
        fence(&mut state, IsolatedService::Fence);
        let first = state.fence().cloned().expect("fences");
        assert_eq!(first.unconfirmed, [1, 2, 3].map(MemberId).into());
        let confirm = |member, since| Command::ConfirmFence { member: MemberId(member), since };
        assert_eq!(apply(&mut state, confirm(1, first.since)), CommandResult::Applied);
        let other = LogIndex(first.since.0 - 1);
        for invalid in [confirm(1, first.since), confirm(2, other), confirm(9, first.since)] {
            assert!(matches!(
                apply(&mut state, invalid),
                CommandResult::Rejected(Rejection::WrongSyncState(_))
            ));
        }
        // Repeating the command does not change the fence. A removed member does not have to confirm.
        fence(&mut state, IsolatedService::Fence);
        apply(&mut state, Command::RemoveMember { member: MemberId(3) });
        assert_eq!(state.fence(), Some(&Fence { since: first.since, unconfirmed: [MemberId(2)].into() }));
        fence(&mut state, IsolatedService::Serve);
        assert_eq!(state.fence(), None);
        fence(&mut state, IsolatedService::Fence);
        assert!(state.fence().is_some_and(|fence| fence.since > first.since && fence.unconfirmed.len() == 2));
    }

    #[test]
    fn member_removal_revokes_open_invitations() {
        let mut state = group_of_three();
        let (id, at) = (InviteId([7; 8]), UnixMillis(1));
        apply(&mut state, invite(id));
        assert!(state.has_open_invite(at));
        apply(&mut state, Command::RemoveMember { member: MemberId(3) });
        assert!(!state.has_open_invite(at), "the removed member may know the invitation");
        let result = apply(&mut state, Command::Admit { invite: id, at, info: Box::new(info("n3")) });
        assert_eq!(result, CommandResult::Rejected(Rejection::InviteInvalid));
    }

    #[test]
    fn only_ids_never_admitted_may_belong_to_future_members() {
        let mut state = group_of_three();
        assert!(state.is_future_member(MemberId(4)) && !state.is_future_member(MemberId(3)));
        apply(&mut state, Command::RemoveMember { member: MemberId(3) });
        assert!(!state.is_future_member(MemberId(3)), "the id of a removed member is not reused");
        assert!(State::default().is_future_member(MemberId(1)));
    }

    #[test]
    fn survivor_keeps_the_state_except_for_other_members() {
        let mut state = group_of_three();
        fence(&mut state, IsolatedService::Fence);
        apply(&mut state, Command::ReserveIds { member: MemberId(1), count: 8 });
        let id = InviteId([7; 8]);
        apply(&mut state, invite(id));
        let applied = LogIndex(1_000_000);
        let next = state.survived_by(MemberId(3), info("new"), applied).expect("it is in the member list");
        assert_eq!(next.group().expect("is a group").epoch, ClusterEpoch(2));
        assert_eq!(next.member(MemberId(3)).expect("is there").info, info("new"));
        assert_eq!(next.in_sync(), [MemberId(3)].into(), "even if the survivor was not in sync");
        assert_eq!((next.members().count(), next.applied()), (1, applied));
        assert!(next.invite(id).is_none() && next.object_ids.reserved.is_empty());
        assert!(next.fence().is_some_and(|fence| fence.unconfirmed.is_empty()));
        assert_eq!(next.object_ids.next, state.object_ids.next + FORCED_GAP);
        assert_eq!(next.options(), state.options());
        assert_eq!(state.survived_by(MemberId(9), info("new"), applied), None);
        assert_eq!(State::default().survived_by(MemberId(1), info("new"), applied), None);
    }
}
