//! `key adopt` with keys that `pkcs11-tool` created in a SoftHSM token.

use keyraft_core::domain::{AttributeType as A, AttributeValue as V, KeyAlgorithm};
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::clients::{StepRunner, Target, set_user_pin};
use keyraft_tests::group::{PIN, SOFTHSM};
use keyraft_tests::keys::{create_at, label, list, wait_replicated};
use keyraft_tests::token::{StoredObject, softhsm_objects};
use std::collections::BTreeMap;

/// The label of a key, the arguments that create it, its result, and a part of the reason.
const KEYS: [(&str, &str, &str, &str); 11] = [
    ("rsa", "--keypairgen --key-type rsa:2048 --id 01 --extractable", "adopted", ""),
    ("aes", "--keygen --key-type aes:32 --id 02 --sensitive --extractable", "adopted", ""),
    ("readable", "--keygen --key-type aes:16 --id 03 --extractable", "adopted", ""),
    (
        "ecdh",
        "--keypairgen --key-type EC:prime256v1 --id 04 --allowed-mechanisms ECDH1-DERIVE --extractable",
        "adopted",
        "",
    ),
    ("hmac", "--keygen --key-type generic:32 --id 05 --usage-sign --sensitive --extractable", "adopted", ""),
    ("fixed-rsa", "--keypairgen --key-type rsa:2048 --id 11", "member-only", "CKA_EXTRACTABLE"),
    ("fixed-aes", "--keygen --key-type aes:32 --id 12 --sensitive", "member-only", "CKA_EXTRACTABLE"),
    ("weak", "--keypairgen --key-type rsa:1024 --id 13 --extractable", "member-only", "weak_keys"),
    ("taken", "--keygen --key-type generic:32 --sensitive --extractable", "member-only", "another key"),
    ("curve", "--keypairgen --key-type EC:prime192v1 --id 21 --extractable", "skipped", "type or size"),
    ("pin", "--keypairgen --key-type EC:prime256v1 --id 22 --always-auth", "skipped", "token's PIN"),
];
/// Operations whose result depends only on the key.
const ADOPTED_USES: [&str; 4] = [
    "--sign -m SHA256-RSA-PKCS --id 01",
    "--encrypt -m AES-ECB --id 02",
    "--encrypt -m AES-ECB --id 03",
    "--sign -m SHA256-HMAC --id 05",
];
const MEMBER_ONLY_USES: [&str; 2] = ["--sign -m SHA256-RSA-PKCS --id 11", "--encrypt -m AES-ECB --id 12"];

/// Runs `pkcs11-tool`, and returns the output of its operation, if it has one.
fn tool(target: &Target, arguments: &str) -> Result<Vec<u8>, String> {
    let runner = StepRunner::new(target);
    let (input, output) = (runner.file("in", [7; 32]), runner.file("out", []));
    let token = format!("--module {} --token-label {}", target.module.display(), target.label);
    runner.run_line(
        "pkcs11-tool",
        &format!("{token} --login --pin {PIN} -i {input} -o {output} {arguments}"),
    )?;
    runner.read("out")
}

fn outputs(target: &Target, uses: &[&str]) -> Vec<Vec<u8>> {
    let outputs = uses.iter().map(|line| tool(target, line).unwrap_or_else(|e| panic!("{line}: {e}")));
    outputs.inspect(|output| assert!(!output.is_empty())).collect()
}

/// The result and the reason for each object except public keys, by label.
async fn adopt(group: &Group, arguments: &[&str]) -> BTreeMap<String, (String, String)> {
    let done = group.run(1, &[&["--json", "key", "adopt"], arguments].concat()).await;
    let output: serde_json::Value = serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:?}"));
    let is_copied = |row: &serde_json::Value| row["result"] == "adopted" || row["result"] == "present";
    match output["objects"].as_array().expect("is a list").iter().all(is_copied) {
        true => done.assert_success(),
        false => done.assert_error(keyraft_node::exit::Exit::Refused, "NOT copied"),
    }
    let rows = output["objects"].as_array().expect("is a list").iter().filter(|row| row["class"] != "public");
    let text = |value: &serde_json::Value| value.as_str().expect("is text").to_string();
    rows.map(|row| (text(&row["label"]), (text(&row["result"]), text(&row["reason"])))).collect()
}

/// Adopts everything. The objects that the group can have must have the result `copied`.
async fn check_results(group: &Group, copied: &str) {
    let results = adopt(group, &[]).await;
    assert_eq!(results.len(), KEYS.len() + 2, "{results:#?}");
    for (label, _, result, reason) in KEYS
        .into_iter()
        .chain([("certificate", "", "adopted", ""), ("settings", "", "skipped", "data objects")])
    {
        let result = if result == "adopted" { copied } else { result };
        assert!(results[label].0 == result && results[label].1.contains(reason), "{label}: {results:#?}");
    }
}

async fn check_adoption_into_a_partition(group: &Group) {
    group.json(0, &["partition", "create", "ca"]).await;
    for (label, partition, result, reason) in [
        ("taken", "ca", "adopted", ""),
        ("taken", "ca", "present", ""),
        ("taken", "default", "skipped", "the partition 'ca' has it"),
        ("fixed-aes", "ca", "skipped", "member-only"),
    ] {
        let results = adopt(group, &["--label", label, "--partition", partition]).await;
        assert!(results[label].0 == result && results[label].1.contains(reason), "{results:?}");
    }
    assert_eq!(list(&group.members[0].socket).await.len(), 1);
    crate::access::audit::wait_for_record_in_ca(group, "key adopt").await;
    group.json(0, &["key", "delete", "taken", "--partition", "ca"]).await;
    group.json(0, &["key", "purge", "taken", "--partition", "ca"]).await;
    group.json(0, &["partition", "delete", "ca"]).await;
}

/// Creates the keys, a certificate and a data object in the token of the second member. Returns that token.
fn fill_token(group: &Group) -> Target {
    let conf = group.members[1].dir.join("softhsm2.conf").display().to_string();
    let token = Target {
        module: SOFTHSM.into(),
        environment: vec![("SOFTHSM2_CONF".into(), conf)],
        label: "token-b".into(),
        ..Target::group("the token", group)
    };
    for (label, arguments, ..) in KEYS {
        tool(&token, &format!("{arguments} --label {label}")).unwrap_or_else(|e| panic!("{label}: {e}"));
    }
    let der = group.path("certificate").display().to_string();
    let request =
        format!("req -x509 -newkey ed25519 -nodes -keyout @key -subj /CN=web -outform DER -out {der}");
    StepRunner::new(&token).run_line("openssl", &request).expect("creates a certificate");
    tool(&token, &format!("--write-object {der} --type cert --label certificate")).expect("stores it");
    tool(&token, &format!("--write-object {der} --type data --label settings")).expect("stores it");
    token
}

/// Asks the member that does not have them.
async fn check_member_only_keys_are_counted(group: &Group, replicated: usize) {
    let own = KEYS.iter().filter(|key| key.2 == "member-only").count();
    for command in ["status", "check"] {
        let text = group.run(0, &[command]).await.text();
        assert!(text.contains(&format!("only m2 can use {own} member-only keys")), "{text}");
    }
    let text = group.run(0, &["coverage"]).await.text();
    assert!(text.contains(&format!("{replicated} of {} objects", replicated + own)), "{text}");
    assert_eq!(text.matches("excluded: member-only key of m2").count(), own, "{text}");
}

fn originals(group: &Group) -> Vec<StoredObject> {
    let mut objects = softhsm_objects(&group.members[1]);
    objects.retain(|object| !object.label.starts_with("kr1:"));
    // `pkcs11-tool` prints the handle of a data object, which changes.
    for object in objects.iter_mut().filter(|object| object.kind.starts_with("Data object")) {
        object.kind = "Data object".into();
    }
    objects.sort_by_key(|object| (object.label.clone(), object.kind.clone()));
    objects
}

#[tokio::test]
pub(crate) async fn keys_of_a_token_are_adopted_or_stay_usable_at_their_member() {
    let mut group = Group::form_recoverable(&[Embedded, SoftHsm]).await;
    set_user_pin(&group).await;
    let taken = KeyAlgorithm::GenericSecret { bytes: 32 };
    create_at(&group.members[0].socket, "taken", taken).await.expect("is created");
    group.stop(1).await;
    let token = fill_token(&group);
    let (adopted, member_only) = (outputs(&token, &ADOPTED_USES), outputs(&token, &MEMBER_ONLY_USES));
    let before = originals(&group);
    group.start(1).await;
    group.wait_in_sync().await;

    check_adoption_into_a_partition(&group).await;
    check_results(&group, "adopted").await;
    let count = wait_replicated(&group.members[0].socket, 2).await;
    check_member_only_keys_are_counted(&group, count).await;
    let members = Target::group_as("members", &group, "members.toml", 0..2, "ha_only = false");
    let [a, b] = ["test/a", "test/b"].map(|label| Target { label: label.into(), ..members.clone() });
    assert_eq!(outputs(&a, &ADOPTED_USES), adopted, "the other token has other keys");
    assert_eq!(outputs(&b, &MEMBER_ONLY_USES), member_only);
    assert!(tool(&a, MEMBER_ONLY_USES[0]).is_err());
    let backup = group.run(0, &["backup", "create", "keys.backup"]).await.text();
    assert!(backup.contains("'fixed-aes' (secret), which cannot leave the token of m2"), "{backup}");
    assert!(tool(&b, "--delete-object --type secrkey --id 12").is_err());
    let rows = list(&group.members[0].socket).await;
    let ecdh = rows.iter().find(|row| label(row) == "ecdh" && row.class.is_resident()).expect("is listed");
    assert_eq!(
        ecdh.attributes[&A::ALLOWED_MECHANISMS],
        V::Bytes(cryptoki_sys::CKM_ECDH1_DERIVE.to_le_bytes().into())
    );

    // The references outlive all of this, and a second run creates nothing.
    group.json(0, &["smk", "rotate", "--wait", "--timeout", "50"]).await;
    group.json(0, &["synchronize"]).await;
    group.stop(1).await;
    group.start(1).await;
    group.wait_in_sync().await;
    assert_eq!(outputs(&b, &MEMBER_ONLY_USES), member_only);
    check_results(&group, "present").await;
    assert_eq!(list(&group.members[0].socket).await.len(), count);

    // A key is adopted once the reason is gone. Removing its reference, which is in use, leaves the original.
    let sign = ["--sign -m SHA256-RSA-PKCS --id 13"];
    let signature = outputs(&b, &sign);
    group.json(0, &["option", "set", "weak_keys", "allow"]).await;
    let results = adopt(&group, &["--label", "weak"]).await;
    assert_eq!(results, [("weak".into(), ("adopted".into(), String::new()))].into());
    assert_eq!(outputs(&a, &sign), signature);
    group.stop(1).await;
    assert_eq!(originals(&group), before);
}
