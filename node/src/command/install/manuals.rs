//! Generates the man pages and the shell completions from the command line.

use crate::cli::Cli;
use crate::exit::CommandError;
use clap::CommandFactory;
use clap_complete::Shell;
use std::path::Path;

/// Writes a man page for each command, and the completions for bash, fish and zsh, into a directory.
pub(crate) fn write(dir: &Path) -> Result<(), CommandError> {
    let write = || -> std::io::Result<()> {
        std::fs::create_dir_all(dir)?;
        clap_mangen::generate_to(Cli::with_help(), dir)?;
        for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
            clap_complete::generate_to(shell, &mut Cli::command(), "keyraft", dir)?;
        }
        Ok(())
    };
    write().map_err(|e| CommandError::io(format_args!("writing to {}", dir.display()), &e))
}
