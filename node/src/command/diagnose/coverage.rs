//! `coverage`.

use crate::command::prelude::*;
use crate::command::report::spinner;
use keyraft_core::names::quoted;
use keyraft_protocol::{
    CoverageCell, CoverageRow, CoverageState, CoverageSummary, FoundObject, FoundObjects,
};

/// Show which members have which objects, or find objects by name
#[derive(Debug, Args)]
pub struct Coverage {
    /// Show only the first 50 keys, key rings, certificates and values whose name, or a later word of it, begins with this
    /// text in any case, with their partition, kind and protection
    name: Option<String>,
    /// Search only in this partition
    #[arg(long, value_name = "NAME")]
    partition: Option<Name>,
}

impl Action for Coverage {
    const TASK: Task = Task::Diagnose(2);
    const EXAMPLES: &[&str] = &["coverage", "coverage db", "coverage --partition shop"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        if self.name.is_none() && self.partition.is_none() {
            let (rows, gaps) = tokio::join!(coverage(client, global.json), client.coverage_gaps());
            return Ok(show_coverage(&rows?, &gaps?.summary));
        }
        let text = self.name.as_deref().unwrap_or_default();
        let found = client.find_objects(text, self.partition.as_ref()).await?;
        // JSON is an array, which has no room for these.
        if found.more {
            eprintln!(
                "warning: these are only the first {} results: give more of the name",
                found.rows.len()
            );
        }
        if let Some(member) = found.summary.outdated.filter(|_| global.json || found.summary.objects() == 0) {
            eprintln!("warning: this may be outdated: {member} has no quorum, or is catching up");
        }
        Ok(show_found(&found))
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

/// The columns in `header`, and one for each member. For a larger group, the number of members with the object, and the
/// exceptions.
fn coverage_table(header: &[&str], rows: Vec<(Vec<String>, &[CoverageCell])>) -> String {
    let members = Vec::from_iter(rows.iter().take(1).flat_map(|(_, cells)| *cells).map(|cell| cell.member));
    let is_large = members.len() > COVERAGE_COLUMNS_MAX;
    let names: Vec<String> = match is_large {
        true => vec!["PRESENT".into(), "OTHERS".into()],
        false => members.iter().map(|m| m.to_string().to_uppercase()).collect(),
    };
    let header: Vec<&str> = header.iter().copied().chain(names.iter().map(String::as_str)).collect();
    let text = |cell: &CoverageCell| printable(&cell.state.to_string());
    let lines = rows.into_iter().map(|(mut line, cells)| {
        if is_large {
            let others = cells.iter().filter(|cell| cell.state != CoverageState::Present);
            let others = Vec::from_iter(others.map(|cell| format!("{} ({})", cell.member, text(cell))));
            line.extend([format!("{} of {}", cells.len() - others.len(), cells.len()), others.join(", ")]);
        } else {
            let of =
                |member: &_| cells.iter().find(|cell| cell.member == *member).map(text).unwrap_or_default();
            line.extend(members.iter().map(of));
        }
        line
    });
    table(&header, lines)
}

fn show_coverage(rows: &[CoverageRow], summary: &CoverageSummary) -> CommandOutput {
    let lines = rows.iter().map(|row| {
        (vec![row.object.to_string(), row.class.to_string(), quoted(&row.label).into()], &row.members[..])
    });
    let text = format!("{}\n\n{summary}", coverage_table(&["OBJECT", "CLASS", "LABEL"], lines.collect()));
    CommandOutput::new(text, Vec::from_iter(rows.iter().map(ObjectCoverage::new)))
}

fn show_found(FoundObjects { rows, summary, .. }: &FoundObjects) -> CommandOutput {
    let lines = rows.iter().map(|row| {
        let partition = row.partition.as_ref().map(ToString::to_string).unwrap_or_default();
        let (name, protection) = (quoted(&row.name).into(), row.protection.words().join(", "));
        (vec![row.object.to_string(), name, partition, row.kind.clone(), protection], &row.members[..])
    });
    let list = match rows.is_empty() {
        true => "No object was found.".into(),
        false => coverage_table(&["OBJECT", "LABEL", "PARTITION", "KIND", "PROTECTION"], lines.collect()),
    };
    // An operator of some partitions gets no counts.
    let text = if summary.objects() == 0 { list } else { format!("{list}\n\nIn the whole group, {summary}") };
    CommandOutput::new(text, Vec::from_iter(rows.iter().map(NamedObject::new)))
}

fn cells(members: &[CoverageCell]) -> BTreeMap<String, Cell> {
    members.iter().map(|it| (it.member.to_string(), cell(&it.state))).collect()
}

fields! {
    struct ObjectCoverage(row: &CoverageRow) {
        object: u64 = row.object.0,
        class: String = row.class.to_string(),
        label: String = row.label.clone(),
        members: BTreeMap<String, Cell> = cells(&row.members),
    }
}

fields! {
    struct NamedObject(row: &FoundObject) {
        object: u64 = row.object.0,
        class: String = row.class.to_string(),
        label: String = row.name.clone(),
        partition: Option<String> = row.partition.as_ref().map(ToString::to_string),
        kind: String = row.kind.clone(),
        protection: Vec<&'static str> = row.protection.words(),
        members: BTreeMap<String, Cell> = cells(&row.members),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{MemberId, ObjectClass};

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
        let shown = show_coverage(&rows, &CoverageSummary { complete: 1, missing: 1, ..Default::default() });
        assert_eq!(
            shown.text,
            "OBJECT  CLASS    LABEL  M1       M2\n\
             1       private  x      present  present\n\
             2       secret   y      present  failed 3 times: full\n\
             \n\
             1 of 2 objects are on every member, and 1 is missing on a member"
        );
        assert_eq!(shown.json[1]["members"]["m2"]["tries"], 3);
    }

    #[test]
    fn coverage_of_a_large_group_lists_the_exceptions() {
        let state = |id| if id == 7 { CoverageState::Pending } else { CoverageState::Present };
        let members = (1..=32).map(|id| CoverageCell { member: MemberId(id), state: state(id) }).collect();
        let row =
            CoverageRow { object: ObjectId(1), class: ObjectClass::SecretKey, label: "x".into(), members };
        assert_eq!(
            show_coverage(&[row], &CoverageSummary::default())
                .text
                .split("\n\n")
                .next()
                .expect("has a table"),
            "OBJECT  CLASS   LABEL  PRESENT   OTHERS\n1       secret  x      31 of 32  m7 (pending)"
        );
    }
}
