//! Commands for applications with a certificate.

use super::credentials::NewCredentials;
use super::run_change;
use crate::cli::ClientCommand;
use crate::client_folder::{CONFIG, committed_topology};
use crate::encoding::authority_pem;
use crate::exit::CommandError;
use crate::member_client::{MemberClient, objects, request};
use crate::output::{self, CommandOutput};
use keyraft_client::config::ClientFile;
use keyraft_client::operator_folder::KEY;
use keyraft_core::domain::{ApplicationName, ManagementChange, Name};
use keyraft_protocol::{ClientRequest, typed};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    command: &ClientCommand,
) -> Result<CommandOutput, CommandError> {
    match command {
        ClientCommand::Add { name, out, host_config } => {
            add(client, limit, name, out, host_config.clone()).await
        }
        ClientCommand::Quota(command) => super::quotas::run(client, limit, command).await,
        ClientCommand::Set { name, login: Some(method), .. } => {
            let change = ManagementChange::SetLogin { client: name.clone(), method: *method };
            objects(client, limit)?.manage(change).await?;
            Ok(CommandOutput::done(format!("the client {name} has login = {method}")))
        }
        ClientCommand::Set { name, host_config, .. } => {
            let change =
                ManagementChange::BindClient { client: name.clone(), host_config: host_config.clone() };
            objects(client, limit)?.manage(change).await?;
            Ok(CommandOutput::done(match host_config {
                Some(host_config) => format!("the client {name} uses the host configuration {host_config}"),
                None => format!("the client {name} uses no host configuration"),
            }))
        }
        ClientCommand::Authority => authority(client, limit).await,
        ClientCommand::List => Ok(output::clients(&request(client, limit, typed::clients()).await?)),
        ClientCommand::Remove { name } => {
            run_change(client, limit, ClientRequest::RemoveClient(name.clone())).await?;
            Ok(CommandOutput::done(format!("the client {name} was removed: members refuse it from now on")))
        }
        // `run` in the crate root handles this command.
        ClientCommand::Config { .. } => Err(CommandError::usage("this command needs no running member", "")),
    }
}

async fn authority(client: &dyn MemberClient, limit: Duration) -> Result<CommandOutput, CommandError> {
    let pem = authority_pem(&committed_topology(client, limit).await?);
    Ok(CommandOutput::line(pem.trim_end(), json!({"authority": pem})))
}

/// `client add`.
pub(crate) async fn add(
    client: &dyn MemberClient,
    limit: Duration,
    name: &ApplicationName,
    out: &Path,
    host_config: Option<Name>,
) -> Result<CommandOutput, CommandError> {
    let members = objects(client, limit)?.settings().await?.members;
    let addresses: Vec<String> = members.into_values().map(|member| member.address).collect();
    let new = NewCredentials::begin(out, &format!("client-{name}"), CONFIG)?;
    let add = typed::add_client(name.clone(), new.signing_request()?, host_config);
    // Its paths are relative, because the folder is copied to another machine.
    let config = ClientFile::of_folder(Path::new(""), &addresses, None).to_toml();
    new.finish(request(client, limit, add).await, &config)?;
    let text = format!(
        "the client {name} was added. Copy {} to its machine in a way that keeps {KEY} secret, and set \
         KEYRAFT_CONFIG to the path of {CONFIG} there",
        out.display()
    );
    Ok(CommandOutput::line(text, json!({"client": name.to_string(), "folder": out, "members": addresses})))
}
