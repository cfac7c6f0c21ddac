//! `synchronize`.

use crate::command::prelude::*;
use crate::command::report::spinner;
use keyraft_core::names::quoted;
use keyraft_protocol::{Compared, ComparisonRow, ComparisonTotals};

/// Compare the token of every member with the state of the group, correct differences, and report them.
/// Warning: this reverts changes that were made directly in a member's own slot or, if the option
/// direct_changes is adopt, applies them to the whole group
#[derive(Debug, Args)]
pub struct Synchronize;

impl Action for Synchronize {
    const TASK: Task = Task::Dangerous(2);
    const EXAMPLES: &[&str] = &["synchronize"];

    fn question(&self) -> Option<String> {
        let question = "deletes the objects that were created in a member's own slot or, if the option \
            direct_changes is adopt, deletes in the whole group those that were deleted there";
        Some(question.into())
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let spinner = spinner("comparing the group's state with every member's token", global.json);
        let answer = client.request(typed::synchronize()).await;
        spinner.finish_and_clear();
        let (rows, totals, more) = answer?;
        let has_failed = totals.iter().any(|(_, totals)| totals.cannot > 0)
            || rows.iter().any(|row| row.action.urgency() == 0);
        let help = "the output above shows the reasons. Everything else was synchronized";
        let problem =
            CommandError::new(Exit::CheckFailed, "some members or objects could not be synchronized", help);
        with_problem(synchronized(&rows, &totals, more), has_failed.then_some(problem), global.json)
    }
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
fn synchronized(
    rows: &[ComparisonRow],
    totals: &[(MemberId, ComparisonTotals)],
    more: bool,
) -> CommandOutput {
    let shown = rows.iter().filter(|row| row.action != Compared::Kept).map(|row| {
        let (name, why) = action(&row.action);
        vec![
            row.member.to_string(),
            row.object.map(|object| object.to_string()).unwrap_or_default(),
            quoted(&row.label).into(),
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
    let members = totals.iter().map(|(member, n)| Totals::new(*member, n)).collect();
    CommandOutput::new(
        parts.join("\n\n"),
        Synchronized { rows: rows.iter().map(Row::new).collect(), members, more },
    )
}

fields! {
    struct Row(row: &ComparisonRow) {
        member: String = row.member.to_string(),
        object: Option<u64> = row.object.map(|object| object.0),
        label: String = row.label.clone(),
        action: &'static str = action(&row.action).0,
        why: Option<String> = action(&row.action).1.map(String::from),
    }
    struct Totals(member: MemberId, n: &ComparisonTotals) {
        member: String = member.to_string(),
        imported: u64 = n.imported,
        dropped: u64 = n.dropped,
        kept: u64 = n.kept,
        cannot: u64 = n.cannot,
    }
    struct Synchronized { rows: Vec<Row>, members: Vec<Totals>, more: bool }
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
            "MEMBER  OBJECT  LABEL        ACTION\n\
             m3                           failed: m3 does not answer\n\
             m2      7       \"pay\\u001b\"  failed: full\n\
             m2      8       y            imported\n\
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
}
