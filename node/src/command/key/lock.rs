//! `key lock`. The change cannot be undone, so it is made only where it locks the key.

use super::lookup::{KeyLookup, KeyRole, ids_of};
use crate::cli::global::should_ask;
use crate::command::prelude::*;
use crate::output::{describe_object, describe_objects};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, KeyFingerprint,
    KeyLock, Unlocked,
};
use keyraft_protocol::KeyLocks;
use std::collections::BTreeSet;

/// A running member erases within a few seconds.
const ERASURE_WAIT: Duration = Duration::from_secs(15);

const ERASURE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Lock keys of a locked group. A locked key can never again derive other keys, and cannot be extracted except from a
/// backup from before it was locked
#[derive(Debug, Args)]
pub struct KeysToLock {
    /// Object ids, or labels that are unique
    #[arg(required_unless_present = "all", value_name = "KEY")]
    pub keys: Vec<String>,
    /// Lock all keys of the partition that can be locked, except extractable keys and keys whose only usage is to
    /// derive
    #[arg(long, conflicts_with = "keys")]
    pub all: bool,
    /// Only show what would be locked
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
}

impl Action for KeysToLock {
    const TASK: Task = Task::ManageKeys(3);
    const EXAMPLES: &[&str] = &["key lock root --partition ca", "key lock --all --dry-run"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (objects, group) = (&client.objects()?, client.status().await?);
        let found = find_keys(objects, self).await?;
        let Some(locks) = objects.locks(&ids_of(&found)).await? else {
            return Err(CommandError::refused("the group is not locked", "see 'keyraft lock --help'"));
        };
        let protected = objects.protected().await?;
        let (mut chosen, mut skipped) = (Vec::new(), Vec::new());
        for row in &found {
            let Some(&KeyLock::Unlocked(reason)) = locks.keys.get(&row.object) else { continue };
            if reason == Unlocked::NotErased {
                continue;
            }
            match obstacle(row, reason, protected.binary_search(&row.object).is_ok(), self.all) {
                Some(why) => skipped.push(format!("{} stays unlocked: {why}", describe_object(row))),
                None => chosen.push(row.clone()),
            }
        }
        for (row, copy) in unlocked_copies(objects, &chosen).await? {
            chosen.retain(|other| other.object != row.object);
            skipped.push(format!(
            "{} stays unlocked: {} is the same key, and would still yield it. Lock both, or delete and purge that one",
            describe_object(&row),
            describe_object(&copy)
        ));
        }
        for deleted in objects.deleted().await? {
            let (id, is_copy) = (deleted.object, |row: &mut ObjectRow| yields(&deleted.record, row));
            let why = format!("the deleted object {id} would still yield it. Run 'keyraft key purge {id}'");
            skipped.extend(
                chosen
                    .extract_if(.., is_copy)
                    .map(|row| format!("{} stays unlocked: {why}", describe_object(&row))),
            );
        }
        if let Some(why) = skipped.first().filter(|_| !self.all) {
            return Err(CommandError::refused(format!("{why}. Nothing was changed"), ""));
        }
        let mut not_final = None;
        if !self.dry_run && !chosen.is_empty() {
            if should_ask(self.yes, global.json) {
                confirm(&format!(
                    "This locks:{}\nThey can never derive (ECDH, KDFs) or be extracted again.",
                    describe_objects(&chosen)
                ))?;
            }
            lock_keys(objects, &chosen).await?;
            not_final = client.confirm_after(group.applied).await.err().map(Into::into);
        }
        let rows = if self.all { &chosen } else { &found };
        let locks =
            wait_for_erasure(objects, rows, if self.dry_run { Duration::ZERO } else { ERASURE_WAIT }).await?;
        if locks.keys.values().any(is_not_erased) {
            let text = "a key counts as locked only when all members have erased its unlocked version. 'keyraft status' names \
                    those that have not, and they do it when they run";
            skipped.push(text.into());
        }
        let mut view =
            output::objects_with_locks(rows, false, |id| protected.binary_search(&id).is_ok(), &locks);
        let verb = if self.dry_run { "would be" } else { "were" };
        view.text += &format!("\nkeys that {verb} changed: {}", chosen.len());
        with_problem(
            view.with(Locked { dry_run: self.dry_run }).with_warnings(&skipped),
            not_final,
            global.json,
        )
    }
}

/// True if a deleted object that is kept is an unlocked version of a key. Nothing shows that for a generic secret.
fn yields(kept: &AttributeRecord, key: &ObjectRow) -> bool {
    let is_same =
        |attribute| key.bytes(attribute).is_some_and(|own| !own.is_empty() && own == kept.bytes(attribute));
    (kept.class, kept.algorithm) == (key.class, key.algorithm)
        && kept.algorithm.is_some_and(|kind| Unlocked::by_attributes(kind, &kept.attributes).is_some())
        && [A::PUBLIC_KEY_INFO, A::CHECK_VALUE].into_iter().any(is_same)
}

fn is_not_erased(lock: &KeyLock) -> bool {
    *lock == KeyLock::Unlocked(Unlocked::NotErased)
}

/// The states of keys, once the members have erased their unlocked versions, or after `limit`.
async fn wait_for_erasure(objects: &Objects<'_>, rows: &[ObjectRow], limit: Duration) -> Result<KeyLocks> {
    let end = Clock.now() + limit;
    loop {
        let locks = objects.locks(&ids_of(rows)).await?.unwrap_or_default();
        if !locks.keys.values().any(is_not_erased) || Clock.now() >= end {
            return Ok(locks);
        }
        tokio::time::sleep(ERASURE_POLL_INTERVAL).await;
    }
}

/// The chosen keys of which the partition has another object that stays unlocked, each with such an object.
async fn unlocked_copies(objects: &Objects<'_>, chosen: &[ObjectRow]) -> Result<Vec<(ObjectRow, ObjectRow)>> {
    let kinds = BTreeSet::from_iter(chosen.iter().filter_map(|row| Some(row.algorithm?.key_type())));
    let ids = BTreeSet::from_iter(ids_of(chosen));
    let mut others = Vec::new();
    for kind in kinds {
        others.extend(objects.list(&[(A::KEY_TYPE, V::Number(kind))].into(), usize::MAX).await?.0);
    }
    let locks = objects.locks(&ids_of(&others)).await?.unwrap_or_default().keys;
    others.retain(|row| {
        !ids.contains(&row.object) && locks.get(&row.object).is_some_and(|lock| !lock.has_locked_smk())
    });
    if others.is_empty() {
        return Ok(Vec::new());
    }
    let of_others = objects.fingerprints(&ids_of(&others)).await?;
    let copies = BTreeMap::from_iter(
        of_others.iter().zip(&others).filter_map(|(key, row)| Some((key.value().ok()?, row))),
    );
    let of_chosen = objects.fingerprints(&ids_of(chosen)).await?;
    let with_copy = |(key, row): (&KeyFingerprint, &ObjectRow)| {
        Some((row.clone(), (*copies.get(&key.value().ok()?)?).clone()))
    };
    Ok(of_chosen.iter().zip(chosen).filter_map(with_copy).collect())
}

async fn find_keys(objects: &Objects<'_>, options: &KeysToLock) -> Result<Vec<ObjectRow>> {
    if options.all {
        return Ok(objects.list(&Attributes::new(), usize::MAX).await?.0);
    }
    let mut rows = Vec::new();
    for key in &options.keys {
        rows.push(KeyLookup::new(objects).find(key, KeyRole::Private).await?);
    }
    rows.sort_by_key(|row| row.object);
    rows.dedup_by_key(|row| row.object);
    Ok(rows)
}

/// Why an unlocked key is left alone. `--all` spares those whose application evidently needs what they would lose.
fn obstacle(row: &ObjectRow, reason: Unlocked, is_protected: bool, is_all: bool) -> Option<String> {
    let has_other_use = [A::SIGN, A::DECRYPT, A::UNWRAP].into_iter().any(|usage| row.is(usage, true));
    let reason =
        if row.algorithm.is_some_and(KeyAlgorithm::equals_a_digest) { Unlocked::Digestible } else { reason };
    if reason.is_permanent() {
        Some(format!("{reason}, so replace it by a new key"))
    } else if row.is(A::MODIFIABLE, false) {
        Some("it is not modifiable, so replace it by a new key".into())
    } else if is_protected {
        Some("it is protected, so run 'keyraft key unprotect' first".into())
    } else if is_all && (row.is(A::EXTRACTABLE, true) || !has_other_use) {
        Some(format!("{reason}, which seems intended. Name it to lock it anyway"))
    } else {
        None
    }
}

async fn lock_keys(objects: &Objects<'_>, rows: &[ObjectRow]) -> Result<()> {
    let cleared: Attributes = [A::DERIVE, A::EXTRACTABLE].map(|flag| (flag, V::Bool(false))).into();
    for (done, row) in rows.iter().enumerate() {
        objects.set_attributes(row.object, &cleared).await.map_err(|mut failure| {
            failure.message =
                format!("{}: {}. Keys locked before it: {done}", describe_object(row), failure.message);
            failure
        })?;
    }
    Ok(())
}

fields! {
    struct Locked { dry_run: bool }
}
