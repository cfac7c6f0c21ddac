//! Runs docs/how-to/softhsm.md with a token that four programs have filled.

use super::{commands, shell};
use keyraft_tests::commands::run_json;
use keyraft_tests::{Group, TokenKind};
use serde_json::json;

const SNAPSHOT: &str = "find tokens -printf '%p %m %T@\\n' -type f -exec sha256sum {} + | sort";

#[tokio::test(flavor = "multi_thread")]
async fn programs_continue_with_only_another_module() {
    let group = Group::form(&[TokenKind::Embedded, TokenKind::SoftHsm]).await;
    run_json(&group, "option set allow_inmemory_import true").await;
    let before = shell(&group, "(new_token; fill) >&2; use");
    for part in ["java, PrivateKeyEntry", "java-aes, SecretKeyEntry", "verify OK", "DNSKEY", "cannot be read"]
    {
        assert!(before.contains(part), "{part}: {before}");
    }
    let files = shell(&group, &format!("TOKEN=other new_token >&2; {SNAPSHOT}"));

    // Only the group of the application's user does not exist here.
    let page = commands(include_str!("../../../../docs/how-to/softhsm.md")).replace("-g pki", "");
    let output = shell(&group, &format!("export KEYRAFT_CONFIG=$PWD/etc-keyraft/client.toml\n{page}"));
    assert!(output.contains("has 19 of 19 objects"), "{output}");
    assert_eq!(output.matches("Private Key Object").count(), 6, "{output}");
    assert_eq!(shell(&group, SNAPSHOT), files, "the source is only read");
    let again = shell(
        &group,
        "keyraft key import tokens --token \"$TOKEN\" --password-file token-pin --partition ca",
    );
    assert_eq!(again.matches(" present").count(), 19, "{again}");
    let after = "rm -r tokens; KEYRAFT_CONFIG=$PWD/etc-keyraft/client.toml MODULE=$KEYRAFT_MODULE use";
    assert_eq!(shell(&group, after), before);

    for (label, expected) in [
        ("web", json!({"SENSITIVE": true, "EXTRACTABLE": false, "ALLOWED_MECHANISMS": "4110000000000000"})),
        ("web", json!({"LOCAL": false, "ALWAYS_SENSITIVE": false, "NEVER_EXTRACTABLE": null})),
        ("aes", json!({"SENSITIVE": false, "EXTRACTABLE": false, "PRIVATE": false, "DERIVE": false})),
        ("password", json!({"PRIVATE": true})),
    ] {
        let shown = run_json(&group, &format!("key show {label} --partition ca")).await;
        for (name, value) in expected.as_object().expect("is a map") {
            assert_eq!(shown["attributes"][format!("CKA_{name}")], *value, "{name} of {label}");
        }
    }
    shell(&group, "keyraft key show web --partition ca | grep 'origin  *imported'");
}
