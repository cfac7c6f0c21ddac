//! The recorded directories of three commits with the same keys: that of b75852a needs `keyraft migrate`, and those of
//! 25d98fc3 and fdd1f670 open as they are.

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey, VerificationAlgorithm,
};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::module;
use keyraft_tests::group::{free_port, program, write_private};
use keyraft_tests::logs::wait_audit_confirmed;
use keyraft_tests::test_application::{self, TestApplication};
use keyraft_tests::{Group, copy_folder, eventually};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const UNMIGRATED: &str = "b75852a/unmigrated.tar.gz";

/// The recorded member `a` at a free port, and an empty member `b` of its cloning domain.
fn unpack(archive: &str) -> Group {
    let group = Group::prepare(&[Embedded, Embedded]);
    let dir = &group.members[0].dir;
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases").join(archive);
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--gzip", "--no-same-owner", "--file"]).arg(archive);
    assert!(tar.current_dir(dir).status().expect("tar runs").success());
    fs::rename(dir.join("data-a"), dir.join("data")).expect("renames");
    let read = |path: PathBuf| fs::read_to_string(path).expect("is there");
    let port = free_port().to_string();
    let config = read(dir.join("a.toml")).replace("data = \"data-a\"", "data = \"data\"\nsocket = \"sock\"");
    write_private(&dir.join("keyraft.toml"), &config.replace("27400", &port));
    write_private(&dir.join("web/client.toml"), &read(dir.join("web/client.toml")).replace("27400", &port));
    write_private(&group.path("domain-secret"), &read(dir.join("secret")));
    let other = group.members[1].dir.join("keyraft.toml");
    write_private(&other, &read(other.clone()).replace("name = \"test\"", "name = \"d\""));
    group
}

fn files(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let paths = fs::read_dir(dir).expect("lists").map(|entry| entry.expect("is listed").path());
    let checksum = |path: &Path| crc32fast::hash(&fs::read(path).expect("is read"));
    paths
        .flat_map(|path| if path.is_dir() { files(&path) } else { [(path.clone(), checksum(&path))].into() })
        .collect()
}

async fn expect(group: &Group, member: usize, line: &str, code: i32, text: &str) {
    let output = group.run(member, &line.split(' ').collect::<Vec<_>>()).await;
    assert!(output.code == code && output.text().contains(text), "{line}: {output:?}");
}

async fn check_keys(group: &Group, member: usize) {
    let read = |name: &str| fs::read(group.path(name)).expect("is there");
    // The number of bytes of the SubjectPublicKeyInfo that precede the key.
    let keys: [(&str, &str, &'static dyn VerificationAlgorithm, usize); 2] = [
        ("ec", "a/01.der", &ECDSA_P256_SHA256_ASN1, 26),
        ("rsa", "a/02.der", &RSA_PKCS1_2048_8192_SHA256, 24),
    ];
    let at = &group.members[member].name;
    for (label, public, algorithm, header) in keys {
        expect(group, member, &format!("key sign {label} --at {at} --in a/plain --out signature"), 0, "")
            .await;
        let key = UnparsedPublicKey::new(algorithm, read(public).split_off(header));
        key.verify(&read("a/plain"), &read("signature")).expect(label);
    }
    expect(group, member, &format!("key decrypt aes --at {at} --in a/cipher --out clear"), 0, "").await;
    assert_eq!(read("clear"), read("a/plain"));
}

/// The running member `a` has the recorded objects, PIN and client, and passes the keys on to a new member.
async fn check_recorded_group(group: &mut Group) {
    eventually(async || match group.status(0).await {
        status if status.primary.is_some() && !status.smk.is_rotating() => Ok(()),
        status => Err(format!("{status:#?}")),
    })
    .await;
    check_keys(group, 0).await;
    let listed = group.json(0, &["key", "list"]).await;
    let row = |row: &serde_json::Value| {
        format!("{} {} {}", row["object"], row["label"], row["id"]).replace('"', "")
    };
    let rows: Vec<String> = listed["objects"].as_array().expect("is a list").iter().map(row).collect();
    // The deleted key had the handle 6.
    assert_eq!(rows, ["1 ec 01", "2 ec 01", "3 rsa 02", "4 rsa 02", "5 aes 03"]);

    let mut command = Command::new(test_application::program());
    command.arg(module()).args(["suite", "12345678", "commands"]);
    command.env("KEYRAFT_CONFIG", group.path("a/web/client.toml")).env("XDG_CACHE_HOME", group.path("cache"));
    let mut web = TestApplication::start(command);
    let session = web.request_ok("open");
    assert_eq!(web.request_error(&format!("login {session} 87654321")), "0xa0");
    web.request_ok(&format!("login {session}"));
    assert_eq!(web.request_ok(&format!("find {session} aes")), "[5]");
    let created: u64 = web.request_ok(&format!("aes {session} token new")).parse().expect("is a handle");
    assert!(created > 6, "the handle {created} was used before");

    let joined = group.join(1, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await;
    assert_eq!(joined.code, 0, "{joined:?}");
    group.start(1).await;
    group.wait_in_sync().await;
    check_keys(group, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_25d98fc3_keeps_its_keys_handles_pin_and_client() {
    let mut group = unpack("25d98fc3/directory.tar.gz");
    assert_eq!(group.json(0, &["migrate"]).await["migrated"], false);
    group.start(0).await;
    check_recorded_group(&mut group).await;
    wait_audit_confirmed(&group, 0, 1).await;
}

/// The partition `ca` has the protected key `root`, and the deleted key `kept`.
async fn check_recorded_partition(group: &Group) {
    let run =
        async |line: &str, code, text| expect(group, 0, &format!("{line} --partition ca"), code, text).await;
    run("key delete root", 4, "protected").await;
    run("key show kept", 5, "no key").await;
    run("key restore kept", 0, "kept").await;
    for label in ["root", "kept"] {
        // The second call verifies what the first has signed.
        if !group.path(label).exists() {
            run(&format!("key sign {label} --in a/plain --out {label}"), 0, "").await;
        }
        run(&format!("key verify {label} --in a/plain --signature {label}"), 0, "").await;
        run(&format!("key sign {label} --in a/plain --out {label}"), 0, "").await;
        run(&format!("key verify {label} --in a/plain --signature {label}"), 0, "").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_and_backup_of_fdd1f670_keep_their_keys_partition_and_clients() {
    let mut group = unpack("fdd1f670/directory.tar.gz");
    assert_eq!(group.json(0, &["migrate"]).await["migrated"], false);
    group.start(0).await;
    check_recorded_group(&mut group).await;
    check_recorded_partition(&group).await;
    let clients = group.json(0, &["client", "list"]).await;
    let names = clients["clients"].as_array().expect("is a list").iter().map(|client| &client["client"]);
    assert_eq!(names.collect::<Vec<_>>(), ["db", "web"]);
    wait_audit_confirmed(&group, 0, 1).await;

    // The backup is older than the group's SMK.
    let backup = "a/backup --recovery-key a/vault/recovery.key";
    expect(&group, 0, &format!("backup verify {backup}"), 0, "").await;
    expect(&group, 0, "key delete aes", 0, "").await;
    expect(&group, 0, &format!("backup restore {backup} --key aes"), 0, "").await;
    check_keys(&group, 0).await;

    for member in [1, 0] {
        group.stop(member).await;
    }
    fs::remove_dir_all(group.members[0].data()).expect("is removed");
    expect(&group, 0, &format!("backup restore {backup} --create-token --token-so-pin-file a/so-pin"), 0, "")
        .await;
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    check_keys(&group, 0).await;
    check_recorded_partition(&group).await;
}

#[test]
fn migration_that_a_signal_ends_leaves_no_copy_of_the_old_store() {
    let group = unpack(UNMIGRATED);
    let mut shell = Command::new("sh");
    // The first write beyond that size raises SIGXFSZ.
    shell.args(["-c", "ulimit -c 0; ulimit -f 1; exec \"$0\" --config keyraft.toml migrate"]);
    let output = shell.arg(program()).current_dir(&group.members[0].dir).output().expect("runs");
    assert!(!output.status.success(), "{output:?}");
    assert!(!group.members[0].data().join("migration.new").exists(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_b75852a_keeps_its_keys_handles_pin_and_client() {
    let mut group = unpack(UNMIGRATED);
    assert_eq!(group.json(0, &["migrate"]).await["migrated"], true);
    assert_eq!(group.json(0, &["migrate"]).await["migrated"], false);
    group.start(0).await;
    expect(&group, 0, "migrate", 0, "nothing to migrate").await;
    check_recorded_group(&mut group).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_migration_changes_nothing() {
    let group = unpack(UNMIGRATED);
    let data = group.members[0].data();
    let before = files(&data);
    expect(&group, 0, "serve", 4, "keyraft migrate").await;
    expect(&group, 0, "migrate --dry-run", 0, "has 5 objects").await;

    let lock = fs::File::open(data.join("storage.lock")).expect("is there");
    lock.lock().expect("is free");
    expect(&group, 0, "migrate", 4, "stop the member").await;
    lock.unlock().expect("is locked");

    let db = fs::read(data.join("store/db")).expect("is there");
    fs::write(data.join("store/db"), vec![0; db.len()]).expect("is written");
    expect(&group, 0, "migrate", 4, "damaged").await;
    fs::write(data.join("store/db"), db).expect("is written");

    write_private(&group.path("a/pin"), "another-pin");
    expect(&group, 0, "migrate", 8, "PIN").await;
    assert_eq!(files(&data), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_that_was_killed_after_its_commit_is_finished_by_the_next_start() {
    let mut group = unpack(UNMIGRATED);
    let (data, old) = (group.members[0].data(), group.path("old"));
    copy_folder(&data, &old);
    // What a run leaves that is killed before its commit.
    fs::create_dir_all(data.join("migration.new/store")).expect("is created");
    group.json(0, &["migrate"]).await;
    fs::create_dir(data.join("migration")).expect("is created");
    for part in ["store", "marks", "snapshots"] {
        fs::rename(data.join(part), data.join("migration").join(part)).expect("renames");
        fs::rename(old.join(part), data.join(part)).expect("renames");
    }
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    check_keys(&group, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn so_pin_unlocks_a_token_before_its_migration() {
    let mut group = unpack(UNMIGRATED);
    write_private(&group.path("a/pin"), "another-pin");
    expect(&group, 0, "migrate", 8, "PIN").await;
    expect(&group, 0, "recover --token-so-pin-file a/so-pin", 0, "continue with 'keyraft migrate'").await;
    group.json(0, &["migrate"]).await;
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    check_keys(&group, 0).await;
}
