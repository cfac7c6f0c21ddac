//! Audit records that travel in the entries of their changes: none is lost, and none is written twice.

use crate::harness::*;
use keyraft_core::domain::{ObjectId, Revision};
use keyraft_core::limits::{AUDIT_BATCH_DELAY, AUDIT_HEAD_INTERVAL};
use keyraft_engine::audit::{Outcome, Record, directory, read_log};
use keyraft_jepsen_lite::sim::parts::PIN;
use keyraft_protocol::ValueCondition::Always;
use std::time::Duration;

/// One application generates a key and puts two values, so the request table keeps only the last outcome.
fn change(group: &mut Group) -> (ObjectId, [Revision; 2]) {
    let user = group.socket(0).objects().with_pin(secret(PIN));
    group.run(async move {
        let key = user.create(&AES, &labelled("key")).await.expect("is created")[0].object;
        let first = user.put_value("first", secret("1"), Always).await.expect("is stored");
        (key, [first, user.put_value("second", secret("2"), Always).await.expect("is stored")])
    })
}

/// The results of these changes in a member's audit log.
fn results(group: &mut Group, member: usize) -> Vec<Record> {
    let lines = read_log(&directory(&group.machine(member).config.dir), 0).expect("is listed");
    let records = lines.filter_map(|line| line.expect("is read").record);
    let of_changes = records.filter(|it| ["generate", "value put"].contains(&it.action.as_str()));
    of_changes.filter(|it| it.outcome != Outcome::Requested).collect()
}

#[track_caller]
fn assert_results(group: &mut Group, member: usize, (key, revisions): (ObjectId, [Revision; 2])) {
    group.advance(AUDIT_HEAD_INTERVAL * 3);
    let all = results(group, member);
    let labels = Vec::from_iter(all.iter().map(|it| (it.label.as_deref(), it.who.as_str(), it.outcome)));
    assert_eq!(labels, ["key", "first", "second"].map(|label| (Some(label), "uid:0", Outcome::Ok)));
    assert_eq!(all[0].objects, [key]);
    assert_eq!([1, 2].map(|at| all[at].details["revision"].clone()), revisions.map(|it| it.to_string()));
}

#[test]
fn killed_primary_writes_its_lost_records_once_after_any_absence() {
    scenario(3, |group| {
        let changes = change(group);
        group.kill(0);
        assert!(results(group, 0).len() < 3, "the last answer has waited for the audit log");
        group.wait_until(|group| group.primary(1).is_some_and(|primary| primary != 0));
        group.create(1, "other");
        group.act_on([1, 2], Action::Compact);
        for _ in 0..2 {
            group.restart(0);
            group.wait_in_sync();
            assert_results(group, 0, changes);
            group.kill(0);
        }
        assert_eq!(results(group, 0)[2].details["late"], "true");
    });
}

#[test]
fn primary_writes_the_records_of_a_member_that_never_returns() {
    scenario(3, |group| {
        let changes = change(group);
        let (lost, written) = (group.id(0), results(group, 0).len());
        group.kill(0);
        group.wait_until(|group| group.primary(1).is_some_and(|primary| primary != 0));
        group.remove(1, 0);
        let primary = group.primary(1).expect("is elected");
        assert_eq!(written, 0, "the changes took longer than {AUDIT_BATCH_DELAY:?}");
        assert_results(group, primary, changes);
        assert!(results(group, primary).iter().all(|it| it.details["received_by"] == lost.to_string()));
    });
}

#[test]
fn survivor_of_a_forced_quorum_writes_the_records_of_the_lost_primary() {
    scenario(3, |group| {
        let changes = change(group);
        group.advance(RAFT_TICK);
        (0..3).for_each(|member| group.kill(member));
        group.force_quorum(1);
        group.restart(1);
        assert_results(group, 1, changes);
    });
}

#[test]
fn written_records_are_not_repeated_and_keep_no_generation_alive() {
    for has_restarted in [false, true] {
        scenario(3, |group| {
            let changes = change(group);
            group.advance(AUDIT_BATCH_DELAY * 2);
            if has_restarted {
                group.kill(0);
                group.restart(0);
                group.wait_in_sync();
            }
            group.make_primary(1);
            assert_results(group, 0, changes);
            group.remove(1, 0);
            group.advance(AUDIT_HEAD_INTERVAL * 3);
            assert_eq!([1, 2].map(|member| results(group, member).len()), [0, 0]);
        });
    }
    scenario(3, |group| {
        change(group);
        group.advance(Duration::from_secs(60) + AUDIT_HEAD_INTERVAL * 2);
        group.kill(0);
        group.wait_until(|group| group.primary(1).is_some_and(|primary| primary != 0));
        group.remove(1, 0);
        group.advance(AUDIT_HEAD_INTERVAL * 3);
        assert_eq!([1, 2].map(|member| results(group, member).len()), [0, 0]);
    });
    scenario(3, |group| {
        change(group);
        group.rotate(0);
        group.wait_until(|group| group.status(0).smk.generations.len() == 1);
    });
}
