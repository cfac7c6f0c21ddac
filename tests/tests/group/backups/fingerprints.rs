//! A key keeps its fingerprint whatever happens to it, and has the same one in every token and every backup.

use aws_lc_rs::digest::{SHA256, digest};
use keyraft_node::encoding::{from_pem, hex};
use keyraft_node::exit::Exit;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::{run, run_json, run_lines};
use keyraft_tests::group::write_private;
use keyraft_tests::replication::with_cloning;
use keyraft_tests::rotation::wait_for_rotation;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub async fn fingerprint_of(group: &Group, key: &str) -> String {
    let shown = run_json(group, &format!("key show {key}")).await;
    shown["fingerprint"].as_str().unwrap_or_else(|| panic!("{shown}")).into()
}

/// The fingerprints in a list.
pub fn by_object(rows: &Value) -> BTreeMap<u64, Value> {
    let entry = |row: &Value| (row["object"].as_u64().expect("has an id"), row["fingerprint"].clone());
    rows.as_array().expect("is a list").iter().map(entry).collect()
}

#[tokio::test]
async fn fingerprint_stays_with_its_key() {
    let group = Group::form_recoverable(&[SoftHsm, Embedded]).await;
    let mut lines = "partition set default --keep-deleted 1d
        partition create ca
        operator add auditor --read-only --out auditor
        key create ec:p256 --label pair
        key create aes:256 --label generated --only unwrap
        key create hmac-sha256 --label mac --only verify"
        .to_string();
    let imported = [
        ("aes:192", 24, "decrypt"),
        ("secret:16", 16, "verify"),
        ("secret:24", 24, "verify"),
        ("secret:96", 96, "verify"),
    ];
    for (kind, bytes, usage) in imported {
        write_private(&group.path(kind), &"07".repeat(bytes));
        let import = format!("\nkey import {kind} --in {kind} --encoding hex --label");
        lines +=
            &format!("{import} {kind} --only {usage}{import} readable-{kind} --no-sensitive --extractable");
    }
    run_lines(&group, &lines).await;

    let listed = run_json(&group, "key list").await;
    let all = by_object(&listed["objects"]);
    assert_eq!(
        BTreeSet::from_iter(all.values().map(|value| value.as_str().expect("has one"))).len(),
        7,
        "{listed}"
    );
    assert_eq!(by_object(&group.json(1, &["key", "list"]).await["objects"]), all);
    for (kind, ..) in imported {
        assert_eq!(
            fingerprint_of(&group, kind).await,
            fingerprint_of(&group, &format!("readable-{kind}")).await
        );
    }
    let (_, spki) =
        from_pem(run(&group, 0, "key show pair --pem", Exit::Done).await.as_bytes()).expect("is PEM");
    let expected = hex(digest(&SHA256, &spki).as_ref());
    assert!(run(&group, 0, "key show pair", Exit::Done).await.contains(&format!("fingerprint: {expected}")));
    for (key, is_shown) in [("mac", true), ("aes:192", true), ("secret:24", false)] {
        let shown = run_json(&group, &format!("--operator auditor key show {key}")).await;
        assert_eq!(
            (shown["fingerprint"].is_string(), shown["no_fingerprint_because"].is_null()),
            (is_shown, is_shown)
        );
    }

    let before = fingerprint_of(&group, "generated").await;
    run_lines(&group, "key delete generated\nbackup create keys.backup\nsmk rotate").await;
    wait_for_rotation(&group, 0).await;
    let list = "backup list keys.backup --recovery-key recovery.key";
    assert_eq!(by_object(&run_json(&group, list).await["contents"]), all);
    assert!(run(&group, 0, list, Exit::Done).await.contains(&before));
    assert_eq!(run_json(&group, "key list --deleted").await["objects"][0]["fingerprint"], before);
    run_lines(&group, "key restore generated\nkey move generated --to ca").await;
    assert_eq!(fingerprint_of(&group, "generated --partition ca").await, before);

    write_private(&group.path("short"), &"07".repeat(8));
    let lines = "key import data --in short --label data
        option set weak_keys allow
        key import secret:8 --in short --encoding hex --label short
        backup create short.backup";
    run_lines(&group, lines).await;
    for (key, reason) in [("data", "data object"), ("short", "so short")] {
        let shown = run_json(&group, &format!("key show {key}")).await;
        assert!(
            shown["fingerprint"].is_null() && shown["no_fingerprint_because"].to_string().contains(reason),
            "{shown}"
        );
        let line = format!("backup restore short.backup --recovery-key recovery.key --key {key}");
        assert_eq!(run_json(&group, &line).await["objects"][0]["restored"], false);
    }
}

#[test]
fn cloned_key_keeps_its_fingerprint() {
    with_cloning(fingerprint_stays_with_its_key);
}
