//! Rust programs: the cryptoki crate.

use keyraft_tests::clients::{StepRunner, compare};
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn cryptoki() {
    compare("cryptoki", |t| t.run_script(program(t, "steps"))).await;
}

/// The command that runs tests/src/bin/pkcs11-client. `mode` is "steps", "rounds" or "commands".
pub fn program(t: &StepRunner<'_>, mode: &str) -> Command {
    let mut command = t.command(env!("CARGO_BIN_EXE_pkcs11-client"));
    command.arg(&t.target.module).args([&t.target.label, &t.target.pin, mode]);
    command
}
