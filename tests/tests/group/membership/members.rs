//! The TLS connections of removed members are refused, and their commands say so.

use keyraft_node::exit::Exit;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::remove_member;
use keyraft_tests::keys::list;
use keyraft_tests::logs::wait_logged;

/// The remaining members refuse a removed one: it cannot execute changes, and reports the reason.
async fn check_refused(group: &Group, index: usize, other: usize) {
    let member = &group.members[index];
    let message =
        format!("{} with this certificate is not a member of this group as this member knows it", member.id);
    wait_logged([member], &[&message]).await;
    let before = list(&group.members[other].socket).await.len();
    let arguments = ["--timeout", "1", "key", "create", "aes:256", "--label", "from outside"];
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
async fn removed_members_are_refused() {
    let mut group = Group::form(&[Embedded; 4]).await;
    remove_member(&group, "m4").await;
    let repeated = group.run(0, &["member", "remove", "m4"]).await;
    assert_eq!(repeated.code, i32::from(Exit::NotFound.code()), "{}", repeated.text());
    check_refused(&group, 3, 0).await;
    // It retries several times per second, and the others log that once per minute.
    let logged: Vec<usize> = group.members[..3].iter().map(|m| m.log().matches("KR1308").count()).collect();
    assert!(logged.iter().any(|count| *count > 0) && logged.iter().all(|count| *count <= 2), "{logged:?}");
    group.kill(3);
    let recovered = group.run(3, &["recover"]).await;
    recovered.assert_error(Exit::Unreachable, "is not a member of this group as this member knows it");

    // This one has not learned of its removal.
    group.kill(2);
    remove_member(&group, "m3").await;
    group.start(2).await;
    check_refused(&group, 2, 0).await;
}
