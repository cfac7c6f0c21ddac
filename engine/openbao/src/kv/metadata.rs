//! `metadata/` and `config`.

use super::format::{self, MetadataFields};
use super::{reply_to_read, saturated};
use crate::failure::{Failure, Result};
use crate::fields::Fields;
use crate::reply::Reply;
use crate::route::Verb;
use crate::session::Session;
use keyraft_core::domain::ValueOutcome;
use keyraft_core::limits::{CUSTOM_METADATA_KEYS_MAX, VALUE_MAX_BYTES, VALUE_VERSIONS_MAX};
use keyraft_core::time_format::millis;
use keyraft_protocol::{Consistency, InvalidValue, MetadataChange, ValueEdit};
use serde_json::json;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

pub(super) async fn read(session: &Session, name: &str, fields: &mut Fields<'_>) -> Result<Reply> {
    fields.refuse("scan", "list one folder after another")?;
    let history = session.objects.value_history(name, None, Consistency::Available).await?;
    reply_to_read(MetadataFields::of(&history).map(|fields| Reply::data(&fields)), history.is_confirmed)
}

pub(super) async fn write(
    session: &Session,
    name: &str,
    verb: Verb,
    fields: &mut Fields<'_>,
) -> Result<Reply> {
    let change = change_of(verb, fields)?;
    if change == (MetadataChange { may_create: true, ..MetadataChange::default() }) {
        return Ok(Reply::empty());
    }
    match session.objects.edit_value(name, &ValueEdit::Configure(change)).await? {
        (ValueOutcome::Absent, _) if verb == Verb::Patch => Err(Failure::absent()),
        _ => Ok(Reply::empty()),
    }
}

/// A field that is null gets its default.
fn change_of(verb: Verb, fields: &mut Fields<'_>) -> Result<MetadataChange> {
    let why = "only the versions of a secret have check-and-set";
    fields.refuse("metadata_cas_required", why)?;
    if fields.json("metadata_cas").is_some() {
        return Err(Failure::unsupported("'metadata_cas'", why));
    }
    let [no_max, no_cas, no_deletion, no_custom] =
        ["max_versions", "cas_required", "delete_version_after", "custom_metadata"]
            .map(|it| fields.take_null(it));
    let custom = fields.json("custom_metadata").map(|json| custom_of(json, verb)).transpose()?;
    Ok(MetadataChange {
        may_create: verb == Verb::Write,
        max_versions: fields
            .number::<u64>("max_versions")?
            .map(|max| saturated(max as i64))
            .or(no_max.then_some(0)),
        cas_required: fields.flag("cas_required")?.or(no_cas.then_some(false)),
        delete_after_ms: fields.duration("delete_version_after")?.map(millis).or(no_deletion.then_some(0)),
        replaces_custom: no_custom || verb == Verb::Write && custom.is_some(),
        custom: custom.unwrap_or_default(),
    })
}

fn custom_of(json: &RawValue, verb: Verb) -> Result<BTreeMap<String, Option<String>>> {
    let invalid = || Failure::bad_request(InvalidValue::CustomMetadata);
    let text_of = |json: &RawValue| match json.get() {
        "null" if verb == Verb::Patch => Some(None),
        "true" => Some(Some("1".into())),
        "false" => Some(Some("0".into())),
        number if number.starts_with(|first: char| first == '-' || first.is_ascii_digit()) => {
            Some(Some(number.into()))
        }
        other => serde_json::from_str::<String>(other).ok().map(Some),
    };
    // Even with an escape for each byte, the longest valid one is shorter.
    let json = Some(json.get()).filter(|json| json.len() <= 4 * VALUE_MAX_BYTES).ok_or_else(invalid)?;
    let object: BTreeMap<String, &RawValue> = serde_json::from_str(json).map_err(|_| invalid())?;
    if verb == Verb::Write && object.len() > CUSTOM_METADATA_KEYS_MAX {
        return Err(invalid());
    }
    object.into_iter().map(|(key, json)| Ok((key, text_of(json).ok_or_else(invalid)?))).collect()
}

pub(super) async fn list(session: &Session, folder: &str, fields: &mut Fields<'_>) -> Result<Reply> {
    let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
    let after = fields.text("after")?.map(|after| format!("{prefix}{after}"));
    let limit = fields.number::<i64>("limit")?.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let page = session
        .objects
        .value_names((&prefix, after.as_deref()), false, limit, Consistency::Available)
        .await?;
    // No path names these two, and a client that walks all folders would list this one for ever.
    let keys = page
        .names
        .iter()
        .filter_map(|name| name.strip_prefix(&prefix))
        .filter(|key| !matches!(*key, "" | "/"));
    reply_to_read(Reply::keys(&Vec::from_iter(keys)).ok(), page.is_confirmed)
}

/// The mount has only its defaults, which a client may set again. For `max_versions`, 0 means the default too.
pub(super) fn configure_mount(verb: Verb, fields: &mut Fields<'_>) -> Result<Reply> {
    match verb {
        Verb::Read => Ok(Reply::data(&json!({
            "cas_required": false, "delete_version_after": format::duration(0), "max_versions": VALUE_VERSIONS_MAX,
            "metadata_cas_required": false,
        }))),
        Verb::Write => {
            let change = change_of(verb, fields)?;
            if change.cas_required == Some(true)
                || change.delete_after_ms.is_some_and(|ms| ms > 0)
                || change.max_versions.is_some_and(|max| ![0, VALUE_VERSIONS_MAX].contains(&(max as usize)))
            {
                return Err(Failure::unsupported(
                    "a setting for all secrets",
                    "write it to the metadata of each one",
                ));
            }
            Ok(Reply::empty())
        }
        Verb::List | Verb::Patch | Verb::Delete => Err(Failure::wrong_method()),
    }
}
