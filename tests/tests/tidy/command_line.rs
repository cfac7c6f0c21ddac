//! All commands follow the rules of docs/reference/command-line.md.

use super::source::{inline_code, text};
use clap::{Command, Parser};
use keyraft_node::cli::Cli;
use keyraft_node::exit::Exit;

/// Actions that only one noun has. A synonym of a documented verb does not belong here.
const OWN_VERBS: &str = "accept activate adopt authority check config copy csr decapsulate decrypt encapsulate encrypt \
    example export find forget grant history import jwks lock move protect purge push quota readmit refresh release renew restrict resume \
    revoke rewrap rotate seal sign split standby suspend txn unprotect verify";

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|below| !below.is_hide_set())
}

fn all_commands() -> Vec<(String, Command)> {
    let (mut all, mut open) = (Vec::new(), vec![("keyraft".to_string(), Cli::with_help())]);
    while let Some((path, command)) = open.pop() {
        open.extend(visible(&command).map(|below| (format!("{path} {}", below.get_name()), below.clone())));
        all.push((path, command));
    }
    assert!(all.len() > 100);
    all
}

#[test]
fn every_help_has_a_valid_example_and_lists_each_subcommand_once() {
    for (path, mut command) in all_commands() {
        let names: Vec<String> =
            visible(&command).map(|below| format!("\n  {} ", below.get_name())).collect();
        for help in [command.render_help(), command.render_long_help()].map(|help| help.to_string()) {
            let (lists, examples) = help.split_once("Examples:\n").expect(&path);
            assert!(examples.starts_with(&format!("  {path}")), "{help}");
            names.iter().for_each(|name| assert_eq!(lists.matches(name).count(), 1, "{name}: {help}"));
        }
        let after_help = command.get_after_help().expect(&path).to_string();
        for line in after_help.lines().skip(1).take_while(|line| !line.is_empty()) {
            Cli::try_parse_from(line.split_whitespace()).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}

/// The help and the man pages are the only reference of the commands.
#[test]
fn every_command_and_argument_is_described() {
    for (path, command) in all_commands() {
        assert!(command.get_long_about().or(command.get_about()).is_some(), "{path}");
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            assert!(
                argument.get_long_help().or(argument.get_help()).is_some(),
                "{path}: {}",
                argument.get_id()
            );
        }
    }
}

#[test]
fn page_lists_the_exit_codes() {
    let rows =
        Vec::from_iter(Exit::ALL.iter().map(|exit| format!("| {} | {} |", exit.code(), exit.meaning())));
    let table = format!("| ---: | --- |\n{}\n\n", rows.join("\n"));
    assert!(text("docs/reference/command-line.md").contains(&table), "the page lacks this table:\n{table}");
}

#[test]
fn one_action_has_one_verb() {
    let page = text("tests/tests/tidy/command_line.md");
    let rows = page.lines().skip_while(|line| !line.starts_with("| verb |"));
    let mut known: Vec<String> = rows.map_while(|row| row.split('|').nth(1)).flat_map(inline_code).collect();
    known.extend(OWN_VERBS.split(' ').map(String::from));
    let all = all_commands();
    for (path, command) in all.iter().filter(|(path, _)| path != "keyraft") {
        let has = |name| visible(command).any(|below| below.get_name() == name);
        let families = [["create", "delete"], ["add", "remove"]];
        // The `create` of a recovery key only writes files, and the group adds the key that they hold.
        assert!(
            path == "keyraft recovery-key" || !families.into_iter().all(|verbs| verbs.into_iter().any(has)),
            "{path} mixes both pairs"
        );
        for name in visible(command).map(Command::get_name) {
            assert!(known.iter().any(|verb| name.split('-').next() == Some(verb)), "{path} {name}");
            assert!(
                !visible(command).any(|other| other.get_name().strip_suffix('s') == Some(name)),
                "{name}"
            );
        }
    }
    // The recovery key is a noun, and no further spelling of that verb.
    assert_eq!(
        all.iter().filter(|(path, _)| path.replace(" recovery-key", "").contains("recover")).count(),
        1
    );
}

#[test]
fn every_duration_is_written_in_the_same_way() {
    let mut count = 0;
    for (path, command) in all_commands() {
        for arg in command.get_arguments() {
            let is_named = |name: &str| arg.get_value_names().is_some_and(|names| names == [name]);
            assert!(!is_named("SECONDS") && !is_named("TIME"), "{path}: {}", arg.get_id());
            if is_named("DURATION") {
                count += 1;
                let alone =
                    Command::new("x").arg(clap::Arg::new("x").value_parser(arg.get_value_parser().clone()));
                let accepts = |value| alone.clone().try_get_matches_from(["x", value]).is_ok();
                assert!(["90s", "5m", "1m30s", "3000ms"].into_iter().all(accepts), "{path}");
                assert!(!["", "soon", "5x", "99999999999999999999d"].into_iter().any(accepts), "{path}");
            }
        }
    }
    assert!(count > 10, "{count}");
}
