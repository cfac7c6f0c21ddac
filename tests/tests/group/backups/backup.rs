//! The backup drill: everything is lost except the backup file and the recovery key. `KEYRAFT_BACKUP_KEYS` sets
//! the number of keys.

use futures::StreamExt;
use keyraft_client::objects::NewObject;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Attributes, Curve, KeyAlgorithm};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_node::exit::Exit;
use keyraft_node::member_client::request;
use keyraft_protocol::{Answer, BackupAnswer, BackupId, BackupRequest, ClientRequest, SecretBytes};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::backups::{encrypted, new_key, restore};
use keyraft_tests::clients::{StepRunner, Target, module, set_user_pin};
use keyraft_tests::group::{PIN, program, write_private};
use keyraft_tests::keys::{self, CreatedKey, check_usable, create_at, list, objects, wait_replicated};
use keyraft_tests::stores::write_checkpoints;
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use std::fs;
use std::path::Path;

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

/// Keys of several types, the first of them AES, and enough data objects for several pages.
async fn fill(group: &Group) -> Vec<CreatedKey> {
    let count: usize = keyraft_tests::number_from_env("KEYRAFT_BACKUP_KEYS", 20);
    let socket = &group.members[0].socket;
    let client = objects(socket, STEP_LIMIT);
    for _ in 0..=limits::BACKUP_PAGE_BYTES / limits::ATTRIBUTE_MAX_BYTES {
        let data = NewObject::Data(SecretBytes(vec![7; limits::ATTRIBUTE_MAX_BYTES].into()));
        client.create(&data, &Attributes::new()).await.expect("is created");
    }
    let first = [AES, KeyAlgorithm::Rsa { bits: 2048 }, KeyAlgorithm::GenericSecret { bytes: 32 }];
    let algorithms = first.into_iter().chain([P256, AES].into_iter().cycle()).take(count);
    let creations = algorithms.enumerate().map(async |(number, algorithm)| {
        let label = if number == 1 { "web".into() } else { format!("key {number}") };
        keys::create(&client, &label, algorithm).await.expect("is created")
    });
    futures::stream::iter(creations).buffered(16).collect().await
}

async fn send(group: &Group, at: usize, backup: BackupRequest) -> BackupAnswer {
    match request(&group.members[at].socket, STEP_LIMIT, ClientRequest::Backup(backup)).await {
        Ok(Answer::Backup(answer)) => answer,
        other => panic!("{backup:?}: {other:?}"),
    }
}

async fn read_pages(group: &Group, at: usize, id: BackupId) -> Vec<Vec<u8>> {
    let (mut pages, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        let BackupAnswer::Page(page) = send(group, at, BackupRequest::Page { id, from }).await else {
            panic!("no page")
        };
        next = page.next;
        pages.push(page.bytes);
    }
    pages
}

/// Waits until the group has this number of generations, each with objects.
async fn wait_for_generations(group: &Group, count: usize) {
    eventually(async || {
        let rows = group.status(0).await.smk.generations;
        (rows.len() == count && rows.iter().all(|row| row.objects > 0))
            .then_some(())
            .ok_or(format!("{rows:?}"))
    })
    .await;
}

/// Runs the commands of the drill in docs/how-to/back-up.md in a directory, and returns their output.
async fn run_documented_drill(dir: &Path) -> String {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/how-to/back-up.md"))
        .expect("reads");
    let (_, section) = page.split_once("## Test your backup").expect("has the section");
    let block = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh")).expect("has commands");
    let bin = program().parent().expect("has a directory").to_path_buf();
    let path = std::env::var("PATH").expect("is set");
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-e", "-c", block]).current_dir(dir);
    shell.env("PATH", format!("{}:{path}", bin.display()));
    for name in ["KEYRAFT_CONFIG", "KEYRAFT_MEMBER_CONFIG", "KEYRAFT_SOCKET", "NOTIFY_SOCKET"] {
        shell.env_remove(name);
    }
    let result = tokio::time::timeout(STEP_LIMIT * 2, shell.kill_on_drop(true).output());
    let result = result.await.unwrap_or_else(|_| panic!("does not end: {block}")).expect("runs");
    let output =
        [result.stdout, result.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(result.status.success(), "{block}\nended with {}: {output}", result.status);
    output
}

#[tokio::test]
pub async fn file_and_recovery_key_restore_every_key_in_a_new_group() {
    let (mut old, mut new) = (Group::prepare(&[Embedded; 2]), Group::prepare(&[Embedded; 2]));
    let (public, private) = new_key(&new, "recovery");
    old.create_group_with(&["--recovery-key", &public]).await;
    set_user_pin(&old).await;
    let keys = fill(&old).await;
    let (rows, ciphertext) = (list(&old.members[0].socket).await, encrypted(&old, &keys[0]).await);
    let (file, start) = (new.path("keys.backup").display().to_string(), Clock.now());
    assert_eq!(old.json(1, &["backup", "create", &file]).await["objects"], rows.len());
    let bytes = fs::metadata(&file).expect("exists").len();
    println!("backup of {} keys: {bytes} bytes, {:?}", keys.len(), Clock.now() - start);
    assert!(old.run(1, &["backup", "create", &file]).await.stderr.contains("never replaces"));
    drop(old);

    write_private(&new.path("domain-secret"), "the old secret was lost with the machines");
    let start = Clock.now();
    assert_eq!(new.json(0, &restore(&file, &private)).await["epoch"], 2);
    new.start(0).await;
    assert_eq!(wait_replicated(&new.members[0].socket, 1).await, rows.len());
    let first = new.status(0).await.answered_by;
    assert!(new.run(0, &["status"]).await.text().contains("ago; 0 keys are newer"));
    check_usable(&new.members[0].socket, &keys[keys.len() - 1], first, &[first]).await;
    let took = Clock.now() - start;
    println!("restore of {} keys: {took:?}", keys.len());
    // `make soak` checks what docs/how-to/recover.md promises for 10,000 keys.
    assert!(std::env::var_os("KEYRAFT_BACKUP_KEYS").is_none() || took.as_secs() < 120);
    assert_eq!(list(&new.members[0].socket).await, rows);
    assert_eq!(encrypted(&new, &keys[0]).await, ciphertext, "the restored key differs");

    // It is a complete group: it has its PIN, admits members and creates keys.
    let login = format!("--module {} --login --pin {PIN} --generate-random 1", module().display());
    let target = Target::group_as("the restored group", &new, "client.toml", 0..1, "");
    StepRunner::new(&target).run_line("pkcs11-tool", &login).expect("logs in");
    new.join(1, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await.assert_success();
    new.start(1).await;
    new.wait_in_sync().await;
    let (socket, second) = (&new.members[1].socket, new.status(1).await.answered_by);
    let later = create_at(socket, "later", P256).await.expect("is created");
    for key in keys.iter().chain([&later]) {
        check_usable(socket, key, second, &[first]).await;
    }

    // The drill for operators, as documented.
    let output = run_documented_drill(&new.path("")).await;
    assert!(output.contains("key 0"), "{output}");
}

/// The file is refused for this reason. That is logged, and neither a data directory nor a token is created.
async fn check_refused(group: &Group, file: &[u8], key: &str, reason: &str) {
    fs::write(group.path("bad"), file).expect("writes");
    let output = group.run(0, &restore("bad", key)).await;
    assert_eq!(output.code, i32::from(Exit::Refused.code()), "{reason}: {}", output.text());
    assert!(output.stderr.contains(reason), "{reason}: {}", output.text());
    assert!(output.stderr.contains(Event::BackupRefused.code()), "{}", output.text());
    assert!(!group.members[0].data().exists());
    assert_eq!(fs::read_dir(group.members[0].token(SoftHsm)).expect("lists").count(), 0);
}

/// The magic, and then the header and each record with its length.
fn split_records(file: &[u8]) -> Vec<&[u8]> {
    let (magic, mut rest) = file.split_at(8);
    let mut parts = vec![magic];
    while let Some(length) = rest.first_chunk() {
        let (record, after) = rest.split_at(4 + u32::from_be_bytes(*length) as usize);
        parts.push(record);
        rest = after;
    }
    parts
}

async fn check_altered_files_are_refused(group: &Group, file: &[u8], key: &str) {
    let mut records = split_records(file);
    let last = records.len() - 1;
    check_refused(group, &records[..last].concat(), key, "incomplete").await;
    check_refused(group, &file[..file.len() - 1], key, "incomplete").await;
    check_refused(group, &[file, records[last]].concat(), key, "altered").await;
    records.swap(last - 1, last);
    check_refused(group, &records.concat(), key, "altered").await;
    let end_of_header = records[..2].concat().len() - 1;
    for at in [end_of_header, file.len() - 1] {
        let mut altered = file.to_vec();
        altered[at] ^= 1;
        check_refused(group, &altered, key, "altered").await;
    }
    check_refused(group, file, &new_key(group, "another").1, "does not belong").await;
}

#[tokio::test]
async fn backup_during_a_rotation_is_one_point_in_time_and_is_refused_if_altered() {
    let (mut old, mut new) = (Group::prepare(&[Embedded; 2]), Group::prepare(&[SoftHsm]));
    let (public, private) = new_key(&new, "recovery");
    old.environment.push(("KEYRAFT_PAUSE_DIR".into(), old.path("").display().to_string()));
    old.create_group_with(&["--recovery-key", &public]).await;
    let socket = &old.members[0].socket;
    let keys = fill(&old).await;
    let unsupported = create_at(socket, "odd", KeyAlgorithm::ODD_SECRET).await.expect("is created");
    let (rows, ciphertext) = (list(socket).await, encrypted(&old, &keys[0]).await);
    let pause = old.path("rotation.batch_committed");
    fs::write(&pause, "").expect("writes");
    old.json(0, &["smk", "rotate"]).await;
    wait_for_generations(&old, 2).await;
    let BackupAnswer::Begun(id, _) = send(&old, 0, BackupRequest::Begin).await else { panic!("no backup") };

    keys::delete(&objects(socket, STEP_LIMIT), &keys[0]).await.expect("is deleted");
    create_at(socket, "too late", AES).await.expect("is created");
    fs::remove_file(pause).expect("removes");
    wait_for_generations(&old, 1).await;
    // After a checkpoint, members delete the envelopes that nothing refers to.
    write_checkpoints(&old).await;
    let pages = read_pages(&old, 1, id).await;
    assert!(pages.len() > 1);
    assert!(read_pages(&old, 0, id).await == pages, "a repeated page differs");
    drop(old);

    let file = pages.concat();
    assert!(!file.windows(9).any(|bytes| bytes == b"127.0.0.1"), "the state is readable");
    check_altered_files_are_refused(&new, &file, &private).await;
    fs::write(new.path("good"), file).expect("writes");
    let restored = new.json(0, &restore("good", &private)).await;
    assert_eq!(restored["unsupported"], serde_json::json!([unsupported.token_object().0]));
    let again = new.run(0, &restore("good", &private)).await;
    assert_eq!(again.code, i32::from(Exit::Refused.code()), "{}", again.text());
    new.start(0).await;
    let first = new.status(0).await.answered_by;
    assert_eq!(list(&new.members[0].socket).await, rows);
    assert_eq!(encrypted(&new, &keys[0]).await, ciphertext);
    for key in &keys {
        check_usable(&new.members[0].socket, key, first, &[first]).await;
    }

    // The token now gets a key that the backup lacks.
    create_at(&new.members[0].socket, "newer", AES).await.expect("is created");
    new.stop(0).await;
    fs::remove_dir_all(new.members[0].data()).expect("removes");
    let refused = new.run(0, &["backup", "restore", "good", "--recovery-key", &private]).await;
    assert!(refused.stderr.contains("that the backup lacks"), "{}", refused.text());
}
