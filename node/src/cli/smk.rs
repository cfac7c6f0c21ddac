//! Command line for the storage master key.

use clap::Subcommand;
use std::path::PathBuf;

/// The commands of `smk`.
#[derive(Debug, Subcommand)]
pub enum SmkCommand {
    /// Replace the SMK and the envelope key. Existing objects are rewrapped in the background
    Rotate {
        /// Wait until the old generations are retired, at most for --timeout
        #[arg(long)]
        wait: bool,
        /// In a locked group: begin the ceremony that replaces the locked SMK too, and write its request to this file
        #[arg(long, value_name = "FILE", conflicts_with = "wait")]
        out: Option<PathBuf>,
    },
    /// Show the generations, the progress of a rotation, and the dates of the last and the next one
    #[command(alias = "status")]
    Show,
}
