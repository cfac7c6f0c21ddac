//! `smk`: the storage master key.

use super::ceremony::request::begin_ceremony;
use super::prelude::*;
use crate::output::{LockView, ROTATE_COMMAND};
use keyraft_core::domain::CeremonyPurpose;

/// Rotate the storage master key (SMK), which protects all keys of the group
#[derive(Debug, Subcommand)]
pub enum SmkCommand {
    /// Replace the SMK and the envelope key. Existing objects are rewrapped in the background
    Rotate {
        /// Wait until the old generations are retired, at most for --timeout
        #[arg(long)]
        wait: bool,
        /// In a locked group: begin the ceremony that replaces the locked SMK too, and write its request to this file
        #[arg(long, value_name = "FILE", conflicts_with = "wait")]
        out: Option<PathBuf>,
    },
    /// Show the SMK's generations, the progress of a rotation, and the dates of the last and the next rotation
    Show,
}

impl Action for SmkCommand {
    const TASK: Task = Task::ManageGroup(7);
    const EXAMPLES: &[&str] = &["smk show", "smk rotate --wait --timeout 10m"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let group = match self {
            Self::Show => client.status().await?,
            Self::Rotate { out: Some(out), .. } => {
                return begin_ceremony(client, CeremonyPurpose::Rotate.into(), out).await;
            }
            Self::Rotate { wait, out: None } => rotate(client, *wait).await?,
        };
        let mut view = output::smk(&group.smk);
        let Some(lock) = client.lock_status(&group).await? else { return Ok(view) };
        let shown = LockView::new(&lock);
        view.text += &format!("\n{}", shown.text);
        view = view.with(LockedSmk { lock: shown.json });
        let mut warnings = shown.problems;
        if matches!(self, Self::Rotate { .. }) && lock.smk.is_some() {
            warnings.push(format!(
                "the locked SMK was NOT rotated, because that needs a ceremony: run '{ROTATE_COMMAND}'"
            ));
        }
        Ok(view.with_warnings(&warnings))
    }
}

async fn rotate(client: Requests<'_>, wait: bool) -> Result<GroupStatus> {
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
async fn latest_status(client: Requests<'_>) -> Result<GroupStatus> {
    Ok(client.request(typed::status_at_read_index()).await?)
}

fields! {
    struct LockedSmk { lock: serde_json::Value }
}
