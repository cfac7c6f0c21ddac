//! Two of three machines come back from snapshots, and the third has applied what they have forgotten.

use crate::harness::*;
use keyraft_core::codec::{decode, encode};
use keyraft_core::domain::{
    Generation, HistoryDigest, LeaveReason, LogIndex, ObjectDifference, ObjectId, PartitionChange, Position,
};
use keyraft_core::events::Event;
use keyraft_core::limits::*;
use keyraft_core::mutant::Mutant;
use keyraft_engine::transport::Caller;
use keyraft_jepsen_lite::sim::parts::{OUTSIDE, Route, SYNC};
use keyraft_protocol::{
    Answer, ClientRequest, ConflictRequest, FailureKind, MemberRequest, Request, Response, Standing,
};

/// The intact member.
const INTACT: usize = 2;

fn standing(group: &mut Group, at: usize) -> Standing {
    match group.call(at, ClientRequest::Standing) {
        Ok(Answer::Standing(standing)) => standing,
        other => panic!("{other:?}"),
    }
}

/// Starts the members 0 and 1, and lets them hand the leadership to each other until they have reached a term.
fn start_majority(group: &mut Group, term: u64) {
    (0..INTACT).for_each(|member| group.restart(member));
    group.wait_until(|group| {
        standing(group, 0).unconfirmed.is_none() && standing(group, 0).in_sync.len() == 2
    });
    while group.status(0).term < term {
        group.advance(MEMBER_DEAD);
        let follower = 1 - group.primary(0).expect("is elected");
        group.make_primary(follower);
    }
    group.advance(MEMBER_DEAD);
}

/// Lets the group create one key and delete another in the term `lost`, and then rolls the members 0 and 1 back. They
/// continue in the term `new`. Returns the created and the deleted key.
fn roll_majority_back(
    group: &mut Group,
    (lost, new): (u64, u64),
    keeps_running: bool,
) -> (ObjectId, ObjectId) {
    let deleted = group.create(0, "deleted");
    group.advance(MEMBER_DEAD);
    group.act_on(0..3, Action::Kill);
    let snapshots = [0, 1].map(|member| group.machine(member).disk.copy());
    start_majority(group, lost);
    group.restart(INTACT);
    group.wait_in_sync();
    if keeps_running {
        group.make_primary(INTACT);
    }
    let created = group.create(0, "lost");
    group.delete(0, deleted);
    group.advance(MEMBER_DEAD);
    if keeps_running {
        group.isolate(INTACT);
    } else {
        group.kill(INTACT);
    }
    for (member, disk) in snapshots.into_iter().enumerate() {
        group.kill(member);
        disk.set_sync_time(SYNC);
        group.machine(member).disk = disk;
    }
    start_majority(group, new);
    assert_eq!(group.create(0, "later"), created, "both histories hand out the same id");
    (created, deleted)
}

/// Lets the intact member return, and asserts that it stops, keeps what it has, and is named everywhere.
fn assert_conflict(group: &mut Group, (created, deleted): (ObjectId, ObjectId)) {
    if !group.machine(INTACT).is_running() {
        group.isolate(INTACT);
        group.restart(INTACT);
    }
    let before = (group.status(INTACT).applied, group.machine(INTACT).token.copies());
    group.heal();
    group.advance(3 * MEMBER_DEAD);
    let intact = group.id(INTACT);
    for at in 0..3 {
        assert_eq!(standing(group, at).conflicts, [intact], "the conflict is not named at {at}");
    }
    assert_eq!(group.member_status(0, INTACT).reason, Some(LeaveReason::HistoryDiffers));
    assert!(group.logged(Event::HistoryConflict.code()) >= 2);
    assert_eq!(group.use_at(INTACT, created), Err(FailureKind::NotInSync));
    assert_eq!(group.use_at(0, created), group.use_at(1, created));
    group.create(1, "still works");
    assert_eq!((group.status(INTACT).applied, group.machine(INTACT).token.copies()), before);

    let Ok(Answer::ConflictReport(Some(report))) = group.call(INTACT, ClientRequest::ConflictReport) else {
        panic!("it has no report")
    };
    let rows =
        Vec::from_iter(report.objects.iter().map(|row| (row.difference, row.object, row.label.as_deref())));
    let expected = [
        (ObjectDifference::Created, created, Some("lost")),
        (ObjectDifference::Deleted, deleted, Some("deleted")),
    ];
    assert_eq!(rows, expected);
}

#[test]
fn intact_member_stops_and_keeps_its_keys_if_the_terms_are_equal() {
    regression(3, &[(Mutant::TrustLogIds, "the conflict is not named")], |group| {
        let keys = roll_majority_back(group, (6, 6), false);
        (0..20).for_each(|number| _ = group.create(0, &format!("later-{number}")));
        assert_conflict(group, keys);
    });
}

#[test]
fn intact_member_stops_and_keeps_its_keys_if_the_terms_differ() {
    for terms in [(5, 8), (8, 5)] {
        scenario(3, |group| {
            let keys = roll_majority_back(group, terms, false);
            assert_conflict(group, keys);
        });
    }
}

#[test]
fn intact_primary_that_kept_running_does_not_stop_the_majority() {
    for terms in [(5, 6), (8, 5)] {
        scenario(3, |group| {
            let keys = roll_majority_back(group, terms, true);
            assert_conflict(group, keys);
        });
    }
}

#[test]
fn snapshot_of_another_history_is_refused() {
    scenario(3, |group| {
        let keys = roll_majority_back(group, (5, 8), false);
        (0..20).for_each(|number| _ = group.create(0, &format!("later-{number}")));
        group.act_on(0..INTACT, Action::Compact);
        group.advance(MEMBER_DEAD);
        assert_conflict(group, keys);
    });
}

#[test]
fn conflict_outlasts_restarts_and_holds_up_rotations_and_purges_until_the_removal() {
    scenario(3, |group| {
        let keys = roll_majority_back(group, (6, 6), false);
        assert_conflict(group, keys);
        group.kill(INTACT);
        group.isolate(INTACT);
        group.restart(INTACT);
        group.advance(ISOLATION_GRACE + MEMBER_DEAD);
        assert_eq!(group.use_at(INTACT, keys.0), Err(FailureKind::NotInSync));

        let follower = 1 - group.primary(0).expect("is elected");
        group.make_primary(follower);
        let rotation = group.call(0, ClientRequest::RotateSmk { after: Generation(1) }).expect_err("waits");
        let purge =
            group.try_change_partition("default", PartitionChange::Purge(vec![keys.1])).expect_err("waits");
        for failure in [rotation, purge] {
            assert!(failure.message.contains("rotations and purges wait"), "{failure}");
            assert!(failure.message.contains("'keyraft check' lists what only it knows"), "{failure}");
        }
        group.remove(0, INTACT);
        group.wait_until(|group| group.status(0).smk.current == Generation(2));
        assert_eq!(standing(group, 0).conflicts, []);
    });
}

/// Kills all members, and rolls the members 0 and 1 back to the time before `lose`.
fn forget<T>(group: &mut Group, lose: impl FnOnce(&mut Group) -> T) -> T {
    group.advance(MEMBER_DEAD);
    let members = group.running();
    members.iter().for_each(|member| group.kill(*member));
    group.act_on(0..2, Action::Save("before"));
    members.iter().for_each(|member| group.restart(*member));
    group.wait_in_sync();
    let lost = lose(group);
    group.advance(MEMBER_DEAD);
    group.running().into_iter().for_each(|member| group.kill(member));
    group.act_on(0..2, Action::RollBack { snapshot: "before", with_token: true });
    start_majority(group, 0);
    lost
}

#[test]
fn conflict_is_named_although_the_lost_history_has_replaced_the_smk() {
    // The group is behind the intact member, or ahead of it.
    for later_keys in [0, 40] {
        scenario(3, |group| {
            let key = forget(group, |group| {
                group.change(ClientRequest::RotateSmk { after: Generation(1) });
                group.wait_until(|group| {
                    group.status(INTACT).smk.generations.iter().all(|row| row.generation.0 == 2)
                });
                group.create(0, "lost")
            });
            (0..later_keys).for_each(|number| _ = group.create(0, &format!("later-{number}")));
            group.restart(INTACT);
            group.advance(3 * MEMBER_DEAD + 2 * REFUSED_COMPARISON_INTERVAL);
            for at in 0..3 {
                assert_eq!(
                    standing(group, at).conflicts,
                    [group.id(INTACT)],
                    "the conflict is not named at {at}"
                );
            }
            assert_eq!(group.use_at(INTACT, key), Err(FailureKind::NotInSync));
            group.call(0, ClientRequest::RotateSmk { after: Generation(1) }).expect_err("waits");
            let failure =
                group.call(INTACT, ClientRequest::ConflictReport).expect_err("cannot read the group's state");
            assert!(failure.message.contains("refuses it, as after a rotation"), "{failure}");
        });
    }
}

#[test]
fn member_that_joined_in_the_lost_history_names_its_conflict() {
    scenario(2, |group| {
        let late = forget(group, |group| {
            let (late, invitation) = (group.add_machine(), group.invite(0));
            group.join(late, &invitation).expect("joins");
            group.restart(late);
            group.wait_in_sync();
            group.create(0, "lost");
            late
        });
        group.restart(late);
        group.advance(3 * MEMBER_DEAD + 2 * REFUSED_COMPARISON_INTERVAL);
        assert_eq!(standing(group, late).conflicts, [group.id(late)]);
        assert_eq!(standing(group, 0).conflicts, [], "a caller that is not listed holds nothing up");
    });
}

#[test]
fn conflict_is_named_although_the_lost_history_has_removed_the_primary() {
    scenario(3, |group| {
        forget(group, |group| {
            group.make_primary(0);
            group.kill(1);
            group.change(ClientRequest::RemoveMember(group.id(1)));
            group.create(0, "lost");
        });
        group.make_primary(1);
        group.restart(INTACT);
        group.advance(3 * MEMBER_DEAD + 2 * REFUSED_COMPARISON_INTERVAL);
        assert_eq!([0, 1].map(|at| standing(group, at).conflicts), [[group.id(INTACT)]; 2]);
    });
}

#[test]
fn stranger_learns_no_position() {
    scenario(1, |group| {
        let network = group.simulation.network.clone();
        let (caller, connection) = (Caller::Unproven, network.connection());
        let route = Route { from: OUTSIDE, to: 0, caller, cert_subject: None, proof: None, connection };
        let position = Position { index: LogIndex(0), digests: None };
        let request =
            MemberRequest::Conflict(ConflictRequest::Compare { position, origin: HistoryDigest([0; 16]) });
        let request = encode(&Request::Member(request)).expect("encodes");
        let answer =
            group.run(async move { network.call(route, request, ATTEMPT, true).await }).expect("is answered");
        let answer = decode(&answer, FRAME_MAX_BYTES).expect("decodes");
        assert!(
            matches!(&answer, Response::Failed(failure) if failure.kind == FailureKind::Forbidden),
            "{answer:?}"
        );
    });
}

#[test]
fn removed_member_is_refused_but_not_in_conflict() {
    scenario(3, |group| {
        group.kill(INTACT);
        group.wait_until(|group| standing(group, 0).in_sync.len() == 2);
        group.change(ClientRequest::RemoveMember(group.id(INTACT)));
        group.restart(INTACT);
        group.advance(3 * MEMBER_DEAD + 2 * REFUSED_COMPARISON_INTERVAL);
        assert_eq!(standing(group, INTACT).conflicts, []);
        assert_eq!(group.logged(Event::HistoryConflict.code()), 0);
    });
}

/// Nothing is lost if the intact member is there before the others have applied anything new.
#[test]
fn rolled_back_member_catches_up_from_the_intact_one() {
    scenario(3, |group| {
        group.kill(0);
        let snapshot = group.machine(0).disk.copy();
        group.restart(0);
        group.wait_in_sync();
        let key = group.create(0, "kept");
        group.act_on(0..3, Action::Kill);
        snapshot.set_sync_time(SYNC);
        group.machine(0).disk = snapshot;
        [0, INTACT].into_iter().for_each(|member| group.restart(member));
        group.wait_until(|group| standing(group, 0).unconfirmed.is_none());
        group.restart(1);
        group.wait_in_sync();
        group.assert_usable(&[key]);
        assert_eq!(group.logged(Event::HistoryConflict.code()), 0);
    });
}

#[test]
fn restarted_member_that_no_primary_reaches_is_not_confirmed() {
    regression(3, &[(Mutant::TrustOwnState, "trusts its own state")], |group| {
        assert_eq!(standing(group, INTACT).unconfirmed, None);
        group.kill(INTACT);
        group.isolate(INTACT);
        group.restart(INTACT);
        group.advance(ISOLATION_GRACE + MEMBER_DEAD);
        assert!(group.member_status(INTACT, INTACT).in_sync && !group.member_status(0, INTACT).in_sync);
        assert!(standing(group, INTACT).unconfirmed.is_some(), "it trusts its own state");
        group.heal();
        group.wait_in_sync();
        assert_eq!(standing(group, INTACT).unconfirmed, None);
    });
}

#[test]
fn follower_of_a_primary_without_a_quorum_answers_at_once() {
    scenario(5, |group| {
        group.make_primary(0);
        group.act_on(2..5, Action::Kill);
        group.advance(3 * MEMBER_DEAD + QUORUM_WAIT);
        let (standing, time) = group.timed(|group| standing(group, 1));
        assert!(standing.unconfirmed.is_some());
        assert_within(time, ..MEMBER_DEAD);
    });
}

#[test]
fn member_that_only_reaches_the_primary_in_one_direction_is_not_confirmed() {
    scenario(3, |group| {
        group.simulation.network.set_cut_links(&[(0, INTACT), (1, INTACT)].into());
        group.advance(2 * MEMBER_DEAD);
        assert!(standing(group, INTACT).unconfirmed.is_some());
    });
}

/// Its task must not spin, which would stop the simulation's time.
#[test]
fn primary_that_commits_its_own_removal_stays_responsive() {
    scenario(3, |group| {
        group.make_primary(0);
        group.kill(2);
        group.advance(2 * MEMBER_DEAD);
        let (socket, removed) = (group.socket(0), group.id(1));
        let _removal = group.spawn(socket.call(ClientRequest::RemoveMember(removed)));
        // The entry arrives, and its acknowledgement does not.
        group.advance(MEMBER_DEAD - RAFT_HEARTBEAT);
        group.simulation.network.set_cut_links(&[(1, 0)].into());
        group.advance(MEMBER_DEAD);
        group.kill(0);
        group.heal();
        let elections = group.logged(Event::BecamePrimary.code());
        group.restart(2);
        group.advance(5 * MEMBER_DEAD);
        assert!(group.logged(Event::BecamePrimary.code()) > elections);
        assert!(group.status(2).members.iter().all(|row| row.member != removed));
    });
}
