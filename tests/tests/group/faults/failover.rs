//! An application continues while any member is stopped, killed and restarted, and its calls are distributed
//! over all members. The scenarios show how long its calls are delayed.

use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{Target, add_client, group};
use keyraft_tests::monitoring::{group_with_monitoring, signs};
use keyraft_tests::signers::Signers;
use keyraft_tests::test_application::{log_in, program};
use keyraft_tests::{Group, TokenKind, eventually};
use std::net::SocketAddr;

/// A group with its monitoring ports, and two applications that sign: one over sockets, and one over TCP.
async fn group_in_use(kinds: &[TokenKind]) -> (Group, Vec<SocketAddr>, [Signers; 2]) {
    let (group, ports) = group_with_monitoring(kinds).await;
    Target::group("a group that loses members", &group);
    let configs = [group.path("client.toml"), add_client(&group).await.join("client.toml")];
    let applications = Signers::start_all(&program(), configs, 8);
    wait_until_all_sign(&ports).await;
    (group, ports, applications)
}

/// Waits until each of these members has made a hundred more signatures.
async fn wait_until_all_sign(ports: &[SocketAddr]) {
    let before: Vec<f64> = ports.iter().copied().map(signs).collect();
    for (port, before) in ports.iter().zip(before) {
        eventually(async || match signs(*port) - before {
            100.0.. => Ok(()),
            count => Err(format!("{count} signatures at {port}")),
        })
        .await;
    }
}

/// Waits until the other members and all threads sign without a member.
async fn continue_without(lost: usize, ports: &[SocketAddr], applications: &mut [Signers]) {
    wait_until_all_sign(&[&ports[..lost], &ports[lost + 1..]].concat()).await;
    for application in applications {
        application.wait_for_signatures().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_leave_a_stopped_member_and_return() {
    let (group, ports, mut applications) = group_in_use(&[Embedded; 3]).await;
    let primary = group.primary(0).await;
    for index in [(primary + 1) % 3, primary] {
        group.pause(index);
        group.wait_members_report(&[(index + 1) % 3], 2).await;
        continue_without(index, &ports, &mut applications).await;
        group.resume(index);
        group.wait_in_sync().await;
        wait_until_all_sign(&ports).await;
    }
    println!("{:?} signatures", applications.map(Signers::finish));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_leave_a_killed_member_and_return() {
    let (mut group, ports, mut applications) = group_in_use(&[Embedded; 3]).await;
    let primary = group.primary(0).await;
    for index in [(primary + 1) % 3, primary] {
        group.kill(index);
        group.wait_count_in_sync(2).await;
        continue_without(index, &ports, &mut applications).await;
        group.start(index).await;
        group.wait_in_sync().await;
        wait_until_all_sign(&ports).await;
    }
    println!("{:?} signatures", applications.map(Signers::finish));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_leave_a_token_that_hangs_or_fails_and_return() {
    let (group, ports, mut applications) = group_in_use(&[Embedded, TokenKind::Shim, Embedded]).await;
    for rules in ["C_Sign hang", "C_Sign fail 0x30"] {
        group.members[1].set_token_faults(rules);
        group.wait_members_report(&[0], 2).await;
        continue_without(1, &ports, &mut applications).await;
        group.members[1].set_token_faults("");
        group.wait_in_sync().await;
        wait_until_all_sign(&ports).await;
    }
    println!("{:?} signatures", applications.map(Signers::finish));
}

/// There is no quorum, but keys can still be used.
#[tokio::test(flavor = "multi_thread")]
async fn one_survivor_of_two_members_serves() {
    let (mut group, ports, mut applications) = group_in_use(&[Embedded; 2]).await;
    group.kill(0);
    tokio::time::sleep(keyraft_core::limits::QUORUM_WAIT).await;
    continue_without(0, &ports, &mut applications).await;
    println!("{:?} signatures", applications.map(Signers::finish));
}

/// A multi-part operation continues if its member is lost between two parts, because each part can be sent to
/// any member.
#[tokio::test(flavor = "multi_thread")]
async fn multi_part_operation_survives_the_loss_of_each_member() {
    let mut group = group(Embedded).await;
    Target::group("a group that loses members between parts", &group);
    let (mut process, session) = log_in(&group.path("client.toml"));
    let key = process.request_ok(&format!("aes {session} token parts"));
    let (begin, part, last) = (
        format!("encrypt-init {session} {key}"),
        format!("encrypt-update {session}"),
        format!("encrypt-final {session}"),
    );
    process.request_ok(&begin);
    let expected: Vec<String> = [&part, &part, &part, &last].map(|line| process.request_ok(line)).to_vec();
    process.request_ok(&begin);
    let mut actual = Vec::new();
    for index in 0..3 {
        group.kill(index);
        actual.push(process.request_ok(&part));
        group.start(index).await;
        group.wait_in_sync().await;
    }
    actual.push(process.request_ok(&last));
    assert_eq!(actual, expected);
}
