//! Commands for operators with a certificate.

use super::credentials::NewCredentials;
use crate::cli::OperatorCommand;
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use crate::text_file::{Access, replace_file};
use keyraft_client::operator_folder::{KEY, MEMBERS, format_members};
use keyraft_core::domain::{Certification, ManagementChange, Name};
use keyraft_protocol::typed;
use serde_json::json;
use std::path::Path;

pub(super) async fn run(
    client: Requests<'_>,
    command: &OperatorCommand,
    own_folder: Option<&Path>,
) -> Result<CommandOutput, CommandError> {
    match command {
        OperatorCommand::Add { name, out, replace: true, .. } => replace(client, name, out).await,
        OperatorCommand::Add { name, out, read_only, .. } => {
            let members = format_members(&client.objects()?.settings().await?);
            let new = NewCredentials::begin(out, &format!("operator-{name}"), MEMBERS)?;
            let add = typed::add_operator(name.clone(), new.signing_request()?, *read_only);
            new.finish(client.request(add).await, &members, &[])?;
            let folder = out.display().to_string();
            let text = format!(
                "the operator {name} was added. Copy {folder} to its machine in a way that keeps {KEY} secret, \
                 and use it there with --operator or KEYRAFT_OPERATOR"
            );
            Ok(CommandOutput::line(text, json!({"operator": name, "folder": folder, "read_only": read_only})))
        }
        OperatorCommand::Refresh => {
            let folder = own_folder
                .ok_or_else(|| CommandError::usage("no folder was specified", "add --operator FOLDER"))?;
            let members = format_members(&client.objects()?.settings().await?);
            let path = folder.join(MEMBERS);
            replace_file(&path, &members, Access::PUBLIC)?;
            Ok(CommandOutput::done(format!("{} lists the current members", path.display())))
        }
        OperatorCommand::List => {
            let all = client.request(typed::operators()).await?;
            let group = client.request(typed::status_at_read_index()).await?;
            let read_only = client.request_if_allowed(&group, typed::read_only_operators()).await?;
            Ok(output::operators(&all, &read_only.unwrap_or_default()))
        }
        OperatorCommand::Remove { name } => {
            client.objects()?.manage(ManagementChange::RemoveOperator(name.clone())).await?;
            Ok(CommandOutput::done(format!(
                "the operator {name} was removed, and open invitations were revoked"
            )))
        }
    }
}

/// `operator add --replace`.
pub(crate) async fn replace(
    client: Requests<'_>,
    name: &Name,
    out: &Path,
) -> Result<CommandOutput, CommandError> {
    let objects = client.objects()?;
    let members = format_members(&objects.settings().await?);
    let new = NewCredentials::begin(out, &format!("operator-{name}"), MEMBERS)?;
    let answer = objects.certify(name, &new.signing_request()?, &Certification::ReplaceOperator).await;
    new.finish(answer, &members, &[])?;
    let folder = out.display().to_string();
    let text = format!(
        "the operator {name} has a new key in place of its old one, and open invitations were revoked. Copy {folder} \
         to its machine in a way that keeps {KEY} secret"
    );
    Ok(CommandOutput::line(text, json!({"operator": name, "folder": folder})))
}
