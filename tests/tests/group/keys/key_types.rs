//! The less common curves, sizes and HMAC keys. key_types.py compares their results with OpenSSL.

use super::mechanisms::run_script;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::commands::make_primary;
use keyraft_tests::keys::create_at;
use keyraft_tests::locked::{PRIVATE_KEY, PUBLIC_KEY};
use keyraft_tests::rotation::wait_for_rotation;

fn run(group: &Group, member: usize, functions: &str) {
    run_script("key_types.py", group, member, functions);
}

/// Creates HMAC keys. Exactly those that cannot sign get a warning, which contains their text.
async fn assert_hmac_warnings(group: &Group, keys: &[(&str, Option<&str>)]) {
    for (kind, text) in keys {
        let created = group.json(0, &["key", "create", kind, "--label", kind]).await;
        let warning = created["warnings"][0].as_str();
        assert_eq!(warning.is_some(), text.is_some(), "{created}");
        assert!(warning.unwrap_or_default().contains(text.unwrap_or_default()), "{created}");
        let signed = group.run(0, &["key", "sign", kind, "--in", "/dev/null"]).await;
        assert_eq!(signed.code == 0, text.is_none(), "{kind}: {signed:?}");
    }
}

async fn rotate(group: &Group) {
    group.json(0, &["smk", "rotate"]).await;
    wait_for_rotation(group, 0).await;
}

#[tokio::test]
async fn embedded_members_have_their_types_and_name_the_token_for_others() {
    let group = Group::form(&[Embedded; 2]).await;
    set_user_pin(&group).await;
    run(&group, 0, "rfc8410 rsa_shapes secrets");
    rotate(&group).await;
    run(&group, 1, "use_all");
    let refused = create_at(&group.members[0].socket, "k", "secp256k1".parse().expect("is a type")).await;
    assert!(refused.is_err_and(|error| error.message.ends_with("such as one with SoftHSM")));
    assert!(group.status(0).await.members.iter().all(|member| member.cannot.is_empty()));
    assert_hmac_warnings(&group, &[("hmac-md5", Some("SoftHSM")), ("hmac-sha3-384:16", None)]).await;
}

#[tokio::test]
async fn softhsm_alone_wraps_and_unwraps_the_keys_that_it_takes_by_value() {
    let group = Group::form(&[SoftHsm]).await;
    set_user_pin(&group).await;
    run(&group, 0, "odd_agreement secrets");
    group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    run(&group, 0, "rfc8410 use_all");
    let keys =
        [("hmac-md5", None), ("hmac-sha3-256", Some("embedded")), ("hmac-sha384:16", Some("48 bytes"))];
    assert_hmac_warnings(&group, &keys).await;
}

#[tokio::test]
async fn keys_are_restored_from_a_backup_after_a_rotation() {
    let group = Group::form_recoverable(&[SoftHsm]).await;
    let [public, private] = [PUBLIC_KEY, PRIVATE_KEY].map(|name| group.path(name).display().to_string());
    let keys = [("ec:secp256k1", "wallet"), ("ec:brainpoolP512r1", "card"), ("hmac-sha1", "otp")];
    let path = |name: &str| group.path(name).display().to_string();
    for (kind, label) in keys {
        group.json(0, &["key", "create", kind, "--label", label]).await;
    }
    group.json(0, &["backup", "create", &path("backup")]).await;
    rotate(&group).await;
    for (_, label) in keys {
        let (backup, signature) = (path("backup"), path(label));
        group.json(0, &["key", "delete", label]).await;
        group.json(0, &["backup", "restore", &backup, "--recovery-key", &private, "--key", label]).await;
        group.json(0, &["key", "sign", label, "--in", &public, "--out", &signature]).await;
        let verified =
            group.json(0, &["key", "verify", label, "--in", &public, "--signature", &signature]).await;
        assert_eq!(verified["good"], true, "{label}");
    }
}

#[tokio::test]
async fn keys_of_either_make_work_at_every_member_after_a_rotation() {
    let group = Group::form(&[SoftHsm, Embedded, SoftHsm]).await;
    set_user_pin(&group).await;
    group.json(0, &["option", "set", "partial_keys", "allow"]).await;
    run(&group, 0, "rfc8410 rsa_shapes secrets");
    group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    make_primary(&group, 1).await;
    run(&group, 1, "weierstrass rfc8410");
    rotate(&group).await;
    for member in [1, 2] {
        run(&group, member, "use_all");
    }
}

#[tokio::test]
async fn key_is_found_by_the_template_that_has_created_it() {
    let group = Group::form(&[Embedded]).await;
    set_user_pin(&group).await;
    run(&group, 0, "search");
}
