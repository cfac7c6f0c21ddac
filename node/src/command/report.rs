//! Prints results, problems and progress.

use crate::exit::{CommandError, Exit, Result};
use crate::output::CommandOutput;
use keyraft_core::escape;
use std::io::{IsTerminal, Write};
use std::time::Duration;

/// Prints a result. No text in it can manipulate the terminal.
pub(crate) fn print(view: &CommandOutput, json: bool) -> Result<()> {
    if view.json.is_null() {
        return Ok(());
    }
    let text = if json { format!("{:#}\n", view.json) } else { format!("{}\n", view.text) };
    write_out(escape::lines(&text).as_bytes())
}

/// Writes to standard output. If the reader has closed it, this is not an error.
pub(crate) fn write_out(bytes: &[u8]) -> Result<()> {
    write_out_with(|out| out.write_all(bytes))
}

/// The same for a result that is written in pieces.
pub(crate) fn write_out_with(write: impl FnOnce(&mut dyn Write) -> std::io::Result<()>) -> Result<()> {
    let mut out = std::io::stdout().lock();
    match write(&mut out).and_then(|()| out.flush()) {
        Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(CommandError::io("writing the result", &e))
        }
        _ => Ok(()),
    }
}

/// The error of a check that found problems.
fn found(lines: &[String]) -> CommandError {
    CommandError::new(Exit::CheckFailed, format!("{} found", problem_count(lines)), "")
}

/// The number of problems in words.
pub(crate) fn problem_count(lines: &[String]) -> String {
    if lines.len() == 1 { "1 problem".into() } else { format!("{} problems", lines.len()) }
}

/// Returns a result. With a problem, it prints the result, and returns the problem.
pub(crate) fn with_problem(
    view: CommandOutput,
    problem: Option<CommandError>,
    json: bool,
) -> Result<CommandOutput> {
    let Some(problem) = problem else { return Ok(view) };
    print(&view, json).and(Err(problem))
}

/// The same for the problems that a check has found.
pub(crate) fn with_findings(lines: &[String], view: CommandOutput, json: bool) -> Result<CommandOutput> {
    with_problem(view, (!lines.is_empty()).then(|| found(lines)), json)
}

/// Shows progress on a terminal.
pub(crate) fn spinner(text: &str, json: bool) -> indicatif::ProgressBar {
    if json || !std::io::stderr().is_terminal() {
        return indicatif::ProgressBar::hidden();
    }
    let spinner = indicatif::ProgressBar::new_spinner().with_message(text.to_string());
    spinner.enable_steady_tick(Duration::from_millis(100));
    spinner
}
