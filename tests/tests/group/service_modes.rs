//! Service modes: which member executes the calls of an application that knows one address, or all.

use super::failover::{Application, group_with};
use super::login::{login, send_call};
use super::members::make_primary;
use super::unresponsive::detect_stall;
use keyraft_client::objects::Purpose;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Curve, KeyAlgorithm, LogIndex, UseKind};
use keyraft_core::{codec, limits};
use keyraft_node::mechanism;
use keyraft_node::member_client::MemberClient;
use keyraft_protocol::{
    Answer, ClientRequest, KeyRef, Operation, RetryAdvice, Role, SecretBytes, SlotCall, SlotRequest,
};
use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::clients::PIN;
use keyraft_tests::group::write_private;
use keyraft_tests::keys::{DATA, create_at};
use keyraft_tests::test_application::{TestApplication, client_command_with_config, program};
use keyraft_tests::{Group, STEP_LIMIT, acquire_group_permit, eventually};
use serde_json::{Value, json};
use std::fmt::Debug;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// CKR_DEVICE_ERROR
const DEVICE_ERROR: &str = "0x30";

/// Makes a change, and waits until all running members have applied it.
async fn change(group: &Group, arguments: &[&str]) {
    let running = || (0..group.members.len()).filter(|index| group.members[*index].is_running());
    let first = running().next().expect("one runs");
    group.json(first, arguments).await;
    let applied = group.status(group.primary(first).await).await.applied;
    for index in running() {
        eventually(async || equal(group.status(index).await.applied >= applied, true)).await;
    }
}

async fn set_option(group: &Group, name: &str, value: &str) {
    change(group, &["option", "set", name, value]).await;
}

async fn set_weights(group: &Group, weights: &[u32]) {
    for (member, weight) in group.members.iter().zip(weights) {
        change(group, &["member", "weight", &member.id.to_string(), &weight.to_string()]).await;
    }
}

fn equal<T: PartialEq + Debug>(found: T, expected: T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{found:?} instead of {expected:?}")) }
}

/// The configuration of an application that knows one member.
fn one_address(group: &Group, index: usize) -> PathBuf {
    let config = group.path(&format!("only-{index}.toml"));
    write_private(
        &config,
        &format!("[[group]]\nslot = 0\nsockets = [{:?}]\n", group.members[index].socket.path()),
    );
    config
}

/// A signature of a logged-in application that knows one address.
async fn signature(group: &Group) -> SlotCall {
    let (socket, algorithm) = (&group.members[0].socket, KeyAlgorithm::Ec(Curve::P256));
    let key = create_at(socket, "signs", algorithm).await.expect("is created");
    let named = mechanism::default_for(Some(algorithm), Purpose::Sign).expect("signs");
    let request = SlotRequest::Use {
        key: KeyRef::Object(key.token_object()),
        kind: UseKind::Sign,
        mechanism: named.mechanism(&[], b""),
        data: SecretBytes(named.token_input(DATA.to_vec()).into()),
    };
    let ticket = login(socket, Role::User, PIN, 1).await.expect("logs in");
    SlotCall { ticket: Some(ticket), tries: 1, ..SlotCall::new(request) }
}

fn new_processes(count: u64) -> Vec<u64> {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    (0..count).map(|_| NEXT.fetch_add(1, Ordering::Relaxed)).collect()
}

async fn last_operations(group: &Group, at: usize, last: usize) -> Vec<Operation> {
    let request = ClientRequest::Explain { client: None, last: last as u32 };
    match group.members[at].socket.call(request, STEP_LIMIT).await {
        Ok(Answer::Operations { rows, .. }) => rows,
        other => panic!("{other:?}"),
    }
}

/// Sends one call for each process to a member, without a retry. Returns the members that executed them.
async fn executed_by(
    group: &Group,
    at: usize,
    call: &SlotCall,
    processes: &[u64],
) -> Result<Vec<usize>, String> {
    for process in processes {
        let call = SlotCall { process: *process, ..call.clone() };
        send_call(&group.members[at].socket, call).await.map_err(|failure| failure.message)?;
    }
    let index =
        |row: &Operation| group.members.iter().position(|member| member.id == row.by).expect("is a member");
    Ok(last_operations(group, at, processes.len()).await.iter().map(index).collect())
}

fn counts<const N: usize>(members: &[usize]) -> [usize; N] {
    std::array::from_fn(|index| members.iter().filter(|member| **member == index).count())
}

async fn service(group: &Group, at: usize) -> Value {
    group.json(at, &["status"]).await["service"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn eight_members_serve_in_each_mode() {
    let _permit = acquire_group_permit().await;
    let (mut group, all_members) = group_with(&[Embedded; 8]).await;
    let call = signature(&group).await;
    // The last member has no vote, so it is never the primary.
    let asked = 7;
    let mut applications =
        [all_members, one_address(&group, asked)].map(|config| Application::start(&config));
    for mode in ["balanced", "active-passive", "distributed"] {
        set_option(&group, "service_mode", mode).await;
        eventually(async || {
            let (expected, serving) = match mode {
                "balanced" => (counts(&[asked; 16]), 8),
                "active-passive" => (counts(&[group.primary(asked).await; 16]), 1),
                _ => ([2; 8], 8),
            };
            equal(counts(&executed_by(&group, asked, &call, &new_processes(16)).await?), expected)?;
            equal(service(&group, asked).await["serving"].as_array().map(Vec::len), Some(serving))
        })
        .await;
        let primary = group.primary(asked).await;
        applications.iter_mut().for_each(|application| application.work_for(Duration::from_secs(2)));
        tokio::time::sleep(Duration::from_millis(500)).await;
        group.kill(primary);
        let results = applications.each_mut().map(Application::finish_work);
        println!(
            "{mode}, the primary killed: signatures and longest pause with all addresses and one: {results:?}"
        );
        group.start(primary).await;
        group.wait_in_sync().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn first_survivor_in_election_order_serves_without_a_quorum() {
    let _permit = acquire_group_permit().await;
    let (mut group, _) = group_with(&[Embedded; 4]).await;
    let call = signature(&group).await;
    set_option(&group, "service_mode", "active-passive").await;
    // By id and by uptime, the last member would be the last candidate.
    for (index, priority) in [(0, "1"), (3, "2")] {
        change(&group, &["member", "priority", &group.members[index].id.to_string(), priority]).await;
    }
    set_option(&group, "primary_override", "true").await;
    let mut application = Application::start(&one_address(&group, 2));
    // The primary distributes the order of candidates with its heartbeats. A stall or an election changes the
    // order and the in-sync set, and nothing repairs them once the quorum is lost.
    eventually(async || {
        group.wait_in_sync().await;
        make_primary(&group, 0).await;
        let term = group.status(0).await.term;
        let ((), has_stalled) = detect_stall(tokio::time::sleep(limits::MEMBER_DEAD * 2)).await;
        equal((group.status(0).await.term, has_stalled), (term, false))
    })
    .await;
    group.kill(1);
    for (lost, next) in [(0, 3), (3, 2)] {
        application.work_for(Duration::from_secs(2));
        group.pause(lost);
        println!(
            "the serving member is silent: signatures and longest pause {:?}",
            application.finish_work()
        );
        eventually(async || {
            equal(&service(&group, 2).await["serving"], &json!([group.members[next].id.to_string()]))?;
            equal(executed_by(&group, 2, &call, &[1]).await?, vec![next])
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_distributed_by_source_or_in_turn() {
    let _permit = acquire_group_permit().await;
    let (group, _) = group_with(&[Embedded; 3]).await;
    let call = signature(&group).await;
    set_option(&group, "service_mode", "distributed").await;
    set_option(&group, "distribution", "round-robin").await;
    eventually(async || equal(counts(&executed_by(&group, 1, &call, &[1; 9]).await?), [3, 3, 3])).await;
    let ranked = SlotCall { ranked: true, ..call.clone() };
    eventually(async || equal(executed_by(&group, 1, &ranked, &[2; 3]).await?, vec![1; 3])).await;
    assert_eq!(service(&group, 0).await["clients"][0]["processes"], 2, "a process counts once");
    let anonymous = send_call(&group.members[1].socket, SlotCall { ticket: None, ..call.clone() }).await;
    assert_eq!(anonymous.expect_err("the key is private").retry_advice(), RetryAdvice::Fail);

    set_option(&group, "distribution", "source").await;
    set_weights(&group, &[40, 40, 20]).await;
    eventually(async || {
        let mut processes = new_processes(100);
        let mut first = executed_by(&group, 1, &call, &processes).await?;
        equal(counts(&first), [40, 40, 20])?;
        // A call that fails at every member moves no other source.
        let hostile = SlotCall { seen: LogIndex(u64::MAX), ..call.clone() };
        equal(send_call(&group.members[1].socket, hostile).await.is_err(), true)?;
        processes.rotate_left(1);
        first.rotate_left(1);
        equal(executed_by(&group, 1, &call, &processes).await?, first)
    })
    .await;
    set_weights(&group, &[1, 0]).await;
    change(&group, &["member", "standby", &group.members[2].id.to_string()]).await;
    eventually(async || equal(counts(&executed_by(&group, 1, &call, &new_processes(9)).await?), [9, 0, 0]))
        .await;
}

/// The distributor's view of the members is shared by all applications.
#[tokio::test(flavor = "multi_thread")]
async fn calls_that_cannot_be_relayed_eject_no_member() {
    let _permit = acquire_group_permit().await;
    let (group, _) = group_with(&[Embedded; 2]).await;
    let call = signature(&group).await;
    set_option(&group, "service_mode", "distributed").await;
    // Nearly every new source gets the other member, and leaves it for good if that one is ejected.
    set_weights(&group, &[1, 1000]).await;
    let without_time = vec![SlotCall { seen: LogIndex(u64::MAX), time_left_ms: 3, ..call.clone() }; 100];
    // One of these fits into a frame only until the member adds the name of its sender.
    let of_a_full_frame = (0..6).map(|step| {
        let mut large = call.clone();
        let rest = limits::FRAME_MAX_BYTES - codec::encoded_len(&call).expect("encodes");
        let SlotRequest::Use { data, .. } = &mut large.request else { unreachable!() };
        data.0.extend(vec![0; rest - 10 - 4 * step]);
        large
    });
    for hostile_calls in [without_time, of_a_full_frame.collect()] {
        eventually(async || {
            let process = new_processes(1)[0];
            for hostile in &hostile_calls {
                let hostile = SlotCall { process, ..hostile.clone() };
                send_call(&group.members[0].socket, hostile).await.expect_err("is invalid");
            }
            equal(executed_by(&group, 0, &call, &[process]).await?, vec![1])
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_member_is_avoided_but_only_a_silent_one_is_left() {
    let _permit = acquire_group_permit().await;
    let (group, _) = group_with(&[Embedded, Shim, Shim]).await;
    let call = signature(&group).await;
    set_option(&group, "service_mode", "distributed").await;
    set_option(&group, "distribution", "fewest-connections").await;
    set_weights(&group, &[0]).await;
    let (mut application, session) = logged_in(&group, 0);
    group.members[1..].iter().for_each(|member| member.set_token_faults("C_GenerateKeyPair delay 4000"));
    application.send(&format!("ec {session} session slow"));
    // Members with equal numbers of calls would take turns.
    let idle = eventually(async || {
        let members = executed_by(&group, 0, &call, &[1; 6]).await?;
        equal(&members[..], &[members[0]; 6]).map(|()| members[0])
    })
    .await;
    application.receive_ok("ec");
    let operations = last_operations(&group, 0, 1000).await;
    let slow = operations.iter().find(|row| row.kind == "create (session)").expect("is recorded");
    assert_eq!((slow.by, slow.code), (group.members[3 - idle].id, 0), "{slow:?}");

    group.pause(2);
    let short = SlotCall { time_left_ms: 4_000, ..call };
    // The connection itself would be closed only after the deadline.
    let members = executed_by(&group, 0, &short, &[1; 4]).await.expect("no call fails");
    let longest = last_operations(&group, 0, 4).await.iter().map(|row| row.micros).max();
    println!("a silent member: executed by {members:?}, the longest call {longest:?} µs");
    group.resume(2);
    eventually(async || equal(executed_by(&group, 0, &short, &[1; 4]).await?.contains(&2), true)).await;
}

fn logged_in(group: &Group, at: usize) -> (TestApplication, String) {
    let command = client_command_with_config(Command::new(program()), &one_address(group, at), "commands");
    let mut application = TestApplication::start(command);
    let session = application.login();
    (application, session)
}

/// The second member that crashes is the one that distributes, which cannot report its count any more.
#[tokio::test(flavor = "multi_thread")]
async fn distributed_call_crashes_at_most_two_members() {
    let _permit = acquire_group_permit().await;
    let (group, _) = group_with(&[Shim; 3]).await;
    set_option(&group, "service_mode", "distributed").await;
    set_weights(&group, &[1, 1000, 0]).await;
    let (mut application, session) = logged_in(&group, 0);
    group.members.iter().for_each(|member| member.set_token_faults("C_GenerateKeyPair abort"));
    let start = Clock.now();
    assert_eq!(application.request_error(&format!("ec {session} session crashes")), DEVICE_ERROR);
    assert!(start.elapsed() < limits::OVERALL, "the application has waited to make a third attempt");
    let crashed = || group.members.iter().map(|member| member.log().contains("signal 6")).collect::<Vec<_>>();
    eventually(async || equal(crashed(), vec![true, true, false])).await;
    assert!(group.members[0].log().contains("KR1608"), "{}", group.members[0].log());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_primary_sends_old_sources_where_they_were() {
    let _permit = acquire_group_permit().await;
    let (mut group, _) = group_with(&[Embedded; 3]).await;
    let call = signature(&group).await;
    set_option(&group, "service_mode", "distributed").await;
    let lost = group.primary(0).await;
    let (next, other) = ((lost + 1) % 3, (lost + 2) % 3);
    let (processes, before) = eventually(async || {
        let processes = new_processes(300);
        let members = executed_by(&group, lost, &call, &processes).await?;
        equal(counts(&members), [100; 3]).map(|()| (processes, members))
    })
    .await;
    let served_by = |member| -> Vec<u64> {
        processes.iter().zip(&before).filter(|(_, by)| **by == member).map(|(process, _)| *process).collect()
    };
    tokio::time::sleep(limits::PICKUP_AGE).await;
    let of_other = served_by(other);
    let (without_pickup, with_pickup) = of_other.split_at(10);
    let members = eventually(async || executed_by(&group, next, &call, without_pickup).await).await;
    assert_ne!(members, [other; 10], "session pickup is off by default");

    set_option(&group, "session_pickup", "true").await;
    tokio::time::sleep(limits::MEMBER_HEARTBEAT * 10).await;
    group.kill(lost);
    group.wait_count_in_sync(2).await;
    make_primary(&group, next).await;
    assert_eq!(executed_by(&group, next, &call, with_pickup).await, Ok(vec![other; 90]));
    assert_eq!(executed_by(&group, next, &call, &served_by(next)).await, Ok(vec![next; 100]));
    let rescheduled = executed_by(&group, next, &call, &served_by(lost)).await.expect("no call fails");
    assert!(rescheduled.contains(&next) && rescheduled.contains(&other), "{rescheduled:?}");
}
