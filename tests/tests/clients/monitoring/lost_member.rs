//! The dashboard outlives the member at which it was started, and its commands work.

use super::browser::Browser;
use super::support::{Dashboard, paste};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::form_with_spare;
use keyraft_tests::group::program;
use keyraft_tests::locked::CREATE_TOKEN;
use keyraft_tests::network::Network;
use keyraft_tests::{Group, eventually, root};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A group of `keyraft demo`, which is stopped when this is dropped.
struct Demo(PathBuf);

impl Demo {
    fn run(&self, option: &str) -> bool {
        let output = Command::new(program()).args(["demo", option]).arg(&self.0).output().expect("runs");
        output.status.success()
    }

    fn kill(&self, member: &str) {
        let pid = fs::read_to_string(self.0.join(member).join("pid")).expect("is there");
        let pid = Pid::from_raw(pid.trim().parse().expect("is a number")).expect("is positive");
        kill_process(pid, Signal::KILL).expect("runs");
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        self.run("--stop");
    }
}

/// The first command of the page's advice that has these words.
async fn advice(browser: &Browser, words: &str) -> String {
    eventually(async || {
        let all = browser.texts("#health code");
        all.iter().find(|command| command.contains(words)).cloned().ok_or(format!("no '{words}' in {all:?}"))
    })
    .await
}

fn assert_no_false_alarm(browser: &Browser) {
    for text in browser.recorded() {
        assert!(
            !["No quorum", "Down", "Start m2", "Start m3"].iter().any(|alarm| text.contains(alarm)),
            "{text}"
        );
    }
}

#[tokio::test]
async fn page_of_a_demo_goes_on_at_another_socket() {
    let dir = tempfile::tempdir_in("/tmp").expect("creates a directory");
    let demo = Demo(dir.path().join("my demo"));
    assert!(demo.run("--start"));
    let keyraft =
        |arguments: &str| paste(&format!("keyraft --socket 'my demo/b/sock' {arguments}"), dir.path());
    keyraft("step-down --to m2");
    keyraft("key create ec:p256 --label web");
    let dashboard = Dashboard::start("--socket", &demo.0.join("a/sock")).await;
    let browser = Browser::start().await;
    browser.open(&dashboard.link);
    browser.wait_for("#health", &["3 of 3 members"]).await;

    demo.kill("a");
    let detour = "started at m1 ('a'), which is not running. This page is from m";
    browser.wait_for("#health", &["Degraded", "2 of 3 members serve", detour]).await;
    browser.type_into("#name", "web");
    browser.wait_for("#keys", &["private key", "m2, m3", "m1 no answer"]).await;
    browser.check_layout("own-member-lost");
    let commands = browser.texts("#health code");
    assert!(commands.iter().all(|command| !command.contains("a/sock")), "{commands:?}");

    browser.record("#health");
    paste(&advice(&browser, "demo --start").await, Path::new("/"));
    browser.wait_for("#updated", &["from m1"]).await;
    browser.wait_for("#health", &["3 of 3 members"]).await;
    assert_no_false_alarm(&browser);
    assert_eq!(browser.script_errors(), [json!(null); 0]);
}

/// A group whose other members have no sockets, as if they were on other machines.
async fn group_on_three_machines() -> Group {
    let group = Group::form(&[Embedded, Embedded, Embedded]).await;
    if group.primary(0).await == 0 {
        group.json(0, &["step-down", "--to", "m2"]).await;
    }
    for member in ["b", "c"] {
        fs::rename(group.path(member).join("sock"), group.path(member).join("far")).expect("renames");
    }
    group
}

#[tokio::test]
async fn page_names_its_lost_member_and_then_says_that_it_starts() {
    let mut group = group_on_three_machines().await;
    let dashboard = Dashboard::start("--socket", &group.path("a/sock")).await;
    let browser = Browser::start().await;
    browser.open(&dashboard.link);
    browser.wait_for("#health", &["All is well"]).await;
    for _ in 0..2 {
        group.kill(0);
        let others = ["m1 ('a') is not running", "m2 ('b') at 127.", "m3 ('c') at 127.", "may still serve"];
        browser.wait_for("#health", &others).await;
        advice(&browser, "a/keyraft.toml serve").await;
        browser.record("#health");
        group.start(0).await;
        browser.wait_for("#health", &["All is well"]).await;
        assert_no_false_alarm(&browser);
    }

    // The advice for another machine works there.
    group.kill(0);
    let status = advice(&browser, "/b/").await;
    browser.check_layout("own-member-lost-alone");
    fs::rename(group.path("b/far"), group.path("b/sock")).expect("renames");
    assert!(paste(&status, Path::new("/")).contains("answered by m2"));
    fs::rename(group.path("b/sock"), group.path("b/far")).expect("renames");

    // A member that hears nobody yet does not know that they are down.
    browser.wait_for("#health", &["m1 ('a') is not running"]).await;
    (1..3).for_each(|index| group.pause(index));
    group.spawn(0);
    browser.wait_for("#headline", &["is starting"]).await;
    browser.wait_for("#health", &["No quorum", "1 of 3 voters answer"]).await;
    (1..3).for_each(|index| group.resume(index));
}

#[tokio::test]
async fn page_goes_on_with_the_client_of_its_machine() {
    let mut group = group_on_three_machines().await;
    group.json(0, &["client", "add", "here", "--out", &group.path("a/client").display().to_string()]).await;
    group.members[0].edit_config("[member]\n", "[member]\nclient_folder = \"client\"\n");
    let dashboard = Dashboard::start("--config", &group.path("a/keyraft.toml")).await;
    let browser = Browser::start().await;
    browser.open(&dashboard.link);
    browser.wait_for("#health", &["All is well"]).await;
    group.kill(0);
    let parts =
        ["Degraded", "keys can be used and changed", "as this machine's application", "a/keyraft.toml serve"];
    browser.wait_for("#health", &parts).await;
    browser.wait_for("#members [data-key=m1]", &["no answer"]).await;
    browser.wait_for("#members [data-key=m2]", &["in sync"]).await;
    browser.check_layout("as-application");
    assert!((1..3).all(|index| !group.members[index].log().contains("KR1312")), "it sends what it may not");
    group.start(0).await;
    browser.wait_for("#health", &["All is well"]).await;
    assert_eq!(browser.script_errors(), [json!(null); 0]);
}

#[tokio::test]
async fn page_says_that_its_operator_was_removed() {
    let group = Group::form(&[Embedded]).await;
    let folder = group.path("watch");
    group.json(0, &["operator", "add", "watch", "--read-only", "--out", &folder.display().to_string()]).await;
    let dashboard = Dashboard::start("--operator", &folder).await;
    let browser = Browser::start().await;
    browser.open(&dashboard.link);
    browser.wait_for("#health", &["1 of 1 members"]).await;
    group.json(0, &["operator", "remove", "watch"]).await;
    let page = browser
        .wait_for("body", &["The group refuses this dashboard's operator", "'watch'", "removed"])
        .await;
    assert!(!page.contains("in sync"), "{page}");
    assert!(!paste(&advice(&browser, "operator list").await, Path::new("/")).contains("watch"));
}

#[tokio::test]
async fn page_leaves_a_member_that_answers_but_is_cut_off() {
    if !root("cutting a member's network") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 3]);
    let network = Network::for_group(&mut group);
    group.create_group().await;
    group.json(0, &["operator", "add", "ops", "--out", &group.path("ops").display().to_string()]).await;
    let remote = Dashboard::start_with(network.command(&program()), "--operator", &group.path("ops")).await;
    // The browser is in another network than this dashboard.
    let (page, token) = remote.link.split_once("#token=").expect("has a token");
    let curl = |arguments: &[&str]| {
        let mut curl = network.command(Path::new("curl"));
        curl.current_dir(group.path("")).args(["--noproxy", "*", "-s", "-b", "cookies", "-c", "cookies"]);
        curl.args(arguments).output().expect("runs").stdout
    };
    curl(&["--data", token, &format!("{page}session")]);
    let state = || serde_json::from_slice::<Value>(&curl(&[&format!("{page}state")])).expect("is JSON");
    // An operator's client stays with a random member.
    let home = state()["answered_by"].as_str().expect("is named").to_string();
    let index = group.members.iter().position(|member| member.id.to_string() == home).expect("is a member");
    let local = Dashboard::start("--socket", group.members[index].socket.path()).await;
    let browser = Browser::start().await;
    browser.open(&local.link);
    browser.wait_for("#health", &["All is well"]).await;

    for peer in (0..3).filter(|peer| *peer != index) {
        network.in_member(index, &format!("ip route add blackhole 10.77.0.{}", peer + 1));
    }
    let parts = ["Degraded", "keys can be used and changed", "which no primary confirms"];
    browser.wait_for("#health", &parts).await;
    eventually(async || {
        let state = state();
        (state["can_change"] == true && state["answered_by"] != home.as_str())
            .then_some(())
            .ok_or(state.to_string())
    })
    .await;
}

#[tokio::test]
async fn page_of_an_operator_outlives_all_members_of_its_folder() {
    let mut group = form_with_spare(1).await;
    group.json(0, &["operator", "add", "ops", "--out", &group.path("ops").display().to_string()]).await;
    let dashboard = Dashboard::start("--operator", &group.path("ops")).await;
    let browser = Browser::start().await;
    browser.open(&dashboard.link);
    group.join(1, 0, &CREATE_TOKEN).await.assert_success();
    group.start(1).await;
    browser.wait_for("#health", &["2 of 2 members in sync"]).await;
    group.json(0, &["member", "leave"]).await;
    group.kill(0);
    browser.wait_for("#health", &["1 of 1 members in sync"]).await;
    browser.wait_for("#updated", &["from m2"]).await;
}
