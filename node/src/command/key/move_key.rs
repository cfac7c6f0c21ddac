//! `key move`.

use super::existence::check_labels_are_free;
use super::lookup::KeyLookup;
use super::selection::ids_of;
use crate::command::prelude::*;
use keyraft_core::domain::PartitionChange;

/// Move a key to another partition. It keeps its object id. A protected key cannot be moved
#[derive(Debug, Args)]
pub struct KeyMove {
    /// Object id, or a label, which selects a pair with its certificates
    key: String,
    /// The key's new partition
    #[arg(long, value_name = "PARTITION")]
    to: Name,
    /// Move the key even if another key in the new partition has the same label
    #[arg(long)]
    allow_duplicate: bool,
}

impl Action for KeyMove {
    const TASK: Task = Task::ManageKeys(4);
    const EXAMPLES: &[&str] = &["key move root --to ca"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (Self { key, to, allow_duplicate }, objects, from) =
            (self, &client.objects()?, &global.partition());
        let rows = KeyLookup::new(objects).find_with_certificates(key).await?;
        if !allow_duplicate && from != to {
            let target = client.in_partition(to).await?.objects()?;
            check_labels_are_free(&target, &rows, &[]).await?;
        }
        let partitions = client.partition_rows().await?;
        objects.change_partition(from, PartitionChange::Move(ids_of(&rows), to.clone())).await?;
        let text = format!("moved to the partition '{to}':{}", output::describe_objects(&rows));
        let kept =
            |name: &Name| partitions.iter().find(|row| row.name == *name).map(|row| row.keep_deleted_seconds);
        let warning = (kept(to) < kept(from)).then(|| {
        format!("'{to}' keeps deleted keys for less time than '{from}', or not at all: see 'keyraft partition list'")
    });
        Ok(CommandOutput::new(text, Moved { moved: ids_of(&rows), partition: to.clone() })
            .with_warnings(warning.as_slice()))
    }
}

fields! {
    struct Moved { moved: Vec<ObjectId>, partition: Name }
}
