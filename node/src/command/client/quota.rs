//! Commands for the quotas of clients.

use crate::cli::{QuotaCommand, QuotaTarget};
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{ManagementChange, Resource};
use keyraft_protocol::typed;

pub(super) async fn run(client: Requests<'_>, command: &QuotaCommand) -> Result<CommandOutput, CommandError> {
    match command {
        QuotaCommand::List => Ok(output::quotas(&client.request(typed::quotas()).await?)),
        QuotaCommand::Set { target, objects: count, bytes, connections, calls } => {
            let given = Resource::ALL.into_iter().zip([*count, *bytes, *connections, *calls]);
            let quotas = given.filter_map(|(resource, quota)| Some((resource, quota?))).collect();
            let change = ManagementChange::SetQuotas { client: target.client.clone(), quotas };
            client.objects()?.manage(change).await?;
            Ok(CommandOutput::done(format!("{} were set", describe(target))))
        }
        QuotaCommand::Reset(target) => {
            client.objects()?.manage(ManagementChange::ResetQuotas(target.client.clone())).await?;
            Ok(CommandOutput::done(format!("{} were reset", describe(target))))
        }
    }
}

fn describe(target: &QuotaTarget) -> String {
    target.client.as_ref().map_or("the default quotas".into(), |client| format!("the quotas of {client}"))
}
