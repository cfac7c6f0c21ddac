//! `settings push`: reads the settings of two groups, and executes the plan at the second one.

use crate::cli::SettingsCommand;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::operator_client::OperatorClient;
use crate::output::{self, CommandOutput};
use crate::settings_plan::{Step, plan};
use keyraft_core::domain::ManagementChange;
use keyraft_protocol::ClientRequest;

pub(super) async fn run(
    client: Requests<'_>,
    command: &SettingsCommand,
) -> Result<CommandOutput, CommandError> {
    let SettingsCommand::Push { to, mirror, dry_run } = command;
    let source = client.objects()?.settings().await?;
    let other = OperatorClient::connect(to, None, client.limit).await?;
    let other = Requests::new(&other, client.limit);
    let other_group = other.objects()?;
    let target = other_group.settings().await?;
    let plan = plan(&source, &target, *mirror).map_err(|why| CommandError::new(Exit::Refused, why, ""))?;
    let steps = if *dry_run { &[] } else { &plan.steps[..] };
    for (done, step) in steps.iter().enumerate() {
        let manage = async |change| other_group.manage(change).await.map_err(CommandError::from);
        let result = match step.clone() {
            Step::Delete(name) => manage(ManagementChange::DeleteHostConfig(name)).await,
            Step::Put(name, config) => manage(ManagementChange::PutHostConfig { name, config }).await,
            Step::SetOption { option, .. } => other.change(ClientRequest::SetOption(option)).await,
        };
        result.map_err(|error| {
            let what = format!("the push stopped after {done} of {} changes: {}", steps.len(), error.message);
            CommandError::new(error.exit, what, "another push makes the remaining changes")
        })?;
    }
    Ok(output::settings_push(&plan, &target, *dry_run))
}
