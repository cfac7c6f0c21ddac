//! `value history` and `value purge`.

use keyraft::operations::KeptContents;
use keyraft_core::domain::{PartitionChange, VersionState};
use keyraft_core::escape::shell_word;
use keyraft_protocol::ValueVersion;

use super::commit::check_unprotected;
use super::read::ReadChoice;
use super::{counted, not_found};
use crate::cli::global::default_partition;
use crate::command::key::deletion::confirm_purge;
use crate::command::prelude::*;

const REPLACED: &str = "replaced";

/// List the present and the earlier contents of a value, without showing them. A value keeps its last ten contents for as
/// long as its partition keeps deleted keys
#[derive(Debug, Args)]
pub struct ValueHistory {
    /// Name of the value
    name: String,
    #[command(flatten)]
    read: ReadChoice,
}

impl Action for ValueHistory {
    const TASK: Task = Task::Everyday(5);
    const EXAMPLES: &[&str] = &["value history db/password"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let name = self.name.clone();
        let versions = client.objects()?.value_versions(&name, self.read.consistency()).await?;
        if versions.is_empty() {
            let help = "if it was deleted, 'keyraft key restore' may bring it back with its earlier contents";
            return Err(CommandError { help: help.into(), ..not_found(&name) });
        }
        let versions = Vec::from_iter(versions.iter().map(Row::new));
        let cells = versions.iter().map(|row| {
            let created = row.created.clone().unwrap_or_default();
            vec![
                row.version.to_string(),
                row.revision.to_string(),
                row.bytes.to_string(),
                created,
                row.state.clone(),
            ]
        });
        let mut text = table(&["VERSION", "REVISION", "BYTES", "CREATED", "STATE"], cells);
        if let Some(earlier) = versions.iter().find(|row| row.state == REPLACED) {
            text += &format!(
                "\nto get version {} back: {}",
                earlier.version,
                self.undo_command(earlier.version, global)
            );
        }
        Ok(CommandOutput::new(text, History { name, versions }))
    }
}

fn state_of(row: &ValueVersion) -> String {
    match (row.metadata.state, row.replaced) {
        (VersionState::Readable, None) => "present".into(),
        (VersionState::Readable, Some(_)) => REPLACED.into(),
        (state, _) => state.to_string(),
    }
}

impl ValueHistory {
    fn undo_command(&self, version: u32, global: &Global) -> String {
        let partition = Some(global.partition()).filter(|partition| *partition != default_partition());
        let partition = String::from_iter(partition.map(|partition| format!(" --partition {partition}")));
        let value = printable(&shell_word(&self.name)) + &partition;
        let steps = [format!("value get {value} --version {version}"), format!("value put {value}")];
        steps.map(|step| global.invocation().command(&step)).join(" | ")
    }
}

/// Erase the earlier contents of a value, and the deleted values with its name. Its present content stays
#[derive(Debug, Args)]
pub struct ValuePurge {
    /// Name of the value
    name: String,
}

impl Action for ValuePurge {
    const TASK: Task = Task::Dangerous(2);
    const EXAMPLES: &[&str] = &["value purge db/password"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (objects, name, partition) = (&client.objects()?, self.name.clone(), global.partition());
        let kept = KeptContents::find(objects, &name).await?;
        let ids = kept.objects();
        if ids.is_empty() {
            let help =
                "a value that was deleted without being kept leaves the history for watches within an hour";
            return Err(CommandError { help: help.into(), ..not_found(&name) });
        }
        check_unprotected(objects, kept.present.map(|(object, _)| (name.as_str(), object))).await?;
        let (earlier_contents, deleted_values) = (kept.earlier, kept.deleted.len());
        let what = format!(
            "{} and {} with the name '{}'",
            counted(earlier_contents, "earlier content"),
            counted(deleted_values, "deleted value"),
            printable(&name)
        );
        if global.should_ask() {
            confirm_purge(&partition, &format!("\n  {what}"))?;
            // If the value was replaced or deleted meanwhile, the same request would erase more than was shown.
            if KeptContents::find(objects, &name).await? != kept {
                let what = "nothing was purged, because the value has changed since the question";
                return Err(CommandError::new(Exit::ConditionFailed, what, "run the command again"));
            }
        }
        objects.change_each(&partition, PartitionChange::Purge, &ids).await?;
        Ok(CommandOutput::new(format!("purged {what}"), Purged { name, earlier_contents, deleted_values }))
    }
}

fields! {
    struct Row(row: &ValueVersion) {
        version: u32 = row.details.version,
        revision: u64 = row.revision.0,
        bytes: u32 = row.bytes,
        present: bool = row.replaced.is_none(),
        created: Option<String> = row.metadata.created.map(format_utc),
        deletion: Option<String> = row.metadata.deletion.map(format_utc),
        state: String = state_of(row),
    }
    struct History { name: String, versions: Vec<Row> }
    struct Purged { name: String, earlier_contents: usize, deleted_values: usize }
}
