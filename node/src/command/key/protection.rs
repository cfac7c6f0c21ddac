//! `key protect` and `key unprotect`.

use super::lookup::KeyLookup;
use super::selection::ids_of;
use crate::command::prelude::*;
use keyraft_core::domain::{AttributeType, PartitionChange, RING_ID_PREFIX, RingVersion};

/// Refuse all changes and deletions of a key, and other keys with its label or id
#[derive(Debug, Args)]
pub struct KeyProtect {
    /// Object id, a label, which selects a pair with its certificates, or key-ring/NAME for all versions of a key ring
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
    /// Object id, a label, which selects a pair with its certificates, or key-ring/NAME for all versions of a key ring
    key: String,
}

impl Action for KeyUnprotect {
    const TASK: Task = Task::ManageKeys(2);
    const EXAMPLES: &[&str] = &["key unprotect root --partition ca"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        set_protection(&client.objects()?, &global.partition(), &self.key, false).await
    }
}

/// Empty unless this is the CKA_ID of a key ring.
async fn versions_of_ring(objects: &Objects<'_>, id: &str) -> Result<Vec<ObjectRow>> {
    if !id.starts_with(RING_ID_PREFIX) {
        return Ok(Vec::new());
    }
    let mut rows = objects.list_with(AttributeType::ID, id.as_bytes()).await?;
    rows.retain(|row| RingVersion::of(row.algorithm, &row.attributes).is_some());
    Ok(rows)
}

async fn set_protection(
    objects: &Objects<'_>,
    partition: &Name,
    key: &str,
    protect: bool,
) -> Result<CommandOutput> {
    let mut rows = versions_of_ring(objects, key).await?;
    if rows.is_empty() {
        rows = KeyLookup::new(objects).find_with_certificates(key).await?;
    }
    let (change, done): (fn(_) -> _, _) = match protect {
        true => (PartitionChange::Protect, "protected"),
        false => (PartitionChange::Unprotect, "unprotected"),
    };
    objects.change_each(partition, change, &ids_of(&rows)).await?;
    Ok(CommandOutput::new(
        format!("{done}:{}", output::describe_objects(&rows)),
        BTreeMap::from([(done, ids_of(&rows))]),
    ))
}
