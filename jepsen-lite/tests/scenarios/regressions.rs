//! Defects that were found once. A seed takes another course whenever the code changes, so each has a script.

use crate::harness::*;
use keyraft_core::domain::{AttributeType, AttributeValue};
use keyraft_core::limits::*;
use keyraft_core::mutant::Mutant;
use keyraft_jepsen_lite::history::{Event, Recorder};
use keyraft_jepsen_lite::sim::entropy::elapsed;
use keyraft_jepsen_lite::sim::parts::{TICK, record_final_state};
use keyraft_protocol::{CreateMethod, FailureKind, KeyRef, Persistence, SlotRequest};
use std::time::Duration;

/// With openraft's default leader ids, a member would vote again for a candidate with a higher id.
#[test]
fn candidates_of_the_same_term_do_not_vote_for_each_other() {
    regression(3, &[(Mutant::VoteTwice, "a split vote has a winner")], |group| {
        group.advance(MEMBER_DEAD);
        let split_term = group.status(0).term + 1;
        group.pause(0);
        // The leases of the followers end.
        group.advance(ELECTION_MAX + 2 * COMMIT);
        // Both run in lockstep, whatever the latencies are: they time out, grant the pre-vote, and become candidates.
        for pause in [3 * ELECTION_MAX, RAFT_HEARTBEAT / 2, RAFT_HEARTBEAT / 2] {
            (1..=2).for_each(|member| group.pause(member));
            group.advance(pause);
            (1..=2).for_each(|member| group.resume(member));
            group.advance(TICK);
        }
        group.wait_until(|group| {
            let status = group.status(2);
            assert!(status.term != split_term || status.primary.is_none(), "a split vote has a winner");
            status.term > split_term && status.primary.is_some()
        });
    });
}

/// A member forwards a copy twice. The second attempt is refused, because the original has been deleted.
#[test]
fn creation_is_not_refused_while_an_earlier_attempt_continues() {
    regression(3, &[(Mutant::TrustLastRefusal, "a refused key exists")], |group| {
        let original = group.create(0, "original");
        let mut template = labelled("copy");
        template.insert(AttributeType::TOKEN, AttributeValue::Bool(true));
        let by = Box::new(CreateMethod::Copy { of: KeyRef::Object(original), template });
        let request = SlotRequest::Create { change: change_id(1), keep: Persistence::Replicated, by };
        group.hold_at("create.generated");
        let copy = group.spawn(group.socket(1).call(operator_call(request)));
        group.wait_held_at("create.generated");
        group.delete(0, original);
        group.cut(&[0], &[1]);
        group.advance(UNACKNOWLEDGED_MAX + RETRY_PAUSE);
        group.heal();
        let failure = group.finish(copy).expect_err("the second attempt fails");
        group.release("create.generated");
        group.wait_until(|group| group.find(0, labelled("copy")).is_ok_and(|found| found.len() == 1));
        assert_eq!(failure.kind, FailureKind::Deadline, "a refused key exists: {failure}");
    });
}

#[test]
fn primary_that_has_just_started_waits_for_the_check_of_its_keys() {
    regression(1, &[(Mutant::SkipWarmUp, "an in-sync member lacks a key")], |group| {
        let key = group.create(0, "key");
        let output = group.use_at(0, key).expect("encrypts");
        let confirmations = group.logged("has confirmed");
        group.kill(0);
        group.machine(0).token.set_pause(WARM_UP_WAIT / 2);
        group.start(0);
        group.wait_until(|group| group.logged("has confirmed") > confirmations);
        assert!(group.member_status(0, 0).in_sync);
        // The use overtakes the check, which has begun.
        group.machine(0).token.set_pause(Duration::ZERO);
        assert_eq!(group.use_at(0, key), Ok(output), "an in-sync member lacks a key");
    });
}

/// The first primary stalls again and again, and remains the best candidate because of its uptime. Without a pause
/// after a lost leadership, the primary changes more than a hundred times.
#[test]
fn overloaded_member_does_not_regain_leadership_repeatedly() {
    scenario(3, |group| {
        for _ in 0..62 {
            group.pause(0);
            group.advance(Duration::from_millis(700));
            group.resume(0);
            group.advance(Duration::from_secs(4));
        }
        let changes = group.status(1).leader_changes;
        assert!((1..=12).contains(&changes), "the primary changed {changes} times");
    });
}

/// A member may still execute a request that its client has given up.
#[test]
fn simulator_compares_keys_only_while_nothing_changes() {
    scenario(3, |group| {
        (0..20).for_each(|_| _ = group.create(0, "early"));
        let observe = |group: &mut Group| {
            let recorder = Recorder::new(elapsed);
            record_final_state(&mut group.simulation, &recorder, None).expect("is observed");
            let count =
                |(_, event)| if let Event::KeyList { keys, .. } = event { Some(keys.len()) } else { None };
            Vec::from_iter(recorder.history().0.into_iter().filter_map(count))
        };
        let (counts, time) = group.timed(observe);
        assert_eq!(counts, [20; 3]);
        let create = group.socket(0).create("late".into());
        let _between_two_lists = group.spawn(async move {
            tokio::time::sleep(time / 3).await;
            create.await
        });
        assert_eq!(observe(group), [21; 3]);
    });
}

#[test]
fn simulator_gives_up_a_lost_message_after_its_partition_has_ended() {
    scenario(3, |group| {
        group.isolate(1);
        let (create, sent) = (group.spawn(group.socket(1).create("key".into())), group.now());
        // The client first asks for its id. Then the member forwards the change.
        group.advance(3 * ROUND_TRIP);
        group.heal();
        group.finish(create).expect("is forwarded again");
        let repeated = UNACKNOWLEDGED_MAX + RETRY_PAUSE;
        assert_within(group.now() - sent, repeated..=repeated + 8 * COMMIT);
    });
}

/// The member may be isolated until its connection is given up, although every status is healthy.
#[test]
fn simulator_sees_no_recovery_while_a_message_is_lost() {
    scenario(3, |group| {
        group.isolate(1);
        let (_create, sent) = (group.spawn(group.socket(1).create("key".into())), group.now());
        // The client first asks for its id. Then the member forwards the change.
        group.advance(3 * ROUND_TRIP);
        group.heal();
        group.wait_in_sync();
        assert_within(group.now() - sent, UNACKNOWLEDGED_MAX..=UNACKNOWLEDGED_MAX + MEMBER_HEARTBEAT);
    });
}
