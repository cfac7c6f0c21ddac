//! `value get` and `value list`.

use super::not_found;
use crate::command::prelude::*;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;
use keyraft::operations;
use keyraft_core::escape;
use keyraft_core::names::quoted;
use keyraft_protocol::{Consistency, ListedValue};
use std::io::IsTerminal;

#[derive(Debug, Args)]
struct ReadChoice {
    /// Read what the member has, which needs no quorum and may lack recent changes
    #[arg(long)]
    local: bool,
}

impl ReadChoice {
    fn consistency(&self) -> Consistency {
        if self.local { Consistency::Local } else { Consistency::Linearizable }
    }
}

/// Print the content of a value. A file or a pipe receives its exact bytes. JSON has them in base64, and so has a
/// terminal unless they are plain text
#[derive(Debug, Args)]
pub struct ValueGet {
    /// Name of the value
    name: String,
    /// File for the content. Only you can read a new one. Standard output by default
    #[arg(long, value_name = "FILE")]
    out: Option<StreamPath>,
    #[command(flatten)]
    read: ReadChoice,
}

impl Action for ValueGet {
    const TASK: Task = Task::Everyday(2);
    const EXAMPLES: &[&str] = &["value get db/password", "value get db/password --local --out password"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (name, file) = (self.name.clone(), streams::out_file(self.out.as_deref()));
        // The read may use up an approval.
        streams::check_writable(self.out.as_deref(), Secrecy::Secret)?;
        let value = client.objects()?.get_value(&name, self.read.consistency()).await?;
        let value = value.ok_or_else(|| not_found(&name))?;
        let (revision, bytes) = (value.revision.0, value.data.0.len());
        let (mut content, mut encoding) = (&value.data.0[..], Encoding::Raw);
        match file {
            Some(_) => {}
            None if global.json || !std::io::stdout().is_terminal() => {}
            // A terminal gets a line break in any case.
            None if is_plain_text(content) => content = content.strip_suffix(b"\n").unwrap_or(content),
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
        let text = format!("wrote the value '{}' with revision {revision}: {bytes} bytes", printable(&name));
        Ok(CommandOutput::new(text, Content { name, revision, bytes, data }))
    }
}

/// True if these bytes cannot manipulate a terminal.
fn is_plain_text(content: &[u8]) -> bool {
    str::from_utf8(content)
        .is_ok_and(|text| !text.contains(|c| !matches!(c, '\n' | '\t') && escape::is_needed(c)))
}

/// List values, without their contents
#[derive(Debug, Args)]
pub struct ValueList {
    /// Only values whose names begin with this
    prefix: Option<String>,
    #[command(flatten)]
    read: ReadChoice,
}

impl Action for ValueList {
    const TASK: Task = Task::Everyday(3);
    const EXAMPLES: &[&str] = &["value list", "value list db/ --partition shop"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let (objects, prefix) = (client.objects()?, self.prefix.as_deref().unwrap_or_default());
        let (rows, revision) =
            operations::list_values(&objects, prefix, false, self.read.consistency()).await?;
        let cells = rows.iter().map(|row| {
            vec![
                quoted(&row.name).into(),
                row.revision.to_string(),
                row.bytes.to_string(),
                row.object.to_string(),
            ]
        });
        let text = table(&["NAME", "REVISION", "BYTES", "OBJECT"], cells);
        let fields = Listing { values: rows.iter().map(Row::new).collect(), revision: revision.0 };
        Ok(CommandOutput::new(format!("{text}\nlisted at revision {revision}"), fields))
    }
}

fields! {
    struct Content {
        name: String,
        revision: u64,
        bytes: usize,
        #[serde(skip_serializing_if = "Option::is_none")] data: Option<String>,
    }
    struct Row(row: &ListedValue) {
        name: String = row.name.clone(),
        revision: u64 = row.revision.0,
        bytes: u32 = row.bytes,
        object: u64 = row.object.0,
    }
    struct Listing { values: Vec<Row>, revision: u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_harmless_text_is_shown_as_it_is() {
        assert!(["", "pä ss\tword", "two\nlines\n"].iter().all(|text| is_plain_text(text.as_bytes())));
        for content in [&b"\x1b[2J"[..], b"one\rtwo", b"\xff", "\u{9b}".as_bytes(), "\u{202e}".as_bytes()] {
            assert!(!is_plain_text(content), "{content:?}");
        }
    }
}
