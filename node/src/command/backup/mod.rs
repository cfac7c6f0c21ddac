//! Command line for backups.

use super::CreateToken;
use clap::{Args, Subcommand};
use keyraft_core::domain::Name;
use std::path::PathBuf;

/// Commands for backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Write all objects and settings of the group to a file that only the offline recovery key decrypts
    Create {
        /// The file, which must not exist, or - for standard output
        file: PathBuf,
    },
    /// Check that a backup is complete and that the recovery key decrypts it. Needs no member
    Verify(BackupFile),
    /// List the objects in a backup. Needs no member
    List {
        /// The backup.
        #[command(flatten)]
        options: BackupFile,
        /// List only what a member in conflict knows: the differences from this backup of the group
        #[arg(long, value_name = "GROUP_FILE")]
        compare: Option<PathBuf>,
    },
    /// Restore chosen keys into the running group. Without --key, create a group from the backup, with this machine's
    /// token as its only member
    Restore {
        /// The backup.
        #[command(flatten)]
        options: BackupRestore,
        /// Label or object id in the backup (label:TEXT or id:N if it could be both). May be repeated
        #[arg(long = "key", value_name = "KEY", num_args = 1.., conflicts_with = "create_token")]
        keys: Option<Vec<String>>,
        /// Restore the keys into this partition instead of the one that they were in
        #[arg(long, value_name = "NAME", requires = "keys", conflicts_with = "create_token")]
        partition: Option<Name>,
        /// Restore a key even if a newer one has its label
        #[arg(long, requires = "keys", conflicts_with = "create_token")]
        allow_duplicate: bool,
    },
}

/// Options of `backup verify` and `backup list`.
#[derive(Debug, Args)]
pub struct BackupFile {
    /// File written by 'keyraft backup create', or - for standard input
    pub file: PathBuf,
    /// The private recovery key: a file (mode 600), a pkcs11: URI or, repeated, the files of its shares
    #[arg(long, value_name = "KEY", required = true)]
    pub recovery_key: Vec<PathBuf>,
}

/// Options of `backup restore`.
#[derive(Debug, Args)]
pub struct BackupRestore {
    /// File written by 'keyraft backup create', or - for standard input
    pub file: PathBuf,
    /// The private recovery key: a file (mode 600), a pkcs11: URI or, repeated, the files of its shares
    #[arg(long, value_name = "KEY", required = true)]
    pub recovery_key: Vec<PathBuf>,
    /// For a locked group, this member's name: accept its token even if keys can be taken from it
    #[arg(long, value_name = "NAME", conflicts_with = "keys")]
    pub accept_token: Option<String>,
    /// With --key: the fingerprint of the group's current locked SMK, which is needed if that was rotated since the backup
    #[arg(long, value_name = "FINGERPRINT", requires = "keys")]
    pub confirm: Option<String>,
    /// Creation of the token.
    #[command(flatten)]
    pub token: CreateToken,
}
