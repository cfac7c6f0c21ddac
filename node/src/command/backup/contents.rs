//! `backup verify` and `backup list`, which need no member.

use super::file::{
    BackupFile, backup_differences, describe_backup, summary_json, temporary_token, verify_backup,
    verify_with,
};
use crate::command::prelude::*;
use crate::encoding::hex;
use crate::process;
use keyraft_core::domain::{AttributeType, KeyFingerprint, NoFingerprint, ObjectDifference, ObjectId};
use keyraft_engine::member::{BackupObject, VerifiedBackup};
use keyraft_token::fingerprint_without_token;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// Verifies a backup, and lists its objects if that is wanted.
pub(crate) async fn inspect(options: &BackupFile, lists: bool) -> Result<CommandOutput> {
    if lists {
        process::apply_embedded_environment()?;
    }
    process::harden_process()?;
    let mut backup = verify_backup(&options.file, &options.recovery_key)?;
    let state = backup.state();
    let deleted = state.contents().count().saturating_sub(state.object_count());
    let mut json = summary_json(&backup.summary());
    json["partitions"] = state.partitions().map(|(_, row)| row.name.to_string()).collect();
    json["deleted"] = deleted.into();
    let mut text = format!(
        "the backup is intact: {}\npartitions: {}, deleted objects that are kept: {deleted}",
        describe_backup(&backup.summary()),
        state.partitions().count()
    );
    let locked = state.lock().current().map(|smk| smk.to_string());
    text.extend(locked.iter().map(|smk| format!("\nthe group is locked, with the locked SMK {smk}")));
    json["locked_smk"] = locked.into();
    if lists {
        let rows = list_objects(&mut backup).await?;
        text = format!("{text}\n\n{}", backup_table(&rows));
        json["contents"] = rows.into();
    }
    Ok(CommandOutput { text, json })
}

/// Opens a temporary token only if a fingerprint needs one.
async fn list_objects(backup: &mut VerifiedBackup) -> Result<Vec<Value>> {
    let (mut rows, mut wrapped) = (BTreeMap::new(), Vec::new());
    let visit = |object: BackupObject| {
        let row = rows.entry(object.name.object).or_insert(backup_object(&object));
        match fingerprint_without_token(&object.content) {
            Some(known) => drop(output::describe_fingerprint(&known, row)),
            None => wrapped.push(object),
        }
    };
    backup.for_each_object(visit).map_err(|error| CommandError::refused(error, ""))?;
    if !wrapped.is_empty() {
        // A list without some fingerprints is still useful, for example on a read-only file system.
        let computed = compute_fingerprints(backup, &wrapped).await.unwrap_or_else(|problem| {
            let absent = KeyFingerprint::Absent(NoFingerprint::Token(problem.message));
            wrapped.iter().map(|object| (object.name.object, absent.clone())).collect()
        });
        for (object, fingerprint) in computed {
            rows.entry(object).and_modify(|row| drop(output::describe_fingerprint(&fingerprint, row)));
        }
    }
    Ok(rows.into_values().collect())
}

async fn compute_fingerprints(
    backup: &VerifiedBackup,
    objects: &[BackupObject],
) -> Result<BTreeMap<ObjectId, KeyFingerprint>> {
    let dir =
        tempfile::tempdir().map_err(|error| CommandError::io("creating a temporary directory", &error))?;
    let token = temporary_token(dir.path())?;
    let computed = backup.fingerprints(&token, objects).await;
    token.close().await;
    Ok(computed)
}

/// Lists what only the backup of a member in conflict knows. `other` is a backup of the group.
///
/// # Errors
/// A backup cannot be read, or they are of different groups.
pub fn compare_backups(options: &BackupFile, other: &Path) -> Result<CommandOutput> {
    process::harden_process()?;
    let mut own = verify_backup(&options.file, &options.recovery_key)?;
    let mut group = verify_with(other, own.recovery_key())?;
    let (ours, theirs) = (own.summary(), group.summary());
    if ours.group != theirs.group {
        return Err(CommandError::refused(
            format!("the backups are of different groups, {} and {}", ours.group, theirs.group),
            "",
        ));
    }
    let mut report = own.state().conflict_with(group.state());
    for (backup, is_groups) in [(&mut own, false), (&mut group, true)] {
        let rows = report
            .objects
            .iter_mut()
            .filter(|row| (row.difference == ObjectDifference::Deleted) == is_groups);
        let mut labels = BTreeMap::from_iter(rows.map(|row| (row.object, &mut row.label)));
        let visit = |object: BackupObject| {
            if let Some(label) = labels.get_mut(&object.name.object) {
                **label = Some(object.content.record.label());
            }
        };
        backup.for_each_object(visit).map_err(|error| CommandError::refused(error, ""))?;
    }
    let text = format!("the backup of {} is intact: {}", ours.member, describe_backup(&ours));
    let mut view = CommandOutput::line(text, summary_json(&ours));
    backup_differences(&mut view, &format!("Compared with the backup of {}:", theirs.member), Ok(&report));
    Ok(view)
}

/// An object in `backup list`, without any value.
fn backup_object(object: &BackupObject) -> Value {
    let record = &object.content.record;
    json!({
        "object": object.name.object.0,
        "partition": object.partition.to_string(),
        "class": record.class.to_string(),
        "kind": record.algorithm.map(|kind| kind.to_string()),
        "label": record.label(),
        "id": hex(record.bytes(AttributeType::ID)),
        "protected": object.protected,
        "deleted": object.deleted,
    })
}

/// The table of such objects.
fn backup_table(objects: &[Value]) -> String {
    let rows = objects.iter().map(|row| {
        let texts = ["partition", "class", "kind", "label", "id"]
            .map(|name| printable(row[name].as_str().unwrap_or_default()));
        let states: Vec<_> = ["protected", "deleted"].into_iter().filter(|name| row[*name] == true).collect();
        let reason = row["no_fingerprint_because"].as_str().map(|reason| format!("none, because {reason}"));
        let fingerprint = reason.unwrap_or_else(|| row["fingerprint"].as_str().unwrap_or_default().into());
        [row["object"].to_string()].into_iter().chain(texts).chain([states.join(", "), fingerprint]).collect()
    });
    table(&["OBJECT", "PARTITION", "CLASS", "KIND", "LABEL", "ID", "STATE", "FINGERPRINT"], rows)
}
