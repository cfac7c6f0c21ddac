//! An application that knows only the address of a load balancer in front of the members.

use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::clients::add_client;
use keyraft_tests::group::free_port;
use keyraft_tests::haproxy::{HAPROXY, HaProxy};
use keyraft_tests::monitoring::{group_with_monitoring, health, readiness};
use keyraft_tests::signers::{Signers, set_members};
use keyraft_tests::test_application::{log_in, program};
use keyraft_tests::{Group, eventually};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

/// Starts HAProxy, and returns its address.
async fn start_haproxy(group: &Group, monitoring: &[SocketAddr]) -> (HaProxy, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let ports: Vec<u16> = monitoring.iter().map(SocketAddr::port).collect();
    let process = HaProxy::start(Command::new(HAPROXY), group, &address, &ports).await;
    eventually(async || TcpStream::connect(&address).map(drop).map_err(|e| e.to_string())).await;
    (process, address)
}

/// Waits until all members are healthy, and those that serve in this mode are ready.
async fn wait_until_ready(group: &Group, monitoring: &[SocketAddr], mode: &str) {
    group.wait_in_sync().await;
    eventually(async || {
        let primary = group.primary(0).await;
        for (index, port) in monitoring.iter().enumerate() {
            let ready = if mode == "active-passive" && index != primary { 503 } else { 200 };
            let found = (health(*port)?.0, readiness(*port)?);
            if found != (200, ready) {
                return Err(format!("{mode}: /healthz and /ready of member {index} are {found:?}"));
            }
        }
        Ok(())
    })
    .await;
}

/// In each mode, kills and restarts each member, and then makes a rolling restart. An application signs all the
/// time, and no call may fail.
async fn check_members_are_replaced_under_load(members: usize) {
    let (mut group, monitoring) = group_with_monitoring(&vec![Embedded; members]).await;
    let config = add_client(&group).await.join("client.toml");
    let (_haproxy, address) = start_haproxy(&group, &monitoring).await;
    set_members(&config, &[&address]);
    let mut signers = Signers::start(Command::new(program()), &config, 8);
    for mode in ["balanced", "distributed", "active-passive"] {
        group.json(0, &["option", "set", "service_mode", mode]).await;
        wait_until_ready(&group, &monitoring, mode).await;
        for fault in ["kill -9", "rolling restart"] {
            for index in 0..members {
                signers.wait_for_signatures().await;
                match fault {
                    "kill -9" => group.kill(index),
                    _ => group.stop(index).await,
                }
                signers.wait_for_signatures().await;
                group.start(index).await;
                wait_until_ready(&group, &monitoring, mode).await;
            }
            println!("{members} members, {mode}, {fault}: the longest pause {:?}", signers.longest_pause());
        }
    }
    signers.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_fails_behind_a_load_balancer() {
    check_members_are_replaced_under_load(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pair_of_members_behind_a_load_balancer_survives_the_loss_of_either() {
    check_members_are_replaced_under_load(2).await;
}

/// In this mode, a health check reads the leadership several times, while Raft updates it with each heartbeat.
#[tokio::test(flavor = "multi_thread")]
async fn health_checks_never_block_an_active_passive_primary() {
    let (group, monitoring) = group_with_monitoring(&[Embedded; 2]).await;
    group.json(0, &["option", "set", "service_mode", "active-passive"]).await;
    let port = monitoring[group.primary(0).await];
    let check = move || (0..2_000).try_for_each(|_| readiness(port).map(drop));
    for checks in [(); 3].map(|()| tokio::task::spawn_blocking(check)) {
        assert_eq!(checks.await.expect("does not panic"), Ok(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn call_crashes_at_most_two_members_behind_a_load_balancer() {
    let (group, monitoring) = group_with_monitoring(&[Shim; 3]).await;
    let dir = add_client(&group).await;
    let (_haproxy, address) = start_haproxy(&group, &monitoring).await;
    set_members(&dir.join("client.toml"), &[&address]);
    let (mut application, session) = log_in(&dir.join("client.toml"));
    group.members.iter().for_each(|member| member.set_token_faults("C_GenerateKeyPair abort"));
    application.request_error(&format!("ec {session} session crashes"));
    group.members.iter().for_each(|member| member.set_token_faults(""));
    // A member that runs again has logged its crash.
    wait_until_ready(&group, &monitoring, "balanced").await;
    assert_eq!(group.members.iter().filter(|member| member.log().contains("signal 6")).count(), 2);
}
