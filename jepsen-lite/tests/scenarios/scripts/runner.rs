//! Executes the lines of a script in a process of its own, whose standard output and error are files.

use super::recording::{Placeholders, parse_json, part, plain, select};
use clap::Parser;
use keyraft_core::escape;
use keyraft_jepsen_lite::life::{Action, MACHINES, Site, block_on};
use keyraft_jepsen_lite::limits::RECOVERY_TIMEOUT;
use keyraft_jepsen_lite::sim::SimulatedSite;
use keyraft_node::cli::Cli;
use keyraft_node::encoding::to_pem;
use keyraft_node::exit::CommandError;
use keyraft_tests::group::{program, write_private};
use keyraft_token::{ModelToken, RecoveryKey};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const NAMES: [&str; MACHINES] = ["a", "b", "c", "d"];
/// The files NAME.key and NAME.pem have the only recovery keys that a simulated token imports.
const RECOVERY_KEYS: [&str; 3] = ["recovery", "second", "third"];
/// The lines of the recording begin with this.
const INDENT: &str = "    ";
const REPEAT_PAUSE: Duration = Duration::from_millis(200);

struct Runner {
    site: SimulatedSite,
    /// Read what commands have printed by themselves, on standard output and error.
    streams: [File; 2],
    variables: BTreeMap<String, String>,
    directives: BTreeMap<String, Vec<String>>,
    last_json: Value,
    last_errors: String,
    placeholders: Placeholders,
    /// What the present line of the script has recorded.
    recorded: Vec<String>,
}

/// Runs the files `common` and `script` of a directory, and writes the script with its new recording to `printed`.
pub fn run(mut site: SimulatedSite, dir: &Path) -> Result<(), String> {
    std::env::set_current_dir(site.dir()).expect("exists");
    NAMES.into_iter().enumerate().for_each(|(machine, name)| site.set_name(machine, name));
    for (name, private) in RECOVERY_KEYS.into_iter().zip(ModelToken::recovery_keys()) {
        let key = RecoveryKey::from_der(&private).expect("is a key");
        write_private(format!("{name}.key").as_ref(), &to_pem("PRIVATE KEY", &private));
        write_private(format!("{name}.pem").as_ref(), &to_pem("PUBLIC KEY", key.public()));
    }
    let mut runner = Runner {
        site,
        streams: ["stdout", "stderr"].map(|name| File::open(dir.join(name)).expect("opens")),
        variables: BTreeMap::new(),
        directives: BTreeMap::new(),
        last_json: Value::Null,
        last_errors: String::new(),
        placeholders: Placeholders::default(),
        recorded: Vec::new(),
    };
    let [common, script] =
        ["common", "script"].map(|name| fs::read_to_string(dir.join(name)).expect("reads"));
    runner.run_script(&common, &mut io::sink())?;
    runner.run_script(&script, &mut File::create(dir.join("printed")).expect("is created"))?;
    assert_eq!(runner.site.take_exits(), [], "members have exited by themselves");
    Ok(())
}

impl Runner {
    fn run_script(&mut self, script: &str, printed: &mut dyn Write) -> Result<(), String> {
        let lines = Vec::from_iter(script.lines().filter(|line| !line.starts_with(INDENT)));
        for step in lines.chunk_by(|_, next| next.starts_with('>')) {
            writeln!(printed, "{}", step.join("\n")).expect("writes");
            let body = step[1..].iter().map(|line| line.strip_prefix("> ").unwrap_or(&line[1..]).to_string());
            let result = self.run_line(step[0], body.collect());
            // A directive often gets the same refusal for many commands, each of which has asserted its exit code.
            self.recorded.dedup_by(|line, before| line == before && line.starts_with("error: "));
            for line in self.recorded.drain(..) {
                writeln!(printed, "{INDENT}{line}").expect("writes");
            }
            result?;
        }
        Ok(())
    }

    fn expand(&self, line: &str) -> String {
        // A name comes before those that it begins with.
        self.variables
            .iter()
            .rev()
            .fold(line.into(), |line, (name, value)| line.replace(&format!("${name}"), value))
    }

    fn record(&mut self, lines: impl IntoIterator<Item = impl AsRef<str>>) {
        for line in lines.into_iter().filter(|line| !line.as_ref().trim().is_empty()) {
            self.recorded.push(self.placeholders.replace(line.as_ref().trim_end(), &self.variables));
        }
    }

    fn run_line(&mut self, line: &str, body: Vec<String>) -> Result<(), String> {
        let line = self.expand(line);
        let (directive, rest) = split(&line, " ");
        let (name, argument) = split(rest, " ");
        match directive {
            "" | "#" => {}
            "define" => drop(self.directives.insert(name.into(), body)),
            "take" => {
                let found = part(&self.last_json, argument.trim_start_matches('/'));
                let first = found.as_array().map_or(&found, |list| list.first().unwrap_or(&Value::Null));
                assert!(!first.is_null(), "{argument} is not in {}", self.last_json);
                self.variables.insert(name.into(), plain(&found));
            }
            "quote" => {
                let (before, after) = split(argument, "...");
                let found =
                    self.last_errors.split_once(before).map(|(_, rest)| split(split(rest, "\n").0, after));
                let (found, _) = found.ok_or_else(|| format!("no {before} in {}", self.last_errors))?;
                self.variables.insert(name.into(), found.into());
            }
            "file" => {
                let text = String::from_iter(body.iter().map(|line| self.expand(line) + "\n"));
                write_private(name.as_ref(), &format!("{argument}{text}"));
            }
            "sh" => self.shell(rest)?,
            "start" => self.site.act(machine(name), Action::Start),
            "stop" => self.site.act(machine(name), Action::Stop),
            "kill" => self.site.act(machine(name), Action::Kill),
            "isolate" => self.site.act(machine(name), Action::Isolate(true)),
            "wait" => self.wait(Duration::from_secs(name.parse().expect("is a number"))),
            "until" => {
                let end = self.site.now() + RECOVERY_TIMEOUT;
                while let Err(why) = self.run_command(rest) {
                    assert!(self.site.now() < end, "{why}");
                    self.wait(REPEAT_PAUSE);
                }
            }
            _ => match self.directives.get(directive).cloned() {
                Some(lines) => {
                    lines
                        .iter()
                        .try_for_each(|line| self.run_line(&line.replace("$ARGS", rest), Vec::new()))?;
                }
                None => self.run_command(&line)?,
            },
        }
        Ok(())
    }

    fn wait(&mut self, time: Duration) {
        block_on(&mut self.site, async { tokio::time::sleep(time).await });
    }

    fn shell(&mut self, line: &str) -> Result<(), String> {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("umask 077; keyraft() {{ \"$0\" \"$@\"; }}; {line}")]).arg(program());
        let output = shell.output().expect("runs");
        self.record(String::from_utf8_lossy(&output.stdout).lines());
        output.status.success().then_some(()).ok_or_else(|| format!("{line}: {output:?}"))
    }

    fn take_printed(&mut self) -> [String; 2] {
        io::stdout().flush().expect("writes");
        self.streams.each_mut().map(|file| {
            let mut bytes = Vec::new();
            io::copy(file, &mut bytes).expect("reads");
            String::from_utf8_lossy(&bytes).into_owned()
        })
    }

    fn run_command(&mut self, line: &str) -> Result<(), String> {
        let (head, rest) = split(line, ": ");
        let ((name, code), (command, selection)) = (split(head, " "), split(rest, " | "));
        let (command, file) = split(command, " > ");
        let json_option = selection.starts_with('/').then_some("--json");
        let words =
            ["keyraft", "--config", "keyraft.toml"].into_iter().chain(json_option).chain(command.split(' '));
        self.take_printed();
        let result = Cli::try_parse_from(words)
            .map_err(|error| CommandError::usage(error.to_string().trim_start_matches("error: "), ""))
            .and_then(|cli| self.site.execute(machine(name), &cli));
        let [mut text, mut errors] = self.take_printed();
        self.last_json = parse_json(&text);
        match &result {
            Ok(output) if output.json.is_null() => {}
            Ok(output) => {
                text += &escape::lines(&format!("{}\n", output.text));
                self.last_json = output.json.clone();
            }
            Err(error) => errors += &escape::lines(&format!("error: {error}")),
        }
        let exit = result.map_or_else(|error| error.exit.code(), |_| 0);
        let failure = |why: String| format!("{line}\n{text}{errors}\n{why}");
        if exit != if code.is_empty() { 0 } else { code.parse().expect("is an exit code") } {
            return Err(failure(format!("the exit code is {exit}")));
        }
        let selected = select(selection, &text, &self.last_json).map_err(failure)?;
        if !file.is_empty() {
            write_private(file.as_ref(), &text);
        }
        self.record(selected);
        if exit != 0 || json_option.is_none() {
            self.record(errors.lines());
        }
        self.last_errors = errors;
        Ok(())
    }
}

fn machine(name: &str) -> usize {
    NAMES
        .iter()
        .position(|known| *known == name)
        .unwrap_or_else(|| panic!("'{name}' is no machine and no directive"))
}

/// The second part is empty if the text lacks the separator.
fn split<'a>(text: &'a str, separator: &str) -> (&'a str, &'a str) {
    text.split_once(separator).unwrap_or((text, ""))
}
