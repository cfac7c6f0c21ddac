//! `value put` and `value delete`.

use super::not_found;
use crate::command::prelude::*;
use crate::command::streams;
use keyraft_core::domain::Revision;
use keyraft_protocol::{SecretBytes, ValueCondition};
use std::io::IsTerminal;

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
