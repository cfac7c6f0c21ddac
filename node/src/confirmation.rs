//! Asks on a terminal before a change that cannot be undone.

use crate::exit::{CommandError, Result};
use std::io::{self, IsTerminal};

/// A question that nobody sees would make a script hang.
pub(crate) fn should_ask(yes: bool, json: bool) -> bool {
    !yes && !json && io::stdout().is_terminal() && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// An error unless the user agrees to the plan.
pub(crate) fn confirm(plan: &str) -> Result<()> {
    eprint!("{plan}\nContinue? [y/N] ");
    let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(CommandError::refused("this was not confirmed. Nothing was changed", "answer y, or use --yes"))
}
