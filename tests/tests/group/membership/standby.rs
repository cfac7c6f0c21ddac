//! The recovery of real tokens.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, delete, objects};
use keyraft_tests::token::softhsm_objects;
use keyraft_tests::{Group, STEP_LIMIT, eventually};

const KIND: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

/// The status of a member, according to another one.
async fn member_status(group: &Group, at: usize, of: usize) -> keyraft_protocol::MemberStatus {
    let id = group.members[of].id;
    let status = group.status(at).await;
    status.members.into_iter().find(|m| m.member == id).expect("is in the member list")
}

async fn wait_until_out_of_sync(group: &Group, of: usize) {
    eventually(async || match member_status(group, 0, of).await {
        row if row.in_sync => Err(format!("{row:?}")),
        _ => Ok(()),
    })
    .await;
}

/// "Any cryptographic objects created while the member was offline are automatically replicated to the
/// recovered partition": this also applies to a new token. Keys that were deleted in the meantime are
/// removed.
#[tokio::test]
async fn new_token_gets_all_keys_and_old_token_loses_deleted_ones() {
    let kinds = [Embedded, SoftHsm, Embedded];
    let mut group = Group::form(&kinds).await;
    group.json(0, &["option", "set", "auto_recovery", "0"]).await;
    let kept_key = create_at(&group.members[0].socket, "kept", KIND).await.expect("is created");
    let deleted = create_at(&group.members[0].socket, "doomed", KIND).await.expect("is created");
    let so_pin = group.path("so-pin").display().to_string();

    // An old token returns with the deleted key.
    group.kill(1);
    wait_until_out_of_sync(&group, 1).await;
    delete(&objects(&group.members[0].socket, STEP_LIMIT), &deleted).await.expect("is deleted");
    let meanwhile = create_at(&group.members[0].socket, "meanwhile", KIND).await.expect("is created");
    group.start(1).await;
    let status = group.run(0, &["status"]).await.stdout;
    assert!(status.contains("waits for 'keyraft member readmit m2'"), "{status}");
    group.json(1, &["recover"]).await;
    group.wait_in_sync().await;

    // The same through another member.
    group.kill(1);
    wait_until_out_of_sync(&group, 1).await;
    group.start(1).await;
    group.json(0, &["member", "readmit", "m2"]).await;
    group.wait_in_sync().await;

    // A new token is used. The operator's request at the member itself is also a request to the group.
    group.kill(2);
    wait_until_out_of_sync(&group, 2).await;
    let later = create_at(&group.members[0].socket, "later", KIND).await.expect("is created");
    std::fs::remove_dir_all(group.members[2].token(kinds[2])).expect("the token is lost");
    group.json(2, &["recover", "--create-token", "--token-so-pin-file", &so_pin]).await;
    group.start(2).await;
    group.wait_in_sync().await;

    for (index, keys) in [(1, vec![&kept_key, &meanwhile]), (2, vec![&kept_key, &meanwhile, &later])] {
        let member = &group.members[index];
        for key in keys {
            check_usable(&member.socket, key, member.id, &[member.id]).await;
        }
    }
    let id = group.status(0).await.group;
    group.stop(1).await;
    let names: Vec<String> = softhsm_objects(&group.members[1]).into_iter().map(|object| object.id).collect();
    let has_key = |key: &CreatedKey| {
        names.iter().any(|name| name.starts_with(&format!("kr1:{id}:{}.", key.token_object().0)))
    };
    assert!(has_key(&kept_key) && has_key(&meanwhile), "{names:?}");
    assert!(!has_key(&deleted), "the token still contains the deleted key: {names:?}");
}
