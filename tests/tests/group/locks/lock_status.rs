//! What the status of a locked group says about a ceremony that does not end well.

use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::run_json;
use keyraft_tests::locked::{self, ROTATE};
use serde_json::Value;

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
