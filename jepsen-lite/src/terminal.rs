//! Writes to standard output.

use std::fmt::Display;
use std::io::{ErrorKind, Write};

/// Writes a line. It is not an error if the reader has closed its end.
pub fn print_line(line: impl Display) -> Result<(), String> {
    match writeln!(std::io::stdout().lock(), "{line}") {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(format!("writing the result: {error}")),
        _ => Ok(()),
    }
}
