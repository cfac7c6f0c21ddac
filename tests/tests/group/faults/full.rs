//! A full token on one healthy member, and a full disk of a data directory.

use keyraft_core::domain::KeyAlgorithm;
use keyraft_node::exit::Exit;
use keyraft_protocol::FailureKind;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::disk::TestDisk;
use keyraft_tests::keys::{check_usable, create_at, list};
use keyraft_tests::{Group, eventually, root};

#[tokio::test]
async fn a_full_token_refuses_the_key_and_stays_in_service() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded, SoftHsm, Embedded]);
    let small = TestDisk::mount(&group.members[1].token(SoftHsm), 1);
    std::fs::create_dir(group.members[DISK].data()).expect("is created");
    let disk = TestDisk::mount(&group.members[DISK].data(), 64);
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
    member_waits_for_free_space(&mut group, &disk).await;
}

/// The member whose disk becomes full.
const DISK: usize = 2;

/// The number of starts without free space.
const STARTS: usize = 20;

/// The member's process exits, is restarted, and waits, however often it is killed. With free space it
/// recovers automatically.
async fn member_waits_for_free_space(group: &mut Group, disk: &TestDisk) {
    const MESSAGE: &str = "waits until there is free space";
    let filler = disk.fill();
    let algorithm = KeyAlgorithm::Aes { bits: 256 };
    create_at(&group.members[0].socket, "meanwhile", algorithm).await.expect("the others continue");
    let wait_until_logged = async |group: &Group, times: usize| {
        eventually(async || {
            let log = group.members[DISK].log();
            if log.matches(MESSAGE).count() >= times { Ok(()) } else { Err(log) }
        })
        .await;
    };
    wait_until_logged(group, 1).await;
    for times in 2..=STARTS {
        // Space that a start has released must not help the next one.
        disk.fill();
        assert_eq!(disk.free(), 0);
        group.kill(DISK);
        group.spawn(DISK);
        wait_until_logged(group, times).await;
    }
    let output = group.run(DISK, &["check"]).await;
    assert_eq!(output.code, i32::from(Exit::CheckFailed.code()), "{}", output.text());
    assert!(output.text().contains("free some space"), "{}", output.text());

    std::fs::remove_file(filler).expect("is removed");
    eventually(async || group.members[DISK].socket.connect().await.map_err(|e| e.to_string())).await;
    group.wait_in_sync().await;
    assert_eq!(list(&group.members[DISK].socket).await.len(), 3);
}
