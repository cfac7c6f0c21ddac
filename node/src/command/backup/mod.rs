//! `backup`: writes, examines and restores the files that only the recovery key decrypts.
//!
//! The verbs differ in what they need. `create` needs a member, but no private recovery key. `verify` and `list` need no
//! member, so that a backup can be examined on the offline machine that has the key. `restore --key` needs both, and brings
//! single keys into the running group. `restore` alone needs the key and a machine that is no member yet.

mod contents; // `backup verify` and `backup list`
mod create; // `backup create`
pub(crate) mod file; // opens and describes a backup
mod keys; // `backup restore --key`
pub(crate) mod restore; // `backup restore` of a whole group

pub use contents::compare_backups;

use super::ceremony::fingerprints::FingerprintPrefix;
use super::prelude::*;
use contents::{Trusted, inspect};
use create::{create_backup, create_in};
use file::{BackupFile, BackupRestore};
use keys::restore_keys;
use restore::restore_group;

/// Write, verify and list backups, and restore keys or the whole group
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Write all objects and settings of the group to a file that only the offline recovery key decrypts
    Create {
        /// The file, which must not exist, or - for standard output. With --keep, a directory
        file: StreamPath,
        /// Write a file with the time in its name into the directory, and delete all but the newest N such files
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        keep: Option<u16>,
    },
    /// Check that a backup is undamaged, who has signed it, and with --recovery-key that the key decrypts it. Needs no
    /// member, except for --ask-group
    Verify {
        #[command(flatten)]
        options: BackupFile,
        /// Refuse the backup unless a present member of the running group has signed it
        #[arg(long)]
        ask_group: bool,
        /// Refuse the backup unless the key with this fingerprint has signed it. Repeat the option for each member
        #[arg(long, value_name = "FINGERPRINT", value_delimiter = ',', conflicts_with = "ask_group")]
        signer: Vec<FingerprintPrefix>,
    },
    /// Name the recovery keys that open a backup, and with --recovery-key list its objects. Needs no member
    List {
        #[command(flatten)]
        options: BackupFile,
        /// List only how FILE, the backup of a member in conflict, differs from this backup of the rest of the group
        #[arg(long, value_name = "GROUP_FILE", requires = "recovery_key")]
        compare: Option<PathBuf>,
        /// The private recovery key of GROUP_FILE, if that is another one
        #[arg(long, value_name = "KEY", requires = "compare")]
        current_recovery_key: Vec<PathBuf>,
    },
    /// Restore chosen keys, or a whole group. With --key, the keys go into the running group. Without --key, the
    /// command creates a group from the backup, with this machine as its only member
    Restore {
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

impl Action for BackupCommand {
    const TASK: Task = Task::Everyday(6);
    const EXAMPLES: &[&str] = &[
        "backup create keys.backup",
        "backup verify keys.backup --recovery-key recovery.key",
        "backup list keys.backup --recovery-key recovery.key",
        "backup restore keys.backup --recovery-key recovery.key --key web",
        "backup create backups/ --keep 30",
        "backup verify keys.backup --ask-group",
    ];

    fn scope(&self) -> Scope {
        if matches!(self, Self::Restore { keys: None, .. }) { Scope::DataDirectory } else { Scope::Group }
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Verify { options, signer, ask_group: false } => {
                let trusted = if signer.is_empty() { Trusted::Anybody } else { Trusted::Keys(signer) };
                runtime(false)?.block_on(inspect(options, false, &trusted))
            }
            Self::List { options, compare: None, .. } => {
                runtime(false)?.block_on(inspect(options, true, &Trusted::Anybody))
            }
            Self::List { options, compare: Some(other), current_recovery_key } => {
                compare_backups(options, other, current_recovery_key)
            }
            Self::Restore { options, keys: None, .. } => {
                restore_group(global, &self.prepare_offline(global)?, options)
            }
            Self::Create { .. } | Self::Verify { .. } | Self::Restore { .. } => self.at_member(global),
        }
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Create { file, keep: None } => {
                let written = create_backup(client, file, global.operator.is_some(), global.json).await?;
                with_problem(written.view, written.unconfirmed, global.json)
            }
            Self::Create { file, keep: Some(keep) } => create_in(client, file, *keep, global).await,
            Self::Verify { options, ask_group: true, .. } => {
                let keys = client.request(typed::backup_keys()).await?;
                inspect(options, false, &Trusted::Members(client.status().await?.group, keys)).await
            }
            Self::Restore { options, keys: Some(keys), partition, allow_duplicate } => {
                restore_keys(client, options, keys, partition.as_ref(), *allow_duplicate).await
            }
            _ => Err(needs_no_member()),
        }
    }
}
