//! Command line for backups.

use super::CreateToken;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// Commands for backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Write all objects and settings of the group to a file that only the offline recovery key decrypts
    Create {
        /// The file, which must not exist
        file: PathBuf,
    },
    /// Create a group from a backup, with this machine's token as its only member
    Restore(BackupRestore),
}

/// Options of `backup restore`.
#[derive(Debug, Args)]
pub struct BackupRestore {
    /// File written by 'keyraft backup create'
    pub file: PathBuf,
    /// PEM file (mode 600) with the private recovery key
    #[arg(long, value_name = "FILE")]
    pub recovery_key: PathBuf,
    /// Creation of the token.
    #[command(flatten)]
    pub token: CreateToken,
}
