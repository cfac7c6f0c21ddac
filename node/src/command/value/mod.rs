//! `value`: the commands for the values of one partition.

mod failure; // the exit codes of calls about values
mod read; // `value get` and `value list`
mod watch; // `value watch`
mod write; // `value put` and `value delete`

use super::prelude::*;
use crate::cli::global::default_partition;
use crate::cli::help::Help;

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
