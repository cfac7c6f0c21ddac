//! The dashboard finds keys, tells callers apart, and is green only while nobody has anything to do.

use super::browser::{Browser, ENTER};
use super::support::{Dashboard, HOSTILE_LABEL, paste};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::test_application::log_in;
use keyraft_tests::{Group, eventually};
use serde_json::json;

async fn open(group: &Group) -> (Dashboard, Browser) {
    let (dashboard, browser) =
        (Dashboard::start("--socket", &group.path("a/sock")).await, Browser::start().await);
    browser.open(&dashboard.link);
    browser.wait_for("#updated", &["from m1"]).await;
    (dashboard, browser)
}

/// Runs a command line in the group's directory.
fn keyraft(group: &Group, arguments: &str) -> String {
    paste(&format!("keyraft --socket a/sock {arguments}"), &group.path(""))
}

#[tokio::test]
async fn keys_rings_and_values_are_found_without_their_content() {
    let group = Group::form(&[Embedded, Embedded, Embedded]).await;
    keyraft(&group, "partition create shop");
    keyraft(&group, "key create ec:p256 --label signer --partition shop --protect");
    keyraft(&group, "key create aes:256 --label signer");
    keyraft(&group, "key-ring create orders --partition shop");
    keyraft(&group, "key-ring rotate orders --partition shop");
    std::fs::write(group.path("content"), "correct-horse").expect("writes");
    keyraft(&group, "value put shop/db-password --in content --partition shop");
    group.json(0, &["key", "create", "aes:128", "--label", HOSTILE_LABEL]).await;
    let (_dashboard, browser) = open(&group).await;

    browser.type_into("#name", "SIGN");
    let pair = ["shop EC P-256 private key protected", "default AES-256", "m1, m2, m3"];
    browser.wait_for("#keys", &pair).await;
    browser.check_layout("search");
    browser.type_into("#name", "orders");
    browser.wait_for("#keys", &["shop key ring with 2 versions"]).await;
    browser.type_into("#name", "db");
    browser.wait_for("#keys", &["shop/db-password", "shop value"]).await;
    let raw =
        browser.evaluate("fetch('search', {method: 'POST', body: '\\n'}).then(answer => answer.text())");
    let raw = raw.as_str().expect("is text");
    assert!(raw.contains("db-password") && !raw.contains("horse"), "{raw}");
    browser.type_into("#name", "<img");
    browser.wait_for("#keys", &[HOSTILE_LABEL]).await;
    assert_eq!(browser.evaluate("document.querySelectorAll('main img, main script').length"), 0);
    browser.type_into("#name", "nothing");
    browser.wait_for("#keys", &["No name"]).await;

    browser.tab_to("#partitions [data-partition=shop]");
    browser.press(ENTER);
    let keys = browser.wait_for("#keys", &["Only in shop", "orders", "signer", "db-password"]).await;
    assert!(!keys.contains("default"), "{keys}");
    assert_eq!(browser.script_errors(), [json!(null); 0]);
}

#[tokio::test]
async fn connected_applications_are_told_from_earlier_callers_and_operators() {
    let group = Group::form(&[Embedded]).await;
    set_user_pin(&group).await;
    let [_idle, mut batch] = ["idle", "batch"].map(|name| {
        keyraft(&group, &format!("client add {name} --out {name}"));
        log_in(&group.path(name).join("client.toml")).0
    });
    keyraft(&group, "operator add ann --out ann");
    paste("keyraft --operator ann key create aes:256 --label one", &group.path(""));
    let (_dashboard, browser) = open(&group).await;
    browser.wait_for("#applications [data-key=connected]", &["idle", "batch"]).await;

    batch.kill();
    browser.wait_for("#applications [data-key=earlier]", &["batch", "not connected"]).await;
    keyraft(&group, "client remove batch");
    browser.wait_for("#applications [data-key=earlier]", &["batch", "removed"]).await;
    browser.wait_for("#applications [data-key=operators]", &["ann"]).await;
    assert_eq!(browser.texts("#applications [data-key=connected] tbody th bdi"), ["idle"]);
    assert_eq!(browser.texts("#applications [data-key=earlier] tbody th bdi"), ["batch"]);
    browser.check_layout("callers");
}

#[tokio::test]
async fn page_is_not_green_while_somebody_has_to_act() {
    let mut group = Group::form(&[Embedded, Embedded, Embedded]).await;
    let (_dashboard, browser) = open(&group).await;
    browser.wait_for("#health.good", &["All is well"]).await;

    keyraft(&group, "recovery-key create --out vault");
    keyraft(&group, "recovery-key add vault/recovery.pem");
    for label in ["old", "older"] {
        keyraft(&group, &format!("key create aes:256 --label {label}"));
    }
    browser
        .wait_for("#health.warning", &["needs attention", "2 keys are in no backup", "backup create"])
        .await;
    paste(&browser.texts("#health code")[0], &group.path(""));
    browser.wait_for("#health.good", &["All is well"]).await;

    for name in ["ann", "bob"] {
        keyraft(&group, &format!("operator add {name} --out {name}"));
    }
    keyraft(&group, "approval set --required 2 --approvers ann,bob");
    assert_eq!(group.run(0, &["key", "delete", "old"]).await.code, 16);
    browser.wait_for("#health.warning", &["needs attention"]).await;
    browser.wait_for("#approvals", &["'old'", "0 of 2"]).await;
    assert!(paste(&browser.texts("#approvals code")[0], &group.path("")).contains("old"));
    browser.check_layout("approval");
    for name in ["ann", "bob"] {
        paste(&format!("keyraft --operator {name} approval approve 1"), &group.path(""));
    }
    browser.wait_for("#approvals", &["approved, not yet run", "ann, bob"]).await;

    // The deletion is not final while c is away.
    group.kill(2);
    group.wait_count_in_sync(2).await;
    assert_eq!(group.run(0, &["key", "delete", "old"]).await.code, 17);
    browser.wait_for("#revocations", &["c m3"]).await;
    let shown =
        "[...document.querySelectorAll('section:not([hidden])')].slice(0, 3).map(section => section.id)";
    assert_eq!(browser.evaluate(shown), json!(["health", "revocations", "tolerance"]));
    browser.check_layout("not-final");
    group.start(2).await;
    browser.wait_for("#health.good", &["All is well"]).await;
    assert!(!browser.wait_for("#applications", &[]).await.contains("REJECTED"));
}

#[tokio::test]
async fn page_agrees_with_coverage_about_a_member_that_waits_and_names_each_primary() {
    let mut group = Group::form(&[Embedded, Embedded, Embedded]).await;
    let (_dashboard, browser) = open(&group).await;
    for turn in 1..=3 {
        let next = format!("m{}", (group.primary(0).await + 1) % 3 + 1);
        keyraft(&group, &format!("step-down --to {next}"));
        let newest = format!("{next} is the primary.");
        eventually(async || {
            browser.evaluate("document.querySelector('#older-events[aria-expanded=false]')?.click()");
            let rows = browser.texts("#events li[data-key^=KR1001] bdi");
            (rows.get(1) == Some(&newest)).then_some(()).ok_or(format!("turn {turn}: {rows:?}"))
        })
        .await;
    }

    keyraft(&group, "option set auto_recovery 0");
    group.kill(2);
    group.wait_count_in_sync(2).await;
    keyraft(&group, "key create aes:256 --label late");
    group.start(2).await;
    let row = browser.wait_for("#members [data-key=m3]", &["waits for readmission"]).await;
    let health = browser.wait_for("#health", &["member readmit m3"]).await;
    assert!(!format!("{row} {health}").contains("unreachable"), "{row} {health}");
    eventually(async || {
        let page = browser.texts("#coverage .empty").concat();
        for index in 0..3 {
            let printed = group.run(index, &["coverage"]).await.text();
            if !printed.contains(page.trim_end_matches('.')) || !page.contains("of 1 objects") {
                return Err(format!("the page says '{page}', and member {index} says {printed}"));
            }
        }
        Ok(())
    })
    .await;
}
