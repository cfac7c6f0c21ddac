//! Controls an application that loads the module: tests/src/bin/pkcs11-client.

use crate::clients::{PIN, module};
use crate::group::write_private;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// The timeout of an answer.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(90);

/// The path of the application.
pub fn program() -> PathBuf {
    crate::group::built_program("pkcs11-client")
}

/// A command that starts the application in one of its modes, with a configuration that `keyraft client add`
/// has written.
pub fn client_command(program: Command, dir: &Path, mode: &str) -> Command {
    client_command_with_config(program, &dir.join("client.toml"), mode)
}

/// The same with this configuration.
pub fn client_command_with_config(mut program: Command, config: &Path, mode: &str) -> Command {
    program.arg(module()).args(["test", PIN, mode]).env("KEYRAFT_CONFIG", config);
    program.env("XDG_CACHE_HOME", config.with_file_name("cache"));
    program
}

/// An application that reads commands. It is killed when this is dropped.
#[derive(Debug)]
pub struct TestApplication {
    child: Child,
    input: ChildStdin,
    answers: Receiver<String>,
}

impl TestApplication {
    /// Starts it.
    pub fn start(mut command: Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("starts");
        let input = child.stdin.take().expect("is piped");
        let lines = BufReader::new(child.stdout.take().expect("is piped")).lines();
        let (send, answers) = channel();
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| send.send(line)));
        Self { child, input, answers }
    }

    /// Starts it with this configuration.
    pub fn with_config(config: &Path) -> Self {
        Self::start(client_command_with_config(Command::new(program()), config, "commands"))
    }

    /// Sends a command.
    pub fn send(&mut self, command: &str) {
        writeln!(self.input, "{command}").expect("the application reads commands");
    }

    /// Returns the answer to this command.
    pub fn receive(&mut self, command: &str) -> String {
        let answer = self.answers.recv_timeout(ANSWER_LIMIT);
        answer.unwrap_or_else(|error| panic!("'{command}' is not answered within {ANSWER_LIMIT:?}: {error}"))
    }

    /// Sends a command, and returns its answer.
    pub fn request(&mut self, command: &str) -> String {
        self.send(command);
        self.receive(command)
    }

    /// Returns the result of a command that must succeed.
    pub fn receive_ok(&mut self, command: &str) -> String {
        let answer = self.receive(command);
        let value =
            answer.strip_prefix("ok").unwrap_or_else(|| panic!("'{command}' is answered by '{answer}'"));
        value.trim().to_string()
    }

    /// Sends a command that must succeed, and returns its result.
    pub fn request_ok(&mut self, command: &str) -> String {
        self.send(command);
        self.receive_ok(command)
    }

    /// Sends a command that must fail, and returns the error code.
    pub fn request_error(&mut self, command: &str) -> String {
        let answer = self.request(command);
        let rest =
            answer.strip_prefix("error ").unwrap_or_else(|| panic!("'{command}' is answered by '{answer}'"));
        rest.split(' ').next().unwrap_or_default().to_string()
    }

    /// Repeats a command until its answer begins with this text, and returns that answer. The limit is a number of
    /// attempts, so a stall of the machine does not count against it.
    pub fn wait_for_answer(&mut self, command: &str, expected: &str) -> String {
        let mut answer = String::new();
        for _ in 0..80 {
            answer = self.request(command);
            if answer.starts_with(expected) {
                return answer;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        panic!("'{command}' is answered by '{answer}', not by '{expected}'");
    }

    /// Opens a session, and logs in as the user.
    pub fn login(&mut self) -> String {
        let session = self.request_ok("open");
        self.request_ok(&format!("login {session}"));
        session
    }

    /// Kills the process.
    pub fn kill(&mut self) {
        self.child.kill().expect("can be killed");
        self.child.wait().expect("ends");
    }
}

impl Drop for TestApplication {
    fn drop(&mut self) {
        // There is nothing else to do if this fails.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Writes a configuration with this line in place of the members, and a cache of its own.
pub fn config_with(client: &Path, name: &str, line: &str) -> PathBuf {
    let dir = client.with_file_name(name);
    crate::copy_folder(client, &dir);
    let text = fs::read_to_string(dir.join("client.toml")).expect("was written");
    let members = text.lines().find(|line| line.starts_with("members")).expect("has members");
    write_private(&dir.join("client.toml"), &text.replace(members, line));
    dir.join("client.toml")
}

/// A process that is logged in, and its session.
pub fn log_in(config: &Path) -> (TestApplication, String) {
    let mut process = TestApplication::with_config(config);
    let session = process.login();
    (process, session)
}
