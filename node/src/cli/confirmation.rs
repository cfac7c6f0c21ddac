//! Asks on a terminal before a change that cannot be undone.

use crate::exit::{CommandError, Result};
use keyraft_core::bounded_read;
use keyraft_core::limits::TYPED_LINE_MAX_BYTES;
use std::io::{self, IsTerminal};
use zeroize::Zeroizing;

/// A question that nobody sees would make a script hang.
pub(crate) fn should_ask(yes: bool, json: bool) -> bool {
    !yes && !json && io::stdout().is_terminal() && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// The next line of standard input, with its line break. It is empty at the end of the input.
pub(crate) fn typed_line() -> io::Result<Zeroizing<String>> {
    bounded_read::line(io::stdin().lock(), TYPED_LINE_MAX_BYTES)
}

/// An error unless the user agrees to the plan.
pub(crate) fn confirm(plan: &str) -> Result<()> {
    eprint!("{plan}\nContinue? [y/N] ");
    let answer = typed_line().unwrap_or_default();
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(CommandError::refused("this was not confirmed. Nothing was changed", "answer y, or use --yes"))
}
