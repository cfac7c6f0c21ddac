//! Commands for host configurations.

use super::places::vacant_places;
use crate::cli::{HostConfigCommand, HostServer};
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{
    HostConfig, HostConfigEdit, HostSettings, HostSettingsUpdate, ManagementChange, Name, Place, Server,
};

pub(super) async fn run(
    client: Requests<'_>,
    command: &HostConfigCommand,
) -> Result<CommandOutput, CommandError> {
    let group = client.objects()?;
    let (name, edit) = match command {
        HostConfigCommand::List => {
            let view = output::host_configs(&group.settings().await?);
            let places = vacant_places(client).await?;
            return Ok(view.with_vacancies(&places, |place| matches!(place, Place::Server { .. })));
        }
        HostConfigCommand::Show { name } => return show(client, name).await,
        HostConfigCommand::Create(options) => {
            let settings = options.update().applied_to(HostSettings::default());
            let config = HostConfig { settings, ..HostConfig::default() };
            let change = ManagementChange::CreateHostConfig { name: options.name.clone(), config };
            return change_and_show(client, &options.name, change).await;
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
                    Server::Member(vacant_places(client).await?.former_named(server).ok_or(unknown)?)
                }
            };
            (name, HostConfigEdit::RemoveServer { cluster: cluster.clone(), server })
        }
        HostConfigCommand::ClearClusters { name } => (name, HostConfigEdit::RemoveClusters),
        HostConfigCommand::ClearServers { name } => (name, HostConfigEdit::RemoveServers),
    };
    change_and_show(client, name, ManagementChange::EditHostConfig { name: name.clone(), edit }).await
}

async fn change_and_show(
    client: Requests<'_>,
    name: &Name,
    change: ManagementChange,
) -> Result<CommandOutput, CommandError> {
    client.objects()?.manage(change).await.map_err(|failure| {
        if failure.may_have_happened() {
            let help = format!("the change may still happen: check 'keyraft host-config show {name}'");
            return CommandError { help, ..failure.into() };
        }
        failure.into()
    })?;
    show(client, name).await.map_err(|error| {
        CommandError::new(
            error.exit,
            format!("the change was made, but cannot be shown: {}", error.message),
            "",
        )
    })
}

async fn show(client: Requests<'_>, name: &Name) -> Result<CommandOutput, CommandError> {
    let settings = client.objects()?.settings().await?;
    let view = output::host_config(&settings, name, settings.host_config(name)?);
    let is_shown = |place: &Place| matches!(place, Place::Server { host_config, .. } if host_config == name);
    Ok(view.with_vacancies(&vacant_places(client).await?, is_shown))
}
