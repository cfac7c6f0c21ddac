//! What `-` means in place of a path. It is a standard stream for the arguments that are listed here, and is refused for
//! all others. So no command, however new, reads or creates a file of that name.

use crate::exit::{CommandError, Result};
use clap::{Arg, ArgMatches, Command};
use std::any::TypeId;
use std::path::PathBuf;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stream {
    Input,
    /// Standard input, also if the argument is missing.
    DefaultInput,
    Output,
}

use Stream::{DefaultInput, Input, Output};

/// The command, the id of the argument, and its stream.
const STREAMS: &[(&str, &str, Stream)] = &[
    ("join", "invitation", Input),
    ("setup", "join", Input),
    ("setup", "recovery_key_out", Output),
    ("apply", "file", Input),
    ("audit find", "file", Input),
    ("backup create", "file", Output),
    ("backup verify", "file", Input),
    ("backup list", "file", Input),
    ("backup restore", "file", Input),
    ("client add", "csr", Input),
    ("client add", "certificate", Input),
    ("client renew", "csr", Input),
    ("client renew", "certificate", Input),
    ("key import", "first", Input),
    ("key import", "file", Input),
    ("key import", "input", Input),
    ("key csr", "out", Output),
    ("key sign", "input", DefaultInput),
    ("key sign", "out", Output),
    ("key verify", "input", DefaultInput),
    ("key verify", "signature", Input),
    ("key encrypt", "input", DefaultInput),
    ("key encrypt", "out", Output),
    ("key decrypt", "input", DefaultInput),
    ("key decrypt", "out", Output),
    ("key encapsulate", "out", Output),
    ("key encapsulate", "secret", Output),
    ("key decapsulate", "input", DefaultInput),
    ("key decapsulate", "secret", Output),
    ("value put", "input", DefaultInput),
    ("value get", "out", Output),
];

/// Refuses a dash that stands for no stream, and two arguments that would both read standard input.
pub(super) fn check(command: &Command, matches: &ArgMatches) -> Result<()> {
    check_below("", command, matches)
}

fn check_below(path: &str, command: &Command, matches: &ArgMatches) -> Result<()> {
    let mut readers = Vec::new();
    for arg in command.get_arguments().filter(|arg| is_path(arg)) {
        let values = matches.get_raw(arg.get_id().as_str());
        let (is_missing, is_dash) =
            (values.is_none(), values.into_iter().flatten().any(|value| value == "-"));
        match stream(path, arg) {
            None if is_dash => {
                let what = format!("{} cannot be standard input or output, which '-' stands for", name(arg));
                return Err(CommandError::usage(what, "give a path. For one that is named '-', write ./-"));
            }
            Some(Input) if is_dash => readers.push(name(arg)),
            Some(DefaultInput) if is_dash || is_missing => readers.push(name(arg)),
            _ => {}
        }
    }
    if let [first, second, ..] = &readers[..] {
        let what = format!("{first} and {second} would both read standard input");
        return Err(CommandError::usage(what, "give a file for one of them"));
    }
    let below =
        matches.subcommand().and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    below.map_or(Ok(()), |(below, matches)| {
        check_below(format!("{path} {}", below.get_name()).trim_start(), below, matches)
    })
}

fn is_path(arg: &Arg) -> bool {
    let is_named_so =
        arg.get_value_names().into_iter().flatten().any(|name| name.split('|').any(|part| part == "FILE"));
    is_named_so || arg.get_value_parser().type_id() == TypeId::of::<PathBuf>()
}

fn stream(path: &str, arg: &Arg) -> Option<Stream> {
    STREAMS.iter().find(|(command, id, _)| *command == path && arg.get_id() == id).map(|(.., stream)| *stream)
}

fn name(arg: &Arg) -> String {
    match (arg.get_long(), arg.get_value_names()) {
        (Some(long), _) => format!("--{long}"),
        (None, Some([name, ..])) => name.to_string(),
        (None, _) => arg.get_id().as_str().to_uppercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;

    /// Every argument of every command, with the words of the command.
    fn all_arguments() -> Vec<(String, Arg)> {
        let (mut all, mut open) = (Vec::new(), vec![(String::new(), Cli::command())]);
        while let Some((path, command)) = open.pop() {
            let below =
                |below: &Command| (format!("{path} {}", below.get_name()).trim().to_string(), below.clone());
            open.extend(command.get_subcommands().map(below));
            all.extend(command.get_arguments().map(|arg| (path.clone(), arg.clone())));
        }
        all
    }

    #[test]
    fn dash_is_a_stream_or_is_refused_for_every_path() {
        let (mut streams, mut refused) = (0, 0);
        for (path, arg) in all_arguments() {
            let (id, help) =
                (arg.get_id().as_str(), arg.get_help().map(ToString::to_string).unwrap_or_default());
            let sounds_like_path = ["file", "dir", "folder", "path", "out"]
                .iter()
                .any(|word| id.split('_').any(|part| part == *word))
                || ["File ", "Directory ", "Folder "].iter().any(|word| help.starts_with(word));
            assert!(is_path(&arg) || !sounds_like_path, "{path}: {id} has to be a PathBuf");
            if !is_path(&arg) {
                continue;
            }
            // The argument alone, because the others of its command may be required.
            let alone = Arg::new(arg.get_id().clone()).value_parser(arg.get_value_parser().clone());
            let alone = Command::new("keyraft")
                .arg(alone.value_names(arg.get_value_names().unwrap_or_default().to_vec()));
            let result =
                |value| check_below(&path, &alone, &alone.clone().get_matches_from(["keyraft", value]));
            assert_eq!(result("./-"), Ok(()), "{path}: {id}");
            assert_eq!(result("-").is_ok(), stream(&path, &arg).is_some(), "{path}: {id}");
            *(if result("-").is_ok() { &mut streams } else { &mut refused }) += 1;
            let promises_stream =
                ["- for standard", "'-' is standard", "Standard input by", "Standard output by"]
                    .iter()
                    .any(|words| help.contains(words));
            assert!(result("-").is_ok() || !promises_stream, "{path}: {id}");
        }
        assert_eq!(streams, STREAMS.len(), "each row names an argument");
        assert!(refused > 40, "{refused}");
    }

    #[test]
    fn dashes_are_found_in_whole_command_lines() {
        for (line, refusal) in [
            ("key verify k --signature - --in data", None),
            ("key create aes:256 --label -", None),
            ("key verify k --signature -", Some("both read standard input")),
            ("key verify k --signature - --in -", Some("both read standard input")),
            ("key list --config -", Some("--config")),
            ("ceremony request --out -", Some("--out")),
            ("backup verify - --recovery-key a --recovery-key -", Some("--recovery-key")),
        ] {
            let matches = Cli::command().get_matches_from(format!("keyraft {line}").split(' '));
            match (check(&Cli::command(), &matches), refusal) {
                (Ok(()), None) => {}
                (Err(error), Some(text)) if error.message.contains(text) => {}
                other => panic!("{line}: {other:?}"),
            }
        }
    }
}
