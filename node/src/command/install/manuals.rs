//! Generates the man pages and the shell completions from the command line.

use crate::cli::Cli;
use crate::command::prelude::*;
use clap::CommandFactory;
use clap_complete::Shell;

/// Write the man pages and shell completions, for packages
#[derive(Debug, Args)]
#[command(hide = true)]
pub struct Manuals {
    /// Directory for the files
    dir: PathBuf,
}

impl Action for Manuals {
    fn start(&self, _: &Global) -> Result<CommandOutput> {
        let dir = &self.dir;
        let write = || -> std::io::Result<()> {
            std::fs::create_dir_all(dir)?;
            clap_mangen::generate_to(Cli::with_help(), dir)?;
            for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
                clap_complete::generate_to(shell, &mut Cli::command(), "keyraft", dir)?;
            }
            Ok(())
        };
        write()
            .map(|()| CommandOutput::default())
            .map_err(|e| CommandError::io(format_args!("writing to {}", dir.display()), &e))
    }
}
