//! The fields of `status --json` that the member's own state has.

use super::super::{list_options, smk};
use super::MemberRow;
use super::redundancy::{Quorum, serving};
use data_encoding::BASE64;
use keyraft_core::domain::{Generation, RecoveryCopy};
use keyraft_protocol::GroupStatus;
use serde_json::{Value, json};

pub(super) fn json(
    status: &GroupStatus,
    rows: &[MemberRow],
    summary: &str,
    findings: &[String],
    notes: &[String],
    members: Value,
) -> Value {
    let quorum = Quorum::of(rows);
    json!({
        // Consistent with the first line of the text: false if the loss of one more member would cause an
        // outage.
        "well": summary.starts_with("OK:"),
        "summary": summary,
        "findings": findings,
        "notes": notes,
        "can_change": quorum.missing_reason(status).is_none(),
        "voters_to_spare": quorum.expendable_voters(),
        "members_serving": serving(rows),
        "leader_changes": status.leader_changes,
        "answered_by": status.answered_by.to_string(),
        "group": status.group.to_string(),
        "epoch": status.epoch.0,
        "lineage": status.epoch.0, // its name before 0.1.0
        "feature_level": status.feature_level.0,
        "label": status.label,
        "primary": status.primary.map(|m| m.to_string()),
        "term": status.term,
        "applied": status.applied.0,
        "objects": status.objects,
        "pending_changes": status.pending,
        "unsettled": status.pending, // its name before 0.1.0
        "user_pin": status.user_pin,
        "so_pin": status.so_pin,
        "options": list_options(status).json,
        "members": members,
        "recovery": recovery_copies(status),
        "smk": smk(&status.smk).json,
    })
}

/// The keys that the offline recovery key can decrypt, in base64: RSA-OAEP with SHA-1 for hash and MGF,
/// without a label.
fn recovery_copies(status: &GroupStatus) -> Vec<Value> {
    let row = |(generation, copy): &(Generation, RecoveryCopy)| {
        json!({
            "generation": generation.0,
            "recipient": BASE64.encode(&copy.recipient),
            "smk": BASE64.encode(&copy.smk),
            "envelope_key": BASE64.encode(&copy.envelope_key),
        })
    };
    status.recovery.iter().map(row).collect()
}
