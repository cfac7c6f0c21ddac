//! Commands for applications with a certificate.

use super::client_enrollment::{Folder, certificates_pem, is_kmip_client, purpose_of};
use super::credentials::NewCredentials;
use super::own_lists::{self, Listed};
use super::partition;
use crate::cli::{CertificateOptions, ClientAdd, ClientCommand};
use crate::client_folder::{CONFIG, committed_topology, kmip_authorities};
use crate::encoding::authority_pem_with;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use keyraft_client::config::ClientFile;
use keyraft_client::operator_folder::KEY;
use keyraft_core::domain::{
    ApplicationName, Certification, ClientChange, ClientRole, ManagementChange, Name, Principal,
};
use keyraft_protocol::{ApiError, ClientRequest, EnrollmentPurpose, OwnList, OwnListRequest, typed};
use serde_json::json;
use std::path::Path;

pub(super) async fn run(
    client: Requests<'_>,
    command: &ClientCommand,
) -> Result<CommandOutput, CommandError> {
    match command {
        ClientCommand::Add(options) => add_or_replace(client, options).await,
        ClientCommand::Renew { name, out, overlap, kmip, options } => {
            let folder = Folder { name, out, is_for_kmip: *kmip, options };
            folder.enroll(client, EnrollmentPurpose::Renew { overlap_seconds: *overlap }).await
        }
        ClientCommand::Quota(command) => super::quotas::run(client, command).await,
        ClientCommand::Grant { client: who, partition, role } => {
            partition::set_role(client, who, partition, Some(*role)).await
        }
        ClientCommand::Revoke { client: who, partition } => {
            partition::set_role(client, who, partition, None).await
        }
        ClientCommand::Set { name, revoke_old_keys: true, .. } => {
            client.objects()?.manage(ManagementChange::RevokeOldKeys(name.clone())).await?;
            Ok(CommandOutput::done(format!("members accept only the newest folder of the client {name}")))
        }
        ClientCommand::Set { name, login: Some(method), .. } => {
            let change = ManagementChange::SetLogin { client: name.clone(), method: *method };
            client.objects()?.manage(change).await?;
            Ok(CommandOutput::done(format!("the client {name} has login = {method}")))
        }
        ClientCommand::Set { name, keys: Some(keys), .. } => {
            client
                .objects()?
                .manage(ManagementChange::Client(name.clone(), ClientChange::SetKeys(*keys)))
                .await?;
            Ok(CommandOutput::done(format!(
                "new KMIP keys of the client {name} are {keys}. Existing keys do not change"
            )))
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
        ClientCommand::Authority { kmip } => authority(client, *kmip).await,
        ClientCommand::List => list(client).await,
        ClientCommand::Show { client: who } => show(client, who).await,
        ClientCommand::Remove { name } => {
            client.change(ClientRequest::RemoveClient(name.clone())).await?;
            Ok(CommandOutput::done(format!("the client {name} was removed: members refuse it from now on")))
        }
        // `run` in the crate root handles this command.
        ClientCommand::Config { .. } => Err(CommandError::usage("this command needs no running member", "")),
    }
}

/// Without the options of feature level 6, this sends the requests that older groups know.
async fn add_or_replace(client: Requests<'_>, all: &ClientAdd) -> Result<CommandOutput, CommandError> {
    let ClientAdd { name, options, .. } = all;
    let (out, host_config) =
        (&all.out.clone().unwrap_or_else(|| name.to_string().into()), all.host_config.clone());
    let has_options = all.kmip || all.keys.is_some() || *options != CertificateOptions::default();
    if has_options || all.replace && is_kmip_client(client, name).await? {
        Folder { name, out, is_for_kmip: all.kmip, options }.enroll(client, purpose_of(all)).await
    } else if all.replace {
        certify(client, name, out, &Certification::ReplaceClient { keep_old: false }).await
    } else if let Some(partition) = all.partition.clone() {
        let role = all.role.unwrap_or(ClientRole::User);
        certify(client, name, out, &Certification::AddClient { partition, role, host_config }).await
    } else {
        add(client, name, out, host_config).await
    }
}

async fn list(client: Requests<'_>) -> Result<CommandOutput, CommandError> {
    let status = client.status().await?;
    let usual = async {
        let clients = client.request(typed::clients()).await?;
        Ok((clients, client.request_if_allowed(&status, typed::client_details()).await?.unwrap_or_default()))
    };
    let (source, list) = own_lists::usual_or_own(client, OwnListRequest::Clients, usual).await?;
    let (Listed::Usual((clients, details)) | Listed::Own(OwnList::Clients(clients, details))) = list else {
        return Err(ApiError::unexpected_answer().into());
    };
    let partitions = client.request_if_allowed(&status, typed::partitions()).await?;
    Ok(source.describe(output::clients(&clients, &details, partitions.as_deref())))
}

async fn show(client: Requests<'_>, who: &Principal) -> Result<CommandOutput, CommandError> {
    let clients = client.request(typed::clients()).await?;
    let row = clients.iter().find(|row| Principal::of_application(&row.name) == *who);
    if let (None, Some(name)) = (row, who.application_name()) {
        let what = format!("there is no client '{name}'");
        return Err(CommandError::new(Exit::NotFound, what, "see 'keyraft client list'"));
    }
    let status = client.status().await?;
    let partitions = client.request_if_allowed(&status, typed::partitions()).await?;
    let details = client.request_if_allowed(&status, typed::client_details()).await?.unwrap_or_default();
    let details = row.and_then(|row| details.get(&row.name));
    Ok(output::client(who, row, details, partitions.as_deref(), &client.request(typed::quotas()).await?))
}

async fn authority(client: Requests<'_>, only_kmip: bool) -> Result<CommandOutput, CommandError> {
    let (topology, kmip) = (committed_topology(client).await?, kmip_authorities(client).await?);
    let pem = match only_kmip {
        true if kmip.is_empty() => certificates_pem(&[topology.authority]),
        true => certificates_pem(&kmip),
        false => authority_pem_with(&topology, &kmip),
    };
    Ok(CommandOutput::line(pem.trim_end(), json!({"authority": pem})))
}

/// `client add` for an officer of `default`, which works at every feature level.
pub(crate) async fn add(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    host_config: Option<Name>,
) -> Result<CommandOutput, CommandError> {
    let add = async |request| client.request(typed::add_client(name.clone(), request, host_config)).await;
    write_folder(client, name, out, "was added", &[], add).await
}

/// `client add` with `--partition` or `--replace`.
pub(crate) async fn certify(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    purpose: &Certification,
) -> Result<CommandOutput, CommandError> {
    let (done, partitions) = if let Certification::AddClient { partition, role, .. } = purpose {
        (
            format!("was added as {role} of the partition {partition}"),
            vec![partition::find(client, partition).await?],
        )
    } else {
        let (who, mut rows) = (Principal::of_application(name), client.request(typed::partitions()).await?);
        rows.retain(|row| row.grants.iter().any(|(granted, _)| *granted == who));
        ("has a new key in place of its old one".into(), rows)
    };
    let (objects, tokens) = (client.objects()?, partitions.iter().map(output::token_uri).collect::<Vec<_>>());
    let certify = async |request: Vec<u8>| objects.certify(name, &request, purpose).await;
    let mut output = write_folder(client, name, out, &done, &tokens, certify).await?;
    output.text.extend(tokens.iter().map(|uri| format!("\nIt finds a key as {uri};object=LABEL")));
    output.json["uris"] = json!(tokens);
    Ok(output)
}

async fn write_folder(
    client: Requests<'_>,
    name: &ApplicationName,
    out: &Path,
    done: &str,
    token_uris: &[String],
    certify: impl AsyncFnOnce(Vec<u8>) -> Result<typed::Certified, ApiError>,
) -> Result<CommandOutput, CommandError> {
    let members = client.objects()?.settings().await?.members;
    let addresses: Vec<String> = members.into_values().map(|member| member.address).collect();
    let kmip = kmip_authorities(client).await?;
    let new = NewCredentials::begin(out, &format!("client-{name}"), CONFIG)?;
    // Its paths are relative, because the folder is copied to another machine.
    let mut config = ClientFile::of_folder(Path::new(""), &addresses, None).to_toml();
    config.extend(token_uris.iter().map(|uri| format!("# Token of this client: {uri}\n")));
    let answer = certify(new.signing_request()?).await;
    new.finish(answer, &config, &kmip)?;
    let text = format!(
        "the client {name} {done}. Copy {} to its machine in a way that keeps {KEY} secret, and set \
         KEYRAFT_CONFIG to the path of {CONFIG} there",
        out.display()
    );
    Ok(CommandOutput::line(text, json!({"client": name.to_string(), "folder": out, "members": addresses})))
}
