//! `keyraft token check`, and the same messages from `init` and `join`.

use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, Shim, SoftHsm};
use keyraft_tests::commands::{run, run_json};
use keyraft_tests::group::{PIN, SOFTHSM, create_token, write_private};
use keyraft_tests::token::softhsm_objects;
use keyraft_tests::{Group, STEP_LIMIT, TokenKind};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

/// The first member's token exists, and is empty.
fn prepare(kinds: &[TokenKind]) -> Group {
    let mut group = Group::prepare(kinds);
    create_token(&group.path("a/softhsm2.conf"), "token-a");
    group.environment.push(("KEYRAFT_TEST_TOKEN".into(), "0".into()));
    group
}

fn step<'a>(report: &'a Value, name: &str) -> &'a Value {
    let found = report["steps"].as_array().expect("has steps").iter().find(|step| step["step"] == name);
    found.unwrap_or_else(|| panic!("no step '{name}': {report:#}"))
}

/// A check of the first member's token that runs in the background.
struct RunningCheck(Child, Lines<BufReader<ChildStdout>>);

impl RunningCheck {
    fn start(group: &Group, option: &str) -> Self {
        let mut command = Command::new(&group.program);
        command.args(["token", "check", option, "--config"]).arg(group.path("a/keyraft.toml"));
        command.envs(group.environment.clone()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("starts");
        let lines = BufReader::new(child.stdout.take().expect("is piped")).lines();
        Self(child, lines)
    }

    async fn wait_for(&mut self, text: &str) {
        let read = async { while !self.1.next_line().await.expect("reads").expect(text).contains(text) {} };
        tokio::time::timeout(STEP_LIMIT, read).await.expect(text);
    }

    fn interrupt(&self) {
        let pid = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).expect("runs");
        kill_process(pid, Signal::INT).expect("belongs to this test");
    }

    async fn assert_exit(mut self, exit: Exit) {
        let status =
            tokio::time::timeout(STEP_LIMIT, self.0.wait()).await.expect("ends").expect("is a child");
        assert_eq!(status.code(), Some(exit.code().into()));
    }
}

#[tokio::test]
async fn printed_section_founds_a_group_whose_objects_later_checks_leave_alone() {
    let mut group = prepare(&[SoftHsm]);
    let conf = group.path("a/softhsm2.conf").display().to_string();
    let mut foreign = Command::new("pkcs11-tool");
    foreign.env("SOFTHSM2_CONF", &conf).args(["--module", SOFTHSM, "--pin", PIN]);
    foreign.args(["--keygen", "--key-type", "aes:32", "--label", "keyraft-check-foreign"]);
    assert!(foreign.output().await.expect("runs").status.success());

    group.environment.push(("SOFTHSM2_CONF".into(), conf.clone()));
    let text = run(&group, 0, &format!("token check --module {SOFTHSM} --pin-file a/pin"), Exit::Done).await;
    group.environment.pop();
    assert!(text.contains("\nrole: full\n") && !group.members[0].data().exists(), "{text}");
    let old = std::fs::read_to_string(group.path("a/keyraft.toml")).expect("reads");
    let at = |text: &str, section| text.find(section).expect("has the section");
    group.members[0]
        .edit_config(&old[at(&old, "[token]")..at(&old, "[domain]")], &text[at(&text, "[token]")..]);
    run_json(&group, "init").await;
    group.start(0).await;
    group.wait_in_sync().await;
    run_json(&group, "key create ec:p256 --label web").await;

    let objects = || {
        let mut objects = softhsm_objects(&group.members[0]);
        objects.sort_by_key(|object| (object.id.clone(), object.kind.clone()));
        objects
    };
    let before = objects();
    assert_eq!(before.iter().filter(|object| !object.label.starts_with("kr1:")).count(), 1, "{before:?}");
    for line in ["token check", "token check --write"] {
        let report = run_json(&group, line).await;
        for name in [
            "sessions",
            "create, use, rotate and delete rsa:2048",
            "import and use a value of ec:p521",
            "refuse to decrypt with the transport key",
            "restore from the recovery key",
            "hand a key on by cloning",
        ] {
            assert_eq!(step(&report, name)["verdict"], "ok", "{report:#}");
        }
        let json = report.to_string();
        assert!(json.contains("SOFTHSM2_CONF") && !json.contains(&conf) && !json.contains(PIN), "{json}");
        assert_eq!(objects(), before, "{line}");
    }
    run_json(&group, "key sign web --in so-pin").await;
}

#[tokio::test]
async fn check_tries_the_pin_once_cleans_up_after_ctrl_c_and_watches_a_reset() {
    let group = prepare(&[Shim]);
    let member = &group.members[0];
    member.set_token_faults("C_Login abort from 2");
    std::fs::create_dir(member.data()).expect("is created");
    write_private(&group.path("a/pin"), "another pin");
    let refused = group.run(0, &["token", "check", "--watch", "--json"]).await;
    refused.assert_error(Exit::Token, "refuses the PIN");
    let report: Value = serde_json::from_str(&refused.stdout).expect("is JSON");
    assert!(step(&report, "library")["verdict"] == "ok" && report["role"].is_null(), "{report:#}");
    member.set_token_faults("C_Login abort");
    for command in [&["token", "check"][..], &["init"]] {
        group.run(0, command).await.assert_error(Exit::Token, "was not tried again");
    }
    write_private(&group.path("a/pin"), PIN);
    member.set_token_option("label", "'absent'");
    group.run(0, &["token", "check"]).await.assert_error(Exit::Token, "no token matches");
    member.set_token_option("label", "'token-a'");

    // Only the removal of the keys searches, so the check cannot end before the signal.
    member.set_token_option("fips", "'off'");
    member.set_token_faults("C_FindObjectsInit hang");
    let mut check = RunningCheck::start(&group, "--write");
    check.wait_for("create a group").await;
    check.interrupt();
    member.set_token_faults("");
    check.assert_exit(Exit::Interrupted).await;
    assert_eq!(softhsm_objects(member), []);

    let mut check = RunningCheck::start(&group, "--watch");
    check.wait_for("the token works").await;
    member.set_token_faults("* reset times 1");
    check.wait_for("returned CKR_").await;
    check.wait_for("a member would recover by itself").await;
    check.interrupt();
    check.wait_for("role: full").await;
    check.assert_exit(Exit::Done).await;
}

#[tokio::test]
async fn check_init_and_join_explain_a_refusal_alike_and_the_group_stays_as_it_is() {
    let mut group = prepare(&[Shim, Embedded]);
    assert_eq!(group.json(1, &["token", "check"]).await["role"], "full");
    assert!(!group.members[1].data().exists());
    group.json(1, &["init", "--create-token", "--token-so-pin-file", "so-pin"]).await;
    group.start(1).await;
    group.wait_count_in_sync(1).await;
    let report = group.json(1, &["token", "check", "--write"]).await;
    assert_eq!([&report["role"], &report["token"]["label"]], ["full", "check"], "a temporary token");

    let profile = group.path("device.profile");
    group.members[0].set_shim_variable("KEYRAFT_SHIM_PROFILE", &profile.display().to_string());
    for (rule, role, name, call) in [
        (
            "C_UnwrapKey CKA_TOKEN=true fail CKR_TEMPLATE_INCONSISTENT",
            "sealing",
            "take the SMK",
            "C_UnwrapKey with CKM_RSA_PKCS_OAEP and CKA_TOKEN returned CKR_TEMPLATE_INCONSISTENT",
        ),
        (
            "hide CKM_RSA_PKCS_OAEP",
            "none",
            "RSA-OAEP",
            "C_WrapKey with CKM_RSA_PKCS_OAEP returned CKR_MECHANISM_INVALID",
        ),
    ] {
        write_private(&profile, rule);
        let output = group.run(0, &["token", "check", "--write", "--json"]).await;
        output.assert_error(Exit::CheckFailed, "cannot be a member");
        let report: Value = serde_json::from_str(&output.stdout).expect("is JSON");
        let failed = step(&report, name);
        assert_eq!([&report["role"], &failed["verdict"], &failed["detail"]], [role, "failed", call]);
        let remedy =
            failed["remedy"].as_str().filter(|remedy| remedy.contains("policy")).expect("has a remedy");
        let message = format!("'{name}': {call}. {remedy}");
        group.run(0, &["init", "--replication", "smk"]).await.assert_error(Exit::Token, &message);
        group.join(0, 1, &[]).await.assert_error(Exit::Token, &message);
        assert_eq!(group.status(1).await.members.len(), 1);
    }
}

#[tokio::test]
async fn check_finds_the_ways_out_that_a_token_leaves_open() {
    let group = prepare(&[Shim, Embedded]);
    let embedded = group.json(1, &["token", "check"]).await;
    assert_eq!(step(&embedded, "keep locked keys from the host")["verdict"], "limited");
    assert_eq!(embedded["keeps_locked_keys"], false);

    let profile = group.path("device.profile");
    group.members[0].set_shim_variable("KEYRAFT_SHIM_PROFILE", &profile.display().to_string());
    let attributes = "refuse to unwrap a locked key with other attributes";
    for (rules, expected) in [
        ("", &[][..]),
        // It accepts a shorter length, and ignores it.
        ("C_UnwrapKey drop CKA_VALUE_LEN", &[]),
        ("new drop CKA_UNWRAP_TEMPLATE", &[attributes]),
        // It protects only some key types.
        (
            "new drop CKA_UNWRAP_TEMPLATE\nC_UnwrapKey CKK_AES|CKK_EC CKA_MODIFIABLE|CKA_COPYABLE set \
             CKA_SENSITIVE=true CKA_EXTRACTABLE=false CKA_DERIVE=false CKA_COPYABLE=false CKA_MODIFIABLE=false",
            &[attributes],
        ),
        (
            "new drop CKA_UNWRAP_TEMPLATE CKA_MODIFIABLE CKA_COPYABLE",
            &[
                attributes,
                "refuse to copy a locked key with other attributes",
                "refuse to change a locked key",
            ],
        ),
        (
            "new CKA_ALLOWED_MECHANISMS set CKA_DECRYPT=true\nnew drop CKA_ALLOWED_MECHANISMS",
            &["refuse to use the locked SMK with another mechanism"],
        ),
        (
            "new CKA_ALLOWED_MECHANISMS set CKA_DERIVE=true\nnew drop CKA_ALLOWED_MECHANISMS",
            &["refuse to derive from a locked key"],
        ),
    ] {
        write_private(&profile, rules);
        let report = run_json(&group, "token check").await;
        let refused =
            report["steps"].as_array().expect("has steps").iter().filter(|step| step["verdict"] != "ok");
        let open: Vec<_> =
            refused.filter_map(|step| step["step"].as_str().filter(|name| name.contains("locked"))).collect();
        assert_eq!(open, expected, "{rules}: {report:#}");
        assert_eq!(report["keeps_locked_keys"], expected.is_empty());
    }
}

#[tokio::test]
async fn check_names_what_the_token_lacks_before_it_tries_the_pin() {
    let group = Group::prepare(&[Shim]);
    let member = &group.members[0];
    member.set_token_faults("C_Login abort");
    let check = async |text| group.run(0, &["token", "check"]).await.assert_error(Exit::Token, text);
    let tokens = member.token(Shim);
    let conf =
        std::fs::read_dir(&member.dir).expect("exists").chain(std::fs::read_dir(&tokens).expect("exists"));
    let conf = conf
        .flatten()
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|end| end == "conf"));
    check("is not initialized. Initialize it").await;

    let mut tool = std::process::Command::new("pkcs11-tool");
    tool.args([
        "--module",
        keyraft_tests::group::SOFTHSM,
        "--init-token",
        "--label",
        "token-a",
        "--so-pin",
        "12345678",
    ]);
    keyraft_tests::clients::finish({
        tool.env("SOFTHSM2_CONF", conf.expect("was written"));
        tool
    })
    .expect("ends")
    .assert_success();
    write_private(&group.path("a/pin"), "123");
    check("the token has no user PIN").await;
    check("takes PINs of 4 to 255 bytes, and the configured one is shorter").await;
}
