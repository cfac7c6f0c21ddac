//! Runs a test in a process of its own, for what concerns a whole process: its threads, its subscriber, its user.

use std::process::Command;

const MARK: &str = "KEYRAFT_TEST_CHILD";

/// What the parent has passed to [`command`]. None in the parent.
pub fn argument() -> Option<String> {
    std::env::var(MARK).ok()
}

/// Runs only the calling test again.
pub fn command(argument: &str) -> Command {
    // Another user may not be able to enter the directories above the program.
    let mut command = Command::new("/proc/self/exe");
    let test = std::thread::current().name().expect("has the name of its test").to_string();
    command.args(["--exact", &test, "--nocapture"]).env(MARK, argument).env_remove("RUST_LOG");
    command
}

/// The output of a test that passes.
pub fn output(command: &mut Command) -> String {
    let output = command.output().expect("starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    text
}

/// True in the new process. The parent gets false once that has passed.
pub fn enter() -> bool {
    let is_child = argument().is_some();
    if !is_child {
        output(&mut command(""));
    }
    is_child
}
