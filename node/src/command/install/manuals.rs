//! Generates the man pages and the shell completions from the command line.

use crate::command::prelude::*;
use clap_complete::Shell;

/// Write the man pages and shell completions, for packages
#[derive(Debug, Args)]
#[command(hide = true)]
pub struct Manuals {
    /// Directory for the files
    dir: PathBuf,
}

impl Action for Manuals {}

impl Manuals {
    /// The command line is an argument, because it lists this command.
    pub(crate) fn write(&self, with_help: clap::Command, mut plain: clap::Command) -> Result<CommandOutput> {
        let dir = &self.dir;
        let write = || -> std::io::Result<()> {
            std::fs::create_dir_all(dir)?;
            clap_mangen::generate_to(with_help, dir)?;
            for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
                clap_complete::generate_to(shell, &mut plain, "keyraft", dir)?;
            }
            Ok(())
        };
        write()
            .map(|()| CommandOutput::default())
            .map_err(|e| CommandError::io(format_args!("writing to {}", dir.display()), &e))
    }
}
