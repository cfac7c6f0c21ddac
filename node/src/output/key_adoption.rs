//! The result of `key adopt`.

use super::{CommandOutput, printable, table};
use crate::encoding::hex;
use keyraft_protocol::{AdoptionOutcome, AdoptionRow};
use serde_json::{Value, json};

/// What became of each object of the token.
pub fn adopted(rows: &[AdoptionRow]) -> CommandOutput {
    let json = json!({"objects": rows.iter().map(row_json).collect::<Vec<_>>()});
    if rows.is_empty() {
        return CommandOutput::line("the member's token has no keys or certificates of its own", json);
    }
    let cells = rows.iter().map(|row| {
        let (result, reason) = describe(&row.outcome);
        let key_type = row.algorithm.map(|algorithm| algorithm.to_string()).unwrap_or_default();
        vec![printable(&row.label), hex(&row.id), row.class.to_string(), key_type, result.into(), reason]
    });
    let mut text = table(&["LABEL", "ID", "CLASS", "TYPE", "RESULT", "REASON"], cells);
    if rows.iter().any(|row| matches!(row.outcome, AdoptionOutcome::MemberOnly(_))) {
        text.push_str(
            "\nmember-only keys are neither replicated nor in backups. Applications find them in this member's \
             own slot (ha_only = false)",
        );
    }
    CommandOutput { text, json }
}

fn row_json(row: &AdoptionRow) -> Value {
    let (result, reason) = describe(&row.outcome);
    json!({
        "label": row.label,
        "id": hex(&row.id),
        "class": row.class.to_string(),
        "type": row.algorithm.map(|algorithm| algorithm.to_string()),
        "result": result,
        "reason": reason,
    })
}

fn describe(outcome: &AdoptionOutcome) -> (&'static str, String) {
    match outcome {
        AdoptionOutcome::Adopted => ("adopted", String::new()),
        AdoptionOutcome::Present(object) => ("present", format!("the group has it as object {object}")),
        AdoptionOutcome::MemberOnly(reason) => ("member-only", reason.clone()),
        AdoptionOutcome::Skipped(reason) => ("skipped", reason.clone()),
    }
}
