//! `value`: the commands for the values of one partition.

mod commit; // what the commands that write share
mod delete; // `value delete`
mod file; // the format of transactions and exports
mod history; // `value history` and `value purge`
mod lock; // `value lock`
mod read; // `value get` and `value list`
mod transfer; // `value export` and `value import`
mod watch; // `value watch`
mod write; // `value put` and `value txn`

use keyraft_client::objects::ValueError;
use keyraft_core::escape;

use super::prelude::*;
use crate::cli::help::Help;

/// Store, read, watch and lock small secrets by name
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
        Put(write::ValuePut),
        Get(read::ValueGet),
        List(read::ValueList),
        Watch(watch::ValueWatch),
        History(history::ValueHistory),
        Txn(write::ValueTxn),
        Lock(lock::ValueLock),
        Export(transfer::ValueExport),
        Import(transfer::ValueImport),
        Delete(delete::ValueDelete),
        Purge(history::ValuePurge),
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

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if let ValueVerb::Lock(lock) = &self.action {
            lock.supervise_if_asked()?;
        }
        self.at_member(global)
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let global = Global { partition: self.partition.clone(), ..global.clone() };
        self.action.run(client.in_partition(&global.partition()).await?, &global).await
    }
}

impl From<ValueError> for CommandError {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::ConditionFailed { .. } | ValueError::Unmet { .. } => {
                Self::new(Exit::ConditionFailed, error, "'keyraft value list' shows the present revisions")
            }
            ValueError::TooOld(_) | ValueError::ForeignRevision(_) => {
                Self::new(Exit::RevisionUnavailable, error, "'keyraft value list' prints that revision")
            }
            ValueError::LockLost(_) => Self::new(Exit::LockLost, error, ""),
            ValueError::LeaseEnded(_) | ValueError::Invalid(_) | ValueError::Failed(_) => {
                ApiError::from(error).into()
            }
        }
    }
}

fn not_found(name: &str) -> CommandError {
    let what = format!("there is no value '{}'", printable(name));
    CommandError::new(Exit::NotFound, what, "'keyraft value list' shows the values of a partition")
}

/// Parses the prefix of a command that would otherwise delete or reveal everything for an unset variable of the shell.
fn prefix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        Err("an empty prefix selects every value: if you mean that, use --all")
    } else {
        Ok(text.into())
    }
}

/// Parses the lifetime of a value or a lock, in seconds.
fn lifetime(text: &str) -> Result<u64, String> {
    values::seconds::<u64>(limits::VALUE_LIFE.start().as_secs()..=limits::VALUE_LIFE.end().as_secs())(text)
}

/// `1 value` or `2 values`.
fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Each name after a line break.
fn name_lines(names: &[String]) -> String {
    names.iter().flat_map(|name| ["\n  ".into(), printable(&keyraft_core::names::quoted(name))]).collect()
}

/// The content as text, if it cannot manipulate a terminal.
fn plain_text(content: &[u8]) -> Option<&str> {
    str::from_utf8(content)
        .ok()
        .filter(|text| !text.contains(|c| !matches!(c, '\n' | '\t') && escape::is_needed(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_harmless_text_is_shown_as_it_is() {
        assert!(
            ["", "pä ss\tword", "two\nlines\n"].iter().all(|text| plain_text(text.as_bytes()) == Some(*text))
        );
        for content in [&b"\x1b[2J"[..], b"one\rtwo", b"\xff", "\u{9b}".as_bytes(), "\u{202e}".as_bytes()] {
            assert_eq!(plain_text(content), None, "{content:?}");
        }
    }
}
