//! Rust programs: the cryptoki crate.

use keyraft_tests::TokenKind;
use keyraft_tests::clients::{StepRunner, Target, check_success, compare, finish, group};
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn cryptoki() {
    compare("cryptoki", |t| t.run_script(program(t, "steps"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_threads_stay_logged_in_while_one_changes_the_pin() {
    let group = group(TokenKind::Embedded).await;
    let target = Target::group("a group on embedded", &group);
    let output = finish(program(&StepRunner::new(&target), "set-pin")).and_then(check_success);
    assert_eq!(output.map(drop), Ok(()));
}

/// The command that runs tests/src/bin/pkcs11-client, which lists the values of `mode`.
pub fn program(t: &StepRunner<'_>, mode: &str) -> Command {
    let mut command = t.command(env!("CARGO_BIN_EXE_pkcs11-client"));
    command.arg(&t.target.module).args([&t.target.label, &t.target.pin, mode]);
    command
}
