//! Command line of `force-quorum`.

use clap::Args;

/// Options of `force-quorum`.
#[derive(Debug, Args)]
pub struct ForceQuorum {
    /// Do not ask for the group's id, which --yes does not skip. The other members are removed, and data that only
    /// they have is lost
    #[arg(long, alias = "yes-this-loses-the-others")]
    pub discard_other_members: bool,
}
