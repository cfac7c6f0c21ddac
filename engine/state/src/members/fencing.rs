//! Fencing: members that have no quorum stop using keys. It holds only once every member has confirmed that it knows.

use crate::apply::Applied;
use crate::{Effects, Rejection, State};
use keyraft_core::domain::{IsolatedService, LogIndex, MemberId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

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
    use super::*;
    use crate::tests::fixtures::{apply, group_of_three, info, invite};
    use crate::{Command, CommandResult};
    use keyraft_core::clock::UnixMillis;
    use keyraft_core::domain::{ClusterEpoch, GroupOption, InviteId};
    use keyraft_core::limits::FORCED_GAP;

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
