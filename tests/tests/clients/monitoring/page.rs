//! One page stays open in a browser while its group loses its members one by one, and gets them back.

use super::browser::{Browser, DESKTOP, ENTER, PHONE};
use super::support::Dashboard;
use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::clients::set_user_pin;
use keyraft_tests::test_application::TestApplication;
use keyraft_tests::{Group, eventually};
use serde_json::json;

const HOSTILE_LABEL: &str = "<img src=x onerror=\"document.title='taken'\"></td><script>alert(1)</script>";

#[tokio::test]
async fn page_follows_the_group_through_failures() {
    let mut group = Group::form(&[Embedded, Embedded, Shim]).await;
    let mut web = start_application(&group).await;
    group.json(0, &["operator", "add", "ops", "--out", &group.path("ops").display().to_string()]).await;
    let dashboard = Dashboard::start(&group, "--socket", "a/sock").await;
    let browser = Browser::start().await;
    browser.open(&dashboard.link);
    shows_a_healthy_group(&browser).await;
    works_by_keyboard(&browser).await;
    // Only a reload would remove this.
    browser.evaluate("window.isFirstLoad = true");
    // On a busy machine, elections may push the expected events into the list of older ones.
    browser.evaluate("document.querySelector('#events details').open = true");

    shows_a_missing_key_as_text(&group, &browser).await;
    group.members[2].set_token_faults("* fail 0x32");
    browser.wait_for("#health", &["Degraded", "the token of m3 ('c') failed", "keyraft check"]).await;
    browser.wait_for("#members [data-key=m3]", &["out of sync", "failed"]).await;
    browser.wait_for("#events", &["KR1201 m3"]).await;
    check_layout(&browser, "token-failed");

    group.kill(2);
    browser.wait_for("#health", &["Degraded", "2 of 3 members serve", "systemctl start keyraft"]).await;
    browser.wait_for("#tolerance", &["0 If one more fails, keys cannot be created", "1 more may fail"]).await;
    browser.wait_for("#members [data-key=m3]", &["no answer"]).await;
    browser.wait_for("#keys", &["No answer from m3"]).await;
    check_layout(&browser, "degraded");

    web.kill();
    group.kill(1);
    browser.wait_for("#health", &["No quorum", "1 of 3 voters answer", "Restore the quorum"]).await;
    browser.wait_for("#tolerance", &["cannot be created or deleted now", "0 If one more fails"]).await;
    browser.wait_for("#members [data-key=m2]", &["no answer"]).await;
    browser.wait_for("#keys", &[HOSTILE_LABEL, "No answer from m2, m3"]).await;
    browser.wait_for("#events", &["KR1604 m1", "(to m2)"]).await;
    check_layout(&browser, "no-quorum");

    group.pause(0);
    shows_no_old_data(&browser, "No contact with the member").await;
    group.resume(0);
    browser.wait_for("#health", &["No quorum"]).await;
    group.kill(0);
    shows_no_old_data(&browser, "No contact with the member").await;
    check_layout(&browser, "no-contact");

    group.members[2].set_token_faults("");
    for index in 0..3 {
        group.start(index).await;
    }
    browser.wait_for("#health", &["All is well"]).await;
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
    let health = browser.wait_for("#health", &["All is well", "3 of 3 members are in sync"]).await;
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
    browser.wait_for("#keys", &["None. The group has 2 objects, on every member."]).await;
    browser.wait_for("#applications [data-key=web]", &["CKR_PIN_INCORRECT", "login at m"]).await;
    browser.wait_for("#events", &["older events"]).await;
    let order = browser.evaluate("[...document.querySelectorAll('section')].map(section => section.id)");
    assert_eq!(
        order,
        json!(["health", "tolerance", "members", "keys", "partitions", "applications", "events"])
    );
    browser.wait_for("#partitions", &["default"]).await;
    browser.wait_for("#health", &["last backup: never"]).await;
    let foreign =
        "performance.getEntriesByType('resource').filter(file => !file.name.startsWith(location.href))";
    assert_eq!(browser.evaluate(foreign), json!([]));
    check_layout(browser, "healthy");
}

async fn works_by_keyboard(browser: &Browser) {
    browser.tab_to("nav [href='#events']");
    browser.press(ENTER);
    assert_eq!(browser.evaluate("document.activeElement.id"), "events");
    browser.tab_to("#events summary");
    browser.press(ENTER);
    let updated = browser.wait_for("#updated", &["from m1"]).await;
    eventually(async || {
        let now = browser.wait_for("#updated", &["from m1"]).await;
        (now != updated).then_some(()).ok_or(format!("the page is not refreshed: {now}"))
    })
    .await;
    let is_kept = "document.activeElement.matches('details[open] > summary:focus-visible')";
    assert_eq!(browser.evaluate(is_kept), true, "a refresh has moved the focus or closed the list");
    browser.tab_to("#events [href='events/KR1304']");
    browser.press(ENTER);
    browser.wait_for(".explanation", &["KR1304 ClientCertified", "What to do"]).await;
    check_layout(browser, "explanation");
    browser.tab_to("header a");
    browser.press(ENTER);
    browser.wait_for("#health", &["All is well"]).await;
}

/// SoftHSM cannot unwrap Ed25519 keys.
async fn shows_a_missing_key_as_text(group: &Group, browser: &Browser) {
    group.json(0, &["option", "set", "partial_keys", "allow"]).await;
    group.json(0, &["key", "create", "ed25519", "--label", HOSTILE_LABEL]).await;
    browser.wait_for("#keys", &[HOSTILE_LABEL, "m3 excluded: "]).await;
    assert_eq!(browser.evaluate("document.querySelectorAll('main img, main script').length"), 0);
}

async fn shows_no_old_data(browser: &Browser, headline: &str) {
    let page =
        browser.wait_for("body", &[headline, "The health of the group is not known", "last contact"]).await;
    assert!(!page.contains("in sync") && !page.contains("may fail"), "{page}");
}

async fn works_for_an_operator_without_a_quorum(group: &mut Group, browser: &Browser) {
    let dashboard = Dashboard::start(group, "--operator", "ops").await;
    browser.open(&dashboard.link);
    browser.wait_for("#health", &["All is well"]).await;
    group.kill(0);
    group.kill(2);
    browser.wait_for("#health", &["No quorum"]).await;
    browser.wait_for("#keys", &[HOSTILE_LABEL, "No answer from m1, m3"]).await;
    browser.wait_for("#events", &["KR1604 m2"]).await;
    // Without the cookie, this is another browser.
    browser.devtools("Network.clearBrowserCookies", &json!({}));
    browser.open(&dashboard.link);
    let page = browser.wait_for("body", &["This link is not valid"]).await;
    assert!(!page.contains("m2"), "{page}");
}

/// The page fits the screen, and follows its theme. Takes screenshots for people to look at.
fn check_layout(browser: &Browser, state: &str) {
    for (width, device, scheme) in [
        (PHONE, "phone", "dark"),
        (PHONE, "phone", "light"),
        (DESKTOP, "desktop", "dark"),
        (DESKTOP, "desktop", "light"),
    ] {
        browser.set_screen(width, scheme);
        browser.screenshot(&format!("{state}-{device}-{scheme}"));
        let needed = browser.evaluate("document.documentElement.scrollWidth").as_u64().expect("is a number");
        assert!(needed <= u64::from(width), "{state} needs {needed} pixels on a {device}");
        let is_dark =
            browser.evaluate("getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0] < 128");
        assert_eq!(is_dark, scheme == "dark");
    }
}
