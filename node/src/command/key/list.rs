//! `key list`.

use super::fingerprint::add_to_list;
use super::lookup::{other_partitions, partition_options};
use super::selection::ids_of;
use crate::command::own_lists;
use crate::command::prelude::*;
use keyraft_core::domain::AttributeType;

/// List keys
#[derive(Debug, Args)]
pub struct KeyList {
    /// Only keys with this label
    #[arg(long)]
    label: Option<String>,
    /// Maximum number of keys
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    limit: u32,
    /// List the deleted keys that can be restored
    #[arg(long)]
    deleted: bool,
}

impl Action for KeyList {
    const TASK: Task = Task::Everyday(1);
    const EXAMPLES: &[&str] = &["key list --partition ca"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (Self { label, limit: max, deleted }, objects) = (self, client.objects()?);
        let mut view = list_keys(&objects, label.as_deref(), *max as usize, *deleted).await?;
        if global.json {
            add_to_list(&objects, &mut view).await?;
        }
        // A label that exists is listed without a quorum, for which the note would wait.
        let has_found_label = label.is_some() && view.json["objects"].get(0).is_some();
        if global.partition.is_none()
            && !has_found_label
            && view.json["quorum"] != false
            && !global.json
            && let Some(options) = partition_options(&other_partitions(client, *deleted).await)
        {
            let keys = if *deleted { "deleted keys" } else { "keys" };
            eprintln!("note: this is the partition 'default', and others have {keys}: use {options}");
        }
        Ok(view)
    }
}

pub(crate) async fn list_keys(
    objects: &Objects<'_>,
    label: Option<&str>,
    max: usize,
    deleted: bool,
) -> Result<CommandOutput> {
    if deleted {
        let (source, _) = own_lists::ask(*objects.requests(), own_lists::page(objects, label, None)).await?;
        let mut rows = objects.deleted().await?;
        rows.retain(|row| {
            label.is_none_or(|label| row.record.bytes(AttributeType::LABEL) == label.as_bytes())
        });
        return Ok(source.describe(output::deleted_objects(&rows[..rows.len().min(max)], rows.len() > max)));
    }
    let (source, rows, more) = own_lists::list_objects(objects, label, max).await?;
    let protected = objects.protected().await?;
    let locks = objects.locks(&ids_of(&rows)).await?.unwrap_or_default();
    Ok(source.describe(output::objects_with_locks(
        &rows,
        more,
        |object| protected.binary_search(&object).is_ok(),
        &locks,
    )))
}
