//! `backup restore --key`. The recovery key stays in this process.

use super::file::{BackupRestore, temporary_token, verify_backup};
use crate::command::key::existence::{Wanted, presence, with_label};
use crate::command::key::lookup::{KeyName, is_one_key, label_of, parse_key_name};
use crate::command::prelude::*;
use crate::process;
use crate::secret::fill_random;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Generation, ObjectClass, PartitionChange, PartitionId,
};
use keyraft_core::text::without_blanks;
use keyraft_engine::member::{BackupObject, LockedTarget, VerifiedBackup};
use keyraft_policy::names::is_key;
use keyraft_protocol::{GrantedPartition, RestoreTarget};
use keyraft_token::Token;
use std::collections::BTreeSet;
use std::fmt::Display;

/// The objects that the error about an ambiguous label names.
const CANDIDATES_SHOWN: usize = 8;

/// Restores keys into the running group. All names are checked before anything is created.
pub(crate) async fn restore_keys(
    client: Requests<'_>,
    options: &BackupRestore,
    names: &[String],
    partition: Option<&Name>,
    allow_duplicate: bool,
) -> Result<CommandOutput> {
    process::apply_embedded_environment()?;
    process::harden_process()?;
    let mut backup = verify_backup(&options.file, &options.recovery_key)?;
    if !options.current_recovery_key.is_empty() {
        backup.set_current_key(crate::recovery_key::read_private(&options.current_recovery_key)?);
    }
    let (theirs, ours) = (backup.summary().group, client.status().await?.group);
    if theirs != ours {
        let what = format!("the backup is of group {theirs}, and this is group {ours}");
        return Err(CommandError::refused(
            what,
            "restore it as a group of its own, then use 'keyraft key copy'",
        ));
    }
    let keys = find_keys(&mut backup, names)?;
    let partitions = client.objects()?.partitions().await?;
    let (_dir, token) = temporary_token()?;
    let mut restore = KeyRestore {
        client,
        backup,
        token,
        partitions,
        allow_duplicate,
        confirmed: options
            .confirm
            .as_deref()
            .map(|text| without_blanks(text).to_ascii_lowercase().replace([':', '-'], "")),
        lines: Vec::new(),
        rows: Vec::new(),
    };
    let result = restore.restore_all(&keys, partition).await;
    restore.token.close().await;
    let text = restore.lines.join("\n");
    if result.is_err() && !text.is_empty() {
        eprintln!("{text}");
    }
    result.map(|()| CommandOutput::new(text, Restored { objects: restore.rows }))
}

struct KeyRestore<'a> {
    client: Requests<'a>,
    backup: VerifiedBackup,
    token: Token,
    partitions: Vec<GrantedPartition>,
    allow_duplicate: bool,
    /// The fingerprint of the group's locked SMK, from the operator.
    confirmed: Option<String>,
    lines: Vec<String>,
    rows: Vec<RestoredObject>,
}

impl<'a> KeyRestore<'a> {
    async fn restore_all(&mut self, keys: &[Vec<BackupObject>], partition: Option<&Name>) -> Result<()> {
        // A protected key keeps all others from its names, so those that share one are protected after the last of them.
        let mut uses = BTreeMap::<_, usize>::new();
        keys.iter().flat_map(|key| names_of(key)).for_each(|name| *uses.entry(name).or_default() += 1);
        let (mut later, mut result) = (BTreeMap::<Name, Vec<ObjectId>>::new(), Ok(()));
        // One creation is a single object, or a pair with the same protection.
        for part in
            keys.iter().flat_map(|key| key.chunk_by(|a, b| a.protected == b.protected && !is_certificate(b)))
        {
            let (partition, done) = (partition.unwrap_or(&part[0].partition), self.rows.len());
            if part[0].protected && names_of(part).iter().any(|name| uses[name] > 1) {
                let open =
                    Vec::from_iter(part.iter().map(|it| BackupObject { protected: false, ..it.clone() }));
                result = self.restore(&open, partition).await;
                // Also one that exists, because an interrupted run may have left it unprotected.
                let there = self.rows[done..].iter().filter(|row| row.partition == partition.to_string());
                later.entry(partition.clone()).or_default().extend(there.map(|row| row.object));
            } else {
                result = self.restore(part, partition).await;
            }
            if result.is_err() {
                break;
            }
        }
        for (partition, ids) in &later {
            self.client.objects()?.change_each(partition, PartitionChange::Protect, ids).await?;
        }
        result
    }

    async fn restore(&mut self, key: &[BackupObject], partition: &Name) -> Result<()> {
        let mut missing = Vec::new();
        for (object, existing) in key.iter().zip(self.find(key, partition).await?) {
            match existing {
                Some(at) => self.report(object, at, false),
                None => missing.push(object.clone()),
            }
        }
        // A half of the pair that exists has been reported by now, so it does not count as a newer key.
        for object in &missing {
            self.check_label_is_free(object, partition).await?;
        }
        let Some(first) = missing.first() else { return Ok(()) };
        let (target, locked) = self.prepare(&missing).await?;
        let sealed = self.backup.rewrap(&self.token, &missing, &target, locked.as_ref(), nonce()?).await;
        let sealed = sealed.map_err(|error| not_restored(first, error, ""))?;
        let (partition, objects) = self.objects_of(partition)?;
        let state = self.backup.state();
        let is_recorded = |old: &BackupObject| {
            state.records_uses_of(old.name.object)
                || state.partitions().named(&old.partition).is_ok_and(|(id, _)| state.records_uses_in(id))
        };
        let source = Some(keyraft_protocol::RestoreSource {
            backup: self.backup.summary(),
            objects: missing.iter().map(|old| old.name.object).collect(),
            is_recorded: missing.iter().any(is_recorded),
        });
        let created = objects.restore_from_backup(target.generation, &sealed, source).await?;
        for (object, new) in missing.iter().zip(created) {
            self.report(object, (new, partition), true);
        }
        Ok(())
    }

    async fn prepare(&self, key: &[BackupObject]) -> Result<(RestoreTarget, Option<LockedTarget>)> {
        let origins = key.iter().map(|object| object.origin).collect();
        let target = self.client.request(typed::prepare_key_restore(origins)).await?;
        let locked = self.locked_target(target.generation).await?;
        Ok((target, locked))
    }

    async fn locked_target(&self, generation: Generation) -> Result<Option<LockedTarget>> {
        let smk = self.client.request(typed::locked_smk(generation)).await?;
        if self.confirmed.is_some() && self.confirmed != smk.as_ref().map(|smk| smk.id().to_string()) {
            return Err(CommandError::refused(
                "--confirm is not the fingerprint of the locked SMK that the group names",
                "unless it was mistyped or the SMK was rotated since, do not trust the member that has answered",
            ));
        }
        Ok(smk.map(|smk| LockedTarget { smk, is_confirmed: self.confirmed.is_some() }))
    }

    fn objects_of(&self, name: &Name) -> Result<(PartitionId, Objects<'a>)> {
        let partition = self.partitions.iter().find(|row| row.name == *name).ok_or_else(|| {
            let remedy =
                format!("run 'keyraft partition create {name}', or choose another one with --partition");
            CommandError::new(Exit::NotFound, format!("the group has no partition '{name}'"), remedy)
        })?;
        Ok((partition.id, self.client.objects()?.in_partition(partition.id)))
    }

    /// For each object, the one in the group that is the same key, and has its origin or its name.
    async fn find(
        &self,
        key: &[BackupObject],
        partition: &Name,
    ) -> Result<Vec<Option<(ObjectId, PartitionId)>>> {
        let (target, locked) = self.prepare(key).await?;
        let sealed = self.backup.rewrap_to_find(&self.token, key, &target, locked.as_ref(), nonce()?).await;
        let sealed = sealed.map_err(|error| not_restored(&key[0], error, ""))?;
        let id = self.partitions.iter().find(|row| row.name == *partition).map(|row| row.id);
        let found = self.client.request(typed::find_restored_keys(id, target.generation, sealed)).await?;
        match found.len() == key.len() {
            true => Ok(found),
            false => Err(keyraft_protocol::ApiError::unexpected_answer().into()),
        }
    }

    /// Refuses an object whose label a newer one has taken, because applications would then find two.
    async fn check_label_is_free(&mut self, object: &BackupObject, name: &Name) -> Result<()> {
        if self.allow_duplicate {
            return Ok(());
        }
        let (new, (partition, objects)) = (row_of(object), self.objects_of(name)?);
        let rows = with_label(&objects, label_of(&new)).await?;
        let mut others =
            Vec::from_iter(presence(Wanted::like(&new), &rows).rivals.iter().map(|row| row.object));
        others.retain(|id| !self.rows.iter().any(|done| done.object == *id));
        // Objects that existed side by side may do so again.
        let mut beside = BTreeMap::new();
        if !object.deleted && !others.is_empty() {
            let visit = |old: BackupObject| {
                if !old.deleted && others.contains(&old.name.object) {
                    beside.insert(old.name.object, old);
                }
            };
            self.backup.for_each_object(visit).map_err(|error| CommandError::refused(error, ""))?;
        }
        for other in others {
            let was_beside = match beside.remove(&other) {
                Some(old) => self.find(&[old], name).await? == [Some((other, partition))],
                None => false,
            };
            if was_beside {
                continue;
            }
            let why = format!("object {other} in partition '{name}' now has its label");
            let help = "delete or move that object, choose another partition with --partition, or add --allow-duplicate";
            return Err(not_restored(object, why, help));
        }
        Ok(())
    }

    fn report(&mut self, object: &BackupObject, (id, partition): (ObjectId, PartitionId), is_new: bool) {
        let name = self.partitions.iter().find(|row| row.id == partition).map(|row| row.name.to_string());
        let name = name.unwrap_or_else(|| partition.to_string());
        let verb = if is_new { "was restored" } else { "already exists" };
        let record = &object.content.record;
        let note = if is_new && record.flag(A::TRUSTED) { ", without CKA_TRUSTED" } else { "" };
        self.lines.push(format!("{} {verb} as object {id} in partition '{name}'{note}", named(object)));
        self.rows.push(RestoredObject::new(id, object, name, is_new));
    }
}

fn find_keys(backup: &mut VerifiedBackup, names: &[String]) -> Result<Vec<Vec<BackupObject>>> {
    let mut found = vec![Vec::new(); names.len()];
    let visit = |object: BackupObject| {
        for (name, found) in names.iter().zip(&mut found) {
            if has_id(&object, name) || has_label(&object, name) {
                found.push(object.clone());
            }
        }
    };
    backup.for_each_object(visit).map_err(|error| CommandError::refused(error, ""))?;
    names.iter().zip(&found).map(|(name, found)| select_key(name, found)).collect()
}

/// The objects that a name means, with certificates last. A label prefers those that were not deleted.
fn select_key(name: &str, found: &[BackupObject]) -> Result<Vec<BackupObject>> {
    let live = found.iter().filter(|object| !object.deleted && has_label(object, name));
    let mut classes = Vec::from_iter(live.map(|object| object.content.record.class));
    classes.dedup();
    // A certificate or public key that was left behind does not replace its private key.
    let is_replaced = |old: &BackupObject| {
        old.deleted && classes.iter().any(|class| class.is_resident() || *class == old.content.record.class)
    };
    let mut key =
        Vec::from_iter(found.iter().filter(|object| has_id(object, name) || !is_replaced(object)).cloned());
    if let Some(value) = key.iter().find(|object| object.expires) {
        let why =
            "it has a lifetime, a lease or a time of deletion, and would come back as a permanent value";
        return Err(not_restored(value, why, "put a new content, or restore the whole group"));
    }
    key.sort_by_key(is_certificate);
    check_unique(name, &key).map(|()| key)
}

/// The labels and ids that the protection of these objects covers.
fn names_of(objects: &[BackupObject]) -> BTreeSet<(A, &[u8])> {
    let keys = objects.iter().map(|object| &object.content.record).filter(|record| is_key(record.class));
    let names = keys.flat_map(|record| [A::LABEL, A::ID].map(|name| (name, record.bytes(name))));
    names.filter(|(_, value)| !value.is_empty()).collect()
}

fn is_certificate(object: &BackupObject) -> bool {
    object.content.record.class == ObjectClass::Certificate
}

/// Only with its label and its public key, because a row is not wiped from memory.
fn row_of(object: &BackupObject) -> ObjectRow {
    let record = &object.content.record;
    ObjectRow {
        object: object.name.object,
        class: record.class,
        algorithm: record.algorithm,
        attributes: [A::LABEL, A::PUBLIC_KEY_INFO]
            .map(|name| (name, V::Bytes(record.bytes(name).to_vec())))
            .into(),
        warnings: Vec::new(),
    }
}

fn has_id(object: &BackupObject, name: &str) -> bool {
    parse_key_name(name) == KeyName::Object(object.name.object)
}

fn has_label(object: &BackupObject, name: &str) -> bool {
    let label = object.content.record.bytes(A::LABEL);
    match parse_key_name(name) {
        KeyName::Label(named) => label == named.as_bytes(),
        KeyName::Object(_) => !name.starts_with("id:") && label == name.as_bytes(),
    }
}

/// A name means one object, or the keys of a pair with their certificates.
fn check_unique(name: &str, found: &[BackupObject]) -> Result<()> {
    let is_in_one_partition = found.iter().all(|object| object.partition == found[0].partition);
    match found {
        [] => Err(CommandError::new(
            Exit::NotFound,
            format!("the backup has no key '{}'", printable(name)),
            "'keyraft backup list' shows its keys",
        )),
        [_] => Ok(()),
        _ if found.iter().any(|object| has_id(object, name)) => Err(CommandError::usage(
            format!("in the backup, '{name}' is the id of one object and the label of another"),
            format!("write id:{name} or label:{name}"),
        )),
        _ if is_in_one_partition && is_one_key(&Vec::from_iter(found.iter().map(row_of))) => Ok(()),
        _ => {
            let shown = found.iter().take(CANDIDATES_SHOWN).map(|object| {
                let deleted = if object.deleted { ", deleted" } else { "" };
                format!(
                    "id:{} ({} in {}{deleted})",
                    object.name.object, object.content.record.class, object.partition
                )
            });
            let remedy = format!("choose among {}", shown.collect::<Vec<_>>().join(", "));
            let what = format!("{} objects in the backup have the label '{}'", found.len(), printable(name));
            Err(CommandError::usage(what, remedy))
        }
    }
}

fn named(object: &BackupObject) -> String {
    let record = &object.content.record;
    format!("'{}' ({}, id:{})", printable(&record.label()), record.class, object.name.object)
}

fn not_restored(object: &BackupObject, why: impl Display, help: &str) -> CommandError {
    CommandError::refused(format!("{} was not restored: {why}", named(object)), help)
}

fn nonce() -> Result<[u8; 12], CommandError> {
    let mut nonce = [0; 12];
    fill_random(&mut nonce).map(|()| nonce)
}

fields! {
    struct RestoredObject(id: ObjectId, object: &BackupObject, name: String, is_new: bool) {
        object: ObjectId = id,
        from: u64 = object.name.object.0,
        class: String = object.content.record.class.to_string(),
        label: String = object.content.record.label(),
        partition: String = name,
        restored: bool = is_new,
    }
    struct Restored { objects: Vec<RestoredObject> }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ObjectClass::{Certificate, PrivateKey, PublicKey};
    use keyraft_core::domain::{AttributeRecord, ContentKey, EnvelopeContent, Generation, Version};

    /// The positions of the selected objects. Each has a class and a public key, and may be deleted.
    fn select(objects: &[(ObjectClass, u8, bool)]) -> Option<Vec<u64>> {
        let found = objects.iter().zip(0..).map(|(&(class, key, deleted), id)| {
            let attributes =
                [(A::LABEL, V::Bytes(vec![b'x'])), (A::PUBLIC_KEY_INFO, V::Bytes(vec![key]))].into();
            BackupObject {
                name: ContentKey { object: ObjectId(id), version: Version(1), generation: Generation(1) },
                origin: ObjectId(id),
                partition: "ca".parse().expect("is a name"),
                protected: false,
                deleted,
                expires: false,
                content: EnvelopeContent {
                    record: AttributeRecord { class, algorithm: None, attributes },
                    wrapped: None,
                },
            }
        });
        Some(select_key("x", &Vec::from_iter(found)).ok()?.iter().map(|object| object.origin.0).collect())
    }

    #[test]
    fn label_means_the_live_key_with_its_certificate() {
        let [certificate, private, public] =
            [Certificate, PrivateKey, PublicKey].map(|class| (class, 1, false));
        assert_eq!(select(&[certificate, private, public]), Some(vec![1, 2, 0]));
        assert_eq!(
            select(&[(PrivateKey, 2, true), (Certificate, 2, true), private, public]),
            Some(vec![2, 3])
        );
        assert_eq!(select(&[(PrivateKey, 1, true), certificate]), Some(vec![0, 1]));
        assert_eq!(select(&[private, (PublicKey, 2, false)]), None);
    }
}
