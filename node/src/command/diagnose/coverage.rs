//! `coverage`.

use crate::command::prelude::*;
use crate::command::report::spinner;
use keyraft_core::names::quoted;
use keyraft_engine::local_changes::is_direct;
use keyraft_protocol::{CoverageRow, CoverageState};

/// Show which members have which objects
#[derive(Debug, Args)]
pub struct Coverage;

impl Action for Coverage {
    const TASK: Task = Task::Diagnose(2);
    const EXAMPLES: &[&str] = &["coverage"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        Ok(show_coverage(&coverage(client, global.json).await?))
    }
}

/// All rows of `coverage`, requested in several pages.
pub(crate) async fn coverage(client: Requests<'_>, json: bool) -> Result<Vec<CoverageRow>> {
    let total = client.status().await?.objects;
    let progress = spinner("asking every member", json);
    let mut all: Vec<CoverageRow> = Vec::new();
    loop {
        let after: Option<ObjectId> = all.last().map(|row| row.object);
        let (rows, more) = client.request(typed::coverage(after)).await?;
        let end = rows.is_empty() || !more;
        all.extend(rows);
        progress.set_message(format!("{} of {total} objects", all.len()));
        if end {
            progress.finish_and_clear();
            return Ok(all);
        }
    }
}

fn cell_text(state: &CoverageState) -> String {
    match state {
        CoverageState::Present => "present".into(),
        CoverageState::Pending => "pending".into(),
        CoverageState::Excluded { why } => format!("excluded: {}", printable(why)),
        CoverageState::Failed { why, tries } => format!("failed {tries} times: {}", printable(why)),
        CoverageState::Unknown => "no answer".into(),
    }
}

#[derive(serde::Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
enum Cell {
    Present,
    Pending,
    Excluded { why: String },
    Failed { why: String, tries: u32 },
    Unknown,
}

fn cell(state: &CoverageState) -> Cell {
    match state.clone() {
        CoverageState::Present => Cell::Present,
        CoverageState::Pending => Cell::Pending,
        CoverageState::Excluded { why } => Cell::Excluded { why },
        CoverageState::Failed { why, tries } => Cell::Failed { why, tries },
        CoverageState::Unknown => Cell::Unknown,
    }
}

/// The largest group whose coverage has a column for each member.
const COVERAGE_COLUMNS_MAX: usize = 5;

/// A column for each member. For a larger group, the number of members with the object, and the exceptions.
fn coverage_table(rows: &[CoverageRow]) -> String {
    let members: Vec<_> =
        rows.first().map(|r| r.members.iter().map(|c| c.member).collect()).unwrap_or_default();
    let is_large = members.len() > COVERAGE_COLUMNS_MAX;
    let names: Vec<String> = match is_large {
        true => vec!["PRESENT".into(), "MISSING".into()],
        false => members.iter().map(|m| m.to_string().to_uppercase()).collect(),
    };
    let header: Vec<&str> =
        ["OBJECT", "CLASS", "LABEL"].into_iter().chain(names.iter().map(|n| n.as_str())).collect();
    let cells = rows.iter().map(|row| {
        let mut line = vec![row.object.to_string(), row.class.to_string(), quoted(&row.label).into()];
        if is_large {
            let missing = row.members.iter().filter(|c| c.state != CoverageState::Present);
            let missing: Vec<_> =
                missing.map(|c| format!("{} ({})", c.member, cell_text(&c.state))).collect();
            let all = row.members.len();
            line.extend([format!("{} of {all}", all - missing.len()), missing.join(", ")]);
        } else {
            line.extend(members.iter().map(|m| {
                row.members.iter().find(|c| c.member == *m).map(|c| cell_text(&c.state)).unwrap_or_default()
            }));
        }
        line
    });
    table(&header, cells)
}

fn show_coverage(rows: &[CoverageRow]) -> CommandOutput {
    let complete =
        rows.iter().filter(|r| r.members.iter().all(|c| c.state == CoverageState::Present)).count();
    let text = coverage_table(rows);
    let mut text = format!("{text}\n\n{complete} of {} objects are on every member", rows.len());
    if let own @ 1.. = rows.iter().filter(|row| is_direct(row.object)).count() {
        text += &format!("\nmember-only keys, which are neither replicated nor in backups: {own}");
    }
    CommandOutput::new(text, Vec::from_iter(rows.iter().map(ObjectCoverage::new)))
}

fields! {
    struct ObjectCoverage(row: &CoverageRow) {
        object: u64 = row.object.0,
        class: String = row.class.to_string(),
        label: String = row.label.clone(),
        members: BTreeMap<String, Cell> =
            row.members.iter().map(|it| (it.member.to_string(), cell(&it.state))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{MemberId, ObjectClass};
    use keyraft_protocol::CoverageCell;

    #[test]
    fn coverage_golden() {
        let cell = |id, state| CoverageCell { member: MemberId(id), state };
        let rows = [
            CoverageRow {
                object: ObjectId(1),
                class: ObjectClass::PrivateKey,
                label: "x".into(),
                members: vec![cell(1, CoverageState::Present), cell(2, CoverageState::Present)],
            },
            CoverageRow {
                object: ObjectId(2),
                class: ObjectClass::SecretKey,
                label: "y".into(),
                members: vec![
                    cell(1, CoverageState::Present),
                    cell(2, CoverageState::Failed { why: "full".into(), tries: 3 }),
                ],
            },
        ];
        assert_eq!(
            show_coverage(&rows).text,
            "OBJECT  CLASS    LABEL  M1       M2\n\
             1       private  x      present  present\n\
             2       secret   y      present  failed 3 times: full\n\
             \n\
             1 of 2 objects are on every member"
        );
        assert_eq!(show_coverage(&rows).json[1]["members"]["m2"]["tries"], 3);
    }

    #[test]
    fn coverage_of_a_large_group_lists_the_exceptions() {
        let state = |id| if id == 7 { CoverageState::Pending } else { CoverageState::Present };
        let members = (1..=32).map(|id| CoverageCell { member: MemberId(id), state: state(id) }).collect();
        let row =
            CoverageRow { object: ObjectId(1), class: ObjectClass::SecretKey, label: "x".into(), members };
        assert_eq!(
            coverage_table(&[row]),
            "OBJECT  CLASS   LABEL  PRESENT   MISSING\n1       secret  x      31 of 32  m7 (pending)"
        );
    }
}
