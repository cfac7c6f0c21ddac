//! Deleted keys in the files of members and in backups.

use keyraft_core::domain::{ContentKey, KeyAlgorithm, PartitionChange, PartitionId, PartitionSettings};
use keyraft_core::events::Event;
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::Exit;
use keyraft_node::member_client::request;
use keyraft_protocol::typed;
use keyraft_state::State;
use keyraft_state::store::Store;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::backups::{encrypted, new_key, restore};
use keyraft_tests::commands::{run, run_json};
use keyraft_tests::keys::{CreatedKey, create_at, delete, objects, show};
use keyraft_tests::replication::with_cloning;
use keyraft_tests::rotation::wait_for_rotation;
use keyraft_tests::stores::{open_store, write_checkpoints};
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use std::fs;
use std::path::{Path, PathBuf};

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };

/// The files below a path that contain these bytes.
fn files_with(path: &Path, bytes: &[u8]) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| files_with(&entry.path(), bytes)).collect();
    }
    let content = fs::read(path).unwrap_or_default();
    let is_found = content.contains(&bytes[0]) && content.windows(bytes.len()).any(|window| window == bytes);
    Vec::from_iter(is_found.then(|| path.into()))
}

async fn change(group: &Group, change: PartitionChange) {
    let (client, name) =
        (objects(&group.members[0].socket, STEP_LIMIT), "default".parse().expect("is a name"));
    client.change_partition(&name, change).await.expect("is changed");
}

async fn wait_erased(group: &Group, member: usize, bytes: &[u8]) {
    eventually(async || {
        let files = files_with(&group.members[member].data(), bytes);
        files.is_empty().then_some(()).ok_or(format!("the envelope is still in {files:?}"))
    })
    .await;
}

async fn stop_and_read_envelope(
    group: &mut Group,
    member: usize,
    name: impl Fn(&State) -> ContentKey,
) -> Vec<u8> {
    write_checkpoints(group).await;
    group.stop(member).await;
    let (storage, checkpoint) = open_store(group, member);
    storage.store.content(name(&checkpoint.state)).expect("reads").expect("exists").sealed
}

#[tokio::test]
async fn kept_key_survives_a_forced_quorum_and_an_expired_one_is_erased() {
    let mut group = Group::form(&[Embedded; 2]).await;
    let socket = group.members[0].socket.clone();
    let brief = create_at(&socket, "brief", AES).await.expect("is created");
    let kept = create_at(&socket, "kept", AES).await.expect("is created");
    let ciphertext = encrypted(&group, &kept).await;
    run_json(&group, "partition set default --keep-deleted 1d").await;
    run_json(&group, "key delete kept").await;
    let envelope = stop_and_read_envelope(&mut group, 0, |state| {
        state.content_in(PartitionId::DEFAULT, brief.token_object()).expect("is active")
    })
    .await;
    group.kill(1);
    run_json(&group, "force-quorum --discard-other-members").await;
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    let restored = objects(&socket, STEP_LIMIT).restore(&kept.ids()).await.expect("is restored");
    let restored = CreatedKey { rows: vec![show(&socket, restored[0]).await], ..kept };
    assert_eq!(encrypted(&group, &restored).await, ciphertext);

    assert!(!files_with(&group.members[0].data(), &envelope).is_empty());
    run_json(&group, "partition set default --keep-deleted 1s").await;
    run_json(&group, "key delete brief").await;
    wait_erased(&group, 0, &envelope).await;
}

#[tokio::test]
async fn purged_key_leaves_all_data_directories_and_a_kept_one_survives_a_backup() {
    let (mut group, mut new) = (Group::prepare(&[Embedded; 3]), Group::prepare(&[Embedded]));
    let (public, private) = new_key(&new, "recovery");
    group.create_group_with(&["--recovery-key", &public]).await;
    let settings = PartitionSettings { keep_deleted_seconds: Some(3600), ..Default::default() };
    change(&group, PartitionChange::Set(settings)).await;
    let socket = &group.members[0].socket;
    let purged = create_at(socket, "purged", AES).await.expect("is created");
    let kept = create_at(socket, "kept", AES).await.expect("is created");
    let ciphertext = encrypted(&group, &kept).await;
    for key in [&purged, &kept] {
        delete(&objects(socket, STEP_LIMIT), key).await.expect("is deleted");
    }
    let envelope = stop_and_read_envelope(&mut group, 2, |state| {
        state.deleted().kept(purged.token_object()).expect("is kept").content
    })
    .await;
    for member in &group.members {
        assert!(!files_with(&member.data(), &envelope).is_empty());
    }

    change(&group, PartitionChange::Purge(purged.ids())).await;
    wait_erased(&group, 0, &envelope).await;
    wait_erased(&group, 1, &envelope).await;
    group.start(2).await;
    wait_erased(&group, 2, &envelope).await;
    group.wait_in_sync().await;

    let file = new.path("keys.backup").display().to_string();
    group.json(2, &["backup", "create", &file]).await;
    drop(group);
    new.json(0, &restore(&file, &private)).await;
    new.start(0).await;
    new.wait_in_sync().await;
    let socket = &new.members[0].socket;
    let client = objects(socket, STEP_LIMIT);
    assert_eq!(
        Vec::from_iter(client.deleted().await.expect("lists").iter().map(|row| row.object)),
        kept.ids()
    );
    let restored = client.restore(&kept.ids()).await.expect("is restored");
    let restored = CreatedKey { rows: vec![show(socket, restored[0]).await], ..kept };
    assert_eq!(encrypted(&new, &restored).await, ciphertext);
}

#[test]
fn kept_keys_count_for_a_join_and_survive_it_and_a_rotation_in_a_cloning_group() {
    with_cloning(join_with_kept_keys);
}

#[tokio::main(flavor = "current_thread")]
async fn join_with_kept_keys() {
    let mut group = Group::prepare(&[Embedded, SoftHsm]);
    let spare = group.members.pop().expect("is prepared");
    group.create_group().await;
    let lines = "partition set default --keep-deleted 1s
        key create aes:256 --label brief
        key delete brief
        partition set default --keep-deleted 1d
        key create ec:p256 --label root
        key sign root --in domain-secret --out old.sig
        key delete root
        key create ml-dsa:65 --label by-value
        key delete by-value
        smk rotate --wait";
    for line in lines.lines() {
        run_json(&group, line.trim()).await;
    }
    group.members.push(spare);
    let so_pin = group.path("so-pin").display().to_string();
    let create_token = ["--create-token", "--token-so-pin-file", &so_pin];
    let refused = group.join(1, 0, &create_token).await;
    assert!(refused.code != 0 && refused.stderr.contains("delete and purge"), "{}", refused.text());
    run_json(&group, "key purge by-value").await;
    group.json(1, &[&["join", "invitation"][..], &create_token].concat()).await;
    group.start(1).await;
    group.wait_in_sync().await;
    wait_for_rotation(&group, 0).await;
    run_json(&group, "key restore root").await;
    run_json(&group, "key sign root --in domain-secret --out new.sig --at m2").await;
    for file in ["old.sig", "new.sig"] {
        run_json(&group, &format!("key verify root --in domain-secret --signature {file}")).await;
    }
    eventually(async || {
        let mut files =
            group.members.iter().flat_map(|member| files_with(&member.data().join("audit"), b"key expire"));
        files.next().ok_or("no expiry is recorded".to_string())
    })
    .await;
}

#[tokio::test]
async fn backup_ends_with_its_connection_and_is_reported_while_it_holds_up_an_erasure() {
    let mut group = Group::prepare(&[Embedded; 2]);
    let (public, _) = new_key(&group, "recovery");
    group.create_group_with(&["--recovery-key", &public]).await;
    run_json(&group, "partition set default --keep-deleted 1d").await;
    let socket = group.members[0].socket.clone();
    let key = create_at(&socket, "purged", AES).await.expect("is created");
    delete(&objects(&socket, STEP_LIMIT), &key).await.expect("is deleted");
    let name = |state: &State| state.deleted().kept(key.token_object()).expect("is kept").content;
    let envelope = stop_and_read_envelope(&mut group, 1, name).await;
    group.start(1).await;
    group.wait_in_sync().await;

    // The backup of one member is read through the other.
    let connect = |member: usize| SocketClient::new(group.members[member].socket.path().into());
    let (id, _) = request(&connect(1), STEP_LIMIT, typed::begin_backup()).await.expect("begins");
    let reader = connect(0);
    let read = async || request(&reader, STEP_LIMIT, typed::backup_page(id, 0)).await.expect("is read");
    read().await;
    change(&group, PartitionChange::Purge(key.ids())).await;
    eventually(async || {
        read().await;
        let log = group.members[1].log();
        log.contains(Event::ErasurePostponed.code()).then_some(()).ok_or(log)
    })
    .await;
    assert!(group.run(0, &["status"]).await.text().contains("cannot erase purged objects"));
    assert!(run(&group, 1, "check", Exit::CheckFailed).await.contains("a backup or another member"));
    drop(reader);
    wait_erased(&group, 1, &envelope).await;
    eventually(async || {
        let output = group.run(1, &["check"]).await;
        (output.code == 0).then_some(()).ok_or(output.text())
    })
    .await;
}
