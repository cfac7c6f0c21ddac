//! Completes the help: commands by task, examples, and the table of the group's options.

use clap::{Arg, Command};
use keyraft_core::domain::{OPTIONS, Options};
use keyraft_core::duration;

/// A command shows the first lines that begin with its name.
const EXAMPLES: &str = include_str!("examples.txt");
const EXAMPLES_SHOWN: usize = 3;

/// For commands with many subcommands: the command, a heading, and the subcommands below it.
const TASKS: &[(&str, &str, &str)] = &[
    ("keyraft", "Everyday commands", "status key client partition pin backup dashboard"),
    ("keyraft", "Set up a member", "setup invite init join serve token recovery-key config demo"),
    (
        "keyraft",
        "Manage the group",
        "member option operator host-config address domain smk ceremony kmip-ca settings step-down",
    ),
    ("keyraft", "Diagnose and repair", "check coverage explain audit drill recover"),
    ("keyraft", DANGEROUS, "lock synchronize force-quorum force-restore migrate"),
    ("keyraft key", "Everyday commands", "list show create import csr"),
    ("keyraft key", "Use a key", "sign verify encrypt decrypt encapsulate decapsulate"),
    ("keyraft key", "Manage keys", "protect unprotect lock move copy adopt restore"),
    ("keyraft key", DANGEROUS, "delete purge release"),
    ("keyraft client", "Everyday commands", "list show add renew config authority"),
    ("keyraft client", "Manage access", "grant revoke set quota"),
    ("keyraft client", DANGEROUS, "remove"),
    (
        "keyraft member",
        "Commands",
        "list can-stop standby activate readmit set-address set-priority set-weight",
    ),
    ("keyraft member", DANGEROUS, "remove forget"),
    ("keyraft host-config", "Everyday commands", "list show create set"),
    (
        "keyraft host-config",
        "Clusters and servers",
        "add-cluster move-cluster remove-cluster add-server remove-server",
    ),
    ("keyraft host-config", DANGEROUS, "clear-clusters clear-servers delete"),
];
const DANGEROUS: &str = "Dangerous commands";

/// Completes the help of the command at `path`, and of all below it.
pub(super) fn complete(path: &str, mut command: Command) -> Command {
    if command.is_hide_set() {
        return command;
    }
    let tasks = TASKS.iter().filter(|(parent, ..)| *parent == path);
    let lists: String = tasks.map(|(_, heading, names)| task_list(&command, heading, names)).collect();
    if !lists.is_empty() {
        let options = heading(&command, "Options");
        command = command.help_template(format!(
            "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{lists}{options}\n{{options}}{{after-help}}"
        ));
    }
    let examples = EXAMPLES.lines().map(|line| format!("keyraft {line}"));
    let examples = examples.filter(|line| format!("{line} ").starts_with(&format!("{path} ")));
    let mut text = heading(&command, "Examples");
    text.extend(examples.take(EXAMPLES_SHOWN).map(|line| format!("\n  {line}")));
    text.extend(command.get_after_help().map(|rest| format!("\n\n{rest}")));
    let command = command.after_help(text).mut_args(with_unit_in_default);
    command.mut_subcommands(|below| complete(&format!("{path} {}", below.get_name()), below))
}

fn heading(command: &Command, text: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{text}:{style:#}")
}

/// clap has only one heading for all subcommands.
fn task_list(command: &Command, title: &str, names: &str) -> String {
    let width = command.get_subcommands().map(|below| below.get_name().len()).max().unwrap_or_default();
    let rows = names.split(' ').filter_map(|name| command.find_subcommand(name)).map(|below| {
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

/// The options of a group with their values and meanings.
pub(super) fn option_table() -> String {
    let entries = OPTIONS.iter().map(|option| {
        let (default, meaning) = ((option.value)(&Options::default()), option.meaning.replace('`', "'"));
        format!("\n  {}: {} [default: {default}]\n      {meaning}", option.name, option.values)
    });
    format!("Options of the group:{}", entries.collect::<String>())
}
