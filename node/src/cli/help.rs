//! Completes the help: commands by task, and examples.

use clap::{Arg, Command};
use derive_more::Display;
use keyraft_core::duration;

const EXAMPLES_SHOWN: usize = 3;

/// A heading in a list of commands, with a position below it.
#[derive(Clone, Copy, Default, Display, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    #[default]
    Hidden,
    #[display("Everyday commands")]
    Everyday(u8),
    #[display("Set up a member")]
    SetUp(u8),
    #[display("Use a key")]
    UseKey(u8),
    #[display("Manage keys")]
    ManageKeys(u8),
    #[display("Manage the group")]
    ManageGroup(u8),
    #[display("Diagnose and repair")]
    Diagnose(u8),
    #[display("Dangerous commands")]
    Dangerous(u8),
}

/// What a command adds to the help that clap derives. The fields are the constants of its `Action`.
#[derive(Default)]
pub(crate) struct Help {
    pub task: Task,
    pub examples: &'static [&'static str],
    pub verb_tasks: &'static [(&'static str, &'static str)],
    pub verbs: Vec<Help>,
}

/// Completes the help of the command at `path`, and of all below it.
pub(super) fn complete(path: &str, mut command: Command, help: &Help) -> Command {
    if command.is_hide_set() {
        return command;
    }
    let mut verbs = Vec::from_iter(help.verbs.iter().map(|verb| verb.task).zip(command.get_subcommands()));
    verbs.retain(|(task, _)| *task != Task::Hidden);
    verbs.sort_by_key(|(task, _)| *task);
    let tasks = verbs.chunk_by(|a, b| a.0.to_string() == b.0.to_string());
    let mut lists: String =
        tasks.map(|task| task_list(&command, &task[0].0.to_string(), task.iter().map(|row| row.1))).collect();
    for (title, names) in help.verb_tasks {
        lists +=
            &task_list(&command, title, names.split(' ').filter_map(|name| command.find_subcommand(name)));
    }
    if !lists.is_empty() {
        let options = heading(&command, "Options");
        command = command.help_template(format!(
            "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{lists}{options}\n{{options}}{{after-help}}"
        ));
    }
    let examples = help.examples.iter().map(|line| format!("keyraft {line}"));
    let examples = examples.filter(|line| format!("{line} ").starts_with(&format!("{path} ")));
    let mut text = heading(&command, "Examples");
    text.extend(examples.take(EXAMPLES_SHOWN).map(|line| format!("\n  {line}")));
    text.extend(command.get_after_help().map(|rest| format!("\n\n{rest}")));
    let command = command.after_help(text).mut_args(with_unit_in_default);
    let (mut verbs, shared) = (help.verbs.iter(), Help { examples: help.examples, ..Help::default() });
    command.mut_subcommands(|below| {
        complete(&format!("{path} {}", below.get_name()), below, verbs.next().unwrap_or(&shared))
    })
}

fn heading(command: &Command, text: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{text}:{style:#}")
}

/// clap has only one heading for all subcommands.
fn task_list<'a>(command: &Command, title: &str, verbs: impl Iterator<Item = &'a Command>) -> String {
    let width = command.get_subcommands().map(|below| below.get_name().len()).max().unwrap_or_default();
    let rows = verbs.map(|below| {
        let about = below.get_about().map(ToString::to_string).unwrap_or_default();
        [format!("  {:width$}", below.get_name()), about.split(". ").next().unwrap_or_default().into()]
    });
    format!("{}\n{}\n\n", heading(command, title), crate::output::name_value_table(rows))
}

/// Defaults are numbers of seconds, but the help teaches only one way to write a duration.
fn with_unit_in_default(arg: Arg) -> Arg {
    let is_duration = arg.get_value_names().is_some_and(|names| names == ["DURATION"]);
    let seconds = arg.get_default_values().first().and_then(|text| text.to_str()?.parse().ok());
    let Some((seconds, help)) = seconds.filter(|_| is_duration).zip(arg.get_help()) else { return arg };
    let help = format!("{help} [default: {}]", duration::format_seconds(seconds));
    arg.help(help).hide_default_value(true)
}
