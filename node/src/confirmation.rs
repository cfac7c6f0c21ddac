//! Asks on a terminal before a change that cannot be undone.

use crate::cli::{
    Cli, ClientAdd, ClientCommand, Command, DomainCommand, HostConfigCommand, Key, KeyCommand, KmipCaCommand,
    Member, OperatorCommand, PartitionCommand, SettingsCommand, TokenCommand,
};
use crate::exit::{CommandError, Exit};
use crate::output::printable;
use std::io::{self, IsTerminal};

/// A question that nobody sees would make a script hang.
pub(crate) fn should_ask(yes: bool, json: bool) -> bool {
    !yes && !json && io::stdout().is_terminal() && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// An error unless the user agrees to the plan.
pub(crate) fn confirm(plan: &str) -> Result<(), CommandError> {
    eprint!("{plan}\nContinue? [y/N] ");
    let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(CommandError::new(
        Exit::Refused,
        "this was not confirmed. Nothing was changed",
        "answer y, or use --yes",
    ))
}

/// Asks if the command line alone shows that something is lost. `key delete`, `key purge`, `member remove`,
/// `option set`, `key lock`, `lock` and `force-quorum` ask by themselves, once they know what that is.
pub(crate) fn confirm_command(cli: &Cli) -> Result<(), CommandError> {
    match consequence(&cli.command).filter(|_| should_ask(cli.global.yes, cli.global.json)) {
        Some(consequence) => confirm(&format!("This {}. That cannot be undone.", printable(&consequence))),
        None => Ok(()),
    }
}

fn consequence(command: &Command) -> Option<String> {
    Some(match command {
        Command::Client(ClientCommand::Remove { name }) => {
            format!("removes the client {name} with its grants, and its folder stops working")
        }
        Command::Client(
            ClientCommand::Add(ClientAdd { name, replace: true, .. })
            | ClientCommand::Renew { name, overlap: 0, .. }
            | ClientCommand::Set { name, revoke_old_keys: true, .. },
        ) => format!("locks out all processes with an older folder of the client {name}"),
        Command::Operator(
            OperatorCommand::Remove { name } | OperatorCommand::Add { name, replace: true, .. },
        ) => {
            format!("revokes the present folder of the operator {name}, and open invitations")
        }
        Command::Partition(PartitionCommand::Delete { name }) => {
            format!("deletes the partition {name} with its PINs and grants")
        }
        Command::HostConfig(HostConfigCommand::Delete { name }) => {
            format!("deletes the host configuration {name}")
        }
        Command::HostConfig(HostConfigCommand::ClearClusters { name }) => {
            format!("removes all clusters of the host configuration {name}")
        }
        Command::HostConfig(HostConfigCommand::ClearServers { name }) => {
            format!("removes all servers without a cluster from the host configuration {name}")
        }
        Command::Domain(DomainCommand::Remove { name }) => {
            format!("erases this member's secret of the cloning domain '{name}'")
        }
        Command::Key(KeyCommand { action: Key::Release { key, to }, .. }) => {
            format!("discloses the value of the key '{key}' to the client {to}")
        }
        Command::Member(Member::Forget { .. }) => {
            "drops the member's vacant places in host configurations and address orders".into()
        }
        Command::Settings(SettingsCommand::Push { dry_run: false, .. }) => {
            "overwrites the other group's options and host configurations, as --dry-run shows".into()
        }
        Command::KmipCa(KmipCaCommand::Activate) => "locks out all KMIP clients that lack the new CA".into(),
        Command::Synchronize => {
            "deletes the objects that were created in a member's own slot or, if the option \
            direct_changes is adopt, deletes in the whole group those that were deleted there"
                .into()
        }
        Command::Token(TokenCommand::SealPin(options)) if options.so_pin_file.is_some() => {
            "replaces both PINs of the token, which then opens only with the device".into()
        }
        Command::Token(TokenCommand::Accept { name }) => {
            format!("lets the member '{name}' hold locked keys in a token from which they can be taken")
        }
        Command::Recover(options) | Command::ForceRestore(options)
            if !options.recovery_key.is_empty() && !options.discard_other_members =>
        {
            "removes all other members from the group, and loses the changes that only they have".into()
        }
        Command::Migrate(options) if !options.dry_run && !options.discard_other_members => {
            "converts the data directory to a format that the old build cannot read".into()
        }
        _ => return None,
    })
}
