//! `backup verify` and `backup list`, which need no member.

use super::file::{
    BackupFile, SummaryFields, backup_differences, describe_backup, read_without_key, temporary_token,
    verify_backup, verify_with,
};
use crate::command::ceremony::fingerprints::FingerprintPrefix;
use crate::command::prelude::*;
use crate::output::FingerprintFields;
use crate::process;
use keyraft_core::domain::{
    AttributeType, Fingerprint, GroupId, KeyFingerprint, NoFingerprint, ObjectDifference,
};
use keyraft_custody::backup::{Header, Origin};
use keyraft_engine::member::{BackupObject, VerifiedBackup};
use keyraft_protocol::BackupKeys;
use keyraft_token::fingerprint_without_token;

/// Verifies a backup, and lists its objects if that is wanted.
pub(crate) async fn inspect(
    options: &BackupFile,
    lists: bool,
    trusted: &Trusted<'_>,
) -> Result<CommandOutput> {
    if options.recovery_key.is_empty() {
        return inspect_without_key(&options.file, lists, trusted);
    }
    if lists {
        process::apply_embedded_environment()?;
    }
    process::harden_process()?;
    let mut backup = verify_backup(&options.file, &options.recovery_key)?;
    let state = backup.state();
    let deleted =
        state.deleted().kept_after(None).filter(|row| state.object(row.content.object).is_none()).count();
    let partitions = output::names(state.partitions().iter().map(|(_, row)| &row.name));
    let mut text = format!(
        "the backup is intact: {}\npartitions: {}, deleted objects that are kept: {deleted}",
        describe_backup(&backup.summary()),
        state.partitions().iter().count()
    );
    let locked = state.lock().current().map(|smk| smk.to_string());
    text.extend(locked.iter().map(|smk| format!("\nthe group is locked, with the locked SMK {smk}")));
    let header = describe_header(backup.header(), trusted)?;
    text += &header.text;
    let contents = if lists { Some(list_objects(&mut backup).await?) } else { None };
    text.extend(contents.iter().map(|rows| format!("\n\n{}", backup_table(rows))));
    let fields = Contents { partitions, deleted, locked_smk: locked, contents };
    Ok(CommandOutput::new(text, SummaryFields::new(&backup.summary())).with(fields).with(header.json))
}

/// Opens a temporary token only if a fingerprint needs one.
async fn list_objects(backup: &mut VerifiedBackup) -> Result<Vec<ListedObject>> {
    let (mut rows, mut wrapped) = (BTreeMap::new(), Vec::new());
    let visit = |object: BackupObject| {
        let row = rows.entry(object.name.object).or_insert(ListedObject::new(&object));
        match fingerprint_without_token(&object.content) {
            Some(known) => row.fingerprint = Some(FingerprintFields::new(&known)),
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
            rows.entry(object).and_modify(|row| row.fingerprint = Some(FingerprintFields::new(&fingerprint)));
        }
    }
    Ok(rows.into_values().collect())
}

async fn compute_fingerprints(
    backup: &VerifiedBackup,
    objects: &[BackupObject],
) -> Result<BTreeMap<ObjectId, KeyFingerprint>> {
    let (_dir, token) = temporary_token()?;
    let computed = backup.fingerprints(&token, objects).await;
    token.close().await;
    Ok(computed)
}

/// Lists what only the backup of a member in conflict knows. `other` is a backup of the group.
///
/// # Errors
/// A backup cannot be read, or they are of different groups.
pub fn compare_backups(options: &BackupFile, other: &Path, other_key: &[PathBuf]) -> Result<CommandOutput> {
    process::harden_process()?;
    let mut own = verify_backup(&options.file, &options.recovery_key)?;
    let mut group = if other_key.is_empty() {
        verify_with(other, own.recovery_key())?
    } else {
        verify_backup(other, other_key)?
    };
    let (ours, theirs) = (own.summary(), group.summary());
    if ours.group != theirs.group {
        let what = format!("the backups are of different groups, {} and {}", ours.group, theirs.group);
        return Err(CommandError::refused(what, ""));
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
    let mut view = CommandOutput::new(text, SummaryFields::new(&ours));
    backup_differences(&mut view, &format!("Compared with the backup of {}:", theirs.member), Ok(&report));
    Ok(view)
}

fn backup_table(objects: &[ListedObject]) -> String {
    let rows = objects.iter().map(|row| {
        let texts =
            [&*row.partition, &row.class, row.kind.as_deref().unwrap_or_default(), &row.label, &row.id];
        let states = [row.protected.then_some("protected"), row.deleted.then_some("deleted")];
        let states = Vec::from_iter(states.into_iter().flatten()).join(", ");
        let fingerprint = row.fingerprint.as_ref().and_then(|it| {
            it.no_fingerprint_because
                .as_ref()
                .map(|why| format!("none, because {why}"))
                .or(it.fingerprint.clone())
        });
        [&[row.object.to_string()][..], &texts.map(printable), &[states, fingerprint.unwrap_or_default()]]
            .concat()
    });
    table(&["OBJECT", "PARTITION", "CLASS", "KIND", "LABEL", "ID", "STATE", "FINGERPRINT"], rows)
}

fields! {
    struct ListedObject(object: &BackupObject) {
        object: u64 = object.name.object.0,
        partition: String = object.partition.to_string(),
        class: String = object.content.record.class.to_string(),
        kind: Option<String> = object.content.record.algorithm.map(|kind| kind.to_string()),
        label: String = object.content.record.label(),
        id: String = hex(object.content.record.bytes(AttributeType::ID)),
        protected: bool = object.protected,
        deleted: bool = object.deleted,
        #[serde(flatten)] fingerprint: Option<FingerprintFields> = None,
    }
    struct Contents {
        partitions: Vec<String>,
        deleted: usize,
        locked_smk: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")] contents: Option<Vec<ListedObject>>,
    }
}

// What a backup shows without the recovery key: which key it needs, whether it is damaged, and who has signed it.

/// Who must have signed a backup.
pub(crate) enum Trusted<'a> {
    Anybody,
    Keys(&'a [FingerprintPrefix]),
    Members(GroupId, BackupKeys),
}

impl Trusted<'_> {
    /// False if nothing was compared.
    fn check(&self, origin: Option<&Origin>) -> Result<bool> {
        let (Origin { summary, signer, .. }, expected) = match (self, origin) {
            (Self::Anybody, _) => return Ok(false),
            (_, None) => return Err(unsigned()),
            (Self::Keys(keys), Some(it)) if keys.iter().any(|key| key.is_of(&it.signer)) => return Ok(true),
            (Self::Keys(_), Some(it)) => (it, "a key that --signer names".to_string()),
            (Self::Members(group, keys), Some(it)) => {
                if it.summary.group == *group
                    && keys.signers.contains(&(it.summary.member, Fingerprint::of(&it.signer)))
                {
                    return Ok(true);
                }
                (it, format!("a present member of group {group}"))
            }
        };
        let (member, group, key) = (summary.member, summary.group, Fingerprint::of(signer));
        Err(CommandError::refused(
            format!(
                "the backup is not signed by {expected}, but by the key {key}, as {member} of group {group}"
            ),
            "use it only if you have noted that fingerprint for a member that you trust",
        ))
    }
}

fn unsigned() -> CommandError {
    CommandError::refused(
        "the backup has no signature, like those of earlier releases, so only its recovery key can check it",
        "give --recovery-key and no other option. 'keyraft backup list FILE' names the key",
    )
}

/// Checks the signer. The text has lines, each after a line break.
pub(crate) fn describe_header(header: &Header, trusted: &Trusted<'_>) -> Result<CommandOutput> {
    let json = HeaderFields::new(header, trusted.check(header.origin.as_ref())?);
    let mut text = String::new();
    for (key, _) in &header.file_keys {
        let is_removed = matches!(trusted, Trusted::Members(_, keys) if !keys.recovery.contains(key));
        let remark = if is_removed { ", which the group no longer has" } else { "" };
        text += &format!("\nopens with the recovery key {}{remark}", Fingerprint::of(key));
    }
    let signed = if json.signer_checked { "signed by the trusted key" } else { "signed by the key" };
    text.extend(json.signer.iter().map(|key| format!("\n{signed} {key}")));
    if header.is_unconfirmed {
        text += "\nUNCONFIRMED: its member had no quorum, so it may lack keys and revocations from before its date";
    }
    Ok(CommandOutput::new(text, json))
}

pub(crate) fn inspect_without_key(file: &Path, lists: bool, trusted: &Trusted<'_>) -> Result<CommandOutput> {
    let header = read_without_key(file)?;
    let mut view = describe_header(&header, trusted)?;
    match &header.origin {
        Some(Origin { summary, .. }) => {
            view.text.insert_str(0, &format!("the file is undamaged: {}", describe_backup(summary)));
            view = view.with(SummaryFields::new(summary));
        }
        None if lists => view.text.insert_str(0, "the file is not signed, so it was not checked"),
        None => return Err(unsigned()),
    }
    if lists {
        view.text += "\n\nTo list its objects, add --recovery-key";
    } else if matches!(trusted, Trusted::Anybody) {
        view = view.with_warnings(&["its origin was not checked: add --ask-group or --signer".into()]);
    }
    Ok(view)
}

fields! {
    struct HeaderFields(header: &Header, is_checked: bool) {
        recovery_keys: Vec<String> = output::names(header.file_keys.iter().map(|(key, _)| Fingerprint::of(key))),
        signer: Option<String> = header.origin.as_ref().map(|origin| Fingerprint::of(&origin.signer).to_string()),
        signer_checked: bool = is_checked,
        #[serde(skip_serializing_if = "Option::is_none")] unconfirmed: Option<bool> = header.is_unconfirmed.then_some(true),
    }
}
