//! Creations whose keys the members have imported before the entry.

use super::*;
use keyraft_state::{Holders, Rejection};

fn create(group: &mut TestGroup, holders: &[u64], since: LogIndex) -> CommandResult {
    let holders = Holders { members: holders.iter().copied().map(MemberId).collect(), since };
    let objects = vec![new_key(1)];
    let change = ObjectChange::CreatePrepared { objects, protected: false, is_recorded: false, holders };
    group.apply(Command::ChangeObjects {
        request: context(1),
        author: Authorship::Unchecked(None),
        change,
        record: None,
    })
}

#[test]
fn entry_finalizes_its_key_only_if_all_required_members_hold_it_unchanged() {
    let [created, pending] = [RequestState::Created, RequestState::Creating]
        .map(|state| CommandResult::Request(state(vec![ObjectId(1)])));
    let leave = || Command::LeaveInSync { member: MemberId(2), reason: LeaveReason::Unreachable };
    let enter = |member| Command::EnterInSync { member: MemberId(member) };
    for (holders, meanwhile, expected) in [
        (&[1, 2][..], vec![], &created),
        (&[1, 2][..], vec![leave()], &created),
        (&[1][..], vec![], &pending),
        (&[1, 2][..], vec![enter(3)], &pending),
        (&[1, 2][..], vec![leave(), enter(2)], &pending),
    ] {
        let mut group = TestGroup::new();
        let (since, case) = (group.state.applied(), format!("{holders:?} {meanwhile:?}"));
        meanwhile.into_iter().for_each(|command| _ = group.apply(command));
        assert_eq!(create(&mut group, holders, since), *expected, "{case}");
        assert_eq!(create(&mut group, holders, since), *expected, "{case}, repeated");
        (1..=3).for_each(|member| group.report_imported(member, 1));
        assert_eq!(group.results().len(), usize::from(*expected == pending), "{case}");
    }
}

#[test]
fn id_of_an_abandoned_key_is_released_once_and_creates_nothing() {
    let mut group = TestGroup::new();
    group.create_object(2, 2);
    group.receive_report(
        2,
        &[(1, ObjectStatus::Prepared), (2, ObjectStatus::Prepared)],
        TokenHealth::Healthy,
    );
    assert_eq!(group.decide(), [Command::ReleaseIds(vec![ObjectId(1)])]);
    group.apply_decisions();
    assert_eq!(group.decide(), []);
    let since = group.state.applied();
    assert_eq!(
        create(&mut group, &[1, 2], since),
        CommandResult::Rejected(Rejection::IdNotFree(ObjectId(1)))
    );
}

#[test]
fn member_leaves_if_its_disk_lacks_the_same_entry_for_too_long() {
    let leave = Command::LeaveInSync { member: MemberId(2), reason: LeaveReason::Unreachable };
    for (stored, leaves) in [(9, true), (10, false)] {
        let mut group = TestGroup::new();
        group.reports.set_stored(&[(MemberId(2), LogIndex(9))], LogIndex(10), group.now);
        group.advance(group.reports.timeouts.write);
        (1..=2).for_each(|member| group.receive_report(member, &[], TokenHealth::Healthy));
        group.reports.set_stored(&[(MemberId(2), LogIndex(stored))], LogIndex(20), group.now);
        assert_eq!(group.decide().contains(&leave), leaves);
    }
}
