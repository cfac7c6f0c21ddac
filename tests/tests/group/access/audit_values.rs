//! The audit records of values: transactions, leases, expiry, and reads that are repeated.

use super::audit::{directory, power, records};
use keyraft::{ConnectOptions, Values};
use keyraft_engine::audit::{Outcome, Record, list_files};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{PIN, set_user_pin};
use keyraft_tests::commands::run_json;
use keyraft_tests::disk::TestDisk;
use keyraft_tests::{Group, eventually, root};
use std::time::Duration;

async fn application(group: &Group) -> Values {
    set_user_pin(group).await;
    let options = ConnectOptions::new().member(group.members[0].socket.path()).pin(PIN);
    keyraft::Group::connect_with(options.timeout(Duration::from_secs(5))).expect("has a member").values()
}

/// The label and the details of each successful record of an action.
fn shown(records: &[Record], action: &str) -> Vec<String> {
    let show = |record: &Record| {
        let details =
            record.details.iter().filter(|(name, _)| !["request_id", "received_ms"].contains(&name.as_str()));
        let details = details.map(|(name, value)| format!("{name}={value}"));
        Vec::from_iter(record.label.clone().into_iter().chain(details)).join(" ")
    };
    records.iter().filter(|it| it.action == action && it.outcome == Outcome::Ok).map(show).collect()
}

#[tokio::test]
async fn transactions_leases_and_expiry_are_recorded() {
    let group = Group::form(&[Embedded]).await;
    let values = application(&group).await;
    let first = values.put("old", "x").await.expect("puts");
    let transaction = values.txn().put_expiring("brief", "x", Duration::from_secs(1)).delete("old");
    let second = transaction.commit().await.expect("commits");
    let lease = values.lease(Duration::from_secs(600)).await.expect("is granted");
    lease.end().await.expect("ends");
    let all = eventually(async || {
        let all = records(&group, 0).await;
        let is_complete = ["value expire", "lease end"].iter().all(|action| !shown(&all, action).is_empty());
        if is_complete { Ok(all) } else { Err(format!("{all:#?}")) }
    })
    .await;
    assert_eq!(
        shown(&all, "value put"),
        [format!("old revision={first}"), format!("brief life_ms=1000 revision={second} write=1 writes=2")]
    );
    assert_eq!(shown(&all, "value delete"), [format!("old revision={second} write=2 writes=2")]);
    let last = |action: &str| all.iter().rfind(|record| record.action == action).expect(action);
    assert_eq!(last("value expire").objects, last("value put").objects);
    assert_eq!(last("lease grant").details["lease"], last("lease end").details["lease"]);
    let of_transaction = all.iter().filter(|record| record.request == last("value delete").request);
    assert_eq!(
        Vec::from_iter(of_transaction.map(|record| record.outcome)),
        [Outcome::Requested, Outcome::Requested, Outcome::Ok, Outcome::Ok]
    );
}

#[tokio::test]
async fn repeated_reads_are_counted_and_each_new_content_is_recorded() {
    let mut group = Group::form(&[Embedded]).await;
    let values = application(&group).await;
    let first = values.put("config", "first").await.expect("puts");
    for _ in 0..500 {
        values.get("config").await.expect("gets");
    }
    let second = values.put("config", "second").await.expect("puts");
    let third = values.put("config", "third").await.expect("puts");
    values.list("con").await.expect("lists");
    values.local_reads().get("config").await.expect("gets");
    values.get_version("config", 2).await.expect("gets").expect("is kept");
    group.stop(0).await;
    assert_eq!(
        shown(&records(&group, 0).await, "read-value"),
        [
            format!("config revision={first}"),
            format!("config revision={third}"),
            format!("config revision={second} version=2"),
            format!("config count=500 first_revision={first} revision={third}"),
        ]
    );
}

#[tokio::test]
async fn group_that_stops_without_its_log_answers_only_what_is_on_disk() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded]);
    std::fs::create_dir_all(directory(&group, 0)).expect("creates");
    let disk = TestDisk::mount(&directory(&group, 0), 40);
    group.create_group().await;
    let values = application(&group).await;
    run_json(&group, "option set audit_full stop").await;
    values.put("unread", "x").await.expect("puts");
    for count in 1..=12 {
        values.put("busy", "x").await.expect("puts");
        assert_eq!(shown(&records(&group, 0).await, "value put").len(), count + 1);
        for _ in 0..2 {
            values.get("busy").await.expect("gets");
        }
        assert_eq!(shown(&records(&group, 0).await, "read-value").len(), count);
    }
    disk.fill();
    for name in ["unread", "unread", "busy"] {
        let refusal = values.get(name).await.expect_err("has no record");
        assert!(refusal.to_string().contains("audit log"), "{refusal}");
    }
}

#[tokio::test]
async fn results_that_a_power_failure_has_lost_are_written_after_the_start() {
    let Some(drive) = power::Drive::new(128) else { return };
    let mut group = Group::prepare(&[Embedded]);
    std::fs::create_dir(group.members[0].data()).expect("creates");
    std::os::unix::fs::symlink(drive.path(), directory(&group, 0)).expect("links");
    group.create_group().await;
    let values = application(&group).await;
    let revision = values.txn().put("a", "x").delete("b").commit().await.expect("commits");
    group.kill(0);
    drive.cut();
    drive.restore();
    // The failure may have come too late to take them.
    let file = list_files(&directory(&group, 0)).expect("lists").pop().expect("has one").path;
    let text = std::fs::read_to_string(&file).expect("reads");
    let before = text.split_inclusive('\n').take_while(|line| !line.contains("value put"));
    std::fs::write(&file, String::from_iter(before)).expect("writes");
    for _ in 0..2 {
        group.start(0).await;
        super::audit::wait_for_record(&group, "uid:0", "value delete", Outcome::Ok).await;
        group.stop(0).await;
        let all = records(&group, 0).await;
        assert_eq!(
            shown(&all, "value put"),
            [format!("a late=true received_by=m1 revision={revision} write=1 writes=2")]
        );
        assert_eq!(
            shown(&all, "value delete"),
            ["b late=true received_by=m1 result=absent write=2 writes=2"]
        );
    }
}

#[tokio::test]
async fn killed_member_completes_its_records_although_the_caller_has_gone_on() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let sockets = Vec::from_iter(group.members.iter().map(|member| member.socket.path().to_owned()));
    let values = keyraft::Group::connect(sockets).expect("has members").values();
    for member in 0..3 {
        values.put(format!("before {member}"), "x").await.expect("puts");
        group.kill(member);
        values.put(format!("after {member}"), "x").await.expect("puts");
        group.start(member).await;
        group.wait_in_sync().await;
        wait_for_results(&group, member).await;
    }
}

/// Waits until each request about values in a member's log has a record with an outcome.
async fn wait_for_results(group: &Group, member: usize) {
    eventually(async || {
        let (first, second): (Vec<_>, Vec<_>) =
            records(group, member).await.into_iter().partition(|it| it.outcome == Outcome::Requested);
        let id = |record: &Record| record.details.get("request_id").cloned();
        let open =
            first.iter().filter_map(id).find(|open| !second.iter().filter_map(id).any(|it| it == *open));
        open.map_or(Ok(()), |open| Err(format!("{open} has no outcome in {second:#?}")))
    })
    .await;
}
