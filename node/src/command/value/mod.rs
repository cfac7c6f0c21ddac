//! `value`: the commands for the values of one partition.

mod read; // `value get` and `value list`
mod watch; // `value watch`
mod write; // `value put` and `value delete`

use super::prelude::*;
use crate::cli::global::default_partition;
use crate::cli::help::Help;
use keyraft_client::objects::ValueError;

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
        Put(write::ValuePut),
        Get(read::ValueGet),
        List(read::ValueList),
        Watch(watch::ValueWatch),
        Delete(write::ValueDelete),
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
