//! The lasting group of `demo --start`.

use keyraft_node::process::is_alive;
use serde_json::Value;
use std::fs;
use std::process::{Command, Output};

/// A working directory. The group in `trial` is stopped when this is dropped.
struct Trial(tempfile::TempDir);

impl Trial {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("creates a directory"))
    }

    fn shell(&self, script: &str) -> Output {
        let mut command = Command::new("sh");
        command.args(["-ec", &format!("keyraft() {{ \"$PROGRAM\" \"$@\"; }}\n{script}")]);
        command
            .env("PROGRAM", env!("CARGO_BIN_EXE_keyraft"))
            .current_dir(self.0.path())
            .output()
            .expect("runs")
    }

    fn run(&self, script: &str) -> String {
        let output = self.shell(script);
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("is text")
    }

    fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.run(&format!("keyraft --json demo {arguments}"))).expect("is JSON")
    }

    /// The process of each member.
    fn start(&self, arguments: &str) -> Vec<u32> {
        let members = self.json(&format!("--start trial {arguments}"))["members"].clone();
        let process = |member: &Value| member["process"].as_u64()?.try_into().ok();
        members.as_array().expect("is a list").iter().map(|member| process(member).expect("runs")).collect()
    }

    fn refuses(&self, arguments: &str, code: i32, reason: &str) {
        let output = self.shell(&format!("keyraft demo {arguments}"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && error.contains(reason), "{arguments}: {output:?}");
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        self.shell("keyraft demo --stop trial");
    }
}

#[test]
fn lasting_group_keeps_its_keys_through_kills_and_stops() {
    let trial = Trial::new();
    let first = trial.start("--label mine");
    // Variables that name another group must not receive the commands.
    trial.run(
        "export KEYRAFT_SOCKET=$PWD/other KEYRAFT_OPERATOR=$PWD/other; . trial/env
        keyraft key create ec:p256 --label kept; echo a > text; keyraft key sign kept --in text --out signature",
    );
    assert_eq!(trial.start("--label mine"), first);
    trial.refuses("--start trial --members 5", 2, "created with another --members");
    trial.refuses("--start trial --label demo", 2, "created with another --label");

    trial.run("kill -9 $(cat trial/b/pid)");
    let second = trial.start("");
    assert!(second[0] == first[0] && second[1] != first[1] && second[2] == first[2], "{first:?} {second:?}");

    trial.run("cp -r trial copy");
    trial.refuses("--start copy", 4, "was created in");
    trial.refuses("--stop copy", 4, "was created in");

    trial.run("kill -STOP $(cat trial/c/pid); ln -s trial link");
    assert_eq!(trial.json("--stop link")["stopped"], serde_json::json!(["a", "b", "c"]));
    assert!(!second.into_iter().any(is_alive));
    assert_eq!(trial.json("--stop trial")["stopped"], serde_json::json!([]));

    trial.start("");
    trial.run("keyraft --config trial/c/keyraft.toml key verify kept --in text --signature signature --at c");
}

#[test]
fn printed_request_works_at_the_http_port() {
    let trial = Trial::new();
    trial.refuses("--http", 2, "--start");
    let printed = trial.run("keyraft demo --start trial --http");
    let request = printed.lines().find(|line| line.contains("curl")).expect("prints a request");
    let answer = trial.run(&format!("export no_proxy=127.0.0.1; . trial/env; {request}"));
    assert!(answer.contains(r#""name":"orders""#), "{answer}");
    assert_eq!(trial.run(". trial/env; grep -rlF \"$VAULT_TOKEN\" trial || true"), "");
}

#[test]
fn stop_ends_only_the_processes_of_the_demo() {
    let trial = Trial::new();
    trial.start("");
    trial.json("--stop trial");

    // After a reboot, another process may have the number.
    let mut other = Command::new("sleep").arg("600").spawn().expect("starts");
    fs::write(trial.0.path().join("trial/a/pid"), other.id().to_string()).expect("is written");
    assert_eq!(trial.json("--stop trial")["stopped"], serde_json::json!([]));
    assert_eq!(other.try_wait().expect("is a child"), None);
    other.kill().and_then(|()| other.wait()).expect("ends");

    let output = trial.shell(
        "\"$PROGRAM\" --config trial/b/keyraft.toml serve > log 2>&1 &
        trap 'kill $!; wait' EXIT
        until grep -q KR1702 log; do kill -0 $!; sleep 0.1; done
        keyraft demo --start trial
        keyraft demo --stop trial",
    );
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(4) && error.contains("member b still runs"), "{output:?}");
}

#[test]
fn failed_start_keeps_the_group() {
    let trial = Trial::new();
    trial.start("");
    trial.json("--stop trial");
    trial.run("cp trial/b/pin saved; chmod 644 trial/b/pin");
    trial.refuses("--start trial", 1, "trial/b/log says why");
    assert_eq!(trial.run("find trial -name pid"), "");
    trial.run("mv saved trial/b/pin");
    assert_eq!(trial.start("").len(), 3);
}

#[test]
fn start_does_not_wait_for_a_member_that_has_left() {
    let trial = Trial::new();
    let killed = trial.start("")[1];
    trial.run(&format!(". trial/env; keyraft member leave c --yes; kill -9 {killed}"));
    assert_ne!(trial.start("")[1], killed);
    assert!(trial.run(". trial/env; keyraft status").contains("2 of 2 members in sync"));
}

#[test]
fn other_directories_are_left_alone() {
    let trial = Trial::new();
    trial.run("mkdir mine broken empty; echo a > mine/file; echo '{' > broken/demo.json");
    trial.refuses("--start mine", 2, "not empty");
    trial.refuses("--stop mine", 5, "has no group");
    trial.refuses("--start broken", 4, "is damaged");
    trial.refuses("--start trial --stop trial", 2, "cannot be used with");
    // These fail after they have written files.
    let long = "x".repeat(120);
    trial.refuses(&format!("--start {long}"), 3, "socket");
    trial.run(&format!("ln -s empty {long}"));
    trial.refuses(&format!("--start {long}"), 3, "socket");
    trial.run(&format!("rm {long}"));
    assert_eq!(
        trial.run("find . -mindepth 1 | sort | xargs"),
        "./broken ./broken/demo.json ./empty ./mine ./mine/file\n"
    );
}

#[test]
fn advice_starts_a_lost_member_and_creates_a_backup() {
    let trial = Trial::new();
    trial.start("");
    trial.run(". trial/env; keyraft key create aes:256 --label new; kill -9 $(cat trial/b/pid)");
    let status_when = |is_ready: &dyn Fn(&Value) -> bool| {
        let ask = |_| {
            std::thread::sleep(std::time::Duration::from_millis(200));
            serde_json::from_slice(&trial.shell(". trial/env; keyraft status --json").stdout).ok()
        };
        (0..300).filter_map(ask).find(is_ready).expect("the status comes")
    };
    let is_lost = |status: &Value| status["members"][1]["in_sync"] == false && status["can_change"] == true;
    let start = status_when(&is_lost)["steps"][0]["command"].as_str().expect("is a command").to_string();
    assert!(start.contains(" demo --start /"), "{start}");
    let error = String::from_utf8(trial.shell("keyraft --config trial/b/keyraft.toml key list").stderr);
    assert!(error.as_ref().is_ok_and(|error| error.contains(&start)), "{error:?}");
    trial.run(&start);

    let well = status_when(&|status| status["well"] == true && status["attention"][0]["kind"] == "backup");
    let socket = well["members"][2]["socket"].as_str().expect("is a path");
    trial.run(&format!("cd /; keyraft --socket '{socket}' member list"));
    trial.run(well["attention"][0]["step"]["command"].as_str().expect("is a command"));
    status_when(&|status| status["well"] == true && status["attention"] == serde_json::json!([]));
}
