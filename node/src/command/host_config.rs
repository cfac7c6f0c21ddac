//! Commands for host configurations.

use crate::cli::{HostConfigCommand, HostServer};
use crate::exit::CommandError;
use crate::member_client::{MemberClient, Objects, objects};
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{
    HostConfig, HostConfigEdit, HostSettings, HostSettingsUpdate, ManagementChange, Name,
};
use std::time::Duration;

pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    command: &HostConfigCommand,
) -> Result<CommandOutput, CommandError> {
    let group = objects(client, limit)?;
    let (name, edit) = match command {
        HostConfigCommand::List => return Ok(output::host_configs(&group.settings().await?)),
        HostConfigCommand::Show { name } => return show(&group, name).await,
        HostConfigCommand::Create(options) => {
            let settings = options.update().applied_to(HostSettings::default());
            let config = HostConfig { settings, ..HostConfig::default() };
            let change = ManagementChange::CreateHostConfig { name: options.name.clone(), config };
            return change_and_show(&group, &options.name, change).await;
        }
        HostConfigCommand::Delete { name } => {
            group.manage(ManagementChange::DeleteHostConfig(name.clone())).await?;
            return Ok(CommandOutput::done(format!("the host configuration {name} was deleted")));
        }
        HostConfigCommand::Set(options) if options.update() == HostSettingsUpdate::default() => {
            return Err(CommandError::usage(
                "no setting was specified",
                "see 'keyraft host-config set --help'",
            ));
        }
        HostConfigCommand::Set(options) => (&options.name, HostConfigEdit::Set(options.update())),
        HostConfigCommand::AddCluster { name, cluster } => {
            (name, HostConfigEdit::AddCluster(cluster.clone()))
        }
        HostConfigCommand::MoveCluster { name, cluster, position } => {
            (name, HostConfigEdit::MoveCluster { cluster: cluster.clone(), position: *position })
        }
        HostConfigCommand::RemoveCluster { name, cluster } => {
            (name, HostConfigEdit::RemoveCluster(cluster.clone()))
        }
        HostConfigCommand::AddServer(HostServer { name, cluster, server }) => {
            let server = group.settings().await?.find_server(server)?;
            (name, HostConfigEdit::AddServer { cluster: cluster.clone(), server })
        }
        HostConfigCommand::RemoveServer(HostServer { name, cluster, server }) => {
            let server = group.settings().await?.find_server(server)?;
            (name, HostConfigEdit::RemoveServer { cluster: cluster.clone(), server })
        }
        HostConfigCommand::RemoveClusters { name } => (name, HostConfigEdit::RemoveClusters),
        HostConfigCommand::RemoveServers { name } => (name, HostConfigEdit::RemoveServers),
    };
    change_and_show(&group, name, ManagementChange::EditHostConfig { name: name.clone(), edit }).await
}

async fn change_and_show(
    group: &Objects<'_>,
    name: &Name,
    change: ManagementChange,
) -> Result<CommandOutput, CommandError> {
    group.manage(change).await.map_err(|failure| {
        if failure.may_have_happened() {
            let help = format!("the change may still happen: check 'keyraft host-config show {name}'");
            return CommandError { help, ..failure.into() };
        }
        failure.into()
    })?;
    show(group, name).await.map_err(|error| {
        CommandError::new(
            error.exit,
            format!("the change was made, but cannot be shown: {}", error.message),
            "",
        )
    })
}

async fn show(group: &Objects<'_>, name: &Name) -> Result<CommandOutput, CommandError> {
    let settings = group.settings().await?;
    Ok(output::host_config(&settings, name, settings.host_config(name)?))
}
