//! Members that return at other addresses, and copies of running members.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::events::Event;
use keyraft_node::exit::Exit;
use keyraft_protocol::FailureKind;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{form_with_spare, make_primary};
use keyraft_tests::group::{free_port, write_private};
use keyraft_tests::keys::{check_usable, create_at, sign_once};
use keyraft_tests::logs::{wait_audit_confirmed, wait_logged};
use keyraft_tests::{Group, STEP_LIMIT, copy_folder, eventually};
use std::net::TcpListener;

const KEY: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

fn config(group: &Group, index: usize) -> String {
    std::fs::read_to_string(group.members[index].dir.join("keyraft.toml")).expect("is there")
}

pub fn address(group: &Group, index: usize) -> String {
    let config = config(group, index);
    config.split("listen = \"").nth(1).and_then(|rest| rest.split('"').next()).expect("listens").into()
}

fn move_to(group: &Group, index: usize, to: &str) {
    let text = config(group, index).replace(&address(group, index), to);
    write_private(&group.members[index].dir.join("keyraft.toml"), &text);
}

fn new_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// Kills a member, and waits until its client has noticed. `Group::start` would take the old connection for a new one.
async fn crash(group: &mut Group, index: usize) {
    group.kill(index);
    let socket = &group.members[index].socket;
    eventually(async || socket.connect().await.err().map(drop).ok_or("it is still connected".to_string()))
        .await;
}

/// Waits until the first `count` members are in sync, and listed with their configured addresses.
async fn wait_listed(group: &Group, count: usize) {
    let all: Vec<usize> = (0..count).collect();
    group.wait_members_report(&all, count).await;
    let expected: Vec<String> = all.iter().map(|index| address(group, *index)).collect();
    for index in all {
        eventually(async || {
            let listed: Vec<String> =
                group.status(index).await.members.into_iter().map(|row| row.address).collect();
            if listed == expected { Ok(()) } else { Err(format!("{listed:?} instead of {expected:?}")) }
        })
        .await;
    }
}

#[tokio::test]
async fn group_recovers_when_one_two_or_all_members_move() {
    let mut group = Group::form(&[Embedded; 3]).await;

    // The primary crashes, and its old address stays silent, as after a power cut.
    make_primary(&group, 2).await;
    crash(&mut group, 2).await;
    let silent = TcpListener::bind(address(&group, 2)).expect("is free");
    let key = create_at(&group.members[0].socket, "meanwhile", KEY).await.expect("is created");
    move_to(&group, 2, &new_address());
    group.start(2).await;
    wait_listed(&group, 3).await;
    check_usable(&group.members[2].socket, &key, group.members[2].id, &[]).await;
    drop(silent);

    // Two exchange their addresses, so there is no primary.
    let [second, third] = [1, 2].map(|index| address(&group, index));
    for (index, to) in [(1, third), (2, second)] {
        crash(&mut group, index).await;
        move_to(&group, index, &to);
    }
    group.start(1).await;
    group.start(2).await;
    wait_listed(&group, 3).await;

    for index in 0..3 {
        crash(&mut group, index).await;
        move_to(&group, index, &new_address());
    }
    group.start(0).await;
    group.start(1).await;
    for (member, to) in [("b", "no-port"), ("b", "a b:1"), ("m9", "127.0.0.1:1"), ("a", "127.0.0.1:1")] {
        let output = group.run(0, &["member", "set-address", member, to]).await;
        assert!(output.code != 0 && output.stderr.starts_with("error"), "{member} {to}: {}", output.text());
    }
    // The address of a member that does not run yet is kept, also across a restart.
    let early = group.json(0, &["member", "set-address", "c", &address(&group, 2)]).await;
    assert!(early["warnings"].to_string().contains("does not answer"), "{early}");
    crash(&mut group, 0).await;
    group.start(0).await;
    group.start(2).await;
    group.json(0, &["member", "set-address", "b", &address(&group, 1)]).await;
    wait_listed(&group, 3).await;
}

/// Makes the last of the prepared members a copy of another one, at its own address.
async fn copy_member(group: &mut Group, original: usize, copy: usize) {
    group.stop(original).await;
    copy_folder(&group.members[original].data(), &group.members[copy].data());
    let text = config(group, original).replace(&address(group, original), &address(group, copy));
    write_private(&group.members[copy].dir.join("keyraft.toml"), &text);
    group.start(original).await;
}

async fn wait_for_status(group: &Group, index: usize, exit: Exit, text: &str) {
    eventually(async || {
        // If `status` waited for its deadline, the test would end it.
        let output = group.run(index, &["--timeout", "120", "status"]).await;
        let is_shown = output.code == i32::from(exit.code()) && output.stdout.contains(text);
        if is_shown { Ok(()) } else { Err(output.text()) }
    })
    .await;
}

#[tokio::test]
async fn copy_of_a_running_member_is_refused_for_good() {
    let mut group = form_with_spare(3).await;
    let key = create_at(&group.members[0].socket, "key", KEY).await.expect("is created");
    copy_member(&mut group, 2, 3).await;
    wait_listed(&group, 3).await;

    group.start(3).await;
    wait_logged([&group.members[3]], &[Event::ProcessIsCopy.code()]).await;
    let refused = Err(FailureKind::NotInSync);
    wait_for_status(&group, 3, Exit::Down, "this process is a copy of m3").await;
    assert_eq!(sign_once(&group.members[3].socket, &key, None, STEP_LIMIT).await, refused);
    for index in 0..3 {
        let finding = format!("a copy of m3 ('c') runs at {}", address(&group, 3));
        wait_for_status(&group, index, Exit::Degraded, &finding).await;
    }
    wait_listed(&group, 3).await;

    // It does not take over while the original is down, not even after a restart of its own.
    group.stop(2).await;
    crash(&mut group, 3).await;
    group.start(3).await;
    wait_for_status(&group, 3, Exit::Down, "this process is a copy of m3").await;
    assert_eq!(sign_once(&group.members[3].socket, &key, None, STEP_LIMIT).await, refused);
    group.start(2).await;
    wait_listed(&group, 3).await;

    crash(&mut group, 3).await;
    wait_for_status(&group, 0, Exit::Done, "OK: 3 of 3").await;
    wait_audit_confirmed(&group, 2, 2).await;
}

#[tokio::test]
async fn copy_of_the_only_member_is_refused_although_it_advertises_the_same_address() {
    let mut group = form_with_spare(1).await;
    copy_member(&mut group, 0, 1).await;
    let advertise = format!("[member]\nadvertise = \"{}\"\n", address(&group, 0));
    let text = config(&group, 1).replace("[member]\n", &advertise);
    write_private(&group.members[1].dir.join("keyraft.toml"), &text);
    group.start(1).await;
    wait_logged([&group.members[1]], &[Event::ProcessIsCopy.code()]).await;
    wait_for_status(&group, 1, Exit::Down, "this process is a copy of m1").await;
    wait_for_status(&group, 0, Exit::Degraded, "a copy of m1 ('a') runs on the machine where").await;
}

#[tokio::test]
async fn original_that_was_removed_for_its_outdated_copy_serves_no_deleted_key() {
    let mut group = form_with_spare(3).await;
    let key = create_at(&group.members[0].socket, "key", KEY).await.expect("is created");
    copy_member(&mut group, 2, 3).await;
    wait_listed(&group, 3).await;
    make_primary(&group, 0).await;
    create_at(&group.members[0].socket, "not in the copy", KEY).await.expect("is created");

    group.pause(2);
    group.spawn(3);
    wait_logged(&group.members[..2], &[Event::RolledBackMemberRemoved.code()]).await;
    group.kill(3);
    assert_eq!(group.run(0, &["key", "delete", "key"]).await.code, 17, "the original is away");
    group.resume(2);
    eventually(async || match sign_once(&group.members[2].socket, &key, None, STEP_LIMIT).await {
        Err(FailureKind::NotInSync) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    // The refusals go on, so they do not expire.
    tokio::time::sleep(keyraft_core::limits::REFUSAL_LIFETIME * 3 / 2).await;
    assert_eq!(
        sign_once(&group.members[2].socket, &key, None, STEP_LIMIT).await,
        Err(FailureKind::NotInSync)
    );
}
