//! Tokens that only import private keys, or that generate their IVs. The shim plays them.

use super::weaker_tokens::wait_for_status;
use crate::kmip::pykmip::register_as_at_level_2;
use crate::replication::cloning::{check_copy, operator_folder};
use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_node::exit::Exit;
use keyraft_protocol::FailureKind;
use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::clients::{PIN, Target, add_client, set_user_pin};
use keyraft_tests::commands::{make_primary, remove_member_at};
use keyraft_tests::group::Member;
use keyraft_tests::keys::{check_usable, create_at};
use keyraft_tests::rotation::wait_for_rotation;
use keyraft_tests::test_application::TestApplication;
use keyraft_tests::{Group, eventually};

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

/// A group of one member with this profile, and an embedded member that has not joined yet.
async fn found(profile: &str) -> (Group, Member) {
    let mut group = Group::prepare(&[Shim, Embedded]);
    let other = group.members.pop().expect("is prepared");
    // Not every device has C_InitToken.
    group.create_group().await;
    let token = async |group: &Group| group.status(0).await.members.swap_remove(0).token;
    let softhsm = token(&group).await;
    group.stop(0).await;
    group.members[0].set_shim_variable("KEYRAFT_SHIM_PROFILE", profile);
    group.start(0).await;
    eventually(async || {
        (token(&group).await != softhsm).then_some(()).ok_or(format!("it still announces {softhsm}"))
    })
    .await;
    group.wait_in_sync().await;
    (group, other)
}

/// As a standby, the other member does not lead, and executes only what is delegated to it.
async fn add_standby(group: &mut Group, other: Member) {
    group.members.push(other);
    group.join(1, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await.assert_success();
    group.start(1).await;
    group.wait_in_sync().await;
    group.members[1].id = group.status(1).await.answered_by;
    group.json(0, &["member", "standby", &group.members[1].id.to_string()]).await;
    make_primary(group, 0).await;
}

/// A logged-in application with these keys in its file, and its session.
fn log_in(group: &Group, members: std::ops::Range<usize>, keys: &str) -> (TestApplication, String) {
    Target::group_as("restricted", group, "client.toml", members, keys);
    let mut application = TestApplication::with_config(&group.path("client.toml"));
    let session = application.login();
    (application, session)
}

#[tokio::test]
async fn another_member_creates_rewraps_copies_and_releases_for_a_primary_that_only_imports() {
    let ((mut group, other), remote) = tokio::join!(found("luna7"), Group::form(&[Embedded]));
    let socket = group.members[0].socket.clone();
    let refusal = create_at(&socket, "web", P256).await.expect_err("no member wraps it");
    assert!(refusal.kind == FailureKind::Refused && refusal.message.contains("only imports"), "{refusal}");

    add_standby(&mut group, other).await;
    let key = create_at(&socket, "web", P256).await.expect("is delegated");
    register_as_at_level_2(&group).await;
    group.json(0, &["smk", "rotate"]).await;
    wait_for_rotation(&group, 0).await;
    check_usable(&socket, &key, group.members[0].id, &[]).await;

    add_client(&group).await;
    let (mut application, session) = log_in(&group, 0..1, "");
    for kind in ["session", "token"] {
        application.request_ok(&format!("export {session} {kind}"));
    }
    for label in ["earlier", "earlier-ec"] {
        group.json(0, &["key", "release", label, "--to", "web"]).await;
        assert!(group.run(0, &["key", "show", label]).await.stdout.contains("client:web"), "{label}");
    }

    group.json(0, &["key", "copy", "web", "--to", &operator_folder(&remote).await]).await;
    check_copy(&remote, &key).await;
    group.json(0, &["key", "delete", "web"]).await;
    remote.json(0, &["key", "copy", "web", "--to", &operator_folder(&group).await]).await;
    group.json(0, &["member", "activate", &group.members[1].id.to_string()]).await;
    group.wait_applied().await;
    check_copy(&group, &key).await;

    let removed = remove_member_at(&group, 0, "m2").await;
    assert!(removed.contains("m2 is the last member that can wrap 1 key type: ec:p256"), "{removed}");
    wait_for_status(&group, Exit::Degraded, &["the rotation cannot finish, because no member can wrap"])
        .await;
}

/// SoftHSM also has another code for a wrong tag than the embedded token.
#[tokio::test]
async fn key_ring_of_an_application_works_with_generated_ivs() -> Result<(), keyraft::Error> {
    let (group, _) = found("cloudhsm").await;
    let options = keyraft::ConnectOptions::from_file(add_client(&group).await.join("client.toml"))?;
    group.json(0, &["partition", "set", "default", "--keep-deleted", "1d"]).await;
    let application = keyraft::Group::connect_with(options.pin(PIN))?;
    let orders = application.key_ring("orders", keyraft::KeySpec::aes(256)).await?;
    let (data_key, wrapped) = orders.data_key("order 1").await?;
    let swapped = orders.decrypt(wrapped.clone(), "order 2").await;
    assert!(matches!(swapped, Err(keyraft::Error::InvalidCiphertext(_))), "{swapped:?}");

    let retired = orders.retire_below(orders.rotate().await?.number()).await?;
    let missing = orders.decrypt(wrapped.clone(), "order 1").await;
    assert!(matches!(missing, Err(keyraft::Error::NotFound(_))), "{missing:?}");
    group.json(0, &["key", "restore", &format!("key-ring/orders/{}", retired[0])]).await;
    assert_eq!(orders.decrypt(wrapped, "order 1").await?, data_key);
    Ok(())
}

#[tokio::test]
async fn generated_iv_reaches_the_caller_and_its_own_goes_to_another_member() {
    let (mut group, other) = found("cloudhsm").await;
    set_user_pin(&group).await;
    let (mut application, session) = log_in(&group, 0..1, "generate_ivs = true");
    let key = application.request_ok(&format!("aes {session} token disk"));
    let [zeroed, own] = [0, 7].map(|byte| format!("gcm {session} {key} {byte}"));
    let mut ivs = std::collections::BTreeSet::from([format!("{:?}", [0; 12])]);
    assert!((0..2).all(|_| ivs.insert(application.request_ok(&zeroed))), "{ivs:?}");
    assert_eq!(application.request_error(&own), "0x71", "CKR_MECHANISM_PARAM_INVALID");
    let (mut plain, session) = log_in(&group, 0..1, "timeout_ms = 3000");
    let key = plain.request_ok(&format!("find {session} disk"));
    let literal = format!("gcm {session} {} 5", key.trim_matches(['[', ']']));
    assert_eq!(plain.request_error(&literal), "0x71");

    let [clear, encrypted] = ["clear", "encrypted"].map(|name| group.path(name).display().to_string());
    std::fs::write(&clear, "order 1").expect("is written");
    group.run(0, &["key", "encrypt", "disk", "--in", &clear, "--out", &encrypted]).await.assert_success();
    assert_eq!(group.run(0, &["key", "decrypt", "disk", "--in", &encrypted]).await.stdout, "order 1");

    add_standby(&mut group, other).await;
    assert_eq!(application.request_ok(&own), format!("{:?}", [7; 12]));
    assert!(ivs.insert(application.request_ok(&zeroed)), "a zeroed IV is still replaced: {ivs:?}");

    assert_eq!(plain.request_ok(&literal), format!("{:?}", [5; 12]), "it has not asked for an IV");

    group.stop(1).await;
    assert_eq!(plain.request_error(&literal), "0x30", "it is repeated until its deadline");
    assert!(ivs.insert(application.request_ok(&zeroed)), "{ivs:?}");
    group.run(0, &["key", "encrypt", "disk", "--in", &clear, "--out", "again"]).await.assert_success();
    group.start(1).await;
    group.wait_in_sync().await;

    // This application has cached the mechanisms of the generating member.
    group.json(0, &["member", "activate", "m2"]).await;
    let (mut application, session) = log_in(&group, 1..2, "generate_ivs = true");
    let zeroed = format!("gcm {session} {} 0", application.request_ok(&format!("aes {session} token later")));
    remove_member_at(&group, 1, "m1").await;
    assert!((0..2).all(|_| ivs.insert(application.request_ok(&zeroed))), "{ivs:?}");
}
