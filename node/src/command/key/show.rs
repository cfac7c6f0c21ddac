//! `key show` and `key list`, with the fingerprints of keys.

use super::lookup::{KeyLookup, KeyRole, ids_of, other_partitions, partition_options};
use crate::command::own_lists;
use crate::command::prelude::*;
use crate::encoding;
use crate::output::name_value_table;
use keyraft_core::domain::{
    AttributeType, AttributeValue, KeyAlgorithm, KeyFingerprint, NoFingerprint, ObjectClass,
};
use serde_json::Value;

// `key show`.

/// Show a key with its attributes
#[derive(Debug, Args)]
pub struct KeyShow {
    /// Object id, or a label that is unique
    key: String,
    /// Print the public key or the certificate in PEM format
    #[arg(long)]
    pem: bool,
}

impl Action for KeyShow {
    const TASK: Task = Task::Everyday(2);
    const EXAMPLES: &[&str] = &["key show web --pem"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let objects = &client.objects()?;
        let row = &find(objects, &self.key, self.pem).await?;
        if self.pem {
            let pem = pem_of(row)?;
            return Ok(CommandOutput::new(pem.trim_end(), Pem { pem: pem.clone() }));
        }
        let is_protected = objects.protected().await?.contains(&row.object);
        let mut view = show_object(row, is_protected);
        add_to_object(objects, row.object, &mut view).await?;
        if let Some(lock) =
            objects.locks(&[row.object]).await?.and_then(|mut locks| locks.keys.remove(&row.object))
        {
            view.text += &format!("\n\nthe key is {}", output::describe_lock(lock));
            view = view.with(output::KeyFields::new(row, is_protected, Some(lock)));
        }
        Ok(view)
    }
}

/// A label refers to the private key of a pair. With --pem it refers to the public key.
async fn find(objects: &Objects<'_>, name: &str, pem: bool) -> Result<ObjectRow> {
    let lookup = KeyLookup::new(objects);
    let first = if pem { KeyRole::Public } else { KeyRole::Private };
    match lookup.find(name, first).await {
        Err(problem) if matches!(problem.exit, Exit::NotFound | Exit::Usage) => {
            lookup.find(name, KeyRole::Any).await.map_err(|_| problem)
        }
        found => found,
    }
}

fn pem_of(row: &ObjectRow) -> Result<String> {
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

/// `key show`: all readable attributes. For a readable key only the lengths of its secret parts are printed.
fn show_object(row: &ObjectRow, is_protected: bool) -> CommandOutput {
    let is_key = matches!(row.class, ObjectClass::SecretKey | ObjectClass::PrivateKey);
    let value = |attribute: AttributeType, value: &AttributeValue| match value {
        AttributeValue::Bool(flag) => Value::from(*flag),
        AttributeValue::Number(number) => Value::from(*number),
        AttributeValue::Bytes(bytes) if is_key && attribute.is_secret_part() => {
            Value::from(format!("<{} bytes>", bytes.len()))
        }
        AttributeValue::Bytes(bytes) if matches!(attribute, AttributeType::LABEL | AttributeType::OWNER) => {
            Value::from(String::from_utf8_lossy(bytes))
        }
        AttributeValue::Bytes(bytes) => Value::from(hex(bytes)),
        AttributeValue::Template(map) => Value::from(format!("<{} attributes>", map.len())),
    };
    // It is true of the virtual token, but readers take it for a statement about the devices, which replication refutes.
    let shown =
        row.attributes.iter().filter(|(attribute, _)| **attribute != AttributeType::NEVER_EXTRACTABLE);
    let attributes: serde_json::Map<String, Value> =
        shown.map(|(attribute, v)| (attribute.to_string(), value(*attribute, v))).collect();
    let first_rows = [
        ["object".to_string(), row.object.to_string()],
        ["class".into(), row.class.to_string()],
        ["kind".into(), row.algorithm.map(|k| k.to_string()).unwrap_or_default()],
    ];
    // A post-quantum public key would fill up to a hundred lines.
    let is_post_quantum = row.algorithm.is_some_and(KeyAlgorithm::is_post_quantum);
    let is_public_key = |name: &str| name == "CKA_PUBLIC_KEY_INFO" || (name == "CKA_VALUE" && !is_key);
    // The JSON has it, because programs may read it there.
    let is_value = row.class == ObjectClass::Data && row.is(AttributeType::PRIVATE, true);
    let shown = attributes.iter().map(|(name, v)| {
        let text = match v.as_str() {
            Some(_) if is_post_quantum && is_public_key(name) => "<use --pem or --json>".to_string(),
            Some(hex) if is_value && name == "CKA_VALUE" => format!("<{} bytes>", hex.len() / 2),
            Some(label) if name == "CKA_LABEL" => keyraft_core::names::quoted(label).into(),
            Some(text) => printable(text),
            None => v.to_string(),
        };
        [name.clone(), text]
    });
    let protection = is_protected.then(|| ["protected".into(), "yes".into()]);
    // PKCS#11 has no attribute that tells these two apart.
    let is_imported = is_key && row.is(AttributeType::LOCAL, false);
    let origin = is_imported.then(|| ["origin".into(), "imported or derived".into()]);
    let text = name_value_table(first_rows.into_iter().chain(origin).chain(protection).chain(shown));
    CommandOutput::new(text, output::KeyFields::new(row, is_protected, None)).with(Readable { attributes })
}

fields! {
    struct Pem { pem: String }
    struct Readable { attributes: serde_json::Map<String, Value> }
}

// `key list`.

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

// Adds fingerprints to `key show` and `key list --json`.

/// Adds the fingerprint of the object that `view` shows.
pub(crate) async fn add_to_object(
    objects: &Objects<'_>,
    object: ObjectId,
    view: &mut CommandOutput,
) -> Result<()> {
    for fingerprint in fetch_fingerprints(objects, &[object]).await? {
        // A row of the table would break it into two lines.
        view.text += &format!("\n\nfingerprint: {}", output::describe_fingerprint(&fingerprint));
        add_fields(&mut view.json, output::FingerprintFields::new(&fingerprint));
    }
    Ok(())
}

/// Adds the fingerprints to the JSON of a list.
pub(crate) async fn add_to_list(objects: &Objects<'_>, view: &mut CommandOutput) -> Result<()> {
    let Some(rows) = view.json["objects"].as_array_mut() else { return Ok(()) };
    let ids = Vec::from_iter(rows.iter().map(|row| ObjectId(row["object"].as_u64().unwrap_or_default())));
    for (row, fingerprint) in rows.iter_mut().zip(fetch_fingerprints(objects, &ids).await?) {
        add_fields(row, output::FingerprintFields::new(&fingerprint));
    }
    Ok(())
}

/// Asks the other members in sync for those that the first one's token has not computed.
pub(crate) async fn fetch_fingerprints(
    objects: &Objects<'_>,
    ids: &[ObjectId],
) -> Result<Vec<KeyFingerprint>> {
    let needs_other_token = |found: &KeyFingerprint| matches!(found.value(), Err(NoFingerprint::Token(_)));
    let mut all = objects.fingerprints(ids).await?;
    if !all.iter().any(needs_other_token) {
        return Ok(all);
    }
    // The rest of the output must not wait long for a member that has just failed.
    let client = Requests { limit: objects.requests().limit.min(limits::ATTEMPT), ..*objects.requests() };
    let members = client.status().await.map(|status| status.members).unwrap_or_default();
    for member in members.iter().filter(|member| member.in_sync) {
        let (missing, places): (Vec<ObjectId>, Vec<_>) =
            ids.iter().copied().zip(&mut all).filter(|(_, found)| needs_other_token(found)).unzip();
        let answers =
            client.objects()?.at(Some(member.member)).fingerprints(&missing).await.unwrap_or_default();
        for (place, answer) in places.into_iter().zip(answers) {
            // A member that is behind does not know the key.
            if answer.value() != Err(&NoFingerprint::Gone) {
                *place = answer;
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::row;

    #[test]
    fn a_secret_value_is_never_printed() {
        let view = show_object(&row(), false);
        for text in [view.text, view.json.to_string()] {
            assert!(text.contains("<6 bytes>"), "{text}");
            assert!(!text.contains(&hex(b"secret")) && !text.contains("\"secret\",\"v"), "{text}");
        }
    }

    #[test]
    fn never_extractable_is_left_out() {
        let attributes = [AttributeType::NEVER_EXTRACTABLE, AttributeType::EXTRACTABLE]
            .map(|a| (a, AttributeValue::Bool(true)));
        let view = show_object(&ObjectRow { attributes: attributes.into(), ..row() }, false);
        for text in [view.text, view.json.to_string()] {
            assert!(text.contains("CKA_EXTRACTABLE") && !text.contains("NEVER"), "{text}");
        }
    }

    #[test]
    fn post_quantum_public_key_is_only_in_the_json() {
        let value = AttributeValue::Bytes(vec![0xAB; 1952]);
        let attributes = [AttributeType::VALUE, AttributeType::PUBLIC_KEY_INFO].map(|a| (a, value.clone()));
        let (class, algorithm) = (ObjectClass::PublicKey, "ml-dsa:65".parse().ok());
        let view =
            show_object(&ObjectRow { class, algorithm, attributes: attributes.into(), ..row() }, false);
        assert!(!view.text.contains("abab"), "{}", view.text);
        assert_eq!(view.json["attributes"]["CKA_VALUE"], "ab".repeat(1952));
    }
}
