//! Commands for host configurations.

use super::places::vacant_places;
use crate::cli::{HostConfigCommand, HostServer};
use crate::exit::CommandError;
use crate::member_client::{MemberClient, objects};
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{
    HostConfig, HostConfigEdit, HostSettings, HostSettingsUpdate, ManagementChange, Name, Place, Server,
};
use std::time::Duration;

pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    command: &HostConfigCommand,
) -> Result<CommandOutput, CommandError> {
    let group = objects(client, limit)?;
    let (name, edit) = match command {
        HostConfigCommand::List => {
            let view = output::host_configs(&group.settings().await?);
            let places = vacant_places(client, limit).await?;
            return Ok(view.with_vacancies(&places, |place| matches!(place, Place::Server { .. })));
        }
        HostConfigCommand::Show { name } => return show(client, limit, name).await,
        HostConfigCommand::Create(options) => {
            let settings = options.update().applied_to(HostSettings::default());
            let config = HostConfig { settings, ..HostConfig::default() };
            let change = ManagementChange::CreateHostConfig { name: options.name.clone(), config };
            return change_and_show(client, limit, &options.name, change).await;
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
            let server = match group.settings().await?.find_server(server) {
                Ok(server) => server,
                Err(unknown) => {
                    Server::Member(vacant_places(client, limit).await?.former_named(server).ok_or(unknown)?)
                }
            };
            (name, HostConfigEdit::RemoveServer { cluster: cluster.clone(), server })
        }
        HostConfigCommand::RemoveClusters { name } => (name, HostConfigEdit::RemoveClusters),
        HostConfigCommand::RemoveServers { name } => (name, HostConfigEdit::RemoveServers),
    };
    change_and_show(client, limit, name, ManagementChange::EditHostConfig { name: name.clone(), edit }).await
}

async fn change_and_show(
    client: &dyn MemberClient,
    limit: Duration,
    name: &Name,
    change: ManagementChange,
) -> Result<CommandOutput, CommandError> {
    objects(client, limit)?.manage(change).await.map_err(|failure| {
        if failure.may_have_happened() {
            let help = format!("the change may still happen: check 'keyraft host-config show {name}'");
            return CommandError { help, ..failure.into() };
        }
        failure.into()
    })?;
    show(client, limit, name).await.map_err(|error| {
        CommandError::new(
            error.exit,
            format!("the change was made, but cannot be shown: {}", error.message),
            "",
        )
    })
}

async fn show(
    client: &dyn MemberClient,
    limit: Duration,
    name: &Name,
) -> Result<CommandOutput, CommandError> {
    let settings = objects(client, limit)?.settings().await?;
    let view = output::host_config(&settings, name, settings.host_config(name)?);
    let is_shown = |place: &Place| matches!(place, Place::Server { host_config, .. } if host_config == name);
    Ok(view.with_vacancies(&vacant_places(client, limit).await?, is_shown))
}
