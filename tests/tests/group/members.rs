//! Members that are removed while they are running, while they are lost, and because their data was rolled
//! back. The group continues with a quorum of the remaining ones, which refuse the removed member.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_node::exit::Exit;
use keyraft_node::member_client::MemberClient;
use keyraft_protocol::{ClientRequest, GroupStatus};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, list};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::{Group, STEP_LIMIT, acquire_group_permit, copy_folder, eventually};

/// Part of the refusal to remove the primary.
const IS_PRIMARY: &str = "is the primary: transfer leadership";

async fn create_key(group: &Group, at: usize, label: &str) -> CreatedKey {
    let key = create_at(&group.members[at].socket, label, KeyAlgorithm::Ec(Curve::P256)).await;
    key.unwrap_or_else(|e| panic!("{label}: {e}"))
}

/// Transfers the leadership, and waits until the member has it.
pub(super) async fn make_primary(group: &Group, index: usize) {
    let id = group.members[index].id;
    eventually(async || {
        let output = group.run(index, &["step-down", "--to", &id.to_string()]).await;
        let primary = group.status(index).await.primary;
        if primary == Some(id) { Ok(()) } else { Err(format!("{primary:?}: {}", output.text())) }
    })
    .await;
}

/// Removes a member other than the first.
pub(super) async fn remove_member(group: &Group, member: &str) {
    remove_member_at(group, 0, member).await;
}

/// Removes a member through another one, and returns the output. An election can make it the primary, whose
/// removal is refused.
pub(super) async fn remove_member_at(group: &Group, at: usize, member: &str) -> String {
    let successor = group.status(at).await.answered_by.to_string();
    let output = eventually(async || {
        let output = group.run(at, &["member", "remove", member]).await;
        if output.stderr.contains(IS_PRIMARY) {
            return Err(group.run(at, &["step-down", "--to", &successor]).await.text());
        }
        Ok(output)
    })
    .await;
    assert_eq!(output.code, 0, "{}", output.text());
    output.text()
}

/// Waits until a member reports this number of members, all of which vote.
async fn wait_for_voters(group: &Group, at: usize, count: usize) {
    eventually(async || {
        let GroupStatus { members, .. } = group.status(at).await;
        let all_vote = members.iter().all(|m| m.voter);
        if members.len() == count && all_vote { Ok(()) } else { Err(format!("{members:#?}")) }
    })
    .await;
}

/// The remaining members refuse a removed one: it cannot execute changes, and reports the reason.
async fn check_refused(group: &Group, index: usize, other: usize) {
    let member = &group.members[index];
    let message =
        format!("{} with this certificate is not a member of this group as this member knows it", member.id);
    eventually(async || {
        let log = member.log();
        if log.contains(&message) { Ok(()) } else { Err(log) }
    })
    .await;
    let before = list(&group.members[other].socket).await.len();
    let arguments = ["--deadline", "3", "key", "create", "aes:256", "--label", "from outside"];
    let output = group.run(index, &arguments).await;
    assert_ne!(output.code, 0, "{}", output.text());
    let check = group.run(index, &["check"]).await;
    assert_eq!(check.code, i32::from(Exit::CheckFailed.code()), "{}", check.text());
    assert_eq!(
        list(&group.members[other].socket).await.len(),
        before,
        "the removed member created no object"
    );
}

#[tokio::test]
async fn removed_members_are_refused_and_the_quorum_shrinks() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded; 4]).await;
    wait_for_voters(&group, 0, 4).await;
    let before = create_key(&group, 3, "before").await;

    // A running member.
    let alive = group.members[3].id.to_string();
    remove_member(&group, &alive).await;
    wait_for_voters(&group, 0, 3).await;
    let repeated = group.run(0, &["member", "remove", &alive]).await;
    assert_eq!(repeated.code, i32::from(Exit::NotFound.code()), "{}", repeated.text());
    check_refused(&group, 3, 0).await;
    // It retries several times per second, and the others log that once per minute.
    let logged: Vec<usize> = group.members[..3].iter().map(|m| m.log().matches("KR1308").count()).collect();
    assert!(logged.iter().any(|count| *count > 0) && logged.iter().all(|count| *count <= 2), "{logged:?}");
    group.kill(3);
    let recovered = group.run(3, &["recover"]).await;
    assert_eq!(recovered.code, i32::from(Exit::Unreachable.code()), "{}", recovered.text());
    assert!(
        recovered.stderr.contains("is not a member of this group as this member knows it"),
        "{}",
        recovered.text()
    );

    // Two of three are a quorum, unlike two of four.
    group.kill(2);
    let meanwhile = create_key(&group, 1, "meanwhile").await;

    // A lost member.
    let lost = group.members[2].id.to_string();
    group.json(1, &["member", "remove", &lost]).await;
    wait_for_voters(&group, 1, 2).await;
    group.wait_count_in_sync(2).await;
    let after = create_key(&group, 0, "after").await;
    for at in [0, 1] {
        assert_eq!(list(&group.members[at].socket).await.len(), 6, "three pairs");
        let member = group.members[at].id;
        for key in [&before, &meanwhile, &after] {
            check_usable(&group.members[at].socket, key, member, &[]).await;
        }
    }
    // A member that returns after its removal is refused as well, and does not affect the others.
    group.start(2).await;
    check_refused(&group, 2, 0).await;
    group.wait_members_report(&[0, 1], 2).await;
    create_key(&group, 1, "undisturbed").await;
}

/// Replaces a member's data directory by an older copy. Returns the keys that were created in between. Only a
/// primary learns what a member has acknowledged, so both others take that role: either may be elected later.
async fn restore_old_disk(group: &mut Group, index: usize) -> Vec<CreatedKey> {
    let (data, old) = (group.members[index].data(), group.path("old"));
    let mut keys = vec![create_key(group, 0, "before").await];
    group.stop(index).await;
    copy_folder(&data, &old);
    group.start(index).await;
    group.wait_in_sync().await;
    for primary in [1, 0] {
        make_primary(group, primary).await;
        for number in 0..3 {
            keys.push(create_key(group, primary, &format!("acknowledged {primary} {number}")).await);
        }
    }
    group.wait_in_sync().await;
    group.stop(index).await;
    std::fs::remove_dir_all(&data).expect("is removed");
    copy_folder(&old, &data);
    group.start(index).await;
    keys
}

#[tokio::test]
async fn member_with_a_restored_old_disk_is_detected_and_removed() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded; 3]).await;
    wait_for_voters(&group, 0, 3).await;
    // A restart, with or without an absence, is not a problem.
    group.stop(2).await;
    let absent = create_key(&group, 1, "absent").await;
    group.start(2).await;
    group.wait_in_sync().await;
    let mut keys = restore_old_disk(&mut group, 2).await;
    keys.push(absent);
    wait_for_voters(&group, 0, 2).await;
    wait_for_voters(&group, 1, 2).await;
    for text in [
        "backup or a snapshot: it acknowledged entry",
        "empty its data directory and let it join as a new member",
    ] {
        // The removal is logged after it was applied.
        wait_logged(&group.members[..2], &[text]).await;
    }
    check_refused(&group, 2, 0).await;
    keys.push(create_key(&group, 0, "continues").await);

    // The solution in the log message.
    group.kill(2);
    std::fs::remove_dir_all(group.members[2].data()).expect("is removed");
    let so_pin = group.path("so-pin").display().to_string();
    let joined = group.join(2, 0, &["--create-token", "--so-pin-file", &so_pin]).await;
    assert_eq!(joined.code, 0, "{}", joined.text());
    group.start(2).await;
    group.wait_in_sync().await;
    wait_for_voters(&group, 0, 3).await;
    let new = group.status(2).await.answered_by;
    assert_ne!(new, group.members[2].id, "it is a new member");
    for key in &keys {
        check_usable(&group.members[2].socket, key, new, &[]).await;
    }
}

#[tokio::test]
async fn last_member_keeps_its_quorum_when_the_others_are_removed_at_once() {
    let _permit = acquire_group_permit().await;
    let mut group = Group::form(&[Embedded; 3]).await;
    make_primary(&group, 0).await;
    for member in &group.members[1..] {
        let answer = eventually(async || {
            match group.members[0].socket.call(ClientRequest::RemoveMember(member.id), STEP_LIMIT).await {
                Err(failure) if failure.message.contains(IS_PRIMARY) => {
                    Err(group.run(0, &["step-down", "--to", "m1"]).await.text())
                }
                answer => Ok(answer),
            }
        })
        .await;
        answer.expect("is removed");
    }
    (1..3).for_each(|index| group.kill(index));
    group.json(0, &["option", "set", "weak_keys", "allow"]).await;
}
