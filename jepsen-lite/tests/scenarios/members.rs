//! Members that join, and members that are removed.

use crate::harness::*;
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::{HostConfig, ManagementChange, Ports, Server};
use keyraft_core::limits::*;
use keyraft_custody::admission::Domain;
use keyraft_jepsen_lite::sim::parts::{ClientConfig, PIN};
use std::sync::Arc;

fn voters(group: &mut Group, at: usize) -> Vec<usize> {
    group.status(at).members.iter().filter(|row| row.voter).map(|row| group.index(row.member)).collect()
}

#[test]
fn a_wrong_domain_secret_and_a_used_invitation_are_refused() {
    scenario(1, |group| {
        let (invitation, second, third) = (group.invite(0), group.add_machine(), group.add_machine());
        let wrong =
            Domain::new("jepsen", secret("another secret, long enough").into_inner()).expect("is valid");
        let right = std::mem::replace(&mut group.machine(second).config.domain, wrong);
        assert!(group.join(second, &invitation).expect_err("is refused").contains("domain"));
        group.machine(second).config.domain = right;
        // The member is admitted without learning it. Only this member can use the invitation again.
        let join = group.machine(second).join_task(invitation.clone());
        group.machine(second).run(async { drop(join.await) }).expect("runs");
        group.pause(second);
        while group.status(0).members.len() == 1 {
            group.resume(second);
            group.advance(keyraft_jepsen_lite::sim::parts::TICK);
            group.pause(second);
            group.advance(2 * COMMIT);
            assert!(group.now() < OVERALL, "it is not admitted");
        }
        group.kill(second);
        group.resume(second);
        group.join(second, &invitation).expect("joins");
        assert!(group.status(0).members.iter().map(|row| row.member.0).eq([1, 2]));
        group.restart(second);
        group.wait_until(|group| group.member_status(0, second).in_sync);
        assert!(group.join(third, &invitation).expect_err("was used").contains("invitation"));
    });
}

#[test]
fn quorum_shrinks_with_each_removed_member() {
    scenario(4, |group| {
        let mut keys = vec![group.create(3, "before")];
        group.make_primary(1);
        group.remove(1, 0);
        assert_eq!(voters(group, 1), [1, 2, 3]);
        group.kill(0);
        group.kill(3);
        keys.push(group.create(2, "two of three are a quorum"));
        group.remove(2, 3);
        assert_eq!(voters(group, 1), [1, 2]);
        // A member that returns after its removal changes nothing.
        let term = group.status(1).term;
        group.restart(3);
        let refused = group.spawn(group.socket(3).create("refused".into()));
        group.advance(ISOLATION_GRACE + MEMBER_DEAD);
        keys.push(group.create(2, "undisturbed"));
        group.finish(refused).expect_err("is refused");
        group.kill(3);
        assert_eq!(group.status(1).term, term);
        group.assert_usable(&keys);
        group.assert_keys(&keys);
    });
}

/// The removal replaces the CA, so the application knows neither the new member's key nor the CA of its certificate.
#[test]
fn idle_application_learns_of_its_only_server_from_the_other_members() {
    scenario(3, |group| {
        let (key, new) = (group.create(0, "key"), group.add_machine());
        let name = name("only");
        let servers = vec![Server::Address { host: format!("m{new}"), ports: Ports::single(7400) }];
        let config = HostConfig { servers, ..HostConfig::default() };
        let (operator, change) =
            (group.socket(0).objects(), ManagementChange::PutHostConfig { name: name.clone(), config });
        group.run(async move { operator.manage(change).await }).expect("is stored");
        let web = ClientConfig::local(&group.simulation).certified(&mut group.simulation, "web", Some(name));
        let web = web.expect("is added");
        let objects = Arc::new(ObjectClient::new(web.client(OVERALL), random()).with_pin(secret(PIN)));
        let use_key = |group: &mut Group| {
            let objects = objects.clone();
            group.run(async move { encrypt(&objects, key).await })
        };
        // The answer to its login brings the host configuration.
        use_key(group).expect_err("its server does not run yet");

        group.make_primary(1);
        group.remove(1, 0);
        group.kill(0);
        group.advance(OVERALL);
        let invitation = group.invite(1);
        group.join(new, &invitation).expect("joins");
        group.restart(new);
        group.wait_until(|group| group.member_status(1, new).in_sync);
        let certificate = [group.simulation.network.certificate_at(new).expect("runs")];
        let trust = web.trust().expect("has a certificate");
        assert!(!trust.known().accepts(&certificate, keyraft_core::clock::Clock.unix()));
        use_key(group).expect("is answered");
        assert!(trust.accepts(&certificate));
    });
}

#[test]
fn running_member_is_removed_while_another_is_down() {
    scenario(4, |group| {
        group.kill(3);
        group.make_primary(1);
        group.remove(1, 0);
        group.kill(0);
        let key = group.create(1, "two of three are a quorum");
        group.assert_usable(&[key]);
    });
}

#[test]
fn removed_member_loses_its_access_even_at_the_price_of_the_quorum() {
    scenario(3, |group| {
        group.pause(1);
        group.advance(ROUND_TRIP);
        group.remove(0, 2);
        assert_eq!(voters(group, 0), [0, 1]);
        group.resume(1);
        group.create(0, "the quorum is back");
    });
}

#[test]
fn last_member_keeps_its_quorum_when_the_others_are_removed_at_once() {
    scenario(3, |group| {
        (1..3).for_each(|member| group.remove(0, member));
        group.act_on(1..3, Action::Kill);
        let key = group.create(0, "alone");
        group.assert_usable(&[key]);
    });
}

#[test]
fn member_with_a_restored_old_disk_is_detected_and_removed() {
    scenario(3, |group| {
        group.act(2, Action::Stop);
        let (old, mut keys) = (group.machine(2).disk.copy(), vec![group.create(0, "absent")]);
        group.start(2);
        group.wait_in_sync();
        keys.push(group.create(0, "acknowledged"));
        group.act(2, Action::Stop);
        group.machine(2).disk = old;
        group.restart(2);
        assert_within(group.wait_until(|group| group.status(1).members.len() == 2), ..=RECONNECT_MAX);
        assert_eq!(group.logged("backup or a snapshot: it acknowledged entry"), 1);
        assert_eq!(group.logged("empty its data directory and let it join as a new member"), 1);
        group.run(group.socket(2).create("refused".into())).expect_err("is refused");
        keys.push(group.create(0, "continues"));
        let (former, invitation) = (group.id(2), group.invite(0));
        group.kill(2);
        group.act(2, Action::Erase);
        group.join(2, &invitation).expect("joins");
        group.start(2);
        group.wait_in_sync();
        assert!(group.id(2) != former && voters(group, 0) == [0, 1, 2]);
        group.assert_usable(&keys);
    });
}

/// `make soak` runs this with 32 members.
#[test]
fn seven_of_nine_members_vote_and_learners_replace_lost_voters() {
    let members = std::env::var("KEYRAFT_MEMBERS").map_or(9, |count| count.parse().expect("is a number"));
    scenario(members, |group| {
        let before = voters(group, 0);
        assert_eq!(before.len(), VOTERS_MAX);
        group.kill(before[1]);
        group.remove(0, before[1]);
        assert_within(
            group.wait_until(|group| voters(group, 0).len() == VOTERS_MAX),
            ..=MEMBER_HEARTBEAT + 4 * COMMIT,
        );
        assert_eq!(voters(group, 0).iter().filter(|voter| !before.contains(voter)).count(), 1);
        let key = group.create(0, "all");
        group.assert_usable(&[key]);
    });
}
