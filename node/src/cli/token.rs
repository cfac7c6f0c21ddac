//! Command line of `token`.

use clap::{Args, Subcommand};
use std::path::PathBuf;

/// Commands for a token on this machine.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Give the embedded token a random PIN that only the device of token.pin_key decrypts. Creates the token if there
    /// is none. The member must be stopped
    SealPin(SealPin),
}

/// Options of `token seal-pin`.
#[derive(Debug, Args)]
pub struct SealPin {
    /// File (mode 600) with the secret of the cloning domain, which is sealed too
    #[arg(long, value_name = "FILE")]
    pub domain_secret_file: PathBuf,
    /// File (mode 600) with the security officer's PIN of an existing token. That PIN stops working
    #[arg(long, value_name = "FILE")]
    pub so_pin_file: Option<PathBuf>,
}
