//! `value get` and `value list`.

use std::io::IsTerminal;

use keyraft::operations::Query;
use keyraft_core::domain::{Expiry, Revision};
use keyraft_core::names::quoted;
use keyraft_protocol::{Consistency, ListedValue, NameRange, ValueDetails};

use super::{not_found, plain_text};
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;

#[derive(Debug, Args)]
pub(super) struct ReadChoice {
    /// Read what the member has, which needs no quorum and may lack recent changes
    #[arg(long)]
    local: bool,
}

impl ReadChoice {
    pub fn consistency(&self) -> Consistency {
        if self.local { Consistency::Local } else { Consistency::Linearizable }
    }
}

/// Print the content of a value. A file or a pipe receives its exact bytes. JSON has them in base64, and so has a
/// terminal unless they are plain text
#[derive(Debug, Args)]
pub struct ValueGet {
    /// Name of the value
    name: String,
    /// An earlier content, as 'keyraft value history' lists them
    #[arg(long, value_name = "N")]
    version: Option<u32>,
    /// File for the content. Only you can read a new one. Standard output by default
    #[arg(long, value_name = "FILE")]
    out: Option<StreamPath>,
    #[command(flatten)]
    read: ReadChoice,
}

impl Action for ValueGet {
    const TASK: Task = Task::Everyday(2);
    const EXAMPLES: &[&str] = &[
        "value get db/password",
        "value get db/password --local --out password",
        "value get db/password --version 3",
    ];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (name, file) = (self.name.clone(), streams::out_file(self.out.as_deref()));
        // The read may use up an approval.
        streams::check_writable(self.out.as_deref(), Secrecy::Secret)?;
        let keyraft_protocol::Value { data, revision: Revision(revision), details, .. } =
            self.fetch(&client.objects()?).await?;
        let (mut content, mut encoding, bytes) = (&data.0[..], Encoding::Raw, data.0.len());
        match file {
            Some(_) => {}
            None if global.json || !std::io::stdout().is_terminal() => {}
            // A terminal gets a line break in any case.
            None if plain_text(content).is_some() => content = content.strip_suffix(b"\n").unwrap_or(content),
            None => {
                eprintln!(
                    "note: the value is not plain text, and is shown in base64. --out writes its bytes"
                );
                encoding = Encoding::Base64;
            }
        }
        let data = streams::write_result(file, content, encoding, Secrecy::Secret, global.json)?;
        if file.is_none() && !global.json {
            return Ok(CommandOutput::default());
        }
        let details = Details::new(details);
        let mut text =
            format!("wrote the value '{}' with revision {revision}: {bytes} bytes", printable(&name));
        text.extend(details.version.map(|version| format!(", version {version}")));
        text.extend(details.expires().map(|when| format!(", expires {when}")));
        Ok(CommandOutput::new(text, Content { name, revision, bytes, data, details }))
    }
}

impl ValueGet {
    async fn fetch(&self, objects: &Objects<'_>) -> Result<keyraft_protocol::Value> {
        let (name, consistency) = (&self.name, self.read.consistency());
        let Some(version) = self.version else {
            return objects.get_value(name, consistency).await?.ok_or_else(|| not_found(name));
        };
        objects.get_value_version(name, version, consistency).await?.ok_or_else(|| {
            let what = format!("there is no version {version} of the value '{}'", printable(name));
            CommandError::new(
                Exit::NotFound,
                what,
                "'keyraft value history' shows the versions that are kept",
            )
        })
    }
}

/// List values in the order of their names, without their contents
#[derive(Debug, Args)]
pub struct ValueList {
    /// Only values whose names begin with this
    #[arg(conflicts_with_all = ["from", "to"])]
    prefix: Option<String>,
    /// Only names from this one on
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// Only names before this one
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// List at most this many values
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    #[command(flatten)]
    read: ReadChoice,
}

impl Action for ValueList {
    const TASK: Task = Task::Everyday(3);
    const EXAMPLES: &[&str] = &[
        "value list",
        "value list db/ --partition shop",
        "value list --from jobs/100 --to jobs/200 --limit 10",
    ];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let names = match (&self.from, &self.to) {
            (None, None) => NameRange::Prefix(self.prefix.clone().unwrap_or_default()),
            (from, to) => NameRange::Between(from.clone().unwrap_or_default(), to.clone()),
        };
        let (limit, consistency) = (self.limit.map(|limit| limit as usize), self.read.consistency());
        let page = Query { limit, consistency, ..query(names) }.fetch(&client.objects()?).await?;
        let values = Vec::from_iter(page.values.iter().map(Row::new));
        let cells = values.iter().map(|row| {
            vec![
                quoted(&row.name).into(),
                row.revision.to_string(),
                row.bytes.to_string(),
                row.object.to_string(),
                String::from_iter(row.details.version.map(|version| version.to_string())),
                row.details.expires().unwrap_or_default(),
            ]
        });
        let (revision, more) = (page.revision.0, page.next.is_some());
        let mut text = table(&["NAME", "REVISION", "BYTES", "OBJECT", "VERSION", "EXPIRES"], cells);
        text.extend(more.then_some("\nthere are more values: increase --limit, or begin later with --from"));
        Ok(CommandOutput::new(
            format!("{text}\nlisted at revision {revision}"),
            Listed { values, revision, more },
        ))
    }
}

/// All values in a range, without their contents.
pub(super) fn query(names: NameRange) -> Query {
    Query { names, after: None, limit: None, with_data: false, consistency: Consistency::Linearizable }
}

/// About how long a value still stays, in milliseconds. None unless it expires.
pub(super) fn time_left(details: ValueDetails) -> Option<u64> {
    match details.expiry {
        Expiry::After(life_ms) => Some(details.left_ms.unwrap_or(life_ms).min(life_ms)),
        Expiry::Never | Expiry::With(_) => details.left_ms,
    }
}

fields! {
    struct Details(details: Option<ValueDetails>) {
        #[serde(skip_serializing_if = "Option::is_none")]
        version: Option<u32> = details.map(|details| details.version),
        #[serde(skip_serializing_if = "Option::is_none")]
        expires_in_ms: Option<u64> = details.and_then(time_left),
        #[serde(skip_serializing_if = "Option::is_none")]
        lease: Option<u64> = match details {
            Some(ValueDetails { expiry: Expiry::With(lease), .. }) => Some(lease.0),
            _ => None,
        },
    }
    struct Content {
        name: String,
        revision: u64,
        bytes: usize,
        #[serde(skip_serializing_if = "Option::is_none")] data: Option<String>,
        #[serde(flatten)] details: Details,
    }
    struct Row(row: &ListedValue) {
        name: String = row.name.clone(),
        revision: u64 = row.revision.0,
        bytes: u32 = row.bytes,
        object: u64 = row.object.0,
        #[serde(flatten)] details: Details = Details::new(row.details),
    }
    struct Listed { values: Vec<Row>, revision: u64, more: bool }
}

impl Details {
    /// When it expires, in words.
    fn expires(&self) -> Option<String> {
        match (self.lease, self.expires_in_ms) {
            (Some(lease), _) => Some(format!("with the lease {lease}")),
            (None, left) => Some(format!("in {}", rounded(left?.div_ceil(1000)))),
        }
    }
}

/// Seconds in a unit that people can take in.
fn rounded(seconds: u64) -> String {
    let unit = [86_400_u64, 3600, 60].into_iter().find(|unit| seconds >= 2 * unit).unwrap_or(1);
    keyraft_core::duration::format_seconds((seconds + unit / 2) / unit * unit)
}
