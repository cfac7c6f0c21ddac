//! `config`.

use crate::command::prelude::*;
use crate::config;

/// Print an example configuration
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print an example with comments
    Example,
}

impl Action for ConfigCommand {
    const TASK: Task = Task::SetUp(8);
    const EXAMPLES: &[&str] = &["config example"];

    fn start(&self, _: &Global) -> Result<CommandOutput> {
        let example = config::example();
        Ok(CommandOutput::new(example.trim_end(), Example { example: example.clone() }))
    }
}

fields! {
    struct Example { example: String }
}
