//! Commands for the storage master key.

use crate::cli::SmkCommand;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::{ClientRequest, SmkStatus, typed};

/// Executes the commands of `smk`.
pub(super) async fn run(client: Requests<'_>, command: &SmkCommand) -> Result<CommandOutput, CommandError> {
    let smk = match command {
        SmkCommand::Show => client.status().await?.smk,
        SmkCommand::Rotate { wait } => rotate(client, *wait).await?,
    };
    Ok(output::smk(&smk))
}

async fn rotate(client: Requests<'_>, wait: bool) -> Result<SmkStatus, CommandError> {
    let deadline = Clock.now() + client.limit;
    let after = latest_status(client).await?.current;
    client.change(ClientRequest::RotateSmk { after }).await?;
    loop {
        let smk = latest_status(client).await?;
        if !wait || smk.generations.iter().all(|row| row.generation > after) {
            return Ok(smk);
        }
        if Clock.now() >= deadline {
            let what = format!("{} is installed, but older generations are not retired yet", smk.current);
            return Err(CommandError::new(
                Exit::CheckFailed,
                what,
                "the rotation continues: see 'keyraft smk show'. 'keyraft check' names deleted keys that \
                 hold it up until 'keyraft key purge'",
            ));
        }
        tokio::time::sleep(limits::ROTATION_TASK_PAUSE).await;
    }
}

/// With an outdated generation, the request would count as the repetition of an earlier one.
async fn latest_status(client: Requests<'_>) -> Result<SmkStatus, CommandError> {
    Ok(client.request(typed::status_at_read_index()).await?.smk)
}
