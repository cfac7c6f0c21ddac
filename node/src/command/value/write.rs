//! `value put` and `value txn`.

use std::io::IsTerminal;

use keyraft_core::domain::{Expiry, Revision};
use keyraft_core::duration::format_seconds;
use keyraft_protocol::{self as protocol, SecretBytes, ValueCondition};

use super::commit::{Fence, Step};
use super::{counted, file, lifetime};
use crate::command::prelude::*;
use crate::command::streams;

/// Create or replace a value. Its content comes from a file or a pipe, and is stored byte for byte, including a final
/// line break
#[derive(Debug, Args)]
pub struct ValuePut {
    /// Name of the value, at most 256 bytes
    name: String,
    /// File with the content, at most 64 KiB. Standard input by default
    #[arg(long = "in", value_name = "FILE")]
    input: Option<StreamPath>,
    /// Let the group delete the value after this time. Without it, the value stays, even if it had a lifetime before
    #[arg(long, value_name = "DURATION", value_parser = lifetime)]
    expires: Option<u64>,
    /// Only if the value has this revision
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
    /// Only if the value has this version. Unlike a revision, a version recurs after a deletion
    #[arg(long, value_name = "N", conflicts_with = "if_revision")]
    if_version: Option<u32>,
    /// Only if there is no value with this name
    #[arg(long, conflicts_with_all = ["if_revision", "if_version"])]
    if_absent: bool,
    #[command(flatten)]
    fence: Fence,
    /// Accept an empty content
    #[arg(long)]
    allow_empty: bool,
}

impl Action for ValuePut {
    const TASK: Task = Task::Everyday(1);
    const EXAMPLES: &[&str] = &[
        "value put db/password --in password",
        "value put db/password --in password --if-revision 42",
        "value put mail/token --in token --expires 1h",
    ];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let condition = match (self.if_revision, self.if_version) {
            (Some(revision), _) => ValueCondition::IfRevision(Revision(revision)),
            (_, Some(version)) => ValueCondition::IfVersion(version),
            _ if self.if_absent => ValueCondition::IfAbsent,
            _ => ValueCondition::Always,
        };
        let (name, data, objects) = (self.name.clone(), self.read_content()?, client.objects()?);
        let bytes = data.0.len();
        // A plain put also works while a group is being upgraded.
        let revision = if self.expires.is_none() && self.fence.holding.is_none() {
            objects.put_value(&name, data, condition).await?.0
        } else {
            let expiry = self.expires.map_or(Expiry::Never, |seconds| Expiry::After(seconds * 1000));
            let step = Step { name: name.clone(), condition, put: Some(protocol::ValuePut { data, expiry }) };
            self.fence.commit_step(&objects, step).await?.revision.0
        };
        let expires = String::from_iter(
            self.expires.map(|seconds| format!(", expires in {}", format_seconds(seconds))),
        );
        let text = format!(
            "stored the value '{}' with revision {revision}: {bytes} bytes{expires}",
            printable(&name)
        );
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
        if data.is_empty() && !self.allow_empty {
            return Err(empty("the content"));
        }
        Ok(SecretBytes(data))
    }
}

/// A command that fails at the start of a pipe must not erase a secret.
fn empty(content: &str) -> CommandError {
    let help = "check the file or the command that writes it, or add --allow-empty";
    CommandError::usage(format!("{content} is empty, so nothing was stored"), help)
}

/// Change several values together, if conditions hold. Either all changes are made, under one revision, or none is
#[derive(Debug, Args)]
#[command(after_help = file::HELP)]
pub struct ValueTxn {
    /// File with the transaction in JSON. Standard input by default
    file: Option<StreamPath>,
    #[command(flatten)]
    fence: Fence,
    /// Accept empty contents
    #[arg(long)]
    allow_empty: bool,
}

impl Action for ValueTxn {
    const TASK: Task = Task::Everyday(6);
    const EXAMPLES: &[&str] = &["value txn renewal.json"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let transaction = file::read_transaction(self.file.as_deref())?;
        let (mut stored, mut deletes) = (Vec::new(), Vec::new());
        for (index, (name, put)) in transaction.writes.iter().enumerate() {
            match put {
                Some(put) if put.data.0.is_empty() && !self.allow_empty => {
                    return Err(empty(&format!("the content of '{}'", printable(name))));
                }
                Some(_) => stored.push(name.clone()),
                None => deletes.push((index, name.clone())),
            }
        }
        let committed = self.fence.commit(&client.objects()?, transaction).await?;
        deletes.retain(|(index, _)| committed.objects.get(*index).is_some_and(Option::is_some));
        let (revision, deleted) =
            (committed.revision.0, Vec::from_iter(deletes.into_iter().map(|(_, name)| name)));
        let text = format!(
            "committed with revision {revision}: stored {} and deleted {}",
            counted(stored.len(), "value"),
            deleted.len()
        );
        Ok(CommandOutput::new(text, Transacted { revision, stored, deleted }))
    }
}

fields! {
    struct Stored { name: String, revision: u64, bytes: usize }
    struct Transacted { revision: u64, stored: Vec<String>, deleted: Vec<String> }
}
