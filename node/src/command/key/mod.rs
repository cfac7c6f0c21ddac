//! Commands that list, show, protect and move keys.

use super::key_lookup::{KeyLookup, KeyRole, other_partitions, partition_options};
use super::key_selection::ids_of;
use super::{key_copy, key_creation, key_csr, key_deletion, key_encapsulation, key_operations, own_lists};
use crate::cli::{Key, KeyCommand};
use crate::encoding;
use crate::exit::{CommandError, Exit};
use crate::member_client::{Objects, Requests};
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{AttributeType, Name, ObjectClass, PartitionChange, PartitionId};
use keyraft_protocol::ObjectRow;
use serde_json::json;

pub(super) async fn run(
    client: Requests<'_>,
    command: &KeyCommand,
    json: bool,
) -> Result<Option<CommandOutput>, CommandError> {
    let default = PartitionId::DEFAULT_NAME.parse().expect("is a valid name");
    let partition = command.partition.as_ref().unwrap_or(&default);
    let client = client.in_partition(partition).await?;
    let objects = client.objects()?;
    let lookup = KeyLookup::new(&objects);
    let view = match &command.action {
        Key::Create(options) => key_creation::create(objects, options).await?,
        Key::Import(options) => key_creation::import(objects, options).await?,
        Key::Adopt { label } => super::key_adoption::run(client, label.as_deref()).await?,
        Key::List { label, limit: max, deleted } => {
            let mut view = list(&objects, label.as_deref(), *max as usize, *deleted).await?;
            if json {
                super::key_fingerprint::add_to_list(&objects, &mut view).await?;
            }
            // A label that exists is listed without a quorum, for which the note would wait.
            let has_found_label = label.is_some() && view.json["objects"] != json!([]);
            if command.partition.is_none()
                && !has_found_label
                && view.json["quorum"] != false
                && !json
                && let Some(options) = partition_options(&other_partitions(client, *deleted).await)
            {
                let keys = if *deleted { "deleted keys" } else { "keys" };
                eprintln!("note: this is the partition 'default', and others have {keys}: use {options}");
            }
            view
        }
        Key::Show { key, pem } => {
            let row = show(&objects, key, *pem).await?;
            if *pem {
                let pem = pem_of(&row)?;
                return Ok(Some(CommandOutput::line(pem.trim_end(), json!({"pem": pem}))));
            }
            describe(&objects, &row).await?
        }
        Key::Delete(options) => key_deletion::delete(&objects, partition, options, json).await?,
        Key::Restore { keys, allow_duplicate } => {
            key_deletion::restore(&objects, keys, *allow_duplicate).await?
        }
        Key::Purge(options) => key_deletion::purge(&objects, partition, options, json).await?,
        Key::Lock(options) => {
            super::key_lock::run(&objects, client.status().await?.feature_level, options, json).await?
        }
        Key::Protect { key } => set_protection(&objects, partition, key, true).await?,
        Key::Unprotect { key } => set_protection(&objects, partition, key, false).await?,
        Key::Move { key, to, allow_duplicate } => {
            move_key(&objects, partition, key, to, *allow_duplicate).await?
        }
        Key::Copy { key, to, to_partition, out } => {
            key_copy::run(
                &objects,
                key,
                to,
                to_partition.as_ref().unwrap_or(partition),
                out.as_deref(),
                client.limit,
            )
            .await?
        }
        Key::Release { key, to } => {
            let object = lookup.find(key, KeyRole::Private).await?.object;
            objects.release_key(object, to).await?;
            let text = format!("key {object} was released to the client {to}: no other client can fetch it");
            CommandOutput::line(text, json!({"released": object.0, "client": to.to_string()}))
        }
        Key::Csr(options) => key_csr::run(client, options).await?,
        Key::Sign(sign) => return key_operations::sign(client, sign, json).await,
        Key::Verify(verify) => return key_operations::verify(client, verify).await,
        Key::Encrypt(cipher) => return key_operations::encrypt(client, cipher, json).await,
        Key::Decrypt(cipher) => return key_operations::decrypt(client, cipher, json).await,
        Key::Encapsulate(options) => {
            return key_encapsulation::encapsulate(client, options, json).await;
        }
        Key::Decapsulate(options) => {
            return key_encapsulation::decapsulate(client, options, json).await;
        }
    };
    Ok(Some(view))
}

pub(super) async fn list(
    objects: &Objects<'_>,
    label: Option<&str>,
    max: usize,
    deleted: bool,
) -> Result<CommandOutput, CommandError> {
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

async fn describe(objects: &Objects<'_>, row: &ObjectRow) -> Result<CommandOutput, CommandError> {
    let mut view = output::object(row, objects.protected().await?.contains(&row.object));
    super::key_fingerprint::add_to_object(objects, row.object, &mut view).await?;
    if let Some(lock) =
        objects.locks(&[row.object]).await?.and_then(|mut locks| locks.keys.remove(&row.object))
    {
        view.text += &format!("\n\nthe key is {}", output::describe_lock(lock, &mut view.json));
    }
    Ok(view)
}

async fn set_protection(
    objects: &Objects<'_>,
    partition: &Name,
    key: &str,
    protect: bool,
) -> Result<CommandOutput, CommandError> {
    let rows = KeyLookup::new(objects).find_with_certificates(key).await?;
    let (change, done) = match protect {
        true => (PartitionChange::Protect(ids_of(&rows)), "protected"),
        false => (PartitionChange::Unprotect(ids_of(&rows)), "unprotected"),
    };
    objects.change_partition(partition, change).await?;
    Ok(CommandOutput::line(
        format!("{done}:{}", output::describe_objects(&rows)),
        json!({done: ids_of(&rows)}),
    ))
}

async fn move_key(
    objects: &Objects<'_>,
    from: &Name,
    key: &str,
    to: &Name,
    allow_duplicate: bool,
) -> Result<CommandOutput, CommandError> {
    let rows = KeyLookup::new(objects).find_with_certificates(key).await?;
    if !allow_duplicate && from != to {
        let target = objects.requests().in_partition(to).await?.objects()?;
        KeyLookup::new(&target).check_labels_are_free(&rows, &[]).await?;
    }
    let partitions = objects.requests().partition_rows().await?;
    objects.change_partition(from, PartitionChange::Move(ids_of(&rows), to.clone())).await?;
    let text = format!("moved to the partition '{to}':{}", output::describe_objects(&rows));
    let kept =
        |name: &Name| partitions.iter().find(|row| row.name == *name).map(|row| row.keep_deleted_seconds);
    let warning = (kept(to) < kept(from)).then(|| {
        format!("'{to}' keeps deleted keys for less time than '{from}', or not at all: see 'keyraft partition list'")
    });
    Ok(CommandOutput::line(text, json!({"moved": ids_of(&rows), "partition": to}))
        .with_warnings(warning.as_slice()))
}

/// A label refers to the private key of a pair. With --pem it refers to the public key.
async fn show(objects: &Objects<'_>, name: &str, pem: bool) -> Result<ObjectRow, CommandError> {
    let lookup = KeyLookup::new(objects);
    let first = if pem { KeyRole::Public } else { KeyRole::Private };
    match lookup.find(name, first).await {
        Err(problem) if matches!(problem.exit, Exit::NotFound | Exit::Usage) => {
            lookup.find(name, KeyRole::Any).await.map_err(|_| problem)
        }
        found => found,
    }
}

fn pem_of(row: &ObjectRow) -> Result<String, CommandError> {
    let found = match row.class {
        ObjectClass::PublicKey | ObjectClass::PrivateKey => {
            row.bytes(AttributeType::PUBLIC_KEY_INFO).map(|der| encoding::to_pem("PUBLIC KEY", der))
        }
        ObjectClass::Certificate => {
            row.bytes(AttributeType::VALUE).map(|der| encoding::to_pem("CERTIFICATE", der))
        }
        _ => None,
    };
    found.ok_or_else(|| {
        CommandError::usage(format!("object {} has no public key or certificate", row.object), "omit --pem")
    })
}
