//! No second feature leads around a guard.

use keyraft_core::domain::{AttributeType, AttributeValue, ObjectClass, ObjectId};
use keyraft_node::exit::Exit;
use keyraft_state::store::Store;
use keyraft_tests::TokenKind::{Embedded, Shim, SoftHsm};
use keyraft_tests::clients::{PIN, Target, finish_within, set_user_pin, tool};
use keyraft_tests::commands::{run, run_json};
use keyraft_tests::group::write_private;
use keyraft_tests::search::SecretPatterns;
use keyraft_tests::stores::{open_store, write_checkpoints};
use keyraft_tests::{Group, TokenKind, eventually, locked};
use std::process::Command;
use std::time::Duration;

async fn run_script(check: &str) {
    run_script_on(Embedded, check).await;
}

async fn run_script_on(token: TokenKind, check: &str) {
    let group = Group::form(&[token]).await;
    set_user_pin(&group).await;
    let target = Target::group("guards", &group);
    let mut script = Command::new(tool("python/bin/python"));
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/group/access/guards.py"));
    script.args([&group.program, &target.module, &group.members[0].dir.join("keyraft.toml")]);
    script.args([PIN, check]).envs(target.environment);
    finish_within(script, Duration::from_secs(120)).expect("ends").assert_success();
}

#[tokio::test]
async fn key_made_from_another_permits_no_more_than_its_caller_could_set() {
    run_script("usages").await;
}

#[tokio::test]
async fn digest_that_computes_the_macs_of_a_sensitive_key_is_not_derived() {
    run_script("digests").await;
}

#[tokio::test]
async fn bad_arguments_get_the_return_codes_of_other_tokens() {
    run_script("return_codes").await;
}

#[tokio::test]
async fn keys_that_libp11_lacks_get_a_warning_and_can_be_left_out_of_lists() {
    run_script("listing").await;
}

#[tokio::test]
async fn no_call_waits_for_a_generation_or_a_slow_signature() {
    for (token, check) in
        [(Embedded, "during_generation"), (SoftHsm, "during_generation"), (Embedded, "during_signature")]
    {
        run_script_on(token, check).await;
    }
}

#[tokio::test]
async fn large_rsa_key_unwraps_although_it_does_not_decrypt() {
    for token in [Embedded, SoftHsm] {
        run_script_on(token, "large_unwrap").await;
    }
}

#[tokio::test]
async fn large_rsa_keys_of_every_origin_sign_on_all_members() {
    for is_locked in [false, true] {
        let kinds = [SoftHsm, Embedded];
        let group = if is_locked { locked::form(&kinds).await } else { Group::form(&kinds).await };
        let mut openssl = Command::new("openssl");
        openssl.arg("genrsa").arg("-out").arg(group.path("large.pem")).arg("4224");
        finish_within(openssl, Duration::from_secs(120)).expect("ends").assert_success();
        for primary in ["a", "b"] {
            run_json(&group, &format!("key create rsa:4224 --label new-{primary}")).await;
            run_json(&group, &format!("key import large.pem --label old-{primary}")).await;
            group.wait_in_sync().await;
            run_json(&group, "step-down").await;
        }
        for (label, at) in
            ["new-a", "old-a", "new-b", "old-b"].iter().flat_map(|label| [(label, "a"), (label, "b")])
        {
            run_json(&group, &format!("key sign {label} --at {at} --in large.pem --out {label}-{at}")).await;
            run_json(&group, &format!("key verify {label} --in large.pem --signature {label}-{at}")).await;
        }
    }
}

#[tokio::test]
async fn member_tests_its_token_again_after_its_library_has_changed() {
    let mut group = locked::form(&[Shim]).await;
    locked::wait_status(&group, 0, |lock| lock["holds"] == true).await;
    group.stop(0).await;
    let profile = group.path("newer.profile");
    write_private(&profile, "new drop CKA_UNWRAP_TEMPLATE");
    group.members[0].set_shim_variable("KEYRAFT_SHIM_PROFILE", &profile.display().to_string());
    group.start(0).await;
    let status = locked::wait_status(&group, 0, |lock| lock["holds"] == false).await;
    assert!(status["reasons"].to_string().contains("unwraps keys with weaker attributes"), "{status}");
}

/// Stops a member, and returns patterns for the envelope of its newest object that is no public key.
async fn newest_envelope(group: &mut Group, member: usize) -> SecretPatterns {
    write_checkpoints(group).await;
    group.stop(member).await;
    let (storage, checkpoint) = open_store(group, member);
    let is_public = |id| checkpoint.state.object(id).is_some_and(|row| row.class == ObjectClass::PublicKey);
    let newest =
        checkpoint.state.contents().filter(|key| !is_public(key.object)).max().expect("has an object");
    SecretPatterns::of(&storage.store.content(newest).expect("reads").expect("is stored").sealed[..32])
}

#[tokio::test]
async fn key_counts_as_locked_only_when_no_member_stores_its_unlocked_version() {
    let mut group = locked::form(&[SoftHsm; 3]).await;
    run_json(&group, "key create ec:p256 --label web --only sign,derive").await;
    let earlier = newest_envelope(&mut group, 2).await;
    let stores =
        |group: &Group, member: usize| !earlier.find_in_folder(&group.members[member].data()).hits.is_empty();
    assert!((0..3).all(|member| stores(&group, member)));

    run(&group, 0, "key lock web", Exit::NotFinal).await;
    assert_eq!(run_json(&group, "key show web").await["lock"], "unlocked");
    let status =
        locked::wait_status(&group, 0, |lock| lock["reasons"].as_array().is_some_and(|all| all.len() == 1))
            .await;
    assert!(
        status["reasons"][0].as_str().is_some_and(|why| why.contains("('c') has not yet erased")),
        "{status}"
    );
    assert_eq!((&status["holds"], &status["keys"]["unlocked"]), (&false.into(), &1.into()));
    assert!(!stores(&group, 0) && !stores(&group, 1));

    group.start(2).await;
    let status = locked::wait_status(&group, 0, |lock| lock["holds"] == true).await;
    assert!(!stores(&group, 2));
    assert_eq!((&status["keys"]["was_unlocked"], &status["keys"]["unlocked"]), (&1.into(), &0.into()));
}

#[tokio::test]
async fn version_that_permits_more_is_erased_in_an_ordinary_group_too() {
    let mut group = Group::form(&[Embedded]).await;
    let created = run_json(&group, "key create aes:256 --label key --extractable").await;
    let earlier = newest_envelope(&mut group, 0).await;
    group.start(0).await;
    let object = ObjectId(created["objects"][0]["object"].as_u64().expect("has an id"));
    let objects = keyraft_tests::keys::objects(&group.members[0].socket, keyraft_tests::STEP_LIMIT);
    objects
        .set_attributes(object, &[(AttributeType::EXTRACTABLE, AttributeValue::Bool(false))].into())
        .await
        .expect("changes");
    eventually(async || match earlier.find_in_folder(&group.members[0].data()).hits.pop() {
        Some(hit) => Err(format!("it is still in {hit:?}")),
        None => Ok(()),
    })
    .await;
}

#[tokio::test]
async fn key_is_not_called_locked_while_its_digest_or_a_copy_would_yield_it() {
    let group = locked::form(&[SoftHsm]).await;
    for (kind, lock) in [
        ("hmac-sha256:72", "unlocked"),
        ("hmac-sha256:64", "locked"),
        ("hmac-sha512:128", "locked"),
        ("secret:72", "unlocked"),
    ] {
        run_json(&group, &format!("key create {kind} --label {}", kind.replace(':', "-"))).await;
        let shown = run_json(&group, &format!("key show {}", kind.replace(':', "-"))).await;
        assert_eq!(shown["lock"], lock, "{shown}");
    }
    write_private(&group.path("value"), &"7".repeat(64));
    for label in ["one", "two", "deleted"] {
        run_json(
            &group,
            &format!("key import value --type aes:256 --encoding hex --label {label} --extractable"),
        )
        .await;
    }
    run_json(&group, "partition set default --keep-deleted 1d").await;
    run_json(&group, "key delete deleted").await;
    let refusal = run(&group, 0, "key lock one two", Exit::Refused).await;
    assert!(refusal.contains("keyraft key purge"), "{refusal}");
    run_json(&group, "key purge deleted").await;
    let refusal = run(&group, 0, "key lock one", Exit::Refused).await;
    assert!(refusal.contains(r#""two") is the same key"#), "{refusal}");
    let both = run_json(&group, "key lock one two").await;
    assert_eq!([0, 1].map(|row| &both["objects"][row]["lock"]), ["was_unlocked"; 2], "{both}");
}

#[tokio::test]
async fn check_warns_of_a_short_pin_of_the_embedded_token() {
    let mut group = Group::prepare(&[Embedded]);
    write_private(&group.path("a/pin"), "12345678");
    group.create_group().await;
    assert!(keyraft_token::is_pin_stretched(&group.members[0].token(Embedded)));
    for is_running in [true, false] {
        let checked = group.run(0, &["check"]).await;
        checked.assert_success();
        assert!(
            checked.text().contains("PIN is short enough to be guessed"),
            "{is_running}: {}",
            checked.text()
        );
        if is_running {
            group.stop(0).await;
        }
    }
    write_private(&group.path("a/pin"), PIN);
    run(&group, 0, "recover --token-so-pin-file so-pin", Exit::Done).await;
    assert!(!group.run(0, &["check"]).await.text().contains("guessed"));
}
