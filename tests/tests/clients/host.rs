//! What the module uses of its host. host.c has the checks.

use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{PIN, Target, add_client, finish_within, module};
use keyraft_tests::commands::run_json;
use keyraft_tests::group::{CommandOutput, write_private};
use keyraft_tests::{Group, root};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A group with an EC key, and the configurations for its sockets and for TLS.
async fn prepare(members: usize) -> (Group, [PathBuf; 2]) {
    let group = Group::form(&vec![Embedded; members]).await;
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/host.c");
    let mut compiler = Command::new("cc");
    compiler.args(["-Wall", "-Wextra", "-Werror", "-pthread", source, "-ldl", "-o"]).arg(group.path("host"));
    finish_within(compiler, Duration::from_secs(120)).expect("ends").assert_success();
    run_json(&group, "key create ec:p256 --label web").await;
    let remote = add_client(&group).await.join("client.toml");
    Target::group("sockets", &group);
    let local = group.path("client.toml");
    (group, [local, remote])
}

fn command(group: &Group, config: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(group.path("host"));
    command.arg(module()).arg(PIN).args(arguments);
    command.env("KEYRAFT_CONFIG", config).env("XDG_CACHE_HOME", group.path("cache"));
    command
}

fn run(command: Command) -> CommandOutput {
    let what = format!("{command:?}");
    let output = finish_within(command, Duration::from_secs(400)).expect("ends");
    assert_eq!(output.code, 0, "{what}: {}", output.text());
    print!("{}", output.stdout);
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn module_leaves_descriptors_threads_and_memory_of_its_host_alone() {
    let (group, configs) = prepare(3).await;
    for config in &configs {
        for check in ["descriptors", "standard-streams", "cancellation", "memory"] {
            assert_eq!(run(command(&group, config, &[check])).stderr, "", "{check}");
        }
        let mut forks = command(&group, config, &["fork"]);
        forks.env("KEYRAFT_DEBUG", "1");
        assert!(run(forks).stderr.contains("has not called C_Initialize since its fork"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_and_failovers_need_little_stack_and_no_signal() {
    let (mut group, configs) = prepare(3).await;
    for config in &configs {
        let text = std::fs::read_to_string(config).expect("was written");
        write_private(config, &format!("{text}ranking = \"round-robin\"\n"));
        for check in ["stack", "coroutine", "collector", "signals"] {
            let member = group.members[2].process().expect("runs").to_string();
            run(command(&group, config, &[check, &member]));
            group.kill(2);
            group.start(2).await;
            group.wait_in_sync().await;
        }
    }
}

/// One member, so that no other takes the callers.
#[tokio::test(flavor = "multi_thread")]
async fn more_threads_and_idle_workers_than_connections_all_sign() {
    let (group, [local, remote]) = prepare(1).await;
    // A login by PIN would take a hash for each worker.
    run_json(&group, "client set web --login certificate").await;
    for config in [&local, &remote] {
        run(command(&group, config, &["threads"]));
    }
    run(command(&group, &local, &["idle-workers", "300"]));
    run(command(&group, &remote, &["idle-workers", "2000"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn threads_and_forked_workers_sign_in_a_chroot() {
    if !root("chroot") {
        return;
    }
    let (group, [local, remote]) = prepare(1).await;
    let jail = tempfile::tempdir().expect("creates a directory");
    let jail = jail.path().to_str().expect("is UTF-8");
    run(command(&group, &local, &["chroot", jail]));
    // Only /etc/hosts has this name. Nothing answers at the address of a name server, which is 127.0.0.1 in a chroot.
    let by_name = std::fs::read_to_string(&remote).expect("was written").replace("127.0.0.1:", "localhost:");
    write_private(&remote, &format!("{by_name}fixed_members = true\n"));
    run(command(&group, &remote, &["chroot", jail, "fork"]));
}
