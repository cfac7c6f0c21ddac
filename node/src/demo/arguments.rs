//! The arguments of `demo`.

use crate::cli::values;
use crate::exit::Result;
use clap::Args;
use std::path::PathBuf;

/// Demonstrate a group of real processes that loses its primary and recovers
#[derive(Debug, Args)]
pub struct Demo {
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=7))]
    pub members: u8,
    /// Working directory. It must be empty or not exist
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the group running, and print how to connect to it
    #[arg(long)]
    pub keep: bool,
    /// "embedded", or the path or name of a PKCS#11 library, such as libsofthsm2.so
    #[arg(long, default_value = "embedded", value_name = "FILE")]
    pub token: String,
    /// Label of the group's virtual token
    #[arg(long, default_value = "demo", value_parser = values::label)]
    pub label: String,
    /// User PIN of the temporary tokens and of the group's virtual token
    #[arg(long, default_value = "1234-demo", value_parser = pin)]
    pub pin: String,
    /// Security officer's PIN of the temporary tokens and of the group's virtual token
    #[arg(long, default_value = "5678-demo", value_parser = pin)]
    pub so_pin: String,
}

fn pin(text: &str) -> Result<String, String> {
    // SoftHSM and the embedded token accept 4 to 255 bytes.
    if (4..=255).contains(&text.len()) && !text.chars().any(char::is_control) {
        return Ok(text.to_string());
    }
    Err("use 4 to 255 bytes of text without control characters".into())
}
