//! The roles and the recovery of members, and the result of `synchronize`.

use super::{CommandOutput, printable, table};
use keyraft_core::domain::{AutoRecovery, LeaveReason, MemberId};
use keyraft_protocol::{Compared, ComparisonRow, ComparisonTotals, GroupStatus, MemberHealth, MemberStatus};
use serde_json::{Value, json};

/// Adds the reason of the members that will not catch up because their tokens refuse keys. Only they know it.
pub fn with_refused_keys(mut status: GroupStatus, reports: &[MemberHealth]) -> GroupStatus {
    for member in status.members.iter_mut().filter(|member| !member.in_sync) {
        let health = reports.iter().find(|health| health.member == member.member);
        let report =
            health.and_then(|health| health.report.as_ref()).filter(|report| report.cannot_hold_keys);
        if let Some(why) = report.and_then(|report| report.refuses.as_ref()) {
            member.reason = Some(LeaveReason::TokenFailed(why.clone()));
        }
    }
    status
}

/// True if a member cannot get in sync before a ceremony gives its token the locked SMK.
pub(super) fn awaits_ceremony(member: &MemberStatus) -> bool {
    member.reason == Some(LeaveReason::awaits_ceremony())
}

/// Why a member is out of sync. The log has a missing ceremony as a failure of the token, which it is not.
pub fn leave_reason(member: &MemberStatus) -> Option<String> {
    let reason = member.reason.as_ref()?;
    Some(if awaits_ceremony(member) { "waits for a ceremony".into() } else { reason.to_string() })
}

/// Whether a member is in sync. If not, why, and what it waits for.
pub(super) fn sync_state(member: &MemberStatus) -> String {
    let hint = if member.awaits_operator {
        format!("; waits for 'keyraft member readmit {}'", member.member)
    } else {
        String::new()
    };
    match (&member.reason, member.in_sync) {
        (_, true) => "in sync".into(),
        _ if awaits_ceremony(member) => format!("waiting for a ceremony{hint}"),
        (Some(reason), false) => format!("out of sync: {reason}{hint}"),
        (None, false) => "catching up".into(),
    }
}

/// The recovery mode in one line.
pub fn recovery_text(recovery: &AutoRecovery) -> String {
    match recovery.retries {
        0 => "manual: a member that has left the in-sync set rejoins only after 'keyraft member readmit'"
            .into(),
        -1 => format!("automatic, without limit, every {} s", recovery.interval_seconds),
        retries => format!(
            "automatic, up to {retries} attempts, one every {} s; then an operator must run 'keyraft member \
             readmit'",
            recovery.interval_seconds
        ),
    }
}

/// The recovery mode as JSON.
pub fn recovery_json(recovery: &AutoRecovery) -> Value {
    json!({
        "mode": if recovery.retries == 0 { "manual" } else { "auto" },
        "retries": recovery.retries,
        "interval": recovery.interval_seconds,
    })
}

fn action(action: &Compared) -> (&'static str, Option<&str>) {
    match action {
        Compared::Imported => ("imported", None),
        Compared::Dropped => ("dropped", None),
        Compared::Kept => ("kept", None),
        Compared::Cannot { why } => ("cannot", Some(why)),
    }
}

/// `synchronize`. In the text, unchanged objects are only counted.
pub fn synchronized(
    rows: &[ComparisonRow],
    totals: &[(MemberId, ComparisonTotals)],
    more: bool,
) -> CommandOutput {
    let shown = rows.iter().filter(|row| row.action != Compared::Kept).map(|row| {
        let (name, why) = action(&row.action);
        vec![
            row.member.to_string(),
            row.object.map(|object| object.to_string()).unwrap_or_default(),
            printable(&row.label),
            why.map_or_else(|| name.to_string(), |why| format!("failed: {}", printable(why))),
        ]
    });
    let shown: Vec<Vec<String>> = shown.collect();
    let mut parts = Vec::new();
    if !shown.is_empty() {
        parts.push(table(&["MEMBER", "OBJECT", "LABEL", "ACTION"], shown));
    }
    if more {
        parts.push(
            "this list is incomplete: run 'keyraft synchronize' again, or see 'keyraft coverage'".into(),
        );
    }
    let counts = totals.iter().map(|(member, n)| {
        let cells = [n.imported, n.dropped, n.kept, n.cannot].map(|n| n.to_string());
        std::iter::once(member.to_string()).chain(cells).collect()
    });
    parts.push(table(&["MEMBER", "IMPORTED", "DROPPED", "KEPT", "FAILED"], counts));
    let row_json = |row: &ComparisonRow| {
        let (name, why) = action(&row.action);
        json!({
            "member": row.member.to_string(),
            "object": row.object.map(|object| object.0),
            "label": row.label,
            "action": name,
            "why": why,
        })
    };
    let totals_json = totals.iter().map(|(member, n)| {
        json!({
            "member": member.to_string(),
            "imported": n.imported,
            "dropped": n.dropped,
            "kept": n.kept,
            "cannot": n.cannot,
        })
    });
    CommandOutput {
        text: parts.join("\n\n"),
        json: json!({
            "rows": rows.iter().map(row_json).collect::<Vec<_>>(),
            "members": totals_json.collect::<Vec<_>>(),
            "more": more,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::ObjectId;

    #[test]
    fn synchronized_golden() {
        let row = |member, object, label: &str, action| ComparisonRow {
            member: MemberId(member),
            object,
            label: label.into(),
            action,
        };
        let rows = [
            row(3, None, "", Compared::Cannot { why: "m3 does not answer".into() }),
            row(2, Some(ObjectId(7)), "pay\x1b", Compared::Cannot { why: "full".into() }),
            row(2, Some(ObjectId(8)), "y", Compared::Imported),
            row(1, Some(ObjectId(7)), "pay\x1b", Compared::Kept),
        ];
        let counts = |imported, kept, cannot| ComparisonTotals { imported, dropped: 0, kept, cannot };
        let totals =
            [(MemberId(1), counts(0, 1, 0)), (MemberId(2), counts(1, 0, 1)), (MemberId(3), counts(0, 0, 1))];
        let view = synchronized(&rows, &totals, false);
        assert_eq!(
            view.text,
            "MEMBER  OBJECT  LABEL      ACTION\n\
             m3                         failed: m3 does not answer\n\
             m2      7       pay\\u001b  failed: full\n\
             m2      8       y          imported\n\
             \n\
             MEMBER  IMPORTED  DROPPED  KEPT  FAILED\n\
             m1      0         0        1     0\n\
             m2      1         0        0     1\n\
             m3      0         0        0     1"
        );
        assert_eq!(view.json["rows"][1]["why"], "full");
        assert_eq!(view.json["rows"][3]["action"], "kept");
        assert_eq!(view.json["members"][1]["imported"], 1);
        assert!(synchronized(&[], &totals, true).text.contains("this list is incomplete"));
    }

    #[test]
    fn recovery_mode_is_described_in_words() {
        let text = |retries| recovery_text(&AutoRecovery { retries, interval_seconds: 60 });
        assert!(text(0).starts_with("manual"));
        assert_eq!(text(-1), "automatic, without limit, every 60 s");
        assert!(text(3).starts_with("automatic, up to 3 attempts, one every 60 s"));
    }
}
