//! Runs a script in the directory of a prepared group, and collects the JSON of its commands.
//!
//! | line | meaning |
//! | --- | --- |
//! | `a: key list` | runs a command with `--json` and the configuration of the member `a`. It has to succeed |
//! | `a 5: key show none` | the same with another exit code |
//! | `a (pem): key show web --pem` | records it under a heading of its own, because its output has another form |
//! | `a: status \| /lock /pending=0` | repeats it until these JSON pointers are not null, or have these values |
//! | `a first: dashboard` | ends the command after its first output |
//! | `setup DIR: ARGUMENTS` | runs `setup` in this directory, without the rights of root |
//! | `install` | the following commands use a copy of the program that has the module beside it, as after `make build` |
//! | `start a`, `kill a` | starts or kills a member |
//! | `faults a RULE` | sets the faults of a member's shim |
//! | `device a` | configures a device that seals the member's PIN |
//! | `application FILE` | starts an application with this configuration, which signs once and stays connected |
//! | `sh LINE` | runs a line of the shell |
//! | `let NAME TEXT`, `port NAME`, `take NAME POINTER` | sets `$NAME` to a text, a free port, or a part of the last output |

use super::fields::{Printed, STANDARD_ERROR};
use clap::CommandFactory;
use keyraft_node::cli::Cli;
use keyraft_tests::clients::{finish, module, tool};
use keyraft_tests::group::{CommandOutput, SOFTHSM, free_port};
use keyraft_tests::pin_key::Device;
use keyraft_tests::test_application::{TestApplication, log_in};
use keyraft_tests::{Group, eventually};
use serde_json::{Deserializer, Value};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// As root, `setup` needs the accounts of the package.
const NOBODY: u32 = 65_534;

struct Runner<'a> {
    group: &'a mut Group,
    /// The file, number and text of the present line.
    place: String,
    variables: BTreeMap<String, String>,
    applications: Vec<TestApplication>,
    last_output: Value,
    printed: Printed,
}

/// Panics at the first line that fails.
pub async fn run(name: &str, script: &str, group: &mut Group) -> Printed {
    let variables = [("SOFTHSM", SOFTHSM), ("TESTS", env!("CARGO_MANIFEST_DIR"))];
    let mut runner = Runner {
        group,
        place: String::new(),
        variables: variables.map(|(name, value)| (name.into(), value.into())).into(),
        applications: Vec::new(),
        last_output: Value::Null,
        printed: Printed::default(),
    };
    for (line, number) in
        script.lines().zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
    {
        runner.place = format!("{name}.txt:{number}: {line}");
        runner.run_line(&runner.expand(line)).await;
    }
    runner.printed
}

impl Runner<'_> {
    fn expand(&self, line: &str) -> String {
        let mut line = line.to_string();
        for (name, value) in &self.variables {
            line = line.replace(&format!("${name}"), value);
        }
        // Only a script that uses PyKMIP needs it to be installed.
        if line.contains("$PYTHON") { line.replace("$PYTHON", &tool("python/bin/python")) } else { line }
    }

    fn member(&self, name: &str) -> usize {
        let index = self.group.members.iter().position(|member| member.name == name);
        index.unwrap_or_else(|| panic!("{}: '{name}' is no member and no directive", self.place))
    }

    fn set(&mut self, name: &str, value: String) {
        self.variables.insert(name.into(), value);
    }

    async fn run_line(&mut self, line: &str) {
        let (directive, rest) = split(line, " ");
        let (name, argument) = split(rest, " ");
        match directive {
            "let" => self.set(name, argument.into()),
            "port" => self.set(name, free_port().to_string()),
            "take" => {
                let text = self.last_output.pointer(argument).and_then(|part| {
                    part.as_str().map(String::from).or_else(|| part.as_u64().map(|number| number.to_string()))
                });
                self.set(name, text.unwrap_or_else(|| panic!("{}: not in {}", self.place, self.last_output)));
            }
            "sh" => self.shell(rest),
            "install" => self.install(),
            "start" => self.group.start(self.member(name)).await,
            "kill" => self.group.kill(self.member(name)),
            "faults" => self.group.members[self.member(name)].set_token_faults(argument),
            "device" => {
                let member = &self.group.members[self.member(name)];
                Device::softhsm(member).configure(member, "first");
            }
            "application" => {
                let (mut application, session) = log_in(&self.group.path(name));
                let key = application.request_ok(&format!("ec {session} token signs"));
                application.request_ok(&format!("sign {session} {key}"));
                self.applications.push(application);
            }
            "setup" => self.set_up(name.trim_end_matches(':'), argument),
            _ => self.run_command(line).await,
        }
    }

    fn finish(&self, command: Command) -> CommandOutput {
        let output = finish(command).unwrap_or_else(|error| panic!("{}: {error}", self.place));
        assert_eq!(output.code, 0, "{}\n{}", self.place, output.text());
        output
    }

    fn shell(&self, line: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("umask 077; {line}")]).current_dir(self.group.path(""));
        self.finish(shell);
    }

    fn install(&mut self) {
        let program = self.group.path("keyraft");
        fs::copy(&self.group.program, &program).expect("is copied");
        fs::copy(module(), self.group.path("libkeyraft_pkcs11.so")).expect("is copied");
        self.group.program = program;
    }

    fn set_up(&mut self, dir: &str, arguments: &str) {
        // The build's directory may be closed to other users.
        self.shell(&format!("chmod 711 .; mkdir -p {dir}"));
        let dir = self.group.path(dir);
        fs::copy(&self.group.program, dir.join("keyraft")).expect("is copied");
        let mut command = Command::new(dir.join("keyraft"));
        command
            .args(format!("--json --config keyraft.toml setup --name a --data data {arguments}").split(' '));
        command.current_dir(&dir).env_remove("KEYRAFT_SOCKET").env_remove("NOTIFY_SOCKET");
        if rustix::process::geteuid().is_root() {
            self.shell(&format!("chown -R {NOBODY} {}", dir.display()));
            command.uid(NOBODY).gid(NOBODY);
        }
        self.record("setup", &self.finish(command));
    }

    async fn run_command(&mut self, line: &str) {
        let (head, rest) = split(line, ": ");
        let ((head, form), (command, conditions)) = (split(head, " ("), split(rest, " | "));
        let (member, ending) = split(head, " ");
        let (member, words) = (self.member(member), Vec::from_iter(command.split(' ')));
        let heading =
            command_name(&words) + &if form.is_empty() { String::new() } else { format!(" ({form}") };
        let arguments = [&["--json"], &words[..]].concat();
        if ending == "first" {
            return self.printed.add(&heading, &[self.first_output(member, &arguments)]);
        }
        let code = if ending.is_empty() { 0 } else { ending.parse().expect(&self.place) };
        let attempt = async || {
            let output = self.group.run(member, &arguments).await;
            let value = json_values(&output.stdout).pop().unwrap_or_default();
            if output.code == code && conditions.split_whitespace().all(|condition| holds(condition, &value))
            {
                return Ok(output);
            }
            Err(format!("{}\nended with {}:\n{}", self.place, output.code, output.text()))
        };
        let output = match conditions {
            "" => attempt().await.unwrap_or_else(|error| panic!("{error}")),
            _ => eventually(attempt).await,
        };
        self.record(&heading, &output);
    }

    fn first_output(&self, member: usize, arguments: &[&str]) -> Value {
        let mut command = Command::new(&self.group.program);
        command.arg("--config").arg(self.group.members[member].dir.join("keyraft.toml")).args(arguments);
        let mut child = command.env_remove("KEYRAFT_SOCKET").stdout(Stdio::piped()).spawn().expect("starts");
        let first = Deserializer::from_reader(child.stdout.as_mut().expect("is piped")).into_iter().next();
        child.kill().and_then(|()| child.wait()).expect("ends");
        first.and_then(Result::ok).unwrap_or_else(|| panic!("{}\nprinted no JSON", self.place))
    }

    fn record(&mut self, heading: &str, output: &CommandOutput) {
        // Notes and warnings come before the JSON on standard error.
        let errors = output.stderr.find("{\n").map(|start| json_values(&output.stderr[start..]));
        let (mut results, errors) = (json_values(&output.stdout), errors.unwrap_or_default());
        assert!(results.len() + errors.len() > 0, "{}\nprinted no JSON:\n{}", self.place, output.text());
        self.printed.add(heading, &results);
        self.printed.add(&format!("{heading}{STANDARD_ERROR}"), &errors);
        self.last_output = results.pop().unwrap_or_default();
    }
}

/// The second part is empty if the text lacks the separator.
fn split<'a>(text: &'a str, separator: &str) -> (&'a str, &'a str) {
    text.split_once(separator).unwrap_or((text, ""))
}

/// The first words of a command line, as far as they name a command.
fn command_name(words: &[&str]) -> String {
    let root = Cli::command();
    let commands = words.iter().scan(&root, |command, word| {
        *command = command.find_subcommand(word)?;
        Some(command.get_name().to_string())
    });
    Vec::from_iter(commands).join(" ")
}

/// Empty unless the whole text is a sequence of JSON values.
fn json_values(text: &str) -> Vec<Value> {
    Deserializer::from_str(text).into_iter().collect::<Result<_, _>>().unwrap_or_default()
}

fn holds(condition: &str, output: &Value) -> bool {
    match split(condition, "=") {
        (pointer, "") => output.pointer(pointer).is_some_and(|value| !value.is_null()),
        (pointer, value) => output.pointer(pointer) == Some(&serde_json::from_str(value).expect(condition)),
    }
}
