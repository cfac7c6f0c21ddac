//! The result of `check --deep`.

use super::CommandOutput;
use keyraft_protocol::{Damage, DamagedPart, ScrubReport};
use serde_json::{Value, json};

/// What a scrub has verified and repaired. The findings of `check` have what it has not.
pub fn scrub_report(report: &ScrubReport) -> CommandOutput {
    let mut summary = format!(
        "envelopes read: {}; keys compared with the token by use: {}",
        report.envelopes, report.compared
    );
    for (count, what) in [
        (report.reimported, "imported again, because no use can compare them"),
        (report.not_in_token, "not in this token now"),
    ] {
        if count > 0 {
            summary += &format!("; {what}: {count}");
        }
    }
    let mut lines = vec![summary];
    lines.extend(report.repaired.iter().map(|damage| format!("repaired: {damage}")));
    let more = report.repaired_count.saturating_sub(report.repaired.len() as u64);
    lines.extend((more > 0).then(|| format!("repaired: {more} more, which the member's log names")));
    let json = json!({
        "complete": report.interrupted.is_none(),
        "envelopes": report.envelopes,
        "keys_compared": report.compared,
        "keys_reimported": report.reimported,
        "keys_not_in_token": report.not_in_token,
        "repaired_count": report.repaired_count,
        "repaired": report.repaired.iter().map(damage_json).collect::<Value>(),
        "unrepaired_count": report.unrepaired_count,
        "unrepaired": report.unrepaired.iter().map(damage_json).collect::<Value>(),
    });
    CommandOutput { text: lines.join("\n"), json }
}

fn damage_json(damage: &Damage) -> Value {
    let (part, object) = match damage.part {
        DamagedPart::Envelope(object) => ("envelope", Some(object.0)),
        DamagedPart::TokenCopy(object) => ("token", Some(object.0)),
        DamagedPart::File => ("file", None),
    };
    json!({"part": part, "object": object, "label": damage.label, "problem": damage.problem, "outcome": damage.outcome})
}
