//! Command line for operators on other machines, and for copying settings to another group.

use clap::Subcommand;
use keyraft_core::domain::Name;
use std::path::PathBuf;

/// Commands for operators.
#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Create a key and a certificate for --operator. They permit every command, including the use of keys
    Add {
        /// Name of the operator: 1 to 64 characters of a-z, 0-9 and '-'
        name: Name,
        /// Directory for the new files members.txt, key.pem, certificate.pem and authority.pem
        #[arg(long, value_name = "FOLDER")]
        out: PathBuf,
        /// Permit only the status, the dashboard and lists: no change, no use of a key, no secret value
        #[arg(long)]
        read_only: bool,
        /// Give an existing operator a new key with the same permissions. Its old folder and open invitations end
        #[arg(long, conflicts_with = "read_only")]
        replace: bool,
    },
    /// Update the members in the folder of --operator. Run it after the address of a member has changed
    Refresh,
    /// List operators with a certificate
    List,
    /// Revoke the access of an operator, and all open invitations
    Remove {
        /// Name of the operator
        name: Name,
    },
}

/// Commands for the settings of two groups.
#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// Copy this group's options and host configurations to another group. Members are matched by name
    Push {
        /// Folder written by 'keyraft operator add' of the other group
        #[arg(long, value_name = "FOLDER")]
        to: PathBuf,
        /// Also delete the host configurations that only the other group has
        #[arg(long)]
        mirror: bool,
        /// Show the difference, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}
