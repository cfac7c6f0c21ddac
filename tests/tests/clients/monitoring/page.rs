//! One page stays open in a browser while its group loses its members one by one, and gets them back.

use super::browser::{Browser, ENTER, ESCAPE};
use super::support::{Dashboard, HOSTILE_LABEL};
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::test_application::TestApplication;
use serde_json::json;

#[tokio::test]
async fn page_follows_the_group_through_failures() {
    let mut group = Group::form(&[Embedded, Embedded, Shim]).await;
    let mut web = start_application(&group).await;
    group.json(0, &["operator", "add", "ops", "--out", &group.path("ops").display().to_string()]).await;
    let dashboard = Dashboard::start("--socket", &group.path("a/sock")).await;
    let browser = Browser::start().await;
    browser.open(&dashboard.link);
    shows_a_healthy_group(&browser).await;
    works_by_keyboard(&group, &browser).await;
    // Only a reload would remove this.
    browser.evaluate("window.isFirstLoad = true");

    shows_a_missing_key_as_text(&group, &browser).await;
    group.members[2].set_token_faults("* fail 0x32");
    browser.wait_for("#health", &["Degraded", "the token of m3 ('c') failed", "c/keyraft.toml check"]).await;
    browser.wait_for("#members [data-key=m3]", &["out of sync", "failed"]).await;
    browser.wait_for("#events", &["KR1201 c m3", "m3 serves no keys"]).await;
    browser.check_layout("token-failed");

    group.kill(2);
    browser.wait_for("#health", &["Degraded", "2 of 3 members serve", "c/keyraft.toml serve"]).await;
    browser.wait_for("#tolerance", &["0 If one more fails, keys cannot be created", "1 more may fail"]).await;
    browser.wait_for("#members [data-key=m3]", &["no answer"]).await;
    browser.wait_for("#coverage", &["What is on m3 is not known"]).await;
    browser.check_layout("degraded");

    web.kill();
    group.kill(1);
    browser.wait_for("#health", &["No quorum", "1 of 3 voters answer", "Restore the quorum"]).await;
    browser.wait_for("#tolerance", &["cannot be created or deleted now", "0 If one more fails"]).await;
    browser.wait_for("#members [data-key=m2]", &["no answer"]).await;
    browser.wait_for("#coverage", &[HOSTILE_LABEL, "What is on m2"]).await;
    browser.wait_for("#events", &["KR1604 b m2", "m1 cannot connect to m2"]).await;
    browser.check_layout("no-quorum");

    group.pause(0);
    shows_no_old_data(&browser, "m1 ('a') does not answer").await;
    group.resume(0);
    browser.wait_for("#health", &["No quorum"]).await;
    group.kill(0);
    shows_no_old_data(&browser, "m1 ('a') is not running").await;
    browser.check_layout("no-contact");

    group.members[2].set_token_faults("");
    for index in 0..3 {
        group.start(index).await;
    }
    browser.wait_for("#health", &["Working", "3 of 3 members"]).await;
    assert_eq!(browser.evaluate("window.isFirstLoad"), true);
    drop(dashboard);
    shows_no_old_data(&browser, "No contact with the dashboard").await;

    works_for_an_operator_without_a_quorum(&mut group, &browser).await;
    assert_eq!(browser.script_errors(), [json!(null); 0]);
}

/// An application that has used a wrong PIN once, and keeps signing.
async fn start_application(group: &Group) -> TestApplication {
    set_user_pin(group).await;
    let dir = group.path("web");
    group.json(0, &["client", "add", "web", "--out", &dir.display().to_string()]).await;
    let mut web = TestApplication::with_config(&dir.join("client.toml"));
    let session = web.request_ok("open");
    web.request_error(&format!("login {session} a-wrong-pin"));
    web.request_ok(&format!("login {session}"));
    let key = web.request_ok(&format!("ec {session} token web"));
    web.request_ok(&format!("start-signing 1 {key}"));
    web
}

async fn shows_a_healthy_group(browser: &Browser) {
    let health =
        browser.wait_for("#health", &["Working, but needs attention", "3 of 3 members are in sync"]).await;
    assert!(!health.contains("What to do"), "{health}");
    assert_eq!(browser.evaluate("location.hash + document.cookie"), "", "scripts can read a secret");
    browser.wait_for("#health", &["only m1, m2 can use", "CKM_ECDSA_SHA"]).await;
    let tolerance =
        ["1 more may fail, and keys can still be created", "1 more may fail, and keys can still be used"];
    browser.wait_for("#tolerance", &tolerance).await;
    for member in ["m1", "m2", "m3"] {
        let parts = ["in sync", "works", env!("CARGO_PKG_VERSION")];
        browser.wait_for(&format!("#members [data-key={member}]"), &parts).await;
    }
    browser.wait_for("#members tbody", &["primary", " %", "p99"]).await;
    browser.wait_for("#coverage", &["2 of 2 objects are on every member."]).await;
    browser.wait_for("#applications [data-key$=' web']", &["CKR_PIN_INCORRECT", "login at m"]).await;
    browser.wait_for("#events", &["older events"]).await;
    browser.wait_for("#partitions", &["default"]).await;
    let foreign =
        "performance.getEntriesByType('resource').filter(file => !file.name.startsWith(location.href))";
    assert_eq!(browser.evaluate(foreign), json!([]));
    browser.check_layout("healthy");
}

/// Leaves all events shown, because on a busy machine elections may push the expected ones among the older ones.
async fn works_by_keyboard(group: &Group, browser: &Browser) {
    browser.tab_to("nav [href='#events']");
    browser.press(ENTER);
    assert_eq!(browser.evaluate("document.activeElement.id"), "events");
    browser.tab_to("#events li:nth-child(8) button");
    let focused = "document.activeElement.closest('li')?.dataset.key";
    let event = browser.evaluate(focused);
    group.json(0, &["client", "add", "late", "--out", &group.path("late").display().to_string()]).await;
    browser.wait_for("#events", &["(name late)"]).await;
    assert_eq!(browser.evaluate(focused), event, "a new event has taken the focus");

    browser.tab_to("#older-events");
    browser.press(ENTER);
    browser.evaluate("document.querySelector('#events [data-event=KR1304]').focus()");
    let event = browser.evaluate(focused);
    browser.press(ENTER);
    browser.wait_for("#explanation", &["KR1304 ClientCertified", "What to do"]).await;
    browser.press(ESCAPE);
    let is_in_view = "(box => box.top >= 0 && box.bottom <= innerHeight + 1)(document.activeElement.getBoundingClientRect())";
    assert_eq!(
        (browser.evaluate(focused), browser.evaluate(is_in_view)),
        (event, json!(true)),
        "the place is lost"
    );
    browser.press(ENTER);
    browser.wait_for("#explanation", &["KR1304"]).await;
    browser.check_layout("explanation");
    browser.press(ESCAPE);
}

/// SoftHSM cannot unwrap Ed25519 keys.
async fn shows_a_missing_key_as_text(group: &Group, browser: &Browser) {
    group.json(0, &["option", "set", "partial_keys", "allow"]).await;
    group.json(0, &["key", "create", "ed25519", "--label", HOSTILE_LABEL]).await;
    browser.wait_for("#coverage", &[HOSTILE_LABEL, "default", "private key", "m3 excluded: "]).await;
    assert_eq!(browser.evaluate("document.querySelectorAll('main img, main script').length"), 0);
}

async fn shows_no_old_data(browser: &Browser, headline: &str) {
    let page =
        browser.wait_for("body", &[headline, "The health of the group is not known", "last contact"]).await;
    assert!(!page.contains("in sync") && !page.contains("may fail"), "{page}");
}

async fn works_for_an_operator_without_a_quorum(group: &mut Group, browser: &Browser) {
    let dashboard = Dashboard::start("--operator", &group.path("ops")).await;
    browser.open(&dashboard.link);
    browser.wait_for("#health", &["Working", "3 of 3 members"]).await;
    browser.evaluate("document.querySelector('#older-events')?.click()");
    group.kill(0);
    group.kill(2);
    browser.wait_for("#health", &["No quorum"]).await;
    browser.wait_for("#coverage", &[HOSTILE_LABEL, "What is on m1"]).await;
    browser.wait_for("#events", &["m2 cannot connect to m"]).await;
    // Without the cookie, this is another browser.
    browser.devtools("Network.clearBrowserCookies", &json!({}));
    browser.open(&dashboard.link);
    let page = browser.wait_for("body", &["This link is not valid"]).await;
    assert!(!page.contains("m2"), "{page}");
}
