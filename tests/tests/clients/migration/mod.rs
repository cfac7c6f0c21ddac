//! Keys that other programs have created move into a group, and these programs continue with them.

mod bind; // BIND's key files, and other formats
mod how_to; // docs/how-to/softhsm.md
mod softhsm; // damaged tokens, and what a group refuses

use keyraft_tests::Group;
use keyraft_tests::clients::{StepRunner, Target, finish_within, module};
use keyraft_tests::group::{SOFTHSM, program};
use std::time::Duration;

/// A script starts Java several times.
const SCRIPT_LIMIT: Duration = Duration::from_secs(240);

/// Runs commands in the group's directory, with the functions of programs.sh. Returns their standard output.
fn shell(group: &Group, script: &str) -> String {
    let target = Target::group("the group", group);
    let runner = StepRunner::new(&target);
    let mut bash = runner.command("bash");
    bash.args(["-c", &format!("{}\n{script}", include_str!("programs.sh"))]).current_dir(group.path(""));
    let path = std::env::var("PATH").expect("is set");
    bash.env("PATH", format!("{}:{path}:/usr/sbin", program().with_file_name("").display()));
    bash.env("KEYRAFT_MEMBER_CONFIG", group.members[0].dir.join("keyraft.toml"));
    bash.env("MODULE", SOFTHSM).env("KEYRAFT_MODULE", module());
    let output = finish_within(bash, SCRIPT_LIMIT).unwrap_or_else(|error| panic!("{script}: {error}"));
    assert_eq!(output.code, 0, "{script}\n{}", output.text());
    output.stdout
}

/// The blocks of `sh` in a text, with the paths of the test in place of the system's.
fn commands(text: &str) -> String {
    let blocks: String = text.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect();
    let script = blocks
        .replace("/var/lib/softhsm/tokens", "tokens")
        .replace("/usr/lib/x86_64-linux-gnu/pkcs11/libkeyraft_pkcs11.so", "$KEYRAFT_MODULE")
        .replace("/etc/keyraft", "etc-keyraft");
    assert!(!script.is_empty() && !script.contains(" /"), "it would leave the test's directory: {script}");
    script
}
