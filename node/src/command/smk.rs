//! Commands for the storage master key.

use super::run_change;
use crate::cli::SmkCommand;
use crate::exit::{CommandError, Exit};
use crate::member_client::{MemberClient, request, status};
use crate::output::{self, CommandOutput};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::{ClientRequest, SmkStatus, typed};
use std::time::Duration;

/// Executes the commands of `smk`.
pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    command: &SmkCommand,
) -> Result<CommandOutput, CommandError> {
    let smk = match command {
        SmkCommand::Status => status(client, limit).await?.smk,
        SmkCommand::Rotate { wait } => rotate(client, limit, *wait).await?,
    };
    Ok(output::smk(&smk))
}

async fn rotate(client: &dyn MemberClient, limit: Duration, wait: bool) -> Result<SmkStatus, CommandError> {
    let deadline = Clock.now() + limit;
    let after = latest_status(client, limit).await?.current;
    run_change(client, limit, ClientRequest::RotateSmk { after }).await?;
    loop {
        let smk = latest_status(client, limit).await?;
        if !wait || smk.generations.iter().all(|row| row.generation > after) {
            return Ok(smk);
        }
        if Clock.now() >= deadline {
            let what = format!("{} is installed, but older generations are not retired yet", smk.current);
            return Err(CommandError::new(
                Exit::CheckFailed,
                what,
                "the rotation continues: see 'keyraft smk status'",
            ));
        }
        tokio::time::sleep(limits::ROTATION_TASK_PAUSE).await;
    }
}

/// With an outdated generation, the request would count as the repetition of an earlier one.
async fn latest_status(client: &dyn MemberClient, limit: Duration) -> Result<SmkStatus, CommandError> {
    Ok(request(client, limit, typed::status_at_read_index()).await?.smk)
}
