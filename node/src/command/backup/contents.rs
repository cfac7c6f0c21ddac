//! `backup verify` and `backup list`, which need no member.

use super::backup::{describe, summary_json, verify, verify_with};
use super::backup_objects::{refused, temporary_token};
use crate::cli::BackupFile;
use crate::exit::CommandError;
use crate::output::{self, CommandOutput};
use crate::process;
use keyraft_core::domain::{KeyFingerprint, NoFingerprint, ObjectDifference, ObjectId};
use keyraft_engine::member::{BackupObject, VerifiedBackup};
use keyraft_token::fingerprint_without_token;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// Verifies a backup, and lists its objects if that is wanted.
pub(crate) async fn inspect(options: &BackupFile, lists: bool) -> Result<CommandOutput, CommandError> {
    if lists {
        process::apply_embedded_environment()?;
    }
    process::harden_process()?;
    let mut backup = verify(&options.file, &options.recovery_key)?;
    let state = backup.state();
    let deleted = state.contents().count().saturating_sub(state.object_count());
    let mut json = summary_json(&backup.summary());
    json["partitions"] = state.partitions().map(|(_, row)| row.name.to_string()).collect();
    json["deleted"] = deleted.into();
    let mut text = format!(
        "the backup is intact: {}\npartitions: {}, deleted objects that are kept: {deleted}",
        describe(&backup.summary()),
        state.partitions().count()
    );
    let locked = state.lock().current().map(|smk| smk.to_string());
    text.extend(locked.iter().map(|smk| format!("\nthe group is locked, with the locked SMK {smk}")));
    json["locked_smk"] = locked.into();
    if lists {
        let rows = list_objects(&mut backup).await?;
        text = format!("{text}\n\n{}", output::backup_table(&rows));
        json["contents"] = rows.into();
    }
    Ok(CommandOutput { text, json })
}

/// Opens a temporary token only if a fingerprint needs one.
async fn list_objects(backup: &mut VerifiedBackup) -> Result<Vec<Value>, CommandError> {
    let (mut rows, mut wrapped) = (BTreeMap::new(), Vec::new());
    let visit = |object: BackupObject| {
        let row = rows.entry(object.name.object).or_insert(output::backup_object(&object));
        match fingerprint_without_token(&object.content) {
            Some(known) => drop(output::describe_fingerprint(&known, row)),
            None => wrapped.push(object),
        }
    };
    backup.for_each_object(visit).map_err(refused)?;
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
) -> Result<BTreeMap<ObjectId, KeyFingerprint>, CommandError> {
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
pub fn compare(options: &BackupFile, other: &Path) -> Result<CommandOutput, CommandError> {
    process::harden_process()?;
    let mut own = verify(&options.file, &options.recovery_key)?;
    let mut group = verify_with(other, own.recovery_key())?;
    let (ours, theirs) = (own.summary(), group.summary());
    if ours.group != theirs.group {
        return Err(refused(format!(
            "the backups are of different groups, {} and {}",
            ours.group, theirs.group
        )));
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
        backup.for_each_object(visit).map_err(refused)?;
    }
    let text = format!("the backup of {} is intact: {}", ours.member, describe(&ours));
    let mut view = CommandOutput::line(text, summary_json(&ours));
    output::backup_differences(
        &mut view,
        &format!("Compared with the backup of {}:", theirs.member),
        Ok(&report),
    );
    Ok(view)
}
