//! What `-` means in place of a path. It is a standard stream for an argument of the type [`StreamPath`], and is refused
//! for all other paths. So no command, however new, reads or creates a file of that name.

use crate::exit::{CommandError, Result};
use clap::builder::{MapValueParser, PathBufValueParser, TypedValueParser, ValueParserFactory};
use clap::{Arg, ArgMatches, Command};
use std::any::TypeId;
use std::path::{Path, PathBuf};

/// A path, or `-` for standard input or output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPath(PathBuf);

impl<T: Into<PathBuf>> From<T> for StreamPath {
    fn from(path: T) -> Self {
        Self(path.into())
    }
}

impl std::ops::Deref for StreamPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

impl AsRef<Path> for StreamPath {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl ValueParserFactory for StreamPath {
    type Parser = MapValueParser<PathBufValueParser, fn(PathBuf) -> Self>;

    fn value_parser() -> Self::Parser {
        PathBufValueParser::new().map(Self)
    }
}

/// Refuses a dash that stands for no stream.
pub(super) fn check(command: &Command, matches: &ArgMatches) -> Result<()> {
    let is_dash =
        |arg: &&Arg| matches.get_raw(arg.get_id().as_str()).into_iter().flatten().any(|value| value == "-");
    if let Some(arg) = command.get_arguments().filter(|arg| is_plain_path(arg)).find(is_dash) {
        let what = format!("{} cannot be standard input or output, which '-' stands for", name(arg));
        return Err(CommandError::usage(what, "give a path. For one that is named '-', write ./-"));
    }
    let below =
        matches.subcommand().and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    below.map_or(Ok(()), |(below, matches)| check(below, matches))
}

fn is_plain_path(arg: &Arg) -> bool {
    let kind = arg.get_value_parser().type_id();
    // A token's module is a text, which is a path or a word.
    let is_named_so =
        arg.get_value_names().into_iter().flatten().any(|name| name.split('|').any(|part| part == "FILE"));
    kind == TypeId::of::<PathBuf>() || kind == TypeId::of::<String>() && is_named_so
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
            let is_stream = arg.get_value_parser().type_id() == TypeId::of::<StreamPath>();
            let is_path = is_stream || is_plain_path(&arg);
            assert!(is_path || !sounds_like_path, "{path}: {id} has to be a PathBuf or a StreamPath");
            if !is_path {
                continue;
            }
            // The argument alone, because the others of its command may be required.
            let alone = Arg::new(arg.get_id().clone()).value_parser(arg.get_value_parser().clone());
            let alone = Command::new("keyraft")
                .arg(alone.value_names(arg.get_value_names().unwrap_or_default().to_vec()));
            let result = |value| check(&alone, &alone.clone().get_matches_from(["keyraft", value]));
            assert_eq!(result("./-"), Ok(()), "{path}: {id}");
            assert_eq!(result("-").is_ok(), is_stream, "{path}: {id}");
            *(if result("-").is_ok() { &mut streams } else { &mut refused }) += 1;
            let promises_stream =
                ["- for standard", "'-' is standard", "Standard input by", "Standard output by"]
                    .iter()
                    .any(|words| help.contains(words));
            assert!(result("-").is_ok() || !promises_stream, "{path}: {id}");
        }
        assert!(streams >= 30, "{streams}");
        assert!(refused > 40, "{refused}");
    }

    #[test]
    fn dashes_are_found_in_whole_command_lines() {
        for (line, refusal) in [
            ("key verify k --signature - --in data", None),
            ("key create aes:256 --label -", None),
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
