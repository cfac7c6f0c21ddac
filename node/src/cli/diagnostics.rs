//! Command line of `status`, `explain` and `drill`.

use clap::Args;
use keyraft_core::limits;

/// Options of `status`.
#[derive(Debug, Args)]
pub struct Status {
    /// Show the status again and again, also while the member is stopped. With --json, one object on each line
    #[arg(long)]
    pub watch: bool,
    /// Pause between two updates
    #[arg(long, value_name = "DURATION", default_value_t = 2, requires = "watch",
        value_parser = super::durations::seconds::<u64>(1..=3600))]
    pub interval: u64,
    /// Also list up to 1,000 keys of each partition. In a locked group, this says for each whether it is locked
    #[arg(long, conflicts_with = "watch")]
    pub keys: bool,
}

/// Options of `check`.
#[derive(Debug, Args)]
pub struct Check {
    /// Also let the running member read every envelope from its disk, compare every key in its token with it, and
    /// repair what is damaged
    #[arg(long)]
    pub deep: bool,
    /// Only begin that, at the slow pace of the daily scrub
    #[arg(long, requires = "deep")]
    pub background: bool,
}

/// Options of `explain`.
#[derive(Debug, Args)]
pub struct Explain {
    /// Only operations of this client: its name in 'keyraft client add', operator:NAME, or user:NAME or uid:N
    /// for a local user
    #[arg(long, value_name = "NAME", value_parser = super::names::caller)]
    pub client: Option<String>,
    /// Maximum number of operations
    #[arg(long, value_name = "N", default_value_t = 20,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::EXPLAIN_ROWS_MAX)))]
    pub last: u32,
}

/// Options of `drill`.
#[derive(Debug, Args)]
pub struct Drill {
    /// Duration of the load. The primary changes after a third of it
    #[arg(long = "duration", alias = "seconds", value_name = "DURATION", default_value_t = 10,
        value_parser = super::durations::seconds::<u64>(2..=600))]
    pub seconds: u64,
    /// Proceed even if members are down
    #[arg(long)]
    pub force: bool,
}
