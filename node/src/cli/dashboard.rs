//! Command line of `dashboard`.

use clap::Args;

/// Options of `dashboard`.
#[derive(Debug, Args)]
pub struct Dashboard {
    /// Port on 127.0.0.1. A free one by default
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    pub port: u16,
}
