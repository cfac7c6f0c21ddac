//! What the slot advertises, what it wraps, and its codes for wrong data. mechanisms.py compares them with OpenSSL.

use keyraft_core::events::Event;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, Shim, SoftHsm};
use keyraft_tests::clients::{PIN, Target, finish_within, module, set_user_pin, tool};
use std::process::Command;
use std::time::Duration;

fn run(group: &Group, member: usize, functions: &str) {
    run_script("mechanisms.py", group, member, functions);
}

/// Runs functions of a script as an application that knows only one member.
pub fn run_script(name: &str, group: &Group, member: usize, functions: &str) {
    let keys = if functions == "outage" { "timeout_ms = 2000" } else { "" };
    let target = Target::group_as("mechanisms", group, "client.toml", member..member + 1, keys);
    let mut script = Command::new(tool("python/bin/python"));
    script.arg("-B").arg(format!("{}/tests/group/keys/{name}", env!("CARGO_MANIFEST_DIR")));
    script.arg(module()).arg(PIN).args(functions.split(' '));
    script.envs(target.environment).env("XDG_CACHE_HOME", group.path("cache"));
    finish_within(script, Duration::from_secs(300)).expect("ends").assert_success();
}

#[tokio::test]
async fn embedded_member_keeps_its_promises() {
    let group = Group::form(&[Embedded]).await;
    set_user_pin(&group).await;
    run(&group, 0, "advertised wrapping exact_wrapping embedded_limits derivation wrong_data");
    assert!(!group.members[0].log().contains(Event::TokenFailed.code()));
}

#[tokio::test]
async fn softhsm_member_keeps_its_promises_and_its_failure_is_no_wrong_data() {
    let group = Group::form(&[Shim]).await;
    set_user_pin(&group).await;
    run(&group, 0, "advertised wrapping");
    group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    run(&group, 0, "softhsm_limits derivation wrong_data stored_key");
    assert!(!group.members[0].log().contains(Event::TokenFailed.code()));
    // The health check uses none of these functions.
    group.members[0].set_token_faults("C_Decrypt fail 0x5\nC_Verify fail 0x6\nC_UnwrapKey fail 0x30");
    run(&group, 0, "outage");
}

#[tokio::test]
async fn token_with_another_padded_format_writes_rfc5649_and_reads_both() {
    let mut group = Group::prepare(&[Shim]);
    let (profile, rules) =
        (group.path("other.profile"), "mechanism 0x210B is 0x210A\nmechanism 0x210A is 0x2109\n");
    std::fs::write(&profile, rules).expect("is written");
    group.members[0].set_shim_variable("KEYRAFT_SHIM_PROFILE", &profile.display().to_string());
    group.create_group().await;
    set_user_pin(&group).await;
    run(&group, 0, "wrapping earlier_format");
}

#[tokio::test]
async fn mixed_group_wraps_at_each_member_and_after_a_loss() {
    let mut group = Group::form(&[SoftHsm, Shim, Embedded]).await;
    set_user_pin(&group).await;
    group.wait_applied().await;
    for member in [0, 2] {
        run(&group, member, "wrapping exact_wrapping wrong_data");
    }
    run(&group, 1, "stored_key");
    group.members[1].set_token_faults("C_Decrypt fail 0x5\nC_Verify fail 0x6\nC_UnwrapKey fail 0x30");
    run(&group, 1, "failover");
    group.members[1].set_token_faults("");
    group.stop(2).await;
    run(&group, 0, "wrapping");
}
