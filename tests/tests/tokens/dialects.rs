//! Tokens that deviate in one way each: what `init` refuses, and what the configuration overrides.

use crate::keys::{Key, generate_files, keyraft, write};
use crate::makes::{Make, prepare};
use keyraft_node::exit::Exit;
use keyraft_tests::Group;

const IGNORES_PROTECTION: &str = "C_UnwrapKey drop CKA_UNWRAP_TEMPLATE\nC_UnwrapKey set CKA_SENSITIVE=false CKA_EXTRACTABLE=true\nC_GenerateKeyPair drop CKA_UNWRAP_TEMPLATE";
const NUMBER_OF_LUNA: &str = "hide CKM_AES_KEY_WRAP_PAD\nmechanism 0x80000171 is CKM_AES_KEY_WRAP_PAD";

fn with_profile(rules: &str, dialect: &str) -> Group {
    let group = prepare(&[Make::Profile("utimaco")]);
    let member = &group.members[0];
    write(member, "profile", rules.as_bytes());
    member.edit_config("utimaco", &member.dir.join("profile").display().to_string());
    member.set_token_option("dialect", &format!("{{ {dialect} }}"));
    generate_files(member, "rsa:2048", "offline");
    group
}

#[tokio::test]
async fn init_refuses_a_token_that_would_fail_later() {
    let no_import = "C_CreateObject|C_UnwrapKey CKO_PRIVATE_KEY CKA_UNWRAP=true fail CKR_FUNCTION_FAILED";
    let no_handover = "C_UnwrapKey CKA_EXTRACTABLE=true CKA_ENCRYPT=false fail CKR_FUNCTION_FAILED";
    let readable_agreement =
        "C_DeriveKey set CKA_SENSITIVE=false\nC_SetAttributeValue fail CKR_FUNCTION_FAILED";
    for (rules, dialect, replication, message) in [
        // A round trip works with this format.
        ("mechanism 0x210A is CKM_AES_KEY_WRAP", "", "smk", "is not that of RFC 5649"),
        (NUMBER_OF_LUNA, "", "smk", "set token.dialect.wrap_mechanism"),
        (IGNORES_PROTECTION, r#"never = ["protect-and-copy"]"#, "smk", "cannot make the key sensitive"),
        ("", r#"always = ["value-len"]"#, "smk", "C_UnwrapKey with CKM_AES_KEY_WRAP_PAD"),
        (no_import, "", "smk", "'restore from the recovery key': C_CreateObject"),
        (no_handover, "", "cloning", "'hand a key on by cloning': C_UnwrapKey"),
        (readable_agreement, "", "cloning", "cannot make the key sensitive"),
    ] {
        let init = ["init", "--recovery-key", "a/offline.pem", "--replication", replication];
        with_profile(rules, dialect).run(0, &init).await.assert_error(Exit::Token, message);
    }
}

#[tokio::test]
async fn token_with_its_own_number_that_ignores_templates_stores_only_protected_keys() {
    // No object is stored before it is protected.
    let rules =
        format!("{NUMBER_OF_LUNA}\n{IGNORES_PROTECTION}\nC_UnwrapKey CKA_TOKEN=true fail CKR_GENERAL_ERROR");
    let mut group = with_profile(&rules, "wrap_mechanism = 0x80000171");
    keyraft(&group, 0, "init --recovery-key a/offline.pem").await;
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    group.members[0].id = group.status(0).await.answered_by;
    for kind in ["aes:256", "ec:p256"] {
        Key::create(&group, 0, kind, "protected").await.check(&group, 0).await;
    }
    let listing = crate::makes::list_softhsm(&group.members[0]);
    let access: Vec<_> = listing.lines().filter_map(|line| line.trim().strip_prefix("Access:")).collect();
    assert_eq!(access.len(), 6, "{listing}");
    for flags in access {
        assert!(flags.trim().starts_with("sensitive") && !flags.contains(", extractable"), "{listing}");
    }
}

#[tokio::test]
async fn one_restriction_takes_nothing_else_away() {
    let rules = [
        "C_WrapKey CKA_EC_PARAMS=hex:06052b81040023 fail CKR_KEY_NOT_WRAPPABLE",
        "new CKA_SIGN=true CKA_UNWRAP=true fail CKR_TEMPLATE_INCONSISTENT",
        "new CKO_PRIVATE_KEY default CKA_UNWRAP=false",
        // What OAEP needs is learned although no recovery key can be imported.
        "C_CreateObject|C_UnwrapKey CKO_PRIVATE_KEY CKA_UNWRAP=true fail CKR_FUNCTION_FAILED",
        "C_UnwrapKey CKM_RSA_PKCS_OAEP !CKA_VALUE_LEN fail CKR_TEMPLATE_INCOMPLETE",
        "C_UnwrapKey drop CKA_VALUE_LEN",
    ];
    let mut group = with_profile(&rules.join("\n"), "");
    keyraft(&group, 0, "init").await;
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    keyraft(&group, 0, "key create ec:p256").await;
    keyraft(&group, 0, "smk rotate --wait").await;
    group.run(0, &["key", "create", "ec:p521"]).await.assert_error(Exit::Refused, "does not support");
}
