//! Commands for applications with a certificate.

use super::credentials::NewCredentials;
use crate::cli::ClientCommand;
use crate::client_folder::{CONFIG, committed_topology};
use crate::encoding::authority_pem;
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use keyraft_client::config::ClientFile;
use keyraft_client::operator_folder::KEY;
use keyraft_core::domain::{ApplicationName, ManagementChange, Name};
use keyraft_protocol::{ClientRequest, typed};
use serde_json::json;
use std::path::Path;

pub(super) async fn run(
    client: Requests<'_>,
    command: &ClientCommand,
) -> Result<CommandOutput, CommandError> {
    match command {
        ClientCommand::Add { name, out, host_config } => add(client, name, out, host_config.clone()).await,
        ClientCommand::Quota(command) => super::quotas::run(client, command).await,
        ClientCommand::Set { name, login: Some(method), .. } => {
            let change = ManagementChange::SetLogin { client: name.clone(), method: *method };
            client.objects()?.manage(change).await?;
            Ok(CommandOutput::done(format!("the client {name} has login = {method}")))
        }
        ClientCommand::Set { name, host_config, .. } => {
            let change =
                ManagementChange::BindClient { client: name.clone(), host_config: host_config.clone() };
            client.objects()?.manage(change).await?;
            Ok(CommandOutput::done(match host_config {
                Some(host_config) => format!("the client {name} uses the host configuration {host_config}"),
                None => format!("the client {name} uses no host configuration"),
            }))
        }
        ClientCommand::Authority => authority(client).await,
        ClientCommand::List => Ok(output::clients(&client.request(typed::clients()).await?)),
        ClientCommand::Remove { name } => {
            client.change(ClientRequest::RemoveClient(name.clone())).await?;
            Ok(CommandOutput::done(format!("the client {name} was removed: members refuse it from now on")))
        }
        // `run` in the crate root handles this command.
        ClientCommand::Config { .. } => Err(CommandError::usage("this command needs no running member", "")),
    }
}

async fn authority(client: Requests<'_>) -> Result<CommandOutput, CommandError> {
    let pem = authority_pem(&committed_topology(client).await?);
    Ok(CommandOutput::line(pem.trim_end(), json!({"authority": pem})))
}

/// `client add`.
pub(crate) async fn add(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    host_config: Option<Name>,
) -> Result<CommandOutput, CommandError> {
    let members = client.objects()?.settings().await?.members;
    let addresses: Vec<String> = members.into_values().map(|member| member.address).collect();
    let new = NewCredentials::begin(out, &format!("client-{name}"), CONFIG)?;
    let add = typed::add_client(name.clone(), new.signing_request()?, host_config);
    // Its paths are relative, because the folder is copied to another machine.
    let config = ClientFile::of_folder(Path::new(""), &addresses, None).to_toml();
    new.finish(client.request(add).await, &config)?;
    let text = format!(
        "the client {name} was added. Copy {} to its machine in a way that keeps {KEY} secret, and set \
         KEYRAFT_CONFIG to the path of {CONFIG} there",
        out.display()
    );
    Ok(CommandOutput::line(text, json!({"client": name.to_string(), "folder": out, "members": addresses})))
}
