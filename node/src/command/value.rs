//! `value`: the commands for the values of one partition.

use std::io::IsTerminal;

use keyraft::WatchPosition;
use keyraft::operations::{self, is_temporary, to_position, to_watch_position};
use keyraft_client::objects::ValueError;
use keyraft_core::domain::Revision;
use keyraft_core::escape;
use keyraft_core::names::quoted;
use keyraft_protocol::{Consistency, ListedValue, SecretBytes, ValueChange, ValueCondition};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::prelude::*;
use crate::cli::global::default_partition;
use crate::cli::help::Help;
use crate::command::report::write_out;
use crate::command::streams;
use crate::encoding::Encoding;
use crate::files::output_file::Secrecy;
use crate::member_client::on_thread;
use crate::process;

/// Store, read and watch small secrets by name
#[derive(Debug, Args)]
pub struct ValueCommand {
    /// The partition of the values. Without it, 'default'
    #[arg(long, global = true, value_name = "NAME")]
    partition: Option<Name>,
    #[command(subcommand)]
    action: ValueVerb,
}

commands! {
    /// The verbs of `value`.
    pub enum ValueVerb {
        Put(ValuePut),
        Get(ValueGet),
        List(ValueList),
        Watch(ValueWatch),
        Delete(ValueDelete),
    }
}

impl Action for ValueCommand {
    const TASK: Task = Task::Everyday(2);
    const EXAMPLES: &[&str] =
        &["value put db/password --in password", "value get db/password", "value list db/ --partition shop"];

    fn verbs() -> Vec<Help> {
        ValueVerb::verbs()
    }

    fn question(&self) -> Option<String> {
        self.action.question()
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let partition = self.partition.clone().unwrap_or_else(default_partition);
        self.action.run(client.in_partition(&partition).await?, global).await
    }
}

impl From<ValueError> for CommandError {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::ConditionFailed { .. } => {
                Self::new(Exit::ConditionFailed, error, "'keyraft value list' shows the present revisions")
            }
            ValueError::TooOld(_) | ValueError::ForeignRevision(_) => {
                Self::new(Exit::RevisionUnavailable, error, "'keyraft value list' prints that revision")
            }
            ValueError::Invalid(_) | ValueError::Failed(_) => ApiError::from(error).into(),
        }
    }
}

fn not_found(name: &str) -> CommandError {
    let what = format!("there is no value '{}'", printable(name));
    CommandError::new(Exit::NotFound, what, "'keyraft value list' shows the values of a partition")
}

// `value put` and `value delete`.

/// Create or replace a value. Its content comes from a file or a pipe, and is stored byte for byte, including a final
/// line break
#[derive(Debug, Args)]
pub struct ValuePut {
    /// Name of the value, at most 256 bytes
    name: String,
    /// File with the content, at most 64 KiB. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    input: Option<StreamPath>,
    /// Only if the value has this revision
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
    /// Only if there is no value with this name
    #[arg(long, conflicts_with = "if_revision")]
    if_absent: bool,
    /// Accept an empty content
    #[arg(long)]
    allow_empty: bool,
}

impl Action for ValuePut {
    const TASK: Task = Task::Everyday(1);
    const EXAMPLES: &[&str] =
        &["value put db/password --in password", "value put db/password --in password --if-revision 42"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let condition = match (self.if_revision, self.if_absent) {
            (Some(revision), _) => ValueCondition::IfRevision(Revision(revision)),
            (None, true) => ValueCondition::IfAbsent,
            (None, false) => ValueCondition::Always,
        };
        let (name, data) = (self.name.clone(), self.read_content()?);
        let bytes = data.0.len();
        let revision = client.objects()?.put_value(&name, data, condition).await?.0;
        let text = format!("stored the value '{}' with revision {revision}: {bytes} bytes", printable(&name));
        Ok(CommandOutput::new(text, Stored { name, revision, bytes }))
    }
}

impl ValuePut {
    fn read_content(&self) -> Result<SecretBytes> {
        if self.input.is_none() && std::io::stdin().is_terminal() {
            let what = "the content is missing, and the terminal would show it if you typed it";
            return Err(CommandError::usage(what, "name a file with --in, or use a pipe"));
        }
        let help = "encrypt larger data with a key, and store it elsewhere";
        let data = streams::read_or_advise(self.input.as_deref(), limits::VALUE_MAX_BYTES, help)?;
        // A command that fails at the start of a pipe must not erase a secret.
        if data.is_empty() && !self.allow_empty {
            let help = "check the file or the command that writes it, or add --allow-empty";
            return Err(CommandError::usage("the content is empty, so nothing was stored", help));
        }
        Ok(SecretBytes(data))
    }
}

/// Delete a value
#[derive(Debug, Args)]
pub struct ValueDelete {
    /// Name of the value
    name: String,
    /// Only if the value has this revision
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
}

impl Action for ValueDelete {
    const TASK: Task = Task::Dangerous(1);
    const EXAMPLES: &[&str] = &["value delete db/password", "value delete db/password --if-revision 42"];

    fn question(&self) -> Option<String> {
        Some(format!("destroys the value '{}', unless its partition keeps deleted keys", self.name))
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let name = self.name.clone();
        let deleted = client.objects()?.delete_value(&name, self.if_revision.map(Revision)).await?;
        let revision = deleted.ok_or_else(|| not_found(&name))?.0;
        let text = format!("deleted the value '{}' with revision {revision}", printable(&name));
        Ok(CommandOutput::new(text, Deleted { name, revision }))
    }
}

fields! {
    struct Stored { name: String, revision: u64, bytes: usize }
    struct Deleted { name: String, revision: u64 }
}

// `value get` and `value list`.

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

// `value watch`.

/// How long one request waits for a change, and so how soon an idle watch notices that its reader has gone.
const POLL_WAIT: Duration = Duration::from_secs(1);

/// Print a line for each change of values. The line has the position after the change, 'put' or 'delete', and the name.
/// Once it has started, the command waits while the group does not answer, and ends with a signal or when its output is closed
#[derive(Debug, Args)]
pub struct ValueWatch {
    /// Only values whose names begin with this
    prefix: Option<String>,
    /// Begin after this revision, or after a position that this command has printed. Without it, begin now
    #[arg(long, value_name = "POSITION")]
    after: Option<WatchPosition>,
    /// Also print the new contents, in base64
    #[arg(long)]
    with_data: bool,
}

impl Action for ValueWatch {
    const TASK: Task = Task::Everyday(4);
    const EXAMPLES: &[&str] = &["value watch db/", "value watch db/ --after 42 --with-data --json"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        tokio::select! {
            biased;
            _ = process::stop_signal() => {}
            result = self.print_changes(client, global.json) => result?,
        }
        Ok(CommandOutput::default())
    }
}

impl ValueWatch {
    async fn print_changes(&self, client: Requests<'_>, json: bool) -> Result<()> {
        let (objects, prefix) = (client.objects()?, self.prefix.as_deref().unwrap_or_default());
        let mut page =
            objects.value_changes(prefix, self.after.clone().map(to_position), Duration::ZERO).await?;
        if self.after.is_none() {
            eprintln!("note: watching after revision {}", page.next.revision);
        }
        let mut is_interrupted = false;
        while !is_output_closed() {
            for change in std::mem::take(&mut page.changes) {
                let line = self.line(&change, json);
                // A reader that does not read must not keep a signal from ending the command.
                on_thread(move || Ok(write_out(line.as_bytes()))).await??;
            }
            match objects.value_changes(prefix, Some(page.next.clone()), POLL_WAIT).await {
                Ok(next) => (page, is_interrupted) = (next, false),
                Err(ValueError::Failed(failure)) if is_temporary(&failure) => {
                    if !std::mem::replace(&mut is_interrupted, true) {
                        eprintln!("warning: the watch continues when the group answers again: {failure}");
                    }
                    tokio::time::sleep(POLL_WAIT).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn line(&self, change: &ValueChange, json: bool) -> String {
        let fields = Change::new(change, self.with_data);
        let line = if json {
            output::to_json(fields).to_string()
        } else {
            let data = fields.data.map(|data| format!(" {data}")).unwrap_or_default();
            format!("{} {} {}{data}", fields.position, fields.change, fields.name)
        };
        format!("{}\n", printable(&line))
    }
}

/// True if nobody can read standard output any more.
fn is_output_closed() -> bool {
    let out = std::io::stdout();
    let mut polled = [PollFd::new(&out, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
}

fields! {
    struct Change(change: &ValueChange, with_data: bool) {
        position: String = to_watch_position(change.position()).to_string(),
        change: &'static str = if change.value.is_some() { "put" } else { "delete" },
        name: String = change.name.clone(),
        revision: u64 = change.revision.0,
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<String> =
            change.value.as_ref().filter(|_| with_data).map(|value| data_encoding::BASE64.encode(&value.data.0)),
    }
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
