//! `value export` and `value import`.

use keyraft::operations::Query;
use keyraft_core::domain::Expiry;
use keyraft_core::names::check_visible;
use keyraft_protocol::{ListedValue, NameRange, ValueCondition, ValuePut};

use super::commit::{Fence, Step, check_unprotected};
use super::file::{self, EXPORT_MAX_BYTES, Export};
use super::read::{query, time_left};
use super::{counted, name_lines, prefix};
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;

/// The values with another content that an error names.
const CONFLICTS_NAMED_MAX: usize = 10;

/// Write values with their contents to a file in JSON, which is not encrypted. It shows them at one revision. A value with
/// a lifetime gets the time that it has left. Locks, the values of leases, and earlier contents are left out
#[derive(Debug, Args)]
pub struct ValueExport {
    /// The values whose names begin with this
    #[arg(required_unless_present = "all", value_parser = prefix)]
    prefix: Option<String>,
    /// All values of the partition
    #[arg(long, conflicts_with = "prefix")]
    all: bool,
    /// File for the values. Only you can read a new one. Standard output by default
    #[arg(long, value_name = "FILE")]
    out: Option<StreamPath>,
}

impl Action for ValueExport {
    const TASK: Task = Task::Everyday(8);
    const EXAMPLES: &[&str] =
        &["value export db/ --out db.json", "value export --all --partition shop --out shop.json"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let (objects, prefix) = (client.objects()?, self.prefix.clone().unwrap_or_default());
        streams::check_writable(self.out.as_deref(), Secrecy::Secret)?;
        let page =
            Query { with_data: true, ..query(NameRange::Prefix(prefix.clone())) }.fetch(&objects).await?;
        let (mut export, mut left_out, mut look_alike) = (Export::default(), 0, Vec::new());
        for row in page.values {
            // Such a value says that some program is running, which a copy must not claim.
            if row.contended_lock().is_some() || matches!(row.expiry(), Expiry::With(_)) {
                left_out += 1;
                continue;
            }
            look_alike.extend(check_visible("the name", &row.name).is_err().then(|| row.name.clone()));
            let data = row.data.ok_or_else(ApiError::unexpected_answer)?;
            export.add(row.name, &data.0, row.details.and_then(time_left));
            if export.is_too_long() {
                let what =
                    format!("the export is longer than {EXPORT_MAX_BYTES} bytes, the maximum for an import");
                return Err(CommandError::refused(what, "export longer prefixes, each to a file of its own"));
            }
        }
        // A misspelt prefix must not replace an earlier export with an empty one.
        if export.count() == 0 {
            let what =
                format!("no value to export begins with '{}'. Nothing was written", printable(&prefix));
            return Err(CommandError::new(
                Exit::NotFound,
                what,
                "'keyraft value list' shows the values of a partition",
            ));
        }
        let fields = Exported { revision: page.revision.0, exported: export.count(), left_out };
        streams::write(self.out.as_deref(), &export.into_bytes(), Encoding::Raw, Secrecy::Secret)?;
        if !look_alike.is_empty() {
            eprintln!(
                "warning: these names look like others, so an import cannot create them until you change them in the file:{}",
                name_lines(&look_alike)
            );
        }
        let mut text =
            format!("exported {} at revision {}", counted(fields.exported, "value"), fields.revision);
        if left_out > 0 {
            text += &format!(", without {} of locks and leases", counted(left_out, "value"));
        }
        if streams::out_file(self.out.as_deref()).is_none() {
            eprintln!("note: {text}");
            return Ok(CommandOutput::default());
        }
        Ok(CommandOutput::new(text, fields))
    }
}

/// Store the values of a file that 'keyraft value export' has written. Values that already have their content are not
/// written again, so an interrupted import can be repeated. Up to 128 values and 512 KiB are stored together
#[derive(Debug, Args)]
pub struct ValueImport {
    /// File with the values. It is that of 'keyraft value txn', with only "put". Standard input by default
    file: Option<StreamPath>,
    /// Also replace values that have another content. Without it, such a value ends the command before it stores anything
    #[arg(long)]
    overwrite: bool,
    /// Only show what would be stored
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    fence: Fence,
}

impl Action for ValueImport {
    const TASK: Task = Task::Everyday(9);
    const EXAMPLES: &[&str] = &["value import db.json", "value import db.json --overwrite --dry-run"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (wanted, objects) = (file::read_export(self.file.as_deref())?, &client.objects()?);
        let present = self.read_present(objects, &wanted).await?;
        let Plan { steps, created, replaced, unchanged, has_uncompared } = Plan::new(wanted, &present)?;
        if !replaced.is_empty() {
            self.check_replaceable(objects, &replaced, &present).await?;
        }
        let batches = self.fence.batches(steps);
        // Each repetition would write the first batch again, and need another approval for that.
        if has_uncompared && !batches.is_atomic() {
            let what = "nothing was imported, because the file needs several transactions, and cannot be compared with the \
                        existing values, as under an approval rule";
            return Err(CommandError::refused(
                what,
                "divide the file into parts of up to 128 values and 512 KiB",
            ));
        }
        let mut plan = format!(
            "{}: {} new, {} replaced and {unchanged} unchanged{}",
            counted(created.len() + replaced.len() + unchanged, "value"),
            created.len(),
            replaced.len(),
            batches.describe()
        );
        if !replaced.is_empty() {
            plan += &format!("\nreplaced:{}", name_lines(&replaced));
        }
        let (dry_run, atomic) = (self.dry_run, batches.is_atomic());
        let mut fields = Imported { dry_run, created, replaced, unchanged, atomic, revision: None };
        if dry_run {
            return Ok(CommandOutput::new(format!("would import {plan}"), fields));
        }
        if global.should_ask() && !fields.replaced.is_empty() {
            confirm(&format!("This imports {plan}"))?;
        }
        fields.revision = self.fence.commit_batches(objects, batches, "imported").await?;
        Ok(CommandOutput::new(format!("imported {plan}"), fields))
    }
}

impl ValueImport {
    /// The existing values with the names of the file. Only those that may be unchanged are read with their contents,
    /// because the audit log records each read.
    async fn read_present(
        &self,
        objects: &Objects<'_>,
        wanted: &BTreeMap<String, ValuePut>,
    ) -> Result<BTreeMap<String, ListedValue>> {
        let (Some(first), Some(last)) = (wanted.keys().next(), wanted.keys().next_back()) else {
            return Ok(BTreeMap::new());
        };
        let common = first.chars().zip(last.chars()).map_while(|(a, b)| (a == b).then_some(a)).collect();
        let rows = query(NameRange::Prefix(common)).fetch(objects).await?.values;
        let has_same_size = |row: &ListedValue| {
            wanted.get(&row.name).is_some_and(|put| put.data.0.len() == row.bytes as usize)
        };
        let mut with_data = Vec::new();
        for run in rows.split(|row| !has_same_size(row)).filter(|run| !run.is_empty()) {
            let names = NameRange::Between(run[0].name.clone(), None);
            let contents = Query { limit: Some(run.len()), with_data: true, ..query(names) };
            match contents.fetch(objects).await.map_err(CommandError::from) {
                Ok(page) => with_data.extend(page.values),
                // Under an approval rule, an operator cannot list contents. The replacement then needs approval.
                Err(error) if self.overwrite && error.exit == Exit::Refused => break,
                Err(error) => return Err(error.about("cannot compare the file with the existing values")),
            }
        }
        let named = rows.into_iter().chain(with_data).filter(|row| wanted.contains_key(&row.name));
        Ok(named.map(|row| (row.name.clone(), row)).collect())
    }

    async fn check_replaceable(
        &self,
        objects: &Objects<'_>,
        names: &[String],
        present: &BTreeMap<String, ListedValue>,
    ) -> Result<()> {
        if !self.overwrite {
            let what = format!(
                "nothing was imported, because the partition has {} with another content or expiry:{}",
                counted(names.len(), "value"),
                name_lines(&names[..names.len().min(CONFLICTS_NAMED_MAX)])
            );
            let help = "add --overwrite to replace them. Together with --dry-run, that lists all of them";
            return Err(CommandError::new(Exit::ConditionFailed, what, help));
        }
        let rows = names.iter().filter_map(|name| present.get(name));
        check_unprotected(objects, rows.map(|row| (row.name.as_str(), row.object))).await
    }
}

/// What an import writes.
#[derive(Default)]
struct Plan {
    steps: Vec<Step>,
    created: Vec<String>,
    replaced: Vec<String>,
    unchanged: usize,
    /// True if a replaced value may have the wanted content already.
    has_uncompared: bool,
}

impl Plan {
    fn new(wanted: BTreeMap<String, ValuePut>, present: &BTreeMap<String, ListedValue>) -> Result<Self> {
        let mut plan = Self::default();
        for (name, put) in wanted {
            let condition = match present.get(&name) {
                Some(row) if is_same(row, &put) => {
                    plan.unchanged += 1;
                    continue;
                }
                Some(row) => {
                    plan.has_uncompared |= row.data.is_none() && row.bytes as usize == put.data.0.len();
                    plan.replaced.push(name.clone());
                    ValueCondition::IfRevision(row.revision)
                }
                None => {
                    check_visible("the name", &name)
                        .map_err(|why| CommandError::usage(why, "nothing was imported: correct the file"))?;
                    plan.created.push(name.clone());
                    ValueCondition::IfAbsent
                }
            };
            plan.steps.push(Step { name, condition, put: Some(put) });
        }
        Ok(plan)
    }
}

/// Lifetimes run down, so it only counts whether there is one.
fn is_same(row: &ListedValue, put: &ValuePut) -> bool {
    row.data.as_ref() == Some(&put.data) && (row.expiry() == Expiry::Never) == (put.expiry == Expiry::Never)
}

fields! {
    struct Exported { revision: u64, exported: usize, left_out: usize }
    struct Imported {
        dry_run: bool,
        created: Vec<String>,
        replaced: Vec<String>,
        unchanged: usize,
        atomic: bool,
        revision: Option<u64>,
    }
}
