//! The survivor of a permanently lost majority, and `force-quorum`.

use keyraft_core::domain::{Curve, KeyAlgorithm, MemberId};
use keyraft_core::limits;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, wait_replicated};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::{Group, copy_folder};
use std::fs;

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

async fn create_key(group: &Group, at: usize, label: &str) -> CreatedKey {
    create_at(&group.members[at].socket, label, P256).await.unwrap_or_else(|e| panic!("{label}: {e}"))
}

async fn check_refused(group: &Group, at: usize, arguments: &[&str], exit: Exit, expected: &str) {
    let output = group.run(at, arguments).await;
    let command = arguments.join(" ");
    assert_eq!(output.code, i32::from(exit.code()), "'keyraft {command}': {}", output.text());
    assert!(
        output.text().contains(expected),
        "'keyraft {command}' does not print '{expected}': {}",
        output.text()
    );
}

const FORCE: [&str; 2] = ["force-quorum", "--discard-other-members"];

#[tokio::test]
async fn survivor_continues_alone_and_others_rejoin_as_new_members() {
    let mut group = Group::form(&[SoftHsm, Embedded, Embedded]).await;
    let keys = [create_key(&group, 0, "old").await, create_key(&group, 1, "older").await];
    check_refused(&group, 0, &FORCE, Exit::Refused, "in use").await;
    group.stop(0).await;
    check_refused(&group, 0, &FORCE, Exit::Refused, "a quorum is reachable").await;
    group.start(0).await;
    group.wait_in_sync().await;

    // Two of three members are lost: keys can be used, but not changed.
    group.kill(1);
    group.kill(2);
    let member = &group.members[0];
    for key in &keys {
        check_usable(&member.socket, key, member.id, &[]).await;
    }
    let output = group.run(0, &["--timeout", "1", "key", "create", "aes:256", "--label", "no"]).await;
    assert_ne!(output.code, 0, "{}", output.text());
    group.stop(0).await;
    // The group's id is not entered.
    check_refused(&group, 0, &["force-quorum"], Exit::Refused, "Nothing was changed").await;
    check_refused(&group, 0, &["force-quorum", "--yes"], Exit::Refused, "Nothing was changed").await;
    let (data, before) = (group.members[0].data(), group.path("before"));
    copy_folder(&data, &before);
    let done = group.json(0, &FORCE).await;
    assert_eq!((done["epoch"].as_u64(), done["lost"].as_array().map(Vec::len)), (Some(2), Some(2)));
    check_refused(&group, 0, &FORCE, Exit::Refused, "only voter").await;

    // If the command is interrupted, the member refuses to start until it is repeated.
    let after = group.path("after");
    fs::rename(&data, &after).expect("moves");
    copy_folder(&before, &data);
    fs::copy(after.join("identity"), data.join("identity")).expect("copies");
    check_refused(&group, 0, &["serve"], Exit::Refused, "keyraft force-quorum").await;
    group.json(0, &FORCE).await;
    group.start(0).await;
    let log = group.members[0].log();
    assert!(
        log.contains("ERROR") && log.contains("this epoch was started by 'keyraft force-quorum'"),
        "{log}"
    );
    let member = &group.members[0];
    let new = create_key(&group, 0, "new").await;
    for key in keys.iter().chain([&new]) {
        check_usable(&member.socket, key, member.id, &[]).await;
    }
    assert_eq!(group.status(0).await.members.len(), 1);

    rejoin_as_new(&mut group, &[&keys[..], &[new]].concat()).await;
}

/// An old member is refused with the reason. With its token and an empty data directory, it joins as a new
/// one.
async fn rejoin_as_new(group: &mut Group, keys: &[CreatedKey]) {
    group.start(1).await;
    wait_logged([&group.members[1]], &["the older member must join again as a new one"]).await;
    wait_logged([&group.members[0]], &["m2 was removed from the group and is still running"]).await;
    group.stop(1).await;
    let output = group.join(1, 0, &[]).await;
    assert!(
        output.code != 0 && output.text().contains("already contains a member's data"),
        "{}",
        output.text()
    );
    // The embedded token is in the data directory. Everything else is deleted.
    let data = group.members[1].data();
    for entry in fs::read_dir(&data).expect("lists") {
        let entry = entry.expect("lists");
        match entry.file_name().to_str() {
            Some("token") => {}
            _ if entry.path().is_dir() => fs::remove_dir_all(entry.path()).expect("is removed"),
            _ => fs::remove_file(entry.path()).expect("is removed"),
        }
    }
    group.join(1, 0, &[]).await.assert_success();
    group.start(1).await;
    group.wait_members_report(&[0, 1], 2).await;
    group.members[1].id = group.status(1).await.answered_by;
    assert!(group.members[1].id > MemberId(limits::FORCED_MEMBER_GAP), "ids are not reused");
    wait_replicated(&group.members[0].socket, 2).await;
    let member = &group.members[1];
    for key in keys {
        check_usable(&member.socket, key, member.id, &[group.members[0].id]).await;
    }
}
