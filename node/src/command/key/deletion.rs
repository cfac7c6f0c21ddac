//! `key delete`, `key restore` and `key purge`.

use super::existence::check_labels_are_free;
use super::lookup::{KeyLookup, KeyName, ids_of, parse_key_name};
use crate::cli::global::should_ask;
use crate::command::prelude::*;
use crate::output::{describe_object, describe_objects};
use futures::future::join_all;
use keyraft_core::domain::{AttributeType, ObjectClass, PartitionChange, RingVersion};
use keyraft_policy::names::value_name;
use keyraft_protocol::DeletedObject;

/// Delete a key. A label selects both keys of a pair, and the certificate that was imported with them. An object id
/// selects only one object
#[derive(Debug, Args)]
pub struct KeyDelete {
    /// Object id, or a label that is unique. Write id:N or label:TEXT if the value could be both
    pub key: String,
    /// Also delete the pair's certificates that have this label but were stored separately
    #[arg(long)]
    pub with_certificates: bool,
    /// Only show what would be deleted
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
    /// Delete the key even if it is protected, or has CKA_DESTROYABLE=false
    #[arg(long)]
    pub force: bool,
}

impl Action for KeyDelete {
    const TASK: Task = Task::Dangerous(1);
    const EXAMPLES: &[&str] = &["key delete web --dry-run"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (objects, partition) = (&client.objects()?, &global.partition());
        let rows = KeyLookup::new(objects).find_to_delete(&self.key, self.with_certificates).await?;
        let (ids, protected) = (ids_of(&rows), objects.protected().await?);
        let obstacle = rows.iter().find_map(|row| why_force_is_needed(row, &protected));
        if let Some(why) = obstacle.as_ref().filter(|_| !self.force) {
            let what = format!("{why}. Nothing was deleted");
            return Err(CommandError::refused(what, "use --force to delete it anyway"));
        }
        let mut view = output::objects_with_protection(&rows, false, |object| protected.contains(&object));
        view = view.with(Deleted {
            dry_run: self.dry_run,
            deleted: if self.dry_run { Vec::new() } else { ids.clone() },
        });
        if self.dry_run || should_ask(self.yes, global.json) {
            let plan = describe_deletion(objects, partition, &rows).await?;
            if self.dry_run {
                return Ok(CommandOutput::new(format!("would delete {plan}"), view.json));
            }
            confirm(&format!("This deletes {plan}"))?;
        }
        delete_together(objects, &rows, obstacle.is_some()).await?;
        for (index, row) in rows.iter().enumerate() {
            // The key is deleted, so the command must not fail any more.
            let until =
                objects.find_deleted(row.object).await.map(|kept| kept.map(|kept| format_utc(kept.until)));
            let outcome = match &until {
                Ok(Some(until)) => {
                    format!("can be restored until {until} with 'keyraft key restore {}'", row.object)
                }
                Ok(None) => "is not kept: only a backup can restore it".into(),
                Err(_) => "may be kept: see 'keyraft key list --deleted'".into(),
            };
            if let Ok(until) = until {
                add_fields(&mut view.json["objects"][index], Kept { kept_until: until });
            }
            // Scripts compare the line on standard output.
            if !global.json {
                eprintln!("{} {outcome}", describe_object(row));
                if let Some(RingVersion { ring, .. }) = RingVersion::of(row.algorithm, &row.attributes) {
                    eprintln!(
                        "if that was its newest version, the key ring '{ring}' signs or encrypts nothing until you run 'keyraft \
                         key-ring rotate {ring}'"
                    );
                }
            }
        }

        Ok(CommandOutput::new(format!("deleted {}", output::names(ids).join(" and ")), view.json))
    }
}

/// Bring back a deleted key that its partition still keeps. It gets a new object id
#[derive(Debug, Args)]
pub struct KeyRestore {
    /// Former object ids, or labels that are unique, as 'keyraft key list --deleted' shows them
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<String>,
    /// Restore a key even if another key has the same label
    #[arg(long)]
    allow_duplicate: bool,
}

impl Action for KeyRestore {
    const TASK: Task = Task::ManageKeys(7);
    const EXAMPLES: &[&str] = &["key restore web"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let objects = &client.objects()?;
        let keys = find_deleted_keys(objects, &self.keys).await?;
        if !self.allow_duplicate {
            for (index, key) in keys.iter().enumerate() {
                check_labels_are_free(objects, key, &keys[..index].concat()).await?;
            }
        }
        let mut rows = Vec::new();
        for part in keys.iter().flat_map(|key| key.chunks(limits::OBJECTS_PER_REQUEST_MAX)) {
            let ids = objects.restore(&ids_of(part)).await.map_err(|mut failure| {
                if !rows.is_empty() {
                    failure.message += &format!(". Restored before that:{}", describe_objects(&rows));
                }
                failure
            })?;
            rows.extend(ids.into_iter().zip(part).map(|(object, old)| ObjectRow { object, ..old.clone() }));
        }
        let protected = objects.protected().await?;
        Ok(output::objects_with_protection(&rows, false, |object| protected.contains(&object)))
    }
}

/// Erase deleted keys, so that they cannot be restored
#[derive(Debug, Args)]
pub struct KeyPurge {
    /// Former object ids, or labels that are unique, as 'keyraft key list --deleted' shows them. The name of a value
    /// selects all deleted values with that name
    #[arg(required_unless_present = "all", value_name = "KEY")]
    pub keys: Vec<String>,
    /// All deleted keys of the partition
    #[arg(long, conflicts_with = "keys")]
    pub all: bool,
    /// Take each KEY as the name of a value, even if it is a number, or a deleted key has that label too
    #[arg(long, conflicts_with = "all")]
    pub values: bool,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
}

impl Action for KeyPurge {
    const TASK: Task = Task::Dangerous(2);
    const EXAMPLES: &[&str] = &["key purge web"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (objects, partition) = (&client.objects()?, &global.partition());
        let rows = match self.all {
            true => objects.deleted().await?.iter().map(output::deleted_row).collect(),
            false => self.find_named(objects).await?,
        };
        let (ids, list) = (ids_of(&rows), describe_objects(&rows));
        let json = Purged { purged: ids.clone() };
        if ids.is_empty() {
            return Ok(CommandOutput::new(format!("the partition '{partition}' has no deleted keys"), json));
        }
        if should_ask(self.yes, global.json) {
            confirm_purge(partition, &list)?;
        }
        objects.change_each(partition, PartitionChange::Purge, &ids).await?;
        Ok(CommandOutput::new(format!("purged:{list}"), json))
    }
}

pub(crate) fn confirm_purge(partition: &Name, list: &str) -> Result<()> {
    confirm(&format!("This purges from the partition '{partition}':{list}\nOnly a backup can undo that."))
}

impl KeyPurge {
    /// Unlike a key's label, a value's name recurs: each deletion keeps another object with it.
    async fn find_named(&self, objects: &Objects<'_>) -> Result<Vec<ObjectRow>> {
        let (deleted, mut found) = (objects.deleted().await?, BTreeMap::new());
        for name in &self.keys {
            let label = match parse_key_name(name) {
                _ if self.values => Some(name.clone()),
                KeyName::Label(label) => Some(label),
                KeyName::Object(_) => None,
            };
            let has_label = |kept: &&DeletedObject| {
                label
                    .as_ref()
                    .is_some_and(|label| kept.record.bytes(AttributeType::LABEL) == label.as_bytes())
            };
            let (values, others): (Vec<_>, Vec<_>) =
                deleted.iter().filter(has_label).partition(|kept| value_name(&kept.record).is_some());
            let rows = match (values.is_empty(), others.first()) {
                (true, _) if self.values => {
                    let help = "'keyraft key list --deleted' shows those that are kept";
                    return Err(CommandError::new(
                        Exit::NotFound,
                        format!("there is no deleted value '{}'", printable(name)),
                        help,
                    ));
                }
                (true, _) => KeyLookup::new(objects).among(&deleted).find_with_certificates(name).await?,
                (false, Some(other)) if !self.values => {
                    let other = describe_object(&output::deleted_row(other));
                    let what = format!("'{}' could mean a deleted value or {other}", printable(name));
                    return Err(CommandError::usage(
                        what,
                        "add --values for the value, or use the object ids of the key",
                    ));
                }
                (false, _) => values.into_iter().map(output::deleted_row).collect(),
            };
            found.extend(rows.into_iter().map(|row| (row.object, row)));
        }
        Ok(found.into_values().collect())
    }
}

/// Each object needs a request of its own, so an error says whether the other key of a pair is gone.
async fn delete_together(objects: &Objects<'_>, rows: &[ObjectRow], force: bool) -> Result<()> {
    let results = join_all(rows.iter().map(|row| async move {
        if force { objects.force_delete(row.object).await } else { objects.delete_manually(row.object).await }
    }))
    .await;
    // The newest request for approval has all objects.
    let failures = results.iter().rev().filter_map(|result| result.clone().err());
    let Some(mut failure) = failures.max_by_key(|failure| failure.approval) else { return Ok(()) };
    let deleted =
        rows.iter().zip(&results).filter(|(_, result)| result.is_ok()).map(|(row, _)| describe_object(row));
    if let Some(deleted) = deleted.reduce(|text, next| format!("{text} with {next}")) {
        failure.message = format!("only {deleted} was deleted. For the rest: {}", failure.message);
    }
    Err(failure.into())
}

fn why_force_is_needed(row: &ObjectRow, protected: &[ObjectId]) -> Option<String> {
    if protected.contains(&row.object) {
        return Some(format!("{} is protected", describe_object(row)));
    }
    row.is(AttributeType::DESTROYABLE, false)
        .then(|| format!("{} has CKA_DESTROYABLE = false", describe_object(row)))
}

async fn describe_deletion(objects: &Objects<'_>, partition: &Name, rows: &[ObjectRow]) -> Result<String> {
    let own = objects.requests().partition_rows().await?.into_iter().find(|row| row.name == *partition);
    let kept = match own.map_or(0, |row| row.keep_deleted_seconds) {
        0 => "no deleted keys: only a backup can restore them".into(),
        seconds => format!("deleted keys for {}", keyraft_core::duration::format_seconds(seconds)),
    };
    Ok(format!("from the partition '{partition}':{}\nThe partition keeps {kept}.", describe_objects(rows)))
}

/// The objects of each name, each only once. A pair comes before its certificates, so that one request restores it.
async fn find_deleted_keys(objects: &Objects<'_>, names: &[String]) -> Result<Vec<Vec<ObjectRow>>> {
    let deleted = objects.deleted().await?;
    let mut keys: Vec<Vec<ObjectRow>> = Vec::new();
    for name in names {
        let mut key = KeyLookup::new(objects).among(&deleted).find_with_certificates(name).await?;
        key.retain(|row| keys.iter().flatten().all(|other| other.object != row.object));
        key.sort_by_key(|row| row.class == ObjectClass::Certificate);
        keys.push(key);
    }
    Ok(keys)
}

fields! {
    struct Deleted { dry_run: bool, deleted: Vec<ObjectId> }
    struct Kept { kept_until: Option<String> }
    struct Purged { purged: Vec<ObjectId> }
}
