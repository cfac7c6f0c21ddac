//! An attacker changes the store of a stopped member. The storage crate writes the changes, so their checksums
//! are valid.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::events::Event;
use keyraft_node::exit::Exit;
use keyraft_state::store::Store;
use keyraft_storage::Storage;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::make_primary;
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, delete, list, objects, sign_once};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::stores::write_checkpoints;
use keyraft_tests::{Group, STEP_LIMIT, copy_folder};
use std::fs;

async fn create(group: &Group, label: &str) -> CreatedKey {
    create_at(&group.members[0].socket, label, KeyAlgorithm::Ec(Curve::P256)).await.expect("is created")
}

#[tokio::test]
async fn altered_and_swapped_records_are_never_used() {
    let mut group = Group::form_recoverable(&[Embedded; 3]).await;
    let keys = [create(&group, "altered").await, create(&group, "one").await, create(&group, "other").await];
    // Otherwise replaying the log would repair the records.
    write_checkpoints(&group).await;
    group.stop(2).await;
    {
        let Storage { store, .. } = Storage::open(&group.members[2].data()).expect("opens");
        let state = store.load_checkpoint().expect("reads").expect("exists").state;
        let [mut altered, mut one, mut other] = keys.each_ref().map(|key| {
            let name = state.object(key.token_object()).expect("is in the checkpoint").content;
            (name, store.content(name).expect("reads").expect("exists"))
        });
        altered.1.sealed[40] ^= 1;
        std::mem::swap(&mut one.1, &mut other.1);
        store.put_contents(&[altered, one, other]).and_then(|()| store.sync()).expect("writes");
    }

    group.start(2).await;
    let (intact, attacked) = (&group.members[0], &group.members[2]);
    for key in &keys {
        wait_logged(
            &group.members,
            &[Event::ObjectNotReconciled.code(), &format!("object={} ", key.token_object())],
        )
        .await;
        let signed = sign_once(&attacked.socket, key, Some(attacked.id), STEP_LIMIT).await;
        assert!(signed.is_err(), "'{}' was used", key.label);
        check_usable(&intact.socket, key, intact.id, &[]).await;
    }
    let refused = group.run(2, &["backup", "create", "keys.backup"]).await;
    assert_eq!(refused.code, i32::from(Exit::Refused.code()), "{}", refused.text());
    wait_logged(&group.members, &[Event::BackupFailed.code(), "altered"]).await;
    assert!(!group.path("keys.backup").exists());
    group.json(0, &["backup", "create", "keys.backup"]).await;

    // The member may still be out of sync, so the exit code can be either.
    let checked = group.run(2, &["check", "--deep"]).await;
    assert_eq!(checked.stdout.matches("It was repaired from").count(), keys.len(), "{}", checked.text());
    group.wait_in_sync().await;
    for key in &keys {
        check_usable(&attacked.socket, key, attacked.id, &[intact.id]).await;
    }
}

#[tokio::test]
async fn store_that_lacks_an_envelope_of_its_checkpoint_is_refused() {
    let mut group = Group::form(&[Embedded]).await;
    let lost = create(&group, "lost").await.token_object();
    write_checkpoints(&group).await;
    group.stop(0).await;
    let Storage { store, .. } = Storage::open(&group.members[0].data()).expect("opens");
    assert_eq!(store.retain_contents(&|key| key.object != lost).expect("deletes"), 1);
    let error = store.load_checkpoint().expect_err("is refused").to_string();
    assert!(
        error.contains(&format!("the envelope of object {lost} ")) && error.contains("keyraft join"),
        "{error}"
    );
}

#[tokio::test]
async fn rolled_back_store_is_expelled_and_brings_no_key_back() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let deleted = create(&group, "deleted").await;
    let (data, copy, attacked) = (group.members[2].data(), group.path("copy"), group.members[2].id);
    group.stop(2).await;
    copy_folder(&data, &copy);
    group.start(2).await;
    group.wait_in_sync().await;
    // Only a primary learns what a member has acknowledged, and either of the others may be elected later.
    make_primary(&group, 1).await;
    delete(&objects(&group.members[0].socket, STEP_LIMIT), &deleted).await.expect("is deleted");
    make_primary(&group, 0).await;
    let kept = create(&group, "kept").await;
    let before = list(&group.members[0].socket).await;
    group.stop(2).await;
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data)).expect("is rolled back");

    group.spawn(2);
    wait_logged(&group.members, &[Event::DataRolledBack.code(), &attacked.to_string()]).await;
    wait_logged(&group.members, &[Event::RolledBackMemberRemoved.code(), &attacked.to_string()]).await;
    for (index, member) in group.members.iter().enumerate().take(2) {
        assert_eq!(list(&member.socket).await, before);
        assert!(group.status(index).await.members.iter().all(|row| row.member != attacked));
        assert!(sign_once(&member.socket, &deleted, None, STEP_LIMIT).await.is_err());
        check_usable(&member.socket, &kept, member.id, &[]).await;
    }
    // A member that reaches no quorum serves after this time. One that the others refuse must not.
    tokio::time::sleep(keyraft_core::limits::ISOLATION_GRACE).await;
    let signed = sign_once(&group.members[2].socket, &deleted, Some(attacked), STEP_LIMIT).await;
    assert!(signed.is_err(), "the deleted key was used");
}
