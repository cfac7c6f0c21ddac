//! The `keyraft`, `make` and `cargo` commands in the documentation are valid.

use super::builds::table;
use super::licences::packages;
use super::source::{assert_none, files, inline_code, quoted, text};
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

fn commands(program: &str, line: &str) -> Vec<Vec<String>> {
    let is_start = |at: &usize| {
        let before = line[..*at].trim_end();
        let follows_variables = before.len() < *at && before.split(' ').all(|word| word.contains('='));
        !before.contains("# ")
            && !line[..*at].ends_with('-')
            && (before.is_empty()
                || follows_variables
                || BEFORE_COMMAND.iter().any(|end| before.ends_with(end)))
    };
    let starts = line.match_indices(program).map(|(at, _)| at).filter(is_start);
    let up_to_its_quote = |at: usize| match line[..at].ends_with('\'') {
        true => line[at..].split('\'').next().unwrap_or_default(),
        false => &line[at..],
    };
    // Configuration files have keys and sections of that name.
    starts
        .map(|at| words(up_to_its_quote(at)))
        .filter(|words| words.get(1).is_some_and(|word| word != "=" && word != "{"))
        .collect()
}

#[test]
fn commands_are_found_within_shell_syntax() {
    let line = "PIN=$(keyraft a 'b c' 2>x) | runuser -u keyraft -- keyraft d # then; keyraft e";
    assert_eq!(commands("keyraft ", line), [&["keyraft", "a", "b c"][..], &["keyraft", "d"]]);
    assert_eq!(commands("make ", "A=1 B=2 make c"), [["make", "c"]]);
    assert_eq!(commands("keyraft ", "help: 'keyraft a' shows it"), [["keyraft", "a"]]);
}

/// A sentence may name a command or a flag without its arguments.
fn is_incomplete(error: &clap::Error) -> bool {
    use ErrorKind::{DisplayHelpOnMissingArgumentOrSubcommand, MissingRequiredArgument, MissingSubcommand};
    matches!(
        error.kind(),
        DisplayHelpOnMissingArgumentOrSubcommand | MissingRequiredArgument | MissingSubcommand
    ) || error.to_string().contains("none was supplied")
}

/// Checks a program's commands on all pages. `problem` gets the words, and whether they are in a sentence.
fn check_commands(program: &str, count_min: usize, problem: impl Fn(&[String], bool) -> Option<String>) {
    let (mut problems, mut count) = (Vec::new(), 0);
    for path in files(&[".md"]) {
        let inline_count = inline_code(&text(&path)).len();
        for (number, line) in quoted(&text(&path)).iter().enumerate() {
            for words in commands(&format!("{program} "), line) {
                count += 1;
                let problem = problem(&words, number < inline_count);
                problems.extend(problem.map(|problem| format!("{path}: {line}\n{problem}")));
            }
        }
    }
    assert_none(&problems, "invalid commands:");
    assert!(count > count_min, "only {count} commands were found");
}

#[test]
fn documented_commands_are_valid() {
    check_commands("keyraft", 200, |words, is_prose| {
        let error = Cli::try_parse_from(words).err()?;
        (error.use_stderr() && !(is_prose && is_incomplete(&error))).then(|| error.to_string())
    });
}

#[test]
fn documented_make_targets_exist() {
    let exists = |target: &str| text("Makefile").contains(&format!("\n{target}:"));
    let is_known = |word: &str| match word.split_once('=') {
        Some((variable, _)) => text("Makefile").contains(&format!("$({variable})")),
        None => exists(word),
    };
    check_commands("make", 20, |words, _| words[1..].iter().find(|word| !is_known(word)).cloned());
    for target in ["demo", "test", "soak", "bench", "fix", "help"] {
        assert!(exists(target), "the Makefile lacks {target}");
    }
    assert!(text("README.md").contains("make demo") && text("README.md").contains("make test"));
    assert!(text(".ci/run").contains("make test"), "CI does not run the README's test command");
}

#[test]
fn documented_cargo_packages_and_targets_exist() {
    let mut packages = packages(&table("deny.toml"));
    packages.retain(|package| package["source"].is_null());
    let targets = || packages.iter().filter_map(|package| package["targets"].as_array()).flatten();
    let exists = |flag: &str, name: &str| match flag {
        "-p" | "--package" => packages.iter().any(|package| package["name"] == name),
        "--bin" | "--test" | "--bench" | "--example" => {
            targets().any(|target| target["kind"][0] == flag[2..] && target["name"] == name)
        }
        _ => true,
    };
    check_commands("cargo", 20, |words, _| Some(words.windows(2).find(|w| !exists(&w[0], &w[1]))?.join(" ")));
}
