//! A new command has to join the test of a group's life.

use keyraft_jepsen_lite::life::coverage::COMMANDS;
use keyraft_node::cli::Cli;

fn leaves(command: &clap::Command) -> Vec<String> {
    let below = |sub: &clap::Command| match leaves(sub) {
        none if none.is_empty() => vec![sub.get_name().to_string()],
        some => some.iter().map(|rest| format!("{} {rest}", sub.get_name())).collect(),
    };
    command.get_subcommands().flat_map(below).collect()
}

#[test]
fn every_command_is_drawn_or_listed_with_a_reason() {
    let mut unlisted = leaves(&<Cli as clap::CommandFactory>::command());
    for name in COMMANDS.iter().flat_map(|(_, names)| *names) {
        let at = unlisted.iter().position(|command| command == name);
        unlisted.remove(at.unwrap_or_else(|| panic!("'{name}' is no command, or is listed twice")));
    }
    assert!(
        unlisted.is_empty(),
        "draw {unlisted:?} in jepsen-lite/src/life/operations.rs, or give the reason why not in coverage.rs there"
    );
}
