//! Rust programs: the cryptoki crate.

use keyraft_tests::clients::{StepRunner, compare, finish};
use keyraft_tests::group::CommandOutput;
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn cryptoki() {
    compare("cryptoki", run_steps).await;
}

/// The command that runs tests/src/bin/pkcs11-client. `mode` is "steps", "rounds" or "commands".
pub fn program(t: &StepRunner<'_>, mode: &str) -> Command {
    let mut command = t.command(env!("CARGO_BIN_EXE_pkcs11-client"));
    command.arg(&t.target.module).args([&t.target.label, &t.target.pin, mode]);
    command
}

fn run_steps(t: &mut StepRunner<'_>) {
    let output = finish(program(t, "steps")).unwrap_or_else(|error| CommandOutput {
        code: -1,
        stdout: String::new(),
        stderr: error,
    });
    t.add_script_steps(&output);
}
