//! What a backup contains and lacks, and the age of the last one.

use super::table::table;
use super::{CommandOutput, printable};
use crate::encoding::hex;
use crate::time_format::{format_duration, format_utc};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeType, ConflictReport, ConflictingObject, FeatureLevel, unlisted_differences,
};
use keyraft_engine::member::BackupObject;
use keyraft_protocol::{BackupStatus, OpenedBackup};
use serde_json::{Value, json};

/// Adds what a new backup lacks to the JSON, and returns it as warnings. `recorded` has the reason if the group has not
/// learnt of it.
pub fn backup_created(
    view: &mut CommandOutput,
    opened: &OpenedBackup,
    recorded: Result<(), String>,
    is_in_conflict: bool,
) -> Vec<String> {
    let (mut warnings, mut left_out, mut not_asked) = (Vec::new(), Vec::new(), Vec::new());
    if !opened.has_quorum && !is_in_conflict {
        warnings.push(format!(
            "{} has no quorum, so the backup may lack the latest changes, including deletions. Create another one when \
             the quorum is back",
            opened.summary.member
        ));
    }
    for (member, objects) in &opened.left_out {
        not_asked.extend(objects.is_none().then(|| member.to_string()));
        for row in objects.iter().flatten() {
            let why = if row.is_member_only { "cannot leave the token" } else { "is only in the own slot" };
            warnings.push(format!("left out: '{}' ({}), which {why} of {member}", row.label, row.class));
            left_out.push(json!({
                "member": member.to_string(),
                "object": row.object.0,
                "class": row.class.to_string(),
                "label": row.label,
                "member_only": row.is_member_only,
            }));
        }
    }
    if opened.point.is_none() {
        warnings.push(format!(
            "keys that exist only at one member are left out, and a group below feature level {} cannot name them",
            FeatureLevel::PARTITIONS
        ));
    } else if !not_asked.is_empty() {
        warnings.push(format!(
            "{} could not be asked: keys that exist only there are left out",
            not_asked.join(", ")
        ));
    }
    view.json["quorum"] = opened.has_quorum.into();
    view.json["recorded"] = recorded.is_ok().into();
    view.json["left_out"] = left_out.into();
    view.json["not_asked"] = not_asked.into();
    warnings.extend(recorded.err().map(|why| format!("'keyraft status' does not count this backup: {why}")));
    if !warnings.is_empty() {
        view.json["warnings"] = json!(warnings);
    }
    warnings
}

/// Adds to the backup of a member in conflict what only that member knows. `report` has the reason if that is unknown.
pub fn backup_differences(view: &mut CommandOutput, heading: &str, report: Result<&ConflictReport, &str>) {
    let lines = report.map_or_else(|why| vec![unlisted_differences(why)], ConflictReport::sentences);
    view.text += &format!("\n{heading}");
    view.text.extend(lines.iter().map(|line| format!("\n  - {}", printable(line))));
    view.text += "\nRestore the missing keys with 'keyraft backup restore FILE --key id:N' at another member, and repeat \
                  the deletions and revocations there.";
    let object = |row: &ConflictingObject| {
        json!({
            "difference": row.difference.to_string(),
            "object": row.object.0,
            "class": row.class.to_string(),
            "partition": row.partition,
            "label": row.label,
        })
    };
    view.json["conflict"] = json!({
        "objects": report.ok().map(|report| Vec::from_iter(report.objects.iter().map(object))),
        "complete": report.is_ok_and(|report| report.is_exact && report.left_out == 0),
        "findings": lines,
    });
}

/// An object in `backup list`, without any value.
pub fn backup_object(object: &BackupObject) -> Value {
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
pub fn backup_table(objects: &[Value]) -> String {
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

/// The line about the last backup in `status`.
pub fn backup_status(status: BackupStatus, now: UnixMillis) -> CommandOutput {
    // The member that created it may have a faster clock.
    let age = status.last.map(|last| now.0.saturating_sub(last.0));
    let keys =
        if status.newer_keys == 1 { "1 key is".into() } else { format!("{} keys are", status.newer_keys) };
    let text = match age {
        Some(age) => format!("last backup: {} ago; {keys} newer", format_duration(age)),
        None if status.has_recovery_key => format!("last backup: never; {keys} in no backup"),
        None => "last backup: never, because the group has no recovery key".into(),
    };
    let json = json!({
        "recovery_key": status.has_recovery_key,
        "created": status.last.map(format_utc),
        "age_seconds": age.map(|age| age / 1000),
        "newer_keys": status.newer_keys,
    });
    CommandOutput { text, json }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_backup_has_an_age_or_a_reason() {
        for (has_recovery_key, last, expected) in [
            (true, Some(0), "3 h ago; 2 keys are newer"),
            (true, Some(u64::MAX), "0 ms ago; 2 keys are newer"),
            (true, None, "never; 2 keys are in no backup"),
            (false, None, "never, because the group has no recovery key"),
        ] {
            let status = BackupStatus { has_recovery_key, last: last.map(UnixMillis), newer_keys: 2 };
            assert_eq!(
                backup_status(status, UnixMillis(10_800_000)).text,
                format!("last backup: {expected}")
            );
        }
    }
}
