//! Reads the command line.
//!
//! The types of the commands' arguments are its only description. clap derives the parser from them, and their comments
//! become the help, the man pages and the completions. Tests parse every command of the manual
//! and every example of the help with the same parser, so none of these can name a flag that does not exist.
//!
//! Scripts depend on the command line. So each command and flag has one name, and a listing of each release proves that
//! its names and defaults are still accepted.
//!
//! [`Cli::read`] adds what clap cannot decide, because it depends on where a value came from or on the whole line:
//!
//! - A member that the line names wins over an operator's folder in the environment. Otherwise a variable that was left in
//!   a shell could send a change to another group.
//! - A configuration in the working directory is the default only if the machine has none, and only if the user or root
//!   owns it, because a configuration names a library to load.
//! - `-` is a standard stream for the arguments whose type says so, and an error for all other paths.
//! - The verb says whether the command only reads, which decides how a failure and an answer without a quorum are reported.
//!
//! A usage error repeats what was typed. It is escaped like all other output, and is JSON if `--json` asks for that.

pub(crate) mod global; // the options of all commands
pub(crate) mod help; // tasks and examples in the help
pub(crate) mod stream_path; // what `-` means in place of a path
pub(crate) mod values; // parsers of values, and names in place of ids

use crate::command::Command;
use crate::command::key::{Key, KeyCommand};
use crate::command::prelude::Action;
use crate::exit::{CommandError, Exit};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser};
use global::{DEFAULT_CONFIG, Global};
use help::Help;
use keyraft_core::escape;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The configuration file on a machine without that one.
const LOCAL_CONFIG: &str = "keyraft.toml";

/// The last words of commands that only read.
const QUERIES: [&str; 13] = [
    "list-tokens",
    "list-bindings",
    "list",
    "show",
    "get",
    "history",
    "watch",
    "status",
    "coverage",
    "explain",
    "verify",
    "authority",
    "find",
];

/// Keeps the keys of a group of PKCS#11 tokens identical.
#[derive(Debug, Parser)]
#[command(name = "keyraft", version, after_help = Exit::table())]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// The command line with its complete help.
    pub fn with_help() -> clap::Command {
        let examples =
            &["status", "status --watch --interval 5s", "key create ec:p256 --label web --if-absent"];
        help::complete(
            "keyraft",
            Self::command(),
            &Help { examples, verbs: Command::verbs(), ..Help::default() },
        )
    }

    /// Reads the command line of this process, or exits with a usage error.
    pub fn read() -> Self {
        // Templates of containers set variables without a value, which count as missing.
        let unless_empty = |arg: clap::Arg| match arg.get_env().and_then(std::env::var_os) {
            Some(value) if value.is_empty() => arg.env(None),
            _ => arg,
        };
        let parse = |command: clap::Command| {
            let mut command = command.mut_subcommand("setup", |setup| setup.mut_args(unless_empty));
            let matches = command.try_get_matches_from_mut(std::env::args_os());
            matches.map(|matches| (command, matches))
        };
        // Describing all commands takes longer than most of them do, so it happens once. Only a command line that may end in
        // the help pays for a second description, with its layout.
        let parsed = parse(Self::command()).or_else(|_| parse(Self::with_help()));
        let (command, matches) =
            parsed.unwrap_or_else(|error| exit_with(&with_escaped_value(without_guesses(error))));
        let mut cli = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        if let Err(error) = stream_path::check(&command, &matches) {
            error.print(cli.global.json);
            std::process::exit(error.exit.code().into());
        }
        let is_explicit = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        // A variable in the environment must not send a command for a named member to another group.
        if !is_explicit("operator") && (is_explicit("config") || is_explicit("socket")) {
            cli.global.operator = None;
        }
        let is_default = matches.value_source("config") == Some(ValueSource::DefaultValue);
        if is_default && !matches!(cli.command, Command::Setup(_)) {
            cli.global.config = default_config(Path::new(DEFAULT_CONFIG), Path::new(LOCAL_CONFIG)).into();
        }
        cli.global.program = std::env::args_os().next().map(Into::into);
        cli.global.has_explicit_deadline = is_explicit("deadline");
        if let (Command::Demo(demo), Some((_, own))) = (&mut cli.command, matches.subcommand()) {
            demo.note_given(own);
        }
        if let Command::Key(KeyCommand { action: Key::Create(key), .. }) = &cli.command {
            cli.global.deadline = cli.global.deadline_to_generate(key.algorithm).as_secs();
        }
        let words = std::iter::successors(matches.subcommand(), |(_, below)| below.subcommand());
        let verb = words.last().map_or("", |(verb, _)| verb);
        cli.global.is_query = QUERIES.contains(&verb);
        // Reads of values are confirmed, unless the caller accepts an old answer.
        cli.global.shows_state =
            matches!(verb, "list" | "show" | "get") && !matches!(cli.command, Command::Value(_));
        cli
    }
}

/// `local` if `system` does not exist. A configuration names a library to load, so another user's file is not used.
fn default_config<'a>(system: &'a Path, local: &'a Path) -> &'a Path {
    let is_trusted = |file: std::fs::Metadata| [0, rustix::process::geteuid().as_raw()].contains(&file.uid());
    let is_missing = matches!(system.try_exists(), Ok(false));
    if is_missing && std::fs::metadata(local).is_ok_and(is_trusted) { local } else { system }
}

/// A name that is spelt alike can mean something else: `member remove` is not what `member recover` was, and
/// `--group-pin-file` is another PIN than `--so-pin-file`.
fn without_guesses(mut error: clap::Error) -> clap::Error {
    let guesses =
        [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg].map(|kind| error.remove(kind));
    // The usage would show the guess too.
    if guesses.iter().any(Option::is_some) {
        error.remove(ContextKind::Usage);
    }
    error
}

/// Once the error is a text, a line break in a label looks like one of its own.
fn with_escaped_value(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) {
        let value = ContextValue::String(escape::line(value));
        error.insert(ContextKind::InvalidValue, value);
    }
    error
}

/// Prints the help or a usage error, and exits. With `--json` the error is JSON like all others.
fn exit_with(error: &clap::Error) -> ! {
    let is_json = std::env::args_os().any(|argument| argument == "--json");
    // clap repeats a wrong argument as it is.
    let is_plain =
        std::env::args_os().all(|argument| !argument.to_string_lossy().contains(escape::is_needed));
    if !error.use_stderr() || (is_plain && !is_json) {
        error.exit();
    }
    let text = error.to_string();
    let (what, help) = text.split_once("\n\n").unwrap_or((&text, ""));
    CommandError::usage(what.trim_start_matches("error: "), help.trim()).print(is_json);
    std::process::exit(Exit::Usage.code().into())
}

#[cfg(test)]
mod tests;
