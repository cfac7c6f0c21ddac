//! `audit set` and `audit show`: whose uses are recorded.

use crate::command::key::lookup::{KeyLookup, KeyRole};
use crate::command::prelude::*;
use keyraft_core::domain::{PartitionChange, RecordedScope};
use keyraft_protocol::{AuditAnswer, AuditRequest, RecordedUses};

/// Options of `audit set`.
#[derive(Debug, Args)]
pub struct AuditSet {
    /// Whether uses are recorded
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, required = true)]
    pub uses: bool,
    /// Object id or label of a key. Without it, the setting is that of the whole partition
    #[arg(long, value_name = "KEY")]
    pub key: Option<String>,
    /// The partition
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub partition: Name,
}

impl AuditSet {
    pub(super) async fn run(&self, client: Requests<'_>) -> Result<CommandOutput> {
        set_recording(client, &self.partition, self.key.as_deref(), self.uses).await?;
        show(client, &self.partition).await
    }
}

/// Changes the setting of a key, or with None that of its partition.
pub(crate) async fn set_recording(
    client: Requests<'_>,
    partition: &Name,
    key: Option<&str>,
    is_on: bool,
) -> Result<()> {
    let objects = client.in_partition(partition).await?.objects()?;
    let scope = match key {
        None => RecordedScope::Partition,
        Some(key) => match KeyLookup::new(&objects).find(key, KeyRole::Private).await? {
            row if row.class.is_resident() => RecordedScope::Keys(vec![row.object]),
            row => {
                return Err(CommandError::usage(
                    format!("object {} is no secret or private key", row.object),
                    "see 'keyraft key list'",
                ));
            }
        },
    };
    Ok(objects.change_partition(partition, PartitionChange::RecordUses(scope, is_on)).await?)
}

/// The settings of the partition of these requests, with all its keys.
pub(crate) async fn recorded_uses(client: Requests<'_>) -> Result<RecordedUses> {
    let mut all = RecordedUses { next: Some(ObjectId(0)), ..RecordedUses::default() };
    while let Some(first) = all.next {
        let request = typed::audit(AuditRequest::RecordedUses(client.partition, first));
        let AuditAnswer::RecordedUses(page) = client.request(request).await? else {
            return Err(ApiError::unexpected_answer().into());
        };
        all = RecordedUses { keys: [all.keys, page.keys].concat(), ..page };
    }
    Ok(all)
}

pub(super) async fn show(client: Requests<'_>, partition: &Name) -> Result<CommandOutput> {
    let (client, group) =
        (client.in_partition(partition).await?, client.request(typed::status_at_read_index()).await?);
    let (recorded, objects) = (recorded_uses(client).await?, client.objects()?);
    let mut text = match (group.options.audit_uses, recorded.partition, recorded.keys.is_empty()) {
        (_, true, _) => format!("all uses in the partition {partition} are recorded"),
        (true, ..) => {
            format!("all uses in the partition {partition} are recorded, because of the option audit_uses")
        }
        (.., true) => format!("no uses in the partition {partition} are recorded"),
        _ => format!("only the uses of some keys in the partition {partition} are recorded"),
    };
    let mut rows = Vec::new();
    for key in recorded.keys.iter().take(limits::AUDIT_FINDINGS_MAX) {
        rows.push(objects.read(*key).await?);
    }
    if !rows.is_empty() {
        text += &format!("\nkeys that have the setting themselves:{}", output::describe_objects(&rows));
    }
    if rows.len() < recorded.keys.len() {
        text += &format!("\n--json lists all {}", recorded.keys.len());
    }
    let fields = Recorded {
        partition: partition.clone(),
        by_group: group.options.audit_uses,
        by_partition: recorded.partition,
        keys: recorded.keys,
    };
    Ok(CommandOutput::new(text, fields))
}

fields! {
    struct Recorded { partition: Name, by_group: bool, by_partition: bool, keys: Vec<ObjectId> }
}
