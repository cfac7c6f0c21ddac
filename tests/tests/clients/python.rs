//! A script that uses python-pkcs11 from PyPI.

use keyraft_tests::clients::{StepRunner, compare, tool};
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn python() {
    compare("python-pkcs11", |t| t.run_script(program(t, "steps"))).await;
}

/// The command that runs the script. `mode` is "steps" or "rounds".
pub fn program(t: &StepRunner<'_>, mode: &str) -> Command {
    let mut command = t.command(&tool("python/bin/python"));
    command.arg(t.file("client.py", include_str!("client.py")));
    command.arg(&t.target.module).args([&t.target.label, &t.target.pin, &t.target.so_pin, mode]);
    command
}
