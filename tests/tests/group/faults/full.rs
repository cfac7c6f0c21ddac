//! A full token on one healthy member, and the disks of data directories: what they take, and when they are full.

use futures::StreamExt;
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_node::exit::Exit;
use keyraft_protocol::{FailureKind, SecretBytes, ValueCondition};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::{make_primary, run, run_json};
use keyraft_tests::disk::TestDisk;
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, delete, list, objects};
use keyraft_tests::{Group, STEP_LIMIT, eventually, root};
use std::path::Path;

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
const FULL: &str = "is full, so the group takes no more data";

fn mount_data(group: &Group, member: usize) -> TestDisk {
    std::fs::create_dir(group.members[member].data()).expect("is created");
    TestDisk::mount(&group.members[member].data(), 64)
}

/// Writes a value of the largest size at the first member.
async fn put(group: &Group, name: &str) -> Result<(), String> {
    let data = SecretBytes(vec![7; limits::VALUE_MAX_BYTES].into());
    let client = objects(&group.members[0].socket, STEP_LIMIT);
    client.put_value(name, data, ValueCondition::Always).await.map(drop).map_err(|error| error.to_string())
}

async fn check_usable_at(group: &Group, member: usize, key: &CreatedKey) {
    let member = &group.members[member];
    check_usable(&member.socket, key, member.id, &[member.id]).await;
}

fn assert_never_restarted(group: &Group) {
    for log in group.members.iter().map(|member| member.log()) {
        assert!(!log.contains(Event::MemberRestarted.code()), "{log}");
    }
}

fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).expect("lists").flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

#[tokio::test]
async fn a_full_token_refuses_the_key_and_stays_in_service() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded, SoftHsm, Embedded]);
    let small = TestDisk::mount(&group.members[1].token(SoftHsm), 1);
    group.create_group().await;
    let algorithm = KeyAlgorithm::Aes { bits: 256 };
    let kept_key = create_at(&group.members[0].socket, "kept", algorithm).await.expect("there is space");
    let full = group.members[1].id;

    let filler = small.fill();
    for member in &group.members {
        let failure = create_at(&member.socket, "too many", algorithm).await.expect_err("there is no space");
        assert_eq!(failure.kind, FailureKind::Refused, "{failure}");
        let text = failure.to_string();
        assert!(text.starts_with(&format!("{full} ('")) && text.contains(" refused the key: "), "{text}");
        eprintln!("{failure}");
    }
    // It is in sync, serves its keys, and nothing is left of the refused one.
    group.wait_in_sync().await;
    check_usable(&group.members[1].socket, &kept_key, full, &[full]).await;
    for member in &group.members {
        assert_eq!(list(&member.socket).await.len(), 1);
    }

    std::fs::remove_file(filler).expect("is removed");
    let more =
        create_at(&group.members[1].socket, "space again", algorithm).await.expect("there is space again");
    check_usable(&group.members[1].socket, &more, full, &[full]).await;
    group.wait_in_sync().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn overwritten_value_fills_neither_a_large_nor_a_small_disk_while_a_member_is_away() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 3]);
    let _disk = mount_data(&group, 1);
    group.create_group().await;
    make_primary(&group, 0).await;
    group.pause(2);
    let count = limits::CHECKPOINT_LOG_BYTES as usize / limits::VALUE_MAX_BYTES + 32;
    for _ in 0..count {
        put(&group, "hot").await.expect("is written");
    }
    let data = group.members[0].data();
    eventually(async || {
        let bytes = bytes_in(&data.join("log")) + bytes_in(&data.join("envelopes"));
        (bytes < limits::CHECKPOINT_LOG_BYTES).then_some(()).ok_or(format!("it keeps {bytes} bytes"))
    })
    .await;
    group.resume(2);
    group.wait_in_sync().await;
    assert_never_restarted(&group);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_is_refused_before_the_disk_is_full_and_deletions_make_room() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded]);
    let disk = mount_data(&group, 0);
    group.create_group().await;
    run_json(&group, "partition set default --keep-deleted off").await;
    let key = create_at(&group.members[0].socket, "kept", P256).await.expect("there is space");
    let puts = futures::stream::iter(0..550).map(async |number| put(&group, &number.to_string()).await);
    let (stored, refused): (Vec<_>, Vec<_>) =
        puts.buffered(8).collect::<Vec<_>>().await.into_iter().partition(Result::is_ok);
    assert!(stored.len() > 400 && !refused.is_empty(), "{} were stored", stored.len());
    assert!(refused.iter().all(|put| put.as_ref().is_err_and(|why| why.contains(FULL))), "{refused:?}");
    assert!(disk.free() > 0);
    check_usable_at(&group, 0, &key).await;

    // Too few for any file to become half empty.
    let client = objects(&group.members[0].socket, STEP_LIMIT);
    for number in (0..400).step_by(4) {
        client.delete_value(&number.to_string(), None).await.expect("is deleted").expect("existed");
    }
    for number in 0..50 {
        eventually(async || put(&group, &format!("new {number}")).await).await;
    }
    assert_never_restarted(&group);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_on_disks_that_something_else_has_filled_serve_and_recover() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 3]);
    let disks = [0, 1, 2].map(|member| mount_data(&group, member));
    group.create_group().await;
    make_primary(&group, 0).await;
    let socket = group.members[0].socket.clone();
    let key = create_at(&socket, "kept", P256).await.expect("there is space");
    disks[0].fill();
    eventually(async || (group.primary(0).await != 0).then_some(()).ok_or("it stays the primary".into()))
        .await;
    let other = create_at(&socket, "meanwhile", P256).await.expect("a majority has room");

    disks.iter().for_each(|disk| _ = disk.fill());
    eventually(async || {
        put(&group, "hot").await.err().filter(|why| why.contains(FULL)).ok_or("it is written".into())
    })
    .await;
    assert_never_restarted(&group);
    for _ in 0..5 {
        (0..3).for_each(|member| group.kill(member));
        // Space that a start has released must not help the next one.
        disks.iter().for_each(|disk| _ = disk.fill());
        for member in 0..3 {
            group.start(member).await;
        }
    }
    group.wait_in_sync().await;
    for member in 0..3 {
        check_usable_at(&group, member, &key).await;
    }
    delete(&objects(&socket, STEP_LIMIT), &other).await.expect("deletions get through");
    assert!(run(&group, 0, "check", Exit::CheckFailed).await.contains("is full: free some space"));
    assert!(group.run(0, &["status"]).await.text().contains("is full: free some space"));

    disks.iter().for_each(|disk| std::fs::remove_file(disk.fill()).expect("is removed"));
    eventually(async || put(&group, "hot").await).await;
    for reserve in group.members.iter().map(|member| member.data().join("reserve")) {
        let length = || reserve.metadata().expect("exists").len();
        eventually(async || {
            (length() == limits::DISK_RESERVE_BYTES).then_some(()).ok_or(length().to_string())
        })
        .await;
    }
    assert_never_restarted(&group);
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_without_space_falls_behind_and_catches_up_after_deletions() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 3]);
    let disk = mount_data(&group, 2);
    group.create_group().await;
    make_primary(&group, 0).await;
    let key = create_at(&group.members[0].socket, "kept", P256).await.expect("there is space");
    disk.fill();
    for number in 0..160 {
        put(&group, &number.to_string()).await.expect("the others continue");
    }
    let log = || group.members[2].log();
    eventually(async || log().contains("needs to catch up").then_some(()).ok_or_else(log)).await;
    check_usable_at(&group, 2, &key).await;

    // Deletions reach it although its disk stays full. The next checkpoint drops the entries that it has refused.
    run_json(&group, "partition set default --keep-deleted off").await;
    let client = objects(&group.members[0].socket, STEP_LIMIT);
    for number in 1..160 {
        client.delete_value(&number.to_string(), None).await.expect("is deleted");
    }
    for _ in 160..limits::CHECKPOINT_LOG_BYTES as usize / limits::VALUE_MAX_BYTES {
        put(&group, "0").await.expect("is written");
    }
    group.wait_applied().await;
    group.wait_in_sync().await;
    assert_never_restarted(&group);
}

/// No reserve helps against that.
#[tokio::test(flavor = "multi_thread")]
async fn member_whose_write_finds_no_inode_serves_until_it_can_restart() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded]);
    let disk = mount_data(&group, 0);
    group.create_group().await;
    let key = create_at(&group.members[0].socket, "kept", P256).await.expect("there is space");
    let files = disk.fill_with_files();
    let log = || group.members[0].log();
    tokio::select! {
        _ = async { while put(&group, "hot").await.is_ok() {} std::future::pending::<()>().await } => {}
        () = eventually(async || log().contains("the store has no space left").then_some(()).ok_or_else(log)) => {}
    }
    check_usable_at(&group, 0, &key).await;
    assert_never_restarted(&group);
    std::fs::remove_dir_all(files).expect("is removed");
    eventually(async || put(&group, "hot").await).await;
}
