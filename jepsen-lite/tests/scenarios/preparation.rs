//! Members with session keys import a new key before its entry, so a creation usually takes only that entry.

use crate::changes::{created, creation, kill_primary_at, restart_and_compare};
use crate::harness::*;
use keyraft_core::domain::{ObjectId, Residency};
use keyraft_core::limits::{ATTEMPT, MEMBER_HEARTBEAT, PREPARATION};
use keyraft_core::mutant::Mutant;
use keyraft_protocol::FailureKind;
use keyraft_token::TokenFault;
use std::time::Duration;

/// The time until the members have destroyed a prepared key without an entry.
const RELEASE: Duration = Duration::from_secs(1).saturating_add(MEMBER_HEARTBEAT.saturating_mul(3));

/// Restarts members with session keys. Returns a first key, for which member 0 has reserved its ids as the primary.
fn use_session_keys(group: &mut Group, members: &[usize]) -> ObjectId {
    for &member in members {
        group.kill(member);
        group.machine(member).config.token.residency = Some(Residency::Session);
        group.restart(member);
        group.wait_in_sync();
    }
    if group.primary(0) != Some(0) {
        group.make_primary(0);
    }
    group.advance(ATTEMPT);
    group.create(0, "first")
}

/// Creates a key, which every token must have at once. Also returns the number of entries.
fn create_and_count(group: &mut Group, label: &str) -> (ObjectId, u64) {
    let before = group.status(0).applied;
    let key = group.create(0, label);
    for member in group.running() {
        assert!(group.machine(member).token.copies().contains(&key), "token {member} lacks the key");
    }
    (key, group.status(0).applied.0 - before.0)
}

/// The same key twice, or no key at all, would show here.
fn assert_only(group: &mut Group, keys: &[ObjectId]) {
    group.advance(RELEASE);
    group.assert_usable(keys);
    group.assert_keys(keys);
}

#[test]
fn creation_takes_one_entry_unless_a_member_is_slow() {
    regression(3, &[(Mutant::CountUnpreparedMember, "token 2 lacks the key")], |group| {
        let mut keys = vec![use_session_keys(group, &[0, 1, 2])];
        for (pause, entries) in [(4 * COMMIT, 1), (2 * PREPARATION, 2), (Duration::ZERO, 1)] {
            group.machine(2).token.set_pause(pause);
            let (key, count) = create_and_count(group, "new");
            assert_eq!(count, entries, "{pause:?}");
            group.machine(2).token.set_pause(Duration::ZERO);
            group.assert_usable(&[key]);
            keys.push(key);
        }
        let before = group.status(0).applied;
        let callers = (0..8).map(|caller| group.socket(caller % 3).create("shared".into()));
        keys.extend(group.run(futures::future::try_join_all(callers)).expect("are created"));
        assert_eq!(group.status(0).applied.0 - before.0, 8);
        keys.sort_unstable();
        assert_only(group, &keys);
    });
}

#[test]
fn member_with_token_objects_needs_the_second_entry_while_it_is_in_sync() {
    scenario(3, |group| {
        use_session_keys(group, &[0, 1]);
        assert_eq!(create_and_count(group, "three").1, 2);
        group.kill(2);
        group.wait_until(|group| !group.member_status(0, 2).in_sync);
        assert_eq!(create_and_count(group, "two").1, 1);
    });
}

#[test]
fn key_that_a_token_refuses_stays_nowhere() {
    scenario(3, |group| {
        let first = use_session_keys(group, &[0, 1, 2]);
        group.machine(2).token.set_fault(Some(TokenFault::Lies));
        let refusal = group.run(group.socket(0).create("refused".into())).expect_err("is refused");
        assert_eq!(refusal.kind, FailureKind::Refused, "{refusal}");
        group.machine(2).token.set_fault(None);
        assert_only(group, &[first]);
    });
}

#[test]
fn prepared_key_is_created_once_wherever_the_primary_fails() {
    scenario(3, |group| {
        let mut keys = vec![use_session_keys(group, &[0, 1, 2])];
        for (point, sequence) in
            ["create.prepared", "create.committed", "create.finalized"].into_iter().zip(1..)
        {
            let (killed, answers) = kill_primary_at(group, point, creation(sequence, point));
            let [first, repeated] = answers.map(created);
            assert_eq!(first, repeated, "{point}");
            group.assert_usable(&[first.object]);
            keys.push(first.object);
            assert_only(group, &keys);
            restart_and_compare(group, killed, &keys);
        }
    });
}

#[test]
fn whatever_happens_between_the_preparation_and_the_entry_one_key_is_created() {
    let events: [fn(&mut Group); 5] = [
        |group| group.kill(1),
        |group| {
            group.kill(1);
            group.restart(1);
        },
        // A member that was not asked enters the in-sync set.
        |group| {
            group.restart(2);
            group.wait_until(|group| group.member_status(0, 2).in_sync);
        },
        |group| _ = group.rotate(0),
        // The id is released.
        |group| group.advance(RELEASE),
    ];
    for (number, event) in events.into_iter().enumerate() {
        scenario(3, |group| {
            let first = use_session_keys(group, &[0, 1, 2]);
            if number == 2 {
                group.kill(2);
                group.wait_until(|group| !group.member_status(0, 2).in_sync);
            }
            group.hold_at("create.prepared");
            let call = group.spawn(group.socket(0).create("held".into()));
            group.wait_held_at("create.prepared");
            assert_eq!(group.machine(1).token.copies().len(), 2);
            assert_eq!(group.find(1, labelled("held")), Ok(vec![]));
            event(group);
            group.release("create.prepared");
            let key = group.finish(call).expect("is created");
            for member in group.running() {
                if group.member_status(0, member).in_sync {
                    group.use_at(member, key).expect("has the key");
                }
            }
            assert_only(group, &[first, key]);
        });
    }
}

#[test]
fn expired_creation_leaves_no_prepared_key() {
    scenario(3, |group| {
        let first = use_session_keys(group, &[0, 1, 2]);
        let mut request = creation(1, "late");
        request.set_time_left(PREPARATION);
        group.hold_at("create.prepared");
        let call = group.spawn(group.socket(0).call(request));
        group.wait_held_at("create.prepared");
        assert_eq!(group.finish(call).map(drop).map_err(|failure| failure.kind), Err(FailureKind::Deadline));
        assert_only(group, &[first]);
    });
}

#[test]
fn any_member_in_sync_can_continue_alone_with_an_acknowledged_key() {
    regression(3, &[(Mutant::AcknowledgeBeforeAllStore, "the survivor lacks the key")], |group| {
        use_session_keys(group, &[0, 1, 2]);
        group.machine(2).disk.set_sync_time(10 * COMMIT);
        let key = group.create(0, "last");
        group.machine(2).disk.cut_power();
        group.act_on(0..3, Action::Kill);
        group.machine(2).disk.set_sync_time(Duration::ZERO);
        group.force_quorum(2);
        group.restart(2);
        group.wait_until(|group| group.find(2, labelled("first")).is_ok());
        assert_eq!(group.find(2, labelled("last")), Ok(vec![key]), "the survivor lacks the key");
    });
}

#[test]
fn member_whose_disk_hangs_leaves_the_set_before_a_prepared_key_is_acknowledged() {
    scenario(3, |group| {
        let first = use_session_keys(group, &[0, 1, 2]);
        group.machine(2).disk.set_hung(true);
        let key = group.create(0, "meanwhile");
        assert!(!group.member_status(0, 2).in_sync);
        group.machine(2).disk.set_hung(false);
        group.wait_in_sync();
        assert_only(group, &[first, key]);
    });
}
