//! The real command line parses every `keyraft` command in the documentation.

use super::source::{files, text};
use clap::Parser;
use clap::error::ErrorKind;
use keyraft_node::cli::Cli;

/// What can stand between the start of a line and a command.
const BEFORE_COMMAND: [&str; 12] =
    ["|", "&&", ";", "$(", "$", " --", "do", "until", "sudo", "root@c", "exec keyraft", "'"];

/// The words up to the end of a command, without quotes.
fn words(command: &str) -> Vec<String> {
    let (mut words, mut quote) = (String::new(), None);
    for c in command.replace(" 2>", " >").replace("';", ";").chars() {
        match (quote, c) {
            (Some(open), _) if open == c => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (None, '#' | '>' | '<' | '&' | '|' | ';' | ')') => break,
            (None, ' ') => words.push('\n'),
            _ => words.push(c),
        }
    }
    words.lines().filter(|word| !word.is_empty()).map(String::from).collect()
}

fn commands(line: &str) -> Vec<Vec<String>> {
    let is_start = |at: &usize| {
        let before = line[..*at].trim_end();
        !before.contains("# ")
            && !line[..*at].ends_with('-')
            && (before.is_empty() || BEFORE_COMMAND.iter().any(|end| before.ends_with(end)))
    };
    let starts = line.match_indices("keyraft ").map(|(at, _)| at).filter(is_start);
    // Configuration files have keys and sections of that name.
    starts
        .map(|at| words(&line[at..]))
        .filter(|words| words.get(1).is_some_and(|word| word != "=" && word != "{"))
        .collect()
}

#[test]
fn commands_are_found_within_shell_syntax() {
    let line = "PIN=$(keyraft a 'b c' 2>x) | runuser -u keyraft -- keyraft d # then; keyraft e";
    assert_eq!(commands(line), [&["keyraft", "a", "b c"][..], &["keyraft", "d"]]);
}

/// A sentence may name a command or a flag without its arguments.
fn is_incomplete(error: &clap::Error) -> bool {
    use ErrorKind::{DisplayHelpOnMissingArgumentOrSubcommand, MissingRequiredArgument, MissingSubcommand};
    matches!(
        error.kind(),
        DisplayHelpOnMissingArgumentOrSubcommand | MissingRequiredArgument | MissingSubcommand
    ) || error.to_string().contains("none was supplied")
}

#[test]
fn documented_commands_are_valid() {
    let (mut problems, mut count) = (Vec::new(), 0);
    for path in files(&[".md"]) {
        for (number, part) in text(&path).replace("\\\n", " ").split("```").enumerate() {
            let is_prose = number % 2 == 0;
            let lines: Vec<&str> =
                if is_prose { part.split('`').skip(1).step_by(2).collect() } else { part.lines().collect() };
            for words in lines.iter().flat_map(|line| commands(&line.replace('\n', " "))) {
                count += 1;
                let Err(error) = Cli::try_parse_from(&words) else { continue };
                if error.use_stderr() && !(is_prose && is_incomplete(&error)) {
                    problems.push(format!("{path}: {}\n{error}", words.join(" ")));
                }
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(count > 200, "only {count} commands were found");
}
