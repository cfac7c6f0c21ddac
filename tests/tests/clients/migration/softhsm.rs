//! Imports of SoftHSM tokens that cannot simply succeed.

use super::shell;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::{run, run_json};
use keyraft_tests::keys::{list, objects};
use keyraft_tests::{Group, STEP_LIMIT, locked};
use serde_json::Value;
use std::fs;

fn import_line(group: &Group, options: &str) -> String {
    let [tokens, pin] = ["tokens", "token-pin"].map(|name| group.path(name).display().to_string());
    format!("key import {tokens} --password-file {pin} {options}").trim_end().into()
}

/// A line for each object with its label, class, result and reason, and then the warnings.
async fn import(group: &Group, options: &str, exit: Exit) -> String {
    let line = format!("--json {}", import_line(group, options));
    let output = group.run(0, &Vec::from_iter(line.split(' '))).await;
    assert_eq!(output.code, i32::from(exit.code()), "{}", output.text());
    let json: Value = serde_json::from_str(&output.stdout).expect("is JSON");
    let row = |it: &Value| {
        ["label", "class", "result", "reason"].map(|name| it[name].as_str().expect(name)).join(" ")
    };
    let rows = Vec::from_iter(json["objects"].as_array().expect("is a list").iter().map(row));
    format!("{}\n{}", rows.join("\n"), json["warnings"])
}

async fn count_protected(group: &Group) -> usize {
    objects(&group.members[0].socket, STEP_LIMIT).protected().await.expect("lists").len()
}

#[track_caller]
fn assert_counts(text: &str, expected: &[(&str, usize)]) {
    for (part, count) in expected {
        assert_eq!(text.matches(part).count(), *count, "{part}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_stays_behind_is_listed_and_a_later_run_adds_it() {
    let group = Group::form(&[Embedded]).await;
    shell(
        &group,
        "new_token
         tool --keygen --key-type des3:24 || echo SoftHSM refuses this template, but keeps a file
         tool --keypairgen --key-type rsa:1024 --label weak --id 01
         tool --keypairgen --key-type EC:prime192v1 --label curve --id 02
         tool --keypairgen --key-type EC:prime256v1 --label taken --id 03
         keyraft key create ec:p256 --label taken --id 03
         tool --keygen --key-type aes:16 --label shared --id 04
         keyraft key create aes:128 --label shared
         openssl genpkey -algorithm ed25519 -out key.pem
         tool --write-object key.pem --type data --label exposed",
    );
    let first = import(&group, "", Exit::Refused).await;
    assert_counts(
        &first,
        &[("weak private skipped", 1), ("skipped the curve is none", 2), ("skipped its CKA_ID", 2)],
    );
    assert_counts(
        &first,
        &[("skipped its label", 1), ("CKA_PRIVATE = false", 1), ("contain a private key", 1)],
    );
    shell(
        &group,
        "keyraft option set weak_keys allow; keyraft key delete taken --yes
         for class in privkey pubkey; do tool --delete-object --type $class --id 02; done",
    );
    let second = import(&group, "--protect --allow-duplicate", Exit::Done).await;
    assert_counts(&second, &[("private imported", 2), ("shared secret imported", 1), ("failed creation", 1)]);
    assert_counts(&second, &[("'shared' is also in use", 1)]);
    assert_eq!(
        count_protected(&group).await,
        second.matches(" present").count() + second.matches(" imported").count()
    );
    assert_eq!(list(&group.members[0].socket).await.len(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_key_that_is_extractable_is_named_with_the_command_that_restricts_it() {
    let group = Group::form(&[Embedded]).await;
    shell(
        &group,
        "new_token
         tool --keygen --key-type aes:32 --label open --sensitive --private --extractable
         tool --keygen --key-type aes:32 --label closed --sensitive --private",
    );
    assert_counts(&import(&group, "--protect", Exit::Done).await, &[("keyraft key restrict id:", 1)]);
    assert_eq!(run_json(&group, "key restrict open").await["changed"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_with_equal_names_arrive_once_each_after_a_quota_has_stopped_them() {
    let group = Group::form(&[Embedded]).await;
    shell(
        &group,
        "new_token
         for _ in 1 2; do
             tool --keygen --key-type aes:32 --label twin --sensitive --private
             tool --keygen --key-type generic:32 --sensitive --private
             tool --keypairgen --key-type EC:prime256v1 --label twin --id 01
             tool --write-object text --type data --label twin
         done
         printf '\\xEF\\xBB\\xBF%s\\r\\n' $PIN >token-pin
         keyraft partition create small --objects 1",
    );
    for (had, quota, exit) in
        [(0, 3, Exit::Refused), (3, 7, Exit::Refused), (7, 10, Exit::Done), (10, 10, Exit::Done)]
    {
        run_json(&group, &format!("partition set small --objects {quota}")).await;
        let rows = import(&group, "--partition small", exit).await;
        assert_counts(&rows, &[(" present", had), (" imported", quota - had), (" skipped", 10 - quota)]);
    }
    assert_counts(&import(&group, "--protect", Exit::Done).await, &[(" imported", 10)]);
    assert_eq!(count_protected(&group).await, 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_object_is_skipped_and_a_damaged_token_is_refused() {
    let group = Group::form(&[Embedded]).await;
    let fill = "new_token; tool --write-object text --type secrkey --key-type aes:32 --label imported
                tool --keygen --key-type aes:32 --private --label hurt";
    let found = shell(&group, &format!("({fill}) >&2; grep -L imported tokens/*/*-*.object"));
    let key = group.path(found.trim());
    let token = key.with_file_name("token.object");
    let refuses = async |options: &str, expected: &str| {
        let text = run(&group, 0, &import_line(&group, options), Exit::Usage).await;
        assert!(text.contains(expected), "{expected}: {text}");
    };
    let [good_key, good_token] = [&key, &token].map(|file| fs::read(file).expect("reads"));
    let header = [cryptoki_sys::CKA_VALUE, 3, 64].map(u64::to_be_bytes).concat();
    let value =
        good_key.windows(header.len()).position(|it| it == header).expect("has a value") + header.len();
    let flipped = |at: usize| [&good_key[..at], &[good_key[at] ^ 0x80], &good_key[at + 1..]].concat();
    let name = key.file_name().expect("has a name").display().to_string();
    let cuts = [0, 8, 100, good_key.len() - 48, good_key.len() - 1].map(|end| good_key[..end].to_vec());
    // The length, the IV, and the byte that becomes the padding.
    for damaged in cuts.into_iter().chain([value - 8, value, value + 47].map(flipped)) {
        fs::write(&key, &damaged).expect("writes");
        let text = run(&group, 0, &import_line(&group, ""), Exit::Refused).await;
        let (class, state) = (
            if damaged.len() > 8 { "secret" } else { "unknown" },
            if damaged.is_empty() { "empty" } else { "damaged" },
        );
        assert_counts(
            &text,
            &[(&format!("({class}, {name}): the file is {state}"), 1), ("has 1 of 2 objects", 1)],
        );
        assert!(damaged.len() <= 100 || text.contains("skipped: 'hurt'"), "{text}");
    }
    run_json(&group, "key delete imported").await;
    fs::remove_file(&key).expect("removes");
    fs::remove_file(&token).expect("removes");
    refuses("", "token.object is missing").await;
    fs::write(&token, []).expect("writes");
    refuses("", "token.object: the file is damaged").await;
    fs::write(&token, good_token).expect("writes");
    refuses("--extractable", "keep their names and attributes").await;
    refuses("--token other", "'My Token 1'").await;
    for (change, expected) in [
        ("echo 4321 >token-pin", "PIN is wrong"),
        ("echo $PIN >token-pin; cp -r tokens/* tokens/second", "--token"),
        ("rm tokens/second/*; touch tokens/second/sqlite3.db", "SQLite"),
    ] {
        shell(&group, change);
        refuses("", expected).await;
    }
    assert!(
        run(&group, 0, &format!("key import {}", token.display()), Exit::Usage).await.contains("directory")
    );
    assert!(list(&group.members[0].socket).await.is_empty());
    shell(&group, "rm -r tokens/second");
    assert_counts(
        &import(&group, "", Exit::Refused).await,
        &[("secret imported", 1), ("deleted or lost", 1)],
    );
    fs::write(&key, &good_key[..good_key.len() - 24]).expect("writes");
    assert_counts(&import(&group, "", Exit::Done).await, &[("lacks CKA_ALLOWED_MECHANISMS", 1)]);
    // Now the whole token is like one of SoftHSM before 2.4.
    shell(&group, "truncate -s -24 $(grep -l imported tokens/*/*-*.object)");
    assert_counts(&import(&group, "", Exit::Done).await, &[("CKA_ALLOWED_MECHANISMS", 0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn smk_in_the_token_of_a_member_is_never_imported() {
    let group = Group::form(&[SoftHsm]).await;
    std::os::unix::fs::symlink(group.members[0].token(SoftHsm), group.path("tokens")).expect("links");
    fs::write(group.path("token-pin"), keyraft_tests::group::PIN).expect("writes");
    let rows = import(&group, "", Exit::Refused).await;
    assert!(rows.contains("private skipped it belongs to a keyraft member"), "{rows}");
    assert!(list(&group.members[0].socket).await.is_empty());
    shell(
        &group,
        r#"echo "directories.tokendir = $PWD/tokens" >"$SOFTHSM2_CONF"
         PIN=$(cat token-pin) pkcs11-tool --module "$MODULE" --login --pin env:PIN --keygen --key-type aes:32 --sensitive --label own"#,
    );
    assert_counts(&import(&group, "", Exit::Refused).await, &[("own secret imported", 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn locked_group_names_or_refuses_the_keys_that_it_cannot_lock() {
    let group = locked::form(&[Embedded]).await;
    shell(
        &group,
        "new_token
         tool --keygen --key-type aes:32 --label fixed --sensitive --private
         tool --keygen --key-type aes:32 --label loose --sensitive --private --extractable
         keyraft partition set default --unlocked-keys refuse",
    );
    let rows = import(&group, "", Exit::Refused).await;
    assert_counts(&rows, &[("fixed secret imported", 1), ("refuses unlocked keys", 1), ("NOT locked", 0)]);
    run_json(&group, "partition set default --unlocked-keys allow").await;
    assert_counts(&import(&group, "", Exit::Done).await, &[("fixed secret present", 1), ("NOT locked", 1)]);
}

/// Changes the value of each private object of this class into another valid one. Returns the name of the last file.
fn damage_value(group: &Group, class: u64) -> String {
    let [class, value] = [[cryptoki_sys::CKA_CLASS, 2, class], [cryptoki_sys::CKA_VALUE, 3, 64]]
        .map(|it| it.map(u64::to_be_bytes).concat());
    let mut name = None;
    for path in shell(group, "ls tokens/*/*-*.object").lines().map(|path| group.path(path)) {
        let mut file = fs::read(&path).expect("reads");
        if file[8..].starts_with(&class) {
            let iv = file.windows(value.len()).position(|it| it == value).expect("has a value") + value.len();
            file[iv + 9] ^= 1;
            fs::write(&path, file).expect("writes");
            name = path.file_name().map(|name| name.display().to_string());
        }
    }
    name.expect("there is such an object")
}

#[tokio::test(flavor = "multi_thread")]
async fn key_with_another_value_or_other_usages_is_no_success() {
    let group = Group::form(&[Embedded]).await;
    let import_pair = "rm -rf tokens; new_token
        openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -subj /CN=a -outform DER -out certificate
        softhsm2-util --import key.pem --token \"$TOKEN\" --label ca --id 01 --pin $PIN";
    let certificate = "--no-public-key; tool --write-object certificate --type cert --id 01 --label ca";
    for (rest, class) in [("", "public"), (certificate, "certificate")] {
        shell(&group, &format!("{import_pair} {rest}; tool --keygen --key-type aes:32 --label other"));
        let file = damage_value(&group, cryptoki_sys::CKO_PRIVATE_KEY);
        let text = import(&group, "", Exit::Refused).await;
        let skipped = format!("ca {class} skipped it has the id or label of 'ca' (private, {file})");
        assert_counts(&text, &[(&skipped, 1), (" imported \n", 2), ("this file is damaged", 1)]);
        shell(&group, "keyraft key delete ca; keyraft key delete other");
    }
    shell(
        &group,
        "rm -r tokens; new_token; tool --write-object text --type secrkey --key-type aes:32 --label aes --private
         keyraft key import aes:256 text --encoding raw --label aes --only encrypt; keyraft partition create other",
    );
    assert_counts(&import(&group, "", Exit::Refused).await, &[("secret differs", 1), ("CKA_DECRYPT", 1)]);
    damage_value(&group, cryptoki_sys::CKO_SECRET_KEY);
    assert_counts(
        &import(&group, "--partition other", Exit::Refused).await,
        &[("differs in CKA_CHECK_VALUE", 1)],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn security_officer_trusts_an_imported_certificate() {
    let group = Group::form(&[Embedded]).await;
    shell(
        &group,
        r#"new_token; openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -subj /CN=a -out ca.pem
         GNUTLS_SO_PIN=5678 p11tool --provider "$MODULE" --so-login --write --mark-trusted --no-mark-private \
             --load-certificate ca.pem --label ca 'pkcs11:token=My%20Token%201'
         echo so-pin-of-ca >ca-so-pin; keyraft partition create ca --so-pin-file ca-so-pin"#,
    );
    let differs =
        async || assert_counts(&import(&group, "--partition ca", Exit::Refused).await, &[("key trust", 1)]);
    differs().await;
    let trust = "key trust ca --partition ca --so-pin-file";
    assert!(run(&group, 0, &format!("{trust} ca-so-pin"), Exit::Refused).await.contains("client grant"));
    run_json(
        &group,
        &format!("client grant uid:{} --partition ca --role officer", rustix::process::geteuid().as_raw()),
    )
    .await;
    run(&group, 0, &format!("{trust} token-pin"), Exit::Refused).await;
    differs().await;
    run_json(&group, &format!("{trust} ca-so-pin")).await;
    assert_counts(&import(&group, "--partition ca", Exit::Done).await, &[("ca certificate present", 1)]);
    run_json(&group, "key distrust ca --partition ca --so-pin-file ca-so-pin").await;
    differs().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outdated_certificate_beside_a_whole_pair_is_named_and_an_issuer_is_not() {
    let group = Group::form(&[Embedded]).await;
    shell(
        &group,
        "new_token
         openssl req -x509 -newkey ed25519 -nodes -keyout ca.pem -subj /CN=ca -out issuer.pem
         openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -subj /CN=a -CA issuer.pem -CAkey ca.pem -out own.pem
         openssl req -x509 -newkey ed25519 -nodes -keyout old.pem -subj /CN=a -out outdated.pem
         softhsm2-util --import key.pem --token \"$TOKEN\" --label key --id 01 --pin $PIN
         for name in issuer own outdated; do
             openssl x509 -in $name.pem -outform DER -out certificate
             tool --write-object certificate --type cert --id 01 --label $name
         done",
    );
    let text = import(&group, "", Exit::Done).await;
    assert_counts(&text, &[(" imported \n", 5), ("but another key", 1), ("'outdated' (certificate", 1)]);
}
