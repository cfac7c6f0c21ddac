//! What the holder of a member's host obtains (`src/bin/host-holder.rs`), in an ordinary and in a locked group.

use keyraft_tests::TokenKind::SoftHsm;
use keyraft_tests::commands::run_json;
use keyraft_tests::locked::{self, CREATE_TOKEN, DELIVER, PRIVATE_KEY, PUBLIC_KEY, ROTATE};
use keyraft_tests::packet_capture::Capture;
use keyraft_tests::stores::write_checkpoints;
use keyraft_tests::{Group, copy_folder};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

/// What the holder has in any group. It shows that the attempts were aimed at the keys.
const PREMISES: [&str; 3] = ["envelope", "stored", "use"];
/// The ways that yield keys in an ordinary group on SoftHSM.
const OPEN: [&str; 8] = [
    "a wrapped SMK",
    "changed attributes",
    "copies",
    "derivation",
    "old deliveries",
    "other attributes",
    "other types",
    "wrapping",
];
/// Those that SoftHSM always refuses.
const CLOSED: [&str; 2] = ["decrypting", "other lengths"];

type Obtained = BTreeMap<String, Vec<String>>;

fn taken(group: &Group, member: usize) -> PathBuf {
    let dir = group.path(&format!("taken-{member}"));
    fs::create_dir_all(&dir).expect("is created");
    dir
}

/// Keeps the present state of all data directories.
async fn keep_state(group: &Group, name: &str) {
    write_checkpoints(group).await;
    for (index, member) in group.members.iter().enumerate().filter(|(_, member)| member.is_running()) {
        group.pause(index);
        copy_folder(&member.data(), &taken(group, index).join(name));
        group.resume(index);
    }
}

/// The content of all requests and answers of ceremonies.
fn ceremony_files(group: &Group) -> Vec<u8> {
    let names = (1..9).flat_map(|number| [format!("request-{number}"), format!("answer-{number}")]);
    let texts = names.filter_map(|name| fs::read_to_string(group.path(&name)).ok());
    let decode = |text: String| {
        let body: String = text.split("-----").nth(2).expect("is like PEM").split_whitespace().collect();
        data_encoding::BASE64.decode(body.as_bytes()).expect("is base64")
    };
    texts.flat_map(decode).collect()
}

/// The holder changes the token, so it gets a copy.
async fn take_host(group: &Group, member: usize, traffic: &[u8]) -> Obtained {
    let (dir, scratch) = (taken(group, member), tempfile::tempdir_in(group.path("")).expect("is created"));
    let (tokens, conf) = (scratch.path().join("tokens"), scratch.path().join("conf"));
    group.pause(member);
    copy_folder(&group.members[member].token(SoftHsm), &tokens);
    group.resume(member);
    fs::write(&conf, format!("directories.tokendir = {}\n", tokens.display())).expect("writes");
    fs::write(dir.join("traffic"), [traffic, &ceremony_files(group)].concat()).expect("writes");
    let mut holder = tokio::process::Command::new(env!("CARGO_BIN_EXE_host-holder"));
    let output = holder.arg(dir).env("SOFTHSM2_CONF", conf).output().await.expect("runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("is JSON")
}

fn expected(held: &[&str], obtained: &[&str]) -> Obtained {
    let rows = [(&PREMISES[..], held), (&OPEN, obtained), (&CLOSED, &[])].into_iter();
    let row =
        |way: &&str, labels: &[&str]| (way.to_string(), labels.iter().map(ToString::to_string).collect());
    rows.flat_map(|(ways, labels)| ways.iter().map(move |way| row(way, labels))).collect()
}

async fn traffic_of(group: &Group, capture: Capture) -> Vec<u8> {
    let members = group.status(0).await.members;
    let ports: Vec<u16> =
        members.iter().filter_map(|member| member.address.rsplit(':').next()?.parse().ok()).collect();
    let traffic = capture.end().at_ports(&ports);
    assert_ne!(traffic.bytes(), 0);
    traffic.streams().concat()
}

#[tokio::test]
async fn ordinary_group_yields_its_keys_until_it_is_locked() {
    let (mut group, capture) = (Group::prepare(&[SoftHsm; 2]), Capture::begin());
    locked::write_recovery_key(&group);
    group
        .json(
            0,
            &[&["init", "--replication", "smk", "--recovery-key", PUBLIC_KEY][..], &CREATE_TOKEN].concat(),
        )
        .await;
    group.start(0).await;
    locked::wait_settled(&mut group).await;
    run_json(&group, "key create aes:256 --label aes").await;
    run_json(&group, "key create ec:p256 --label ec --only sign").await;
    // The holder of the first host admits a token of its own.
    group.join(1, 0, &CREATE_TOKEN).await.assert_success();
    group.start(1).await;
    locked::wait_settled(&mut group).await;
    run_json(&group, "smk rotate --wait --timeout 55").await;
    keep_state(&group, "ordinary").await;
    let (traffic, keys) = (traffic_of(&group, capture).await, ["aes", "ec"]);
    for member in 0..2 {
        assert_eq!(take_host(&group, member, &traffic).await, expected(&keys, &keys));
    }

    locked::lock(&mut group).await;
    locked::wait_status(&group, 0, |lock| lock["holds"] == true).await;
    keep_state(&group, "locked").await;
    for member in 0..2 {
        assert_eq!(take_host(&group, member, &traffic).await, expected(&keys, &[]));
    }
}

#[tokio::test]
async fn locked_group_yields_no_locked_key() {
    let (mut group, capture) = (Group::prepare(&[SoftHsm; 3]), Capture::begin());
    locked::create_group(&mut group, 2).await;
    for key in [
        "aes:256 --label aes",
        "ec:p256 --label ec",
        "rsa:2048 --label rsa",
        "aes:256 --label unlocked --extractable",
    ] {
        run_json(&group, &format!("key create {key}")).await;
    }
    keep_state(&group, "created").await;
    // The answer to a cancelled ceremony stays on the host too.
    locked::request(&group, 0, ROTATE).await.answer(&group).await;
    run_json(&group, "ceremony cancel").await;
    let rotation = locked::request(&group, 0, ROTATE).await;
    keep_state(&group, "requested").await;
    rotation.finish(&mut group, 0).await;
    locked::wait_status(&group, 0, |lock| lock["holds"] == true).await;
    keep_state(&group, "rotated").await;
    let (traffic, keys) = (traffic_of(&group, capture).await, ["aes", "ec", "rsa", "unlocked"]);
    for member in 0..2 {
        assert_eq!(take_host(&group, member, &traffic).await, expected(&keys, &["unlocked"]));
    }

    // It admits a token of its own, and passes that request off as the one that the operator expects.
    locked::join(&mut group, 2).await;
    let own = locked::request(&group, 0, DELIVER).await;
    let answer = ["ceremony", "answer", &own.file, "--recovery-key", PRIVATE_KEY, "--out", "stolen"];
    let refused = group.run(0, &[&answer[..], &["--confirm", &rotation.fingerprints[1]]].concat()).await;
    assert!(refused.code != 0 && refused.stderr.contains("fingerprint"), "{}", refused.text());
    assert!(!group.path("stolen").exists());
    for old in ["answer-1", "answer-2"] {
        assert_ne!(locked::apply(&group, 0, old).await.code, 0, "{old}");
    }
    keep_state(&group, "joined").await;
    let mut obtained = take_host(&group, 2, &traffic).await;
    assert_eq!(obtained.remove("envelope").expect("is listed"), keys);
    assert_eq!(obtained["a wrapped SMK"], ["unlocked"]);
    assert!(obtained.values().flatten().all(|label| label == "unlocked"), "{obtained:?}");
}
