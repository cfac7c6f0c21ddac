//! Tests the HTTP port with OpenBao's clients, and against OpenBao itself. The tests are the Python files beside this
//! one, which are read when they run.

use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::tool;
use keyraft_tests::group::program;
use keyraft_tests::http::HttpGroup;
use keyraft_tests::member_faults::MemberFault;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn drawn_requests_get_the_answers_of_openbao() {
    run("differential.py").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn openbao_and_the_group_accept_each_others_ciphertexts_and_signatures() {
    run("same_keys.py").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_secrets_move_from_openbao_as_the_manual_says() {
    run("migration.py").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-http runs it"]
async fn clients_of_the_manual_work_while_members_fail() {
    run("programs.py").await;
}

/// Runs a script in the directory of a new group of three, where `keyraft` reaches the first member.
///
/// A script prints the name of a [`MemberFault`] to cause it, and any line to repair it. It gets a line on its standard
/// input when either is done.
async fn run(script: &str) {
    let mut http = HttpGroup::form(&[Embedded; 3]).await;
    let programs = program().with_file_name("").display().to_string();
    let path = [programs, tool("python/bin"), tool("http/bin"), "/usr/sbin:/usr/bin:/sbin:/bin".into()];
    let mut python = Command::new(tool("python/bin/python"));
    python.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/http").join(script));
    // The caller's variables could point the clients at another server.
    python.env_clear().envs(std::env::vars().filter(|(name, _)| name.starts_with("KEYRAFT_HTTP_")));
    python.current_dir(http.path("")).env("HOME", http.path("")).env("PATH", path.join(":"));
    python.env("KEYRAFT_MEMBER_CONFIG", http.members[0].dir.join("keyraft.toml"));
    python.env("MEMBER_URLS", [0, 1, 2].map(|index| http.url(index)).join(" "));
    python.env("PORT_CA", http.authority());
    python.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = python.spawn().expect("Python starts: run 'make deps-rest'");
    let mut input = child.stdin.take().expect("is a pipe");
    let mut lines = BufReader::new(child.stdout.take().expect("is a pipe")).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        println!("{line}");
        let faults = [MemberFault::PrimaryKilled, MemberFault::PrimaryStopped, MemberFault::OneSurvivor];
        let Some(fault) = faults.into_iter().find(|fault| format!("{fault:?}") == line) else { continue };
        // If the script has failed, its exit code says so.
        let lasts = async || {
            let _ = input.write_all(b"caused\n").await;
            let _ = lines.next_line().await;
        };
        fault.cause(&mut http, lasts).await;
        let _ = input.write_all(b"repaired\n").await;
    }
    assert!(child.wait().await.expect("has started").success(), "{script} has failed");
}
