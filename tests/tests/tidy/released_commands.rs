//! The commands and flags of the releases from 0.3.0 on are accepted, with the same defaults.

use clap::{Arg, Command, CommandFactory};
use keyraft_node::cli::Cli;
use keyraft_tests::releases::{recorded, recording};
use std::collections::BTreeSet;

const FILE: &str = "commands.txt";
const REQUIRED: &str = " required";
/// The second names that 0.3.0 had for commands. The changelog lists them.
const WITHDRAWN_COMMANDS: [&str; 9] = [
    "host-config remove-clusters",
    "host-config remove-servers",
    "member add-standby",
    "member priority",
    "member recover",
    "member weight",
    "option show",
    "recovery-mode",
    "smk status",
];

/// The second names that 0.3.0 had for flags, by command.
const WITHDRAWN_FLAGS: [(&str, &str); 11] = [
    ("", "--deadline"),
    ("backup restore", "--so-pin-env --so-pin-file"),
    ("drill", "--seconds"),
    ("force-quorum", "--yes-this-loses-the-others"),
    ("force-restore", "--so-pin-env --so-pin-file --yes-this-loses-the-others"),
    // These two accept --timeout as the global flag, which is listed once.
    ("host-config create", "--command-deadline --deadline --timeout"),
    ("host-config set", "--command-deadline --deadline --timeout"),
    ("init", "--so-pin-env --so-pin-file"),
    ("join", "--so-pin-env --so-pin-file"),
    (
        "recover",
        "--accept-token --discard-other-members --recovery-key --so-pin-env --so-pin-file --yes-this-loses-the-others",
    ),
    ("token seal-pin", "--so-pin-file"),
];

/// The beginnings of the hidden lines with which the `setup` of 0.3.0 ran its own program.
const STEPS_OF_SETUP: [&str; 3] =
    ["keyraft setup-restore:", "keyraft init: --again ", "keyraft init: --end-with-parent "];

fn is_withdrawn(line: &str) -> bool {
    let (path, property) = line.split_once(':').expect("begins with a command");
    let (command, flag) =
        (path.trim_start_matches("keyraft").trim_start(), property.split_whitespace().next());
    WITHDRAWN_COMMANDS.contains(&command)
        || STEPS_OF_SETUP.iter().any(|start| line.starts_with(start))
        || WITHDRAWN_FLAGS
            .iter()
            .any(|(of, flags)| *of == command && flags.split(' ').any(|it| Some(it) == flag))
}

/// One line for each thing that a script can rely on, under every name. A global flag is listed once.
fn describe(path: &str, command: &Command, lines: &mut BTreeSet<String>) {
    lines.insert(format!("{path}:"));
    let positionals = command.get_positionals().enumerate().map(|(at, arg)| (format!("#{}", at + 1), arg));
    let flags = command.get_arguments().flat_map(|arg| {
        let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        let shorts = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
        let names = longs.map(|long| format!("--{long}")).chain(shorts.map(|short| format!("-{short}")));
        names.map(move |name| (name, arg))
    });
    for (name, arg) in positionals.chain(flags) {
        lines.extend(properties(arg).iter().map(|property| format!("{path}: {name}{property}")));
    }
    for subcommand in command.get_subcommands() {
        for name in std::iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
            describe(&format!("{path} {name}"), subcommand, lines);
        }
    }
}

fn properties(arg: &Arg) -> Vec<String> {
    if !arg.get_action().takes_values() {
        return vec![" switch".into()];
    }
    let mut properties = vec![" value".to_string()];
    for value in arg.get_possible_values() {
        properties.extend(value.get_name_and_aliases().map(|name| format!(" value {name}")));
    }
    properties.extend(arg.get_default_values().iter().map(|value| format!(" default {}", value.display())));
    properties.extend(arg.get_env().map(|name| format!(" variable {}", name.display())));
    properties.extend(arg.is_required_set().then(|| REQUIRED.to_string()));
    properties
}

#[test]
fn commands_and_flags_of_all_releases_are_accepted() {
    let mut present = BTreeSet::new();
    describe("keyraft", &Cli::command(), &mut present);
    if let Some(path) = recording(FILE) {
        let text: String = present.iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(path, text).expect("is written");
    }
    for path in recorded(FILE) {
        let text = std::fs::read_to_string(&path).expect("is there");
        let released: BTreeSet<&str> = text.lines().collect();
        assert!(released.len() > 100, "{} is incomplete", path.display());
        let lost = released.iter().filter(|line| !line.ends_with(REQUIRED) && !present.contains(**line));
        let lost: Vec<_> = lost.filter(|line| !is_withdrawn(line)).collect();
        assert!(lost.is_empty(), "{} had {lost:?}", path.display());

        let is_released_command =
            |line: &str| line.split_inclusive(':').next().is_some_and(|command| released.contains(command));
        let demanded: Vec<_> = present
            .iter()
            .filter(|line| line.ends_with(REQUIRED) && is_released_command(line))
            .filter(|line| !released.contains(line.as_str()))
            .collect();
        assert!(demanded.is_empty(), "{} did not require {demanded:?}", path.display());
    }
}
