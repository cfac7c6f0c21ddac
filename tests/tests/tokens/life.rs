//! What each token goes through. A failed test shows the steps that it has begun.

use crate::keys::{Key, check_all, generate_files, keyraft, read, write};
use crate::makes::{COMMON_TYPES, FURTHER_TYPES, Make, prepare, tool};
use keyraft_core::events::Event;
use keyraft_node::exit::Exit;
use keyraft_tests::commands::{make_primary, remove_member, run};
use keyraft_tests::group::write_private;
use keyraft_tests::keys::DATA;
use keyraft_tests::locked::{self, DELIVER, ROTATE};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::{Group, eventually};

/// The founder and the joiner have the tested token.
const FOUNDER: usize = 0;
const EMBEDDED: usize = 1;
const JOINER: usize = 2;
const SOFTHSM: usize = 3;
const LATE_SOFTHSM: usize = 4;

/// The types and labels of the keys that the founder's token has from before.
const OLD_KEYS: [(&str, &str); 2] = [("ec:p256", "old-ec"), ("rsa:2048", "old-rsa")];

pub async fn check_token(make: Make) {
    let report = prepare(&[make]).json(0, &["token", "check", "--write"]).await;
    assert_eq!(report["role"], if make.exports_private_keys() { "full" } else { "importing" }, "{report:#}");
}

pub async fn with_smk(make: Make) {
    let mut group = prepare(&[make, Make::Embedded, make, Make::SoftHsm, Make::SoftHsm]);
    for (kind, label) in OLD_KEYS {
        generate_files(&group.members[FOUNDER], kind, label);
        make.store_key_pair(&group.members[FOUNDER], label);
    }
    found(&mut group, "smk").await;
    assert_eq!(group.status(FOUNDER).await.members[0].token.contains("FIPS mode"), make == Make::NssFips);
    let mut keys = create_alone(&group, make).await;
    join(&mut group, EMBEDDED, FOUNDER).await;
    join(&mut group, SOFTHSM, FOUNDER).await;
    keyraft(&group, FOUNDER, "option set partial_keys allow").await;

    keys.extend(create_as_primary(&group, SOFTHSM, &["aes:256", "rsa:2048", "ec:p256"]).await);
    keys.extend(create_as_primary(&group, EMBEDDED, &COMMON_TYPES).await);
    let mut further = create_further(&group, make, EMBEDDED).await;
    keys.extend(create_as_primary(&group, FOUNDER, &COMMON_TYPES).await);
    further.extend(create_further(&group, make, FOUNDER).await);
    keys.extend(import(&group, FOUNDER).await);
    keys.extend(adopt(&group, make).await);
    check_all(&group, &[FOUNDER, EMBEDDED, SOFTHSM], &keys).await;
    check_gcm(&group, [FOUNDER, EMBEDDED], &keys[0]).await;
    let common = keys.len();
    keys.extend(further);

    keys.extend(catch_up(&mut group).await);
    if matches!(make, Make::Profile(_)) {
        reset(&group, FOUNDER).await;
    }
    for primary in [EMBEDDED, FOUNDER] {
        rotate(&group, primary).await;
    }
    check_all(&group, &[FOUNDER], &keys).await;
    // Only a new member has to read what the founder has rewrapped.
    join(&mut group, LATE_SOFTHSM, FOUNDER).await;
    check_all(&group, &[LATE_SOFTHSM], &keys[..common]).await;
    join(&mut group, JOINER, EMBEDDED).await;
    keys.extend(create_as_primary(&group, JOINER, &["ec:p256"]).await);
    check_all(&group, &[JOINER], &keys).await;
    restore(&mut group, make, &keys).await;
}

pub async fn with_cloning(make: Make) {
    let mut group = prepare(&[make, Make::Embedded, make]);
    found(&mut group, "cloning").await;
    let mut keys = create_alone(&group, make).await;
    // Only the tested token can hand these keys on.
    join(&mut group, EMBEDDED, FOUNDER).await;
    keys.extend(create_as_primary(&group, EMBEDDED, &["secret:32", "rsa:2048", "ec:p384"]).await);
    join(&mut group, JOINER, EMBEDDED).await;
    keys.extend(create_as_primary(&group, JOINER, &["aes:128", "ec:p256"]).await);
    check_all(&group, &[FOUNDER, EMBEDDED, JOINER], &keys).await;
    restore(&mut group, make, &keys).await;
}

pub async fn in_locked_group(make: Make) {
    let mut group = prepare(&[make, Make::Embedded, make, Make::SoftHsm]);
    locked::write_recovery_key(&group);
    run_accepting(
        &group,
        FOUNDER,
        make,
        "init --label test --replication smk --locked --recovery-key recovery.pem",
        " --accept-token a",
    )
    .await;
    start(&mut group, FOUNDER).await;
    let mut keys = create_alone(&group, make).await;
    admit(&mut group, &[(SOFTHSM, Make::SoftHsm), (JOINER, make)]).await;
    keyraft(&group, FOUNDER, "option set partial_keys allow").await;
    keys.extend(create_as_primary(&group, SOFTHSM, &["aes:256", "ec:p256"]).await);
    keys.extend(create_as_primary(&group, FOUNDER, &COMMON_TYPES).await);
    let counts = serde_json::json!({"locked": keys.len(), "was_unlocked": 3, "unlocked": 0});
    keys.extend(import(&group, FOUNDER).await);
    change_and_undelete(&group, &mut keys[0]).await;
    check_all(&group, &[FOUNDER, JOINER, SOFTHSM], &keys).await;
    check_gcm(&group, [FOUNDER, SOFTHSM], &keys[0]).await;
    locked::wait_status(&group, FOUNDER, |lock| {
        lock["holds"] == make.keeps_keys_locked() && lock["keys"] == counts
    })
    .await;

    admit(&mut group, &[(EMBEDDED, Make::Embedded)]).await;
    let lock = locked::status(&group, FOUNDER).await;
    assert!(lock["holds"] == false && lock["reasons"].to_string().contains("host's memory"), "{lock:#}");
    keys.extend(create_further(&group, make, FOUNDER).await);
    keys.extend(catch_up(&mut group).await);
    if matches!(make, Make::Profile(_)) {
        reset(&group, FOUNDER).await;
    }
    println!("remove and rotate");
    remove_member(&group, "b").await;
    group.kill(EMBEDDED);
    locked::wait_settled(&mut group).await;
    assert_eq!(locked::status(&group, FOUNDER).await["rotation_due"], true);
    make_primary(&group, FOUNDER).await;
    locked::ceremony_under_load(&mut group, ROTATE).await;
    assert_eq!(locked::status(&group, FOUNDER).await["rotation_due"], false);
    // Only a new token has to read what the founder has rewrapped.
    println!("replace a token");
    group.stop(JOINER).await;
    make.replace_token(&group.members[JOINER]);
    run_accepting(&group, JOINER, make, "recover", "").await;
    locked::start_waiting(&mut group, JOINER).await;
    locked::ceremony(&mut group, SOFTHSM, DELIVER).await;
    check_all(&group, &[JOINER], &keys).await;
    restore(&mut group, make, &keys).await;
}

/// Runs a command that brings a token into a locked group. One with a way out must be refused until it is accepted: by
/// the `flag`, or else at the founder.
async fn run_accepting(group: &Group, at: usize, make: Make, line: &str, flag: &str) {
    if make.keeps_keys_locked() {
        keyraft(group, at, line).await;
        return;
    }
    group.run(at, &line.split(' ').collect::<Vec<_>>()).await.assert_error(Exit::Refused, "accept");
    if flag.is_empty() {
        keyraft(group, FOUNDER, &format!("token accept {}", group.members[at].name)).await;
    }
    keyraft(group, at, &format!("{line}{flag}")).await;
}

/// Lets members join a locked group, with one ceremony.
async fn admit(group: &mut Group, members: &[(usize, Make)]) {
    for (index, make) in members.iter().copied() {
        println!("admit {}", group.members[index].name);
        let invitation = group.json(FOUNDER, &["invite"]).await;
        write_private(&group.path("invitation"), invitation["invitation"].as_str().expect("is text"));
        let create = if make == Make::Embedded { " --create-token --token-so-pin-file so-pin" } else { "" };
        run_accepting(group, index, make, &format!("join invitation{create}"), "").await;
        locked::start_waiting(group, index).await;
    }
    locked::ceremony(group, FOUNDER, DELIVER).await;
}

async fn change_and_undelete(group: &Group, key: &mut Key) {
    println!("change, delete and restore a key");
    keyraft(group, FOUNDER, "partition set default --keep-deleted 1d").await;
    key.change_id(&group.members[FOUNDER]).await;
    for verb in ["protect", "unprotect", "delete", "restore"] {
        keyraft(group, FOUNDER, &format!("key {verb} {}", key.label)).await;
    }
    keyraft(group, FOUNDER, "partition set default --keep-deleted off").await;
    key.find_again(&group.members[FOUNDER]).await;
}

/// A group of three of these makes and no other.
pub async fn together(makes: &[Make; 3]) {
    let mut group = prepare(makes);
    found(&mut group, "smk").await;
    join(&mut group, 1, 0).await;
    join(&mut group, 2, 1).await;
    let mut keys = catch_up(&mut group).await;
    for at in 0..3 {
        keys.extend(create_as_primary(&group, at, &["aes:256", "secret:32", "rsa:2048", "ec:p256"]).await);
        rotate(&group, at).await;
    }
    check_all(&group, &[0, 1, 2], &keys).await;
    restore(&mut group, makes[0], &keys).await;
}

async fn found(group: &mut Group, replication: &str) {
    println!("found");
    generate_files(&group.members[FOUNDER], "rsa:2048", "offline");
    keyraft(group, FOUNDER, &format!("init --recovery-key a/offline.pem --replication {replication}")).await;
    start(group, FOUNDER).await;
}

async fn join(group: &mut Group, index: usize, inviter: usize) {
    println!("join {}", group.members[index].name);
    make_primary(group, inviter).await;
    let is_embedded =
        String::from_utf8_lossy(&read(&group.members[index], "keyraft.toml")).contains("\"embedded\"");
    let create: &[&str] =
        if is_embedded { &["--create-token", "--token-so-pin-file", "so-pin"] } else { &[] };
    group.join(index, inviter, create).await.assert_success();
    start(group, index).await;
}

async fn start(group: &mut Group, index: usize) {
    group.start(index).await;
    wait_in_sync(group).await;
    // With cloning, every join starts a rotation. A member can be in sync before it votes.
    group.members[index].id = eventually(async || {
        let status = group.status(index).await;
        let is_settled = !status.smk.is_rotating() && status.members.iter().all(|member| member.voter);
        if is_settled { Ok(status.answered_by) } else { Err(format!("{status:#?}")) }
    })
    .await;
}

async fn wait_in_sync(group: &Group) {
    group.wait_count_in_sync(group.members.iter().filter(|member| member.is_running()).count()).await;
}

/// Creates and uses keys while no other member could do it instead. The first is an AES key.
async fn create_alone(group: &Group, make: Make) -> Vec<Key> {
    println!("create alone");
    let mut keys = vec![Key::create(group, FOUNDER, "aes:256", "alone").await];
    if make.exports_private_keys() {
        keys.push(Key::create(group, FOUNDER, "ec:p256", "alone").await);
    } else {
        group.run(FOUNDER, &["key", "create", "ec:p256"]).await.assert_error(Exit::Refused, "only imports");
    }
    check_all(group, &[FOUNDER], &keys).await;
    keys
}

async fn create_as_primary(group: &Group, at: usize, kinds: &[&str]) -> Vec<Key> {
    println!("create at {}", group.members[at].name);
    make_primary(group, at).await;
    let mut keys = Vec::new();
    for kind in kinds {
        keys.push(Key::create(group, at, kind, &group.members[at].name).await);
    }
    keys
}

/// Tries the types that not all tokens have. Returns the keys that the founder holds, and deletes the others.
async fn create_further(group: &Group, make: Make, at: usize) -> Vec<Key> {
    // A kept key would stop the rotation of a group whose tokens lack its type.
    keyraft(group, at, "partition set default --keep-deleted off").await;
    let (mut keys, mut held) = (Vec::new(), Vec::new());
    for kind in FURTHER_TYPES {
        let label = format!("{}-{kind}", group.members[at].name);
        let created = group.run(at, &["key", "create", kind, "--label", &label]).await;
        let is_shared = Make::Embedded.further_types().contains(&kind);
        if created.code == i32::from(Exit::Refused.code()) && !is_shared {
            println!("{label}: {}", created.stderr);
            continue;
        }
        created.assert_success();
        let key = Key::find(&group.members[at], kind, &label).await;
        if is_shared {
            key.check(group, EMBEDDED).await;
        }
        if let Err(reason) = key.wait_held(&group.members[FOUNDER]).await {
            println!("{label}: {reason}");
            keyraft(group, at, &format!("key delete {label}")).await;
        } else {
            key.check(group, FOUNDER).await;
            held.push(kind);
            keys.push(key);
        }
    }
    assert_eq!(held, make.further_types());
    keys
}

/// Imports keys from files, from which openssl computes what is expected.
async fn import(group: &Group, at: usize) -> Vec<Key> {
    println!("import");
    let (member, mut keys) = (&group.members[at], Vec::new());
    generate_files(member, "ec:p256", "file-ec");
    generate_files(member, "rsa:2048", "file-rsa");
    write(member, "file-aes.key", &[0x9c; 32]);
    write(member, "text", DATA);
    let (value, iv) = ("9c".repeat(32), "07".repeat(16));
    tool(member, &format!("openssl enc -aes-256-cbc -K {value} -iv {iv} -in text -out file-aes.cbc"));
    for (kind, label, ending) in
        [("ec:p256", "file-ec", "pem"), ("rsa:2048", "file-rsa", "pem"), ("aes:256", "file-aes", "cbc")]
    {
        keyraft(group, at, &format!("key import {kind} --label {label} --in {}/{label}.key", member.name))
            .await;
        keys.push(Key::find(member, kind, label).await.expecting(read(member, &format!("{label}.{ending}"))));
    }
    keys
}

async fn adopt(group: &Group, make: Make) -> Vec<Key> {
    println!("adopt");
    let (member, mut keys) = (&group.members[FOUNDER], Vec::new());
    let done = group.run(FOUNDER, &["--json", "key", "adopt"]).await;
    if !make.exports_private_keys() {
        done.assert_error(Exit::Refused, "NOT copied");
    }
    let report: serde_json::Value = serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:?}"));
    let rows = report["objects"].as_array().expect("is a list");
    let results: Vec<_> =
        rows.iter().filter(|row| row["class"] == "private").map(|row| &row["result"]).collect();
    let expected = if make.exports_private_keys() { "adopted" } else { "member-only" };
    assert_eq!(results, [expected; OLD_KEYS.len()], "{report:#}");
    if make.exports_private_keys() {
        for (kind, label) in OLD_KEYS {
            keys.push(Key::find(member, kind, label).await.expecting(read(member, &format!("{label}.pem"))));
        }
    }
    keys
}

/// Each member decrypts what the other has encrypted, whoever has chosen the IV.
async fn check_gcm(group: &Group, [one, other]: [usize; 2], key: &Key) {
    println!("GCM");
    for (from, to) in [(one, other), (other, one)] {
        write(&group.members[from], "text", DATA);
        let (label, sender, receiver) = (&key.label, &group.members[from].name, &group.members[to].name);
        keyraft(group, from, &format!("key encrypt {label} --in {sender}/text --out {sender}/gcm")).await;
        let text =
            keyraft(group, to, &format!("key decrypt {label} --at {receiver} --in {sender}/gcm")).await;
        assert_eq!(text.as_bytes(), DATA);
    }
}

/// The founder misses two creations and a deletion.
async fn catch_up(group: &mut Group) -> Vec<Key> {
    println!("catch up");
    let deleted = Key::create(group, FOUNDER, "aes:256", "deleted").await;
    make_primary(group, 1).await;
    group.stop(FOUNDER).await;
    let keys = vec![
        Key::create(group, 1, "aes:256", "missed").await,
        Key::create(group, 1, "ec:p256", "missed").await,
    ];
    run(group, 1, &format!("key delete {} --timeout 55", deleted.label), Exit::NotFinal).await;
    start(group, FOUNDER).await;
    check_all(group, &[1, FOUNDER], &keys).await;
    group.run(FOUNDER, &["key", "show", &deleted.label]).await.assert_error(Exit::NotFound, &deleted.label);
    keys
}

/// The device loses its sessions, its login and its handles. The member returns without an operator.
async fn reset(group: &Group, at: usize) {
    println!("reset");
    let member = &group.members[at];
    let process = member.process();
    member.set_token_faults("* reset times 1");
    wait_logged([member], &[Event::TokenFailed.code()]).await;
    // A new process would count from the start.
    member.set_token_faults("");
    eventually(async || (member.process() != process).then_some(()).ok_or("it does not restart".to_string()))
        .await;
    wait_in_sync(group).await;
}

async fn rotate(group: &Group, primary: usize) {
    println!("rotate at {}", group.members[primary].name);
    make_primary(group, primary).await;
    let generations = async || -> Vec<u32> {
        group.status(primary).await.smk.generations.iter().map(|row| row.generation.0).collect()
    };
    let before = generations().await;
    keyraft(group, primary, "smk rotate --wait").await;
    assert_eq!(generations().await, [before[0] + 1]);
    wait_in_sync(group).await;
}

/// Ends the group, and restores its backup into a fresh token. No other token is left that could use the keys.
async fn restore(group: &mut Group, make: Make, keys: &[Key]) {
    println!("restore");
    keyraft(group, FOUNDER, "backup create backup").await;
    let is_locked = !locked::status(group, FOUNDER).await.is_null();
    (0..group.members.len()).for_each(|index| group.kill(index));
    let mut restored = prepare(&[make, Make::Embedded]);
    let key = if is_locked { locked::PRIVATE_KEY } else { "a/offline.key" };
    std::fs::copy(group.path(key), restored.path(locked::PRIVATE_KEY)).expect("is copied");
    let line = format!("backup restore {} --recovery-key recovery.key", group.path("backup").display());
    if is_locked {
        run_accepting(&restored, 0, make, &line, " --accept-token a").await;
    } else {
        keyraft(&restored, 0, &line).await;
    }
    if make.exports_private_keys() {
        start(&mut restored, 0).await;
        return check_all(&restored, &[0], keys).await;
    }
    // It serves at once, but the rotation after a restore waits for a member that wraps private keys.
    restored.start(0).await;
    wait_in_sync(&restored).await;
    restored.members[0].id = restored.status(0).await.answered_by;
    check_all(&restored, &[0], keys).await;
    if is_locked {
        admit(&mut restored, &[(1, Make::Embedded)]).await;
    } else {
        join(&mut restored, 1, 0).await;
    }
    check_all(&restored, &[0, 1], keys).await;
}
