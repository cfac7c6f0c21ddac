//! `value delete`.

use std::collections::BTreeSet;

use keyraft_client::objects::ValueError;
use keyraft_core::domain::Revision;
use keyraft_protocol::{Consistency, FailureKind, NameRange, ValueCondition, lock_entry_prefix};

use super::commit::{Fence, Step, check_unprotected};
use super::read::query;
use super::{counted, name_lines, not_found, prefix};
use crate::command::prelude::*;

/// Delete a value, or all values with a prefix. Those are deleted together if they are at most 128, and only if they have
/// not changed since the command has listed them
#[derive(Debug, Args)]
pub struct ValueDelete {
    /// Name of the value
    #[arg(required_unless_present_any = ["prefix", "all"], conflicts_with_all = ["prefix", "all", "dry_run"])]
    name: Option<String>,
    /// Only if the value has this revision
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["prefix", "all"])]
    if_revision: Option<u64>,
    /// All values whose names begin with this. The entries of a lock need a prefix like NAME#lock-
    #[arg(long, value_parser = prefix)]
    prefix: Option<String>,
    /// All values of the partition, apart from the entries of locks
    #[arg(long, conflicts_with = "prefix")]
    all: bool,
    /// With --prefix or --all: only show what would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    fence: Fence,
}

impl Action for ValueDelete {
    const TASK: Task = Task::Dangerous(1);
    const EXAMPLES: &[&str] = &[
        "value delete db/password",
        "value delete db/password --if-revision 42",
        "value delete --prefix db/ --dry-run",
    ];

    fn question(&self) -> Option<String> {
        Some(format!("destroys the value '{}', unless its partition keeps deleted keys", self.name.as_ref()?))
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match &self.name {
            Some(name) => self.delete_one(&client.objects()?, name).await,
            None => self.delete_listed(&client.objects()?, global).await,
        }
    }
}

impl ValueDelete {
    async fn delete_one(&self, objects: &Objects<'_>, name: &str) -> Result<CommandOutput> {
        let if_revision = self.if_revision.map(Revision);
        let deleted = if self.fence.holding.is_none() {
            objects.delete_value(name, if_revision).await?
        } else {
            let condition = if_revision.map_or(ValueCondition::Always, ValueCondition::IfRevision);
            let committed =
                self.fence.commit_step(objects, Step { name: name.into(), condition, put: None }).await?;
            committed.objects.iter().any(Option::is_some).then_some(committed.revision)
        };
        let revision = deleted.ok_or_else(|| not_found(name))?.0;
        let text = format!("deleted the value '{}' with revision {revision}", printable(name));
        Ok(CommandOutput::new(text, Deleted { name: name.into(), revision }))
    }

    async fn delete_listed(&self, objects: &Objects<'_>, global: &Global) -> Result<CommandOutput> {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        // No listing shows a secret whose present version is deleted. A group that is not upgraded has none.
        let mut hidden = match objects
            .value_names((prefix, None), true, usize::MAX, Consistency::Linearizable)
            .await
        {
            Err(ValueError::Failed(failure)) if failure.kind == FailureKind::Unsupported => BTreeSet::new(),
            all => BTreeSet::from_iter(all?.names),
        };
        let mut rows = query(NameRange::Prefix(prefix.into())).fetch(objects).await?.values;
        rows.iter().for_each(|row| _ = hidden.remove(&row.name));
        // Deleting its entry would give a lock to a second command while the first one runs.
        let (listed, names_lock) = (rows.len(), prefix.contains(&lock_entry_prefix("")));
        rows.retain(|row| names_lock || row.contended_lock().is_none());
        if rows.len() < listed {
            eprintln!("note: the entries of locks stay, unless the prefix is like 'NAME#lock-'");
        }
        check_unprotected(objects, rows.iter().map(|row| (row.name.as_str(), row.object))).await?;
        let listed = rows.into_iter().map(|row| (row.name, ValueCondition::IfRevision(row.revision)));
        let all =
            Vec::from_iter(listed.chain(hidden.into_iter().map(|name| (name, ValueCondition::IfAbsent))));
        let names = Vec::from_iter(all.iter().map(|(name, _)| name.clone()));
        let batches =
            self.fence.batches(all.into_iter().map(|(name, condition)| Step { name, condition, put: None }));
        let (count, partition) = (counted(names.len(), "value"), global.partition());
        let plan = format!("{count} from the partition '{partition}'{}", batches.describe());
        let plan = if names.is_empty() { plan } else { format!("{plan}:{}", name_lines(&names)) };
        let mut fields =
            DeletedAll { dry_run: self.dry_run, names, atomic: batches.is_atomic(), revision: None };
        if self.dry_run {
            return Ok(CommandOutput::new(format!("would delete {plan}"), fields));
        }
        if global.should_ask() && !fields.names.is_empty() {
            confirm(&format!(
                "This deletes {plan}\nThat cannot be undone, unless the partition keeps deleted keys."
            ))?;
        }
        fields.revision = self.fence.commit_batches(objects, batches, "deleted").await?;
        Ok(CommandOutput::new(format!("deleted {plan}"), fields))
    }
}

fields! {
    struct Deleted { name: String, revision: u64 }
    struct DeletedAll { dry_run: bool, names: Vec<String>, atomic: bool, revision: Option<u64> }
}
