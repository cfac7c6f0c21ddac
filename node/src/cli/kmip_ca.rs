//! Command line for the CA of the KMIP ports.

use clap::Subcommand;

/// The commands of `kmip-ca`.
#[derive(Debug, Subcommand)]
pub enum KmipCaCommand {
    /// Show the current CA, and the next one if there is one
    Show,
    /// Create the next CA, so that clients can get it in advance. The ports keep the current one
    Create,
    /// Switch all KMIP ports to the next CA. Clients that lack it can no longer connect
    Activate,
}
