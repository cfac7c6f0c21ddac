//! Command line for the storage master key.

use clap::Subcommand;

/// The commands of `smk`.
#[derive(Debug, Subcommand)]
pub enum SmkCommand {
    /// Replace the SMK and the envelope key. Existing objects are rewrapped in the background
    Rotate {
        /// Wait until the old generations are retired, at most for --timeout
        #[arg(long)]
        wait: bool,
    },
    /// Show the generations, the progress of a rotation, and the dates of the last and the next one
    #[command(alias = "status")]
    Show,
}
