//! Commands for the storage master key.

use super::ceremony;
use crate::cli::SmkCommand;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput, LockView, ROTATE_COMMAND};
use keyraft_core::clock::Clock;
use keyraft_core::domain::CeremonyPurpose;
use keyraft_core::limits;
use keyraft_protocol::{ClientRequest, GroupStatus, typed};

/// Executes the commands of `smk`.
pub(super) async fn run(client: Requests<'_>, command: &SmkCommand) -> Result<CommandOutput, CommandError> {
    let group = match command {
        SmkCommand::Show => client.status().await?,
        SmkCommand::Rotate { out: Some(out), .. } => {
            return ceremony::begin(client, CeremonyPurpose::Rotate.into(), out).await;
        }
        SmkCommand::Rotate { wait, out: None } => rotate(client, *wait).await?,
    };
    let mut view = output::smk(&group.smk);
    let Some(lock) = client.lock_status(&group).await? else { return Ok(view) };
    let shown = LockView::new(&lock);
    view.text += &format!("\n{}", shown.text);
    view.json["lock"] = shown.json;
    let mut warnings = shown.problems;
    if matches!(command, SmkCommand::Rotate { .. }) && lock.smk.is_some() {
        warnings.push(format!(
            "the locked SMK was NOT rotated, because that needs a ceremony: run '{ROTATE_COMMAND}'"
        ));
    }
    Ok(view.with_warnings(&warnings))
}

async fn rotate(client: Requests<'_>, wait: bool) -> Result<GroupStatus, CommandError> {
    let deadline = Clock.now() + client.limit;
    let after = latest_status(client).await?.smk.current;
    client.change(ClientRequest::RotateSmk { after }).await?;
    loop {
        let group = latest_status(client).await?;
        let smk = &group.smk;
        if !wait || smk.generations.iter().all(|row| row.generation > after) {
            return Ok(group);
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
async fn latest_status(client: Requests<'_>) -> Result<GroupStatus, CommandError> {
    Ok(client.request(typed::status_at_read_index()).await?)
}
