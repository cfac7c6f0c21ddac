//! Commands for operators with a certificate.

use super::credentials::NewCredentials;
use crate::cli::OperatorCommand;
use crate::exit::CommandError;
use crate::member_client::{MemberClient, member_addresses, objects, request, unexpected_answer};
use crate::output::{self, CommandOutput};
use keyraft_client::operator_folder::{KEY, MEMBERS};
use keyraft_core::domain::ManagementChange;
use keyraft_protocol::{Answer, ClientRequest, ManagementRequest};
use serde_json::json;
use std::time::Duration;

pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    command: &OperatorCommand,
) -> Result<CommandOutput, CommandError> {
    let send = |management| request(client, limit, ClientRequest::Management(Box::new(management)));
    match command {
        OperatorCommand::Add { name, out } => {
            let addresses = member_addresses(client, limit).await?;
            let new = NewCredentials::begin(out, &format!("operator-{name}"), MEMBERS)?;
            let add = ManagementRequest::AddOperator {
                name: name.clone(),
                signing_request: new.signing_request()?,
            };
            new.finish(send(add).await, &(addresses.join("\n") + "\n"))?;
            let folder = out.display().to_string();
            let text = format!(
                "the operator {name} was added. Copy {folder} to its machine in a way that keeps {KEY} secret, \
                 and use it there with --operator or KEYRAFT_OPERATOR"
            );
            Ok(CommandOutput::line(text, json!({"operator": name, "folder": folder, "members": addresses})))
        }
        OperatorCommand::List => match send(ManagementRequest::Operators).await? {
            Answer::Operators(operators) => Ok(output::operators(&operators)),
            other => Err(unexpected_answer(&other)),
        },
        OperatorCommand::Remove { name } => {
            objects(client, limit)?.manage(ManagementChange::RemoveOperator(name.clone())).await?;
            Ok(CommandOutput::done(format!(
                "the operator {name} was removed, and open invitations were revoked"
            )))
        }
    }
}
