//! `key protect` and `key unprotect`.

use super::lookup::KeyLookup;
use super::selection::ids_of;
use crate::command::prelude::*;
use keyraft_core::domain::PartitionChange;

/// Refuse all changes and deletions of a key
#[derive(Debug, Args)]
pub struct KeyProtect {
    /// Object id, or a label, which selects a pair with its certificates
    key: String,
}

impl Action for KeyProtect {
    const TASK: Task = Task::ManageKeys(1);
    const EXAMPLES: &[&str] = &["key protect root --partition ca"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        set_protection(&client.objects()?, &global.partition(), &self.key, true).await
    }
}

/// Allow changes and deletions of a key again
#[derive(Debug, Args)]
pub struct KeyUnprotect {
    /// Object id, or a label, which selects a pair with its certificates
    key: String,
}

impl Action for KeyUnprotect {
    const TASK: Task = Task::ManageKeys(2);
    const EXAMPLES: &[&str] = &["key unprotect root --partition ca"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        set_protection(&client.objects()?, &global.partition(), &self.key, false).await
    }
}

async fn set_protection(
    objects: &Objects<'_>,
    partition: &Name,
    key: &str,
    protect: bool,
) -> Result<CommandOutput> {
    let rows = KeyLookup::new(objects).find_with_certificates(key).await?;
    let (change, done) = match protect {
        true => (PartitionChange::Protect(ids_of(&rows)), "protected"),
        false => (PartitionChange::Unprotect(ids_of(&rows)), "unprotected"),
    };
    objects.change_partition(partition, change).await?;
    Ok(CommandOutput::new(
        format!("{done}:{}", output::describe_objects(&rows)),
        BTreeMap::from([(done, ids_of(&rows))]),
    ))
}
