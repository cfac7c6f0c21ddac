//! Command line of `migrate`.

use clap::Args;

/// Options of `migrate`.
#[derive(Debug, Args)]
pub struct Migrate {
    /// Only show what the data directory contains, and where its log ends
    #[arg(long)]
    pub dry_run: bool,
    /// Confirm that no other member's log ends later. The other members are removed, and join again
    #[arg(long)]
    pub discard_other_members: bool,
}
