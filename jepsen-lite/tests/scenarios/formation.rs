//! Machines with the same configuration, which must never get two groups.

use crate::harness::*;
use keyraft_core::domain::{GroupId, ObjectId, ServingRole};
use keyraft_core::mutant::Mutant;
use keyraft_custody::admission::Domain;
use keyraft_engine::member::data_dir;
use keyraft_jepsen_lite::nemesis::Fault;
use keyraft_jepsen_lite::rng::Rng;
use keyraft_jepsen_lite::sim::parts::{faults_of_peers, lock, run_fault_round};
use keyraft_protocol::{Answer, ClientRequest, FailureKind};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Longer than a replacement takes.
const LONG: Duration = Duration::from_secs(15);

fn add_peers(group: &mut Group, count: usize) {
    for _ in 0..count {
        let index = group.add_machine();
        group.machine(index).set_peers(count, Some(0));
        group.machine(index).new_group = Some(default_group());
    }
}

fn form_three(group: &mut Group) -> ObjectId {
    add_peers(group, 3);
    group.act_on(0..3, Action::Start);
    group.wait_in_sync();
    group.create(0, "first")
}

fn lose_disk(group: &mut Group, peer: usize) {
    group.kill(peer);
    group.act(peer, Action::Erase);
}

fn group_on(group: &mut Group, peer: usize) -> Option<GroupId> {
    data_dir::load(&group.machine(peer).config.dir).ok().map(|identity| identity.group)
}

async fn try_create(socket: Socket) -> Result<ObjectId, FailureKind> {
    socket.create("key".into()).await.map_err(|failure| failure.kind)
}

#[test]
fn founder_without_its_disk_and_its_network_waits_and_then_replaces_itself() {
    regression(0, &[(Mutant::TakeSilenceForEmpty, "there is a second group")], |group| {
        let key = form_three(group);
        group.set_role(0, ServingRole::Standby);
        let old = group.id(0);
        lose_disk(group, 0);
        group.isolate(0);
        group.start(0);
        group.advance(LONG);
        assert_eq!(group_on(group, 0), None, "there is a second group");
        group.heal();
        group.wait_in_sync();
        assert!(group.id(0) > old && group.member_status(1, 0).serving_role == ServingRole::Standby);
        group.set_role(0, ServingRole::Active);
        group.wait_in_sync();
        group.assert_usable(&[key]);
    });
}

#[test]
fn group_that_only_its_founder_knows_accepts_no_key() {
    regression(0, &[(Mutant::ServeWhileForming, "a key would be lost")], |group| {
        add_peers(group, 3);
        group.act_on(0..3, Action::Start);
        group.wait_until(|group| group_on(group, 0).is_some());
        group.isolate(0);
        group.advance(LONG);
        assert_eq!(
            group.run(try_create(group.socket(0))),
            Err(FailureKind::NotInSync),
            "a key would be lost"
        );
        lose_disk(group, 0);
        group.heal();
        group.start(0);
        group.wait_in_sync();
        let key = group.create(0, "first");
        group.assert_usable(&[key]);
    });
}

#[test]
fn any_peer_that_only_joins_prevents_a_new_group() {
    for cautious in [0, 2] {
        scenario(0, move |group| {
            add_peers(group, 3);
            group.machine(cautious).formation.as_mut().expect("has peers").only_join = true;
            group.act_on(0..3, Action::Start);
            group.advance(LONG);
            assert_eq!([0, 1, 2].map(|peer| group_on(group, peer)), [None; 3]);
        });
    }
}

#[test]
fn last_disk_prevents_a_new_group_and_continues_the_old_one() {
    scenario(0, |group| {
        let key = form_three(group);
        group.advance(LONG);
        for peer in [0, 1] {
            lose_disk(group, peer);
            group.start(peer);
        }
        group.advance(LONG);
        group.kill(2);
        group.advance(LONG);
        assert_eq!([group_on(group, 0), group_on(group, 1)], [None, None]);
        group.force_quorum(2);
        group.start(2);
        group.wait_in_sync();
        group.assert_usable(&[key]);
    });
}

#[test]
fn unused_group_that_has_formed_does_not_wait_for_a_further_peer() {
    scenario(0, |group| {
        add_peers(group, 3);
        group.act_on(0..3, Action::Start);
        group.wait_in_sync();
        group.advance(LONG);
        group.add_machine();
        for peer in 0..3 {
            group.kill(peer);
            group.machine(peer).set_peers(4, Some(0));
            group.start(peer);
        }
        group.advance(LONG);
        assert_eq!(group.run(try_create(group.socket(2))).err(), None);
    });
}

#[test]
fn namesake_is_replaced_only_if_dead_with_the_setting_and_with_the_domain() {
    scenario(0, |group| {
        form_three(group);
        let (old, new) = (group.id(2), group.add_machine());
        group.machine(new).set_peers(4, Some(0));
        group.machine(new).new_group = Some(default_group());
        group.machine(new).config.name = "m2".into();
        let domains = [
            Domain::new("jepsen", vec![0; 32].into()).expect("is valid"),
            group.machine(0).config.domain.clone(),
        ];
        for [is_dead, rejoin, has_domain] in
            [[false, true, true], [true, false, true], [true, true, false], [true; 3]]
        {
            group.machine(new).config.domain = domains[usize::from(has_domain)].clone();
            group.machine(new).formation.as_mut().expect("has peers").rejoin = rejoin;
            if is_dead {
                group.kill(2);
            }
            group.start(new);
            group.advance(LONG);
            let is_listed = group.status(0).members.iter().any(|row| row.member == old);
            assert_eq!([!is_listed, group_on(group, new).is_some()], [is_dead && rejoin && has_domain; 2]);
            group.kill(new);
        }
    });
}

#[test]
fn replaced_secret_admits_nobody() {
    scenario(0, |group| {
        let key = form_three(group);
        for peer in [0, 1] {
            group.machine(peer).set_peers(3, Some(1));
            group.kill(peer);
            group.start(peer);
            group.wait_in_sync();
        }
        let Ok(Answer::Findings(findings)) = group.call(0, ClientRequest::Check) else {
            panic!("has no findings")
        };
        assert!(
            matches!(&findings[..], [one] if one.contains("'m2'") && one.contains("join secret")),
            "{findings:?}"
        );
        lose_disk(group, 2);
        group.start(2);
        group.advance(LONG);
        assert!(group_on(group, 2).is_none() && group.logged("KR1314") > 0 && group.logged("KR1315") == 0);
        group.kill(2);
        group.machine(2).set_peers(3, Some(1));
        group.start(2);
        group.wait_in_sync();
        group.assert_usable(&[key]);
    });
}

/// Starts the peers at random times during a round of faults, while a client tries to create a key at each. A second
/// round takes a disk.
fn form_under(group: &mut Group, fault: Fault, number: u64) {
    let mut rng = Rng::new(random() ^ number);
    let count = if number.is_multiple_of(4) { 5 } else { 3 };
    add_peers(group, count);
    let keys = Arc::new(Mutex::new(Vec::new()));
    for peer in 0..count {
        let (start, socket, keys) =
            (Duration::from_millis(rng.below(1500)), group.socket(peer), keys.clone());
        group.machine(peer).start_at(start);
        group.simulation.client_host.spawn(async move {
            loop {
                if let Ok(Answer::Status(status)) = socket.clone().call(ClientRequest::Status).await
                    && let Ok(key) = try_create(socket.clone()).await
                {
                    lock(&keys).push((status.group, key));
                    tokio::time::sleep(LONG / 3).await;
                }
                tokio::time::sleep(RAFT_TICK).await;
            }
        });
    }
    let other = *rng.choose(&faults_of_peers()).expect("there are faults");
    for second in [other, Fault::Membership] {
        let faults = Vec::from_iter(BTreeSet::from([fault, second]));
        let has_recovered =
            run_fault_round(&mut group.simulation, &faults, rng.below(u64::MAX)).expect("runs");
        let mut groups = BTreeSet::from_iter((0..count).filter_map(|peer| group_on(group, peer)));
        groups.extend(lock(&keys).iter().map(|(group, _)| *group));
        assert_eq!(groups.len(), 1, "under {faults:?}");
        // A disk that is lost before a third member has its vote takes the quorum with it.
        if !has_recovered && faults.contains(&Fault::Membership) && lock(&keys).is_empty() {
            return println!("the unused group has lost its quorum under {faults:?}");
        }
        assert!(has_recovered, "under {faults:?}");
        group.wait_until(|_| !lock(&keys).is_empty());
        let created = Vec::from_iter(lock(&keys).iter().map(|(_, key)| *key));
        group.assert_usable(&created);
    }
}

#[test]
fn one_group_forms_under_every_fault() {
    for (fault, number) in faults_of_peers().into_iter().zip(0..) {
        scenario(0, |group| form_under(group, fault, number));
    }
}
