//! `key lock`.

use super::key_lookup::{KeyLookup, KeyRole};
use super::key_selection::ids_of;
use crate::cli::KeysToLock;
use crate::confirmation::{confirm, should_ask};
use crate::exit::{CommandError, Exit};
use crate::member_client::Objects;
use crate::output::{self, CommandOutput, describe_object, describe_objects};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyLock, Unlocked};
use keyraft_protocol::ObjectRow;

/// The change cannot be undone, so it is made only where it locks the key.
pub(super) async fn run(
    objects: &Objects<'_>,
    options: &KeysToLock,
    is_json: bool,
) -> Result<CommandOutput, CommandError> {
    let found = find_keys(objects, options).await?;
    let Some(locks) = objects.locks(&ids_of(&found)).await? else {
        return Err(CommandError::new(Exit::Refused, "the group is not locked", "see 'keyraft lock --help'"));
    };
    let protected = objects.protected().await?;
    let (mut chosen, mut skipped) = (Vec::new(), Vec::new());
    for row in &found {
        let Some(&KeyLock::Unlocked(reason)) = locks.keys.get(&row.object) else { continue };
        match obstacle(row, reason, protected.binary_search(&row.object).is_ok(), options.all) {
            Some(why) => skipped.push(format!("{} stays unlocked: {why}", describe_object(row))),
            None => chosen.push(row.clone()),
        }
    }
    if let Some(why) = skipped.first().filter(|_| !options.all) {
        return Err(CommandError::new(Exit::Refused, format!("{why}. Nothing was changed"), ""));
    }
    if !options.dry_run && !chosen.is_empty() {
        if should_ask(options.yes, is_json) {
            confirm(&format!(
                "This locks:{}\nThey can never derive (ECDH, KDFs) or be extracted again.",
                describe_objects(&chosen)
            ))?;
        }
        lock_keys(objects, &chosen).await?;
    }
    let rows = if options.all { &chosen } else { &found };
    let locks = objects.locks(&ids_of(rows)).await?.unwrap_or_default();
    let mut view = output::objects_with_locks(rows, false, |id| protected.binary_search(&id).is_ok(), &locks);
    let verb = if options.dry_run { "would be" } else { "were" };
    view.text += &format!("\nkeys that {verb} changed: {}", chosen.len());
    view.json["dry_run"] = options.dry_run.into();
    Ok(view.with_warnings(&skipped))
}

async fn find_keys(objects: &Objects<'_>, options: &KeysToLock) -> Result<Vec<ObjectRow>, CommandError> {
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
    let is = |attribute: A, value| row.attributes.get(&attribute) == Some(&V::Bool(value));
    let has_other_use = [A::SIGN, A::DECRYPT, A::UNWRAP].into_iter().any(|usage| is(usage, true));
    if reason.is_permanent() {
        Some(format!("{reason}, so replace it by a new key"))
    } else if is(A::MODIFIABLE, false) {
        Some("it is not modifiable, so replace it by a new key".into())
    } else if is_protected {
        Some("it is protected, so run 'keyraft key unprotect' first".into())
    } else if is_all && (is(A::EXTRACTABLE, true) || !has_other_use) {
        Some(format!("{reason}, which seems intended. Name it to lock it anyway"))
    } else {
        None
    }
}

async fn lock_keys(objects: &Objects<'_>, rows: &[ObjectRow]) -> Result<(), CommandError> {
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
