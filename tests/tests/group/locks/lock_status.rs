//! What the status of a locked group says about a ceremony that is due, or does not end well.

use keyraft_node::member_client::request;
use keyraft_protocol::{ClientRequest, LockRequest};
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::run_json;
use keyraft_tests::locked::{self, ROTATE};
use serde_json::Value;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_key_that_is_not_rewrapped_and_a_silent_receiver() {
    let group = locked::form(&[SoftHsm, SoftHsm, Embedded]).await;
    run_json(&group, "option set partial_keys allow").await;
    run_json(&group, "partition set default --keep-deleted 1d").await;
    // Only the embedded token wraps it.
    run_json(&group, "key create ed25519 --label rare").await;
    run_json(&group, "key delete rare --yes").await;
    let request = locked::request(&group, 0, &[ROTATE, &["--without", "c"]].concat()).await;
    group.json(0, &["ceremony", "apply", &request.answer(&group).await]).await;
    let parts = ["could rewrap object", "keyraft key purge", "keyraft ceremony cancel"];
    for at in 0..2 {
        locked::wait_status(&group, at, |lock| {
            parts.iter().all(|part| lock["due"].to_string().contains(part))
        })
        .await;
    }

    let at = group.primary(0).await;
    let silent = usize::from(at == 0);
    let has_doubt = |lock: &Value| lock["reasons"].to_string().contains("keys of a ceremony");
    group.pause(silent);
    group.json(at, &["ceremony", "cancel"]).await;
    let lock = locked::status(&group, at).await;
    assert!(lock["ceremony"].is_null() && has_doubt(&lock), "{lock:#}");
    group.resume(silent);
    locked::wait_status(&group, at, |lock| !has_doubt(lock)).await;
}

#[tokio::test]
async fn ceremony_is_due_when_a_generation_has_encrypted_too_often() {
    let mut group = Group::prepare(&[Embedded]);
    // Then 32 encryptions reach the limit.
    group.environment.push(("KEYRAFT_PAUSE_DIR".into(), group.path("").display().to_string()));
    std::fs::write(group.path("uses.inflated"), "").expect("writes");
    locked::create_group(&mut group, 1).await;
    assert_eq!(locked::status(&group, 0).await["rotation_due"], false);
    // Otherwise rewrapping the keys would use up the next generation too.
    run_json(&group, "partition set default --keep-deleted off").await;
    for _ in 0..32 {
        run_json(&group, "key create aes:256 --label brief").await;
        run_json(&group, "key delete brief").await;
    }
    locked::wait_status(&group, 0, |lock| lock["due"].to_string().contains("limit of its encryptions")).await;
    locked::ceremony(&mut group, 0, ROTATE).await;
    assert_eq!(locked::status(&group, 0).await["rotation_due"], false);
}

#[tokio::test]
async fn repeated_cancellation_leaves_a_later_ceremony_alone() {
    let group = locked::form(&[Embedded]).await;
    let cancel = ClientRequest::Lock(LockRequest::Cancel).with_new_id(group.status(0).await.applied, 1);
    for is_ended in [true, false] {
        locked::request(&group, 0, ROTATE).await;
        request(&group.members[0].socket, Duration::from_secs(30), cancel.clone()).await.expect("succeeds");
        assert_eq!(locked::status(&group, 0).await["ceremony"].is_null(), is_ended);
    }
}
