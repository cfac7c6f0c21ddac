//! The result of a command, and assertions about it.

use keyraft_node::exit::Exit;

/// The result of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit code, or -1 after a signal.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl CommandOutput {
    /// The complete output.
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Panics unless the exit code is 0.
    #[track_caller]
    pub fn assert_success(&self) {
        assert_eq!(self.code, 0, "{}", self.text());
    }

    /// Panics unless the command has ended with this code, and has printed this text to standard error.
    #[track_caller]
    pub fn assert_error(&self, exit: Exit, text: &str) {
        assert!(
            self.code == i32::from(exit.code()) && self.stderr.contains(text),
            "no {exit:?} with '{text}': {self:?}"
        );
    }
}
