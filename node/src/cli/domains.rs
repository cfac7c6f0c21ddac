//! Command line for cloning domains.

use clap::Subcommand;
use std::path::PathBuf;

/// Commands for cloning domains.
#[derive(Debug, Subcommand)]
pub enum DomainCommand {
    /// Add a domain to the running member on this machine, which can then admit members of that domain
    Add {
        /// Name of the domain
        name: String,
        /// File or pipe with the domain's secret. The member stores the secret encrypted to its token
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
    /// Remove an added domain from the running member on this machine
    Remove {
        /// Name of the domain
        name: String,
    },
    /// List the domains of all members
    List,
}
