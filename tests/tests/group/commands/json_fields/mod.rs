//! The JSON of every command keeps its fields and their types, because programs of users read them.
//!
//! `NAME.txt` is a script of commands, and `NAME.fields` the recording of what they print. A recording only grows:
//! `KEYRAFT_UPDATE_SCRIPTS=1` adds new fields to it, and removes none.

mod fields; // the paths and types of fields, and their comparison with a recording
mod script; // runs a script

use clap::CommandFactory;
use fields::Recording;
use keyraft_node::cli::Cli;
use keyraft_tests::TokenKind::{Embedded, Shim, SoftHsm};
use keyraft_tests::network::Network;
use keyraft_tests::{Group, root};
use std::fs;
use std::path::{Path, PathBuf};

const UPDATE: &str = "KEYRAFT_UPDATE_SCRIPTS";
const SCRIPTS: [&str; 5] = ["addresses", "approvals", "declared", "groups", "machine"];

/// The commands that print no JSON when they succeed, and why.
const WITHOUT_JSON: [(&str, &str); 6] = [
    ("kms-plugin", "it only writes its log"),
    ("manuals", "it only writes files"),
    ("serve", "it only writes its log"),
    ("setup-member", "it is a step of `setup`, which prints the result"),
    ("setup-token", "it is a step of `setup`, which prints the result"),
    ("value lock", "the output is that of its command"),
];

fn path(script: &str, extension: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/group/commands/json_fields");
    dir.join(script).with_extension(extension)
}

fn read(script: &str, extension: &str) -> String {
    let path = path(script, extension);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

async fn check_script(name: &str, group: &mut Group) {
    let mut recording = Recording::parse(&read(name, "fields"));
    let printed = script::run(name, &read(name, "txt"), group).await;
    let (lost, new) = (recording.lost_in(&printed), recording.new_in(&printed));
    assert!(
        lost.is_empty(),
        "the commands of {name}.txt break programs that read their JSON:\n{}",
        lost.join("\n")
    );
    if std::env::var_os(UPDATE).is_some() {
        recording.add(&printed);
        fs::write(path(name, "fields"), recording.to_string()).expect("is written");
    } else {
        assert!(
            new.is_empty(),
            "{name}.fields lacks what follows. A released field must not get another type. If a field or a line of the \
             script is new, record it with '{UPDATE}=1 cargo test --workspace --test group json_fields':\n{}",
            new.join("\n")
        );
    }
}

#[tokio::test]
async fn commands_of_groups_keep_their_fields() {
    let kinds = [Embedded, Embedded, Shim, Embedded, Embedded, SoftHsm];
    check_script("groups", &mut Group::prepare(&kinds)).await;
}

#[tokio::test]
async fn commands_without_a_running_member_keep_their_fields() {
    check_script("machine", &mut Group::prepare(&[Embedded, Shim, Embedded])).await;
}

#[tokio::test]
async fn commands_for_approvals_keep_their_fields() {
    check_script("approvals", &mut Group::prepare(&[Embedded])).await;
}

#[tokio::test]
async fn commands_for_deployments_keep_their_fields() {
    check_script("declared", &mut Group::prepare(&[Embedded])).await;
}

#[tokio::test]
async fn commands_of_held_addresses_keep_their_fields() {
    if root("a network namespace") {
        let mut group = Group::prepare(&[Embedded, Embedded]);
        let _network = Network::for_group(&mut group);
        check_script("addresses", &mut group).await;
    }
}

/// The names of the commands that have no subcommands, including the hidden ones.
fn command_names(parent: &clap::Command) -> Vec<String> {
    let names = |command: &clap::Command| match command.has_subcommands() {
        true => command_names(command).iter().map(|name| format!("{} {name}", command.get_name())).collect(),
        false => vec![command.get_name().to_string()],
    };
    parent.get_subcommands().flat_map(names).collect()
}

#[test]
fn every_command_is_recorded_or_prints_no_json() {
    let recordings = SCRIPTS.map(|name| Recording::parse(&read(name, "fields")));
    let mut missing = command_names(&Cli::command());
    missing.retain(|name| !recordings.iter().any(|recording| recording.has_result_of(name)));
    missing.sort();
    assert_eq!(
        missing,
        WITHOUT_JSON.map(|(name, _reason)| name),
        "a command needs a line in a script of json_fields, or a reason in WITHOUT_JSON"
    );
}
