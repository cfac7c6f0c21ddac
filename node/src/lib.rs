//! The program `keyraft`: configuration, commands and demo. The member itself is implemented in
//! `keyraft_engine`.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]

#[macro_use]
mod stderr; // `eprint!` and `eprintln!` that escape control characters

#[macro_use(fields)]
extern crate keyraft_core;

pub mod addresses; // virtual addresses on Linux
pub mod cli; // the command line
pub mod command; // the commands, one in each file
pub mod config; // the configuration file
pub mod declared; // `keyraft apply` and `keyraft export`
pub mod demo; // `keyraft demo`
pub mod encoding; // hexadecimal, base64, PEM, ECDSA signatures
pub mod engine; // opens and checks the member's store
pub mod exit; // exit codes and errors
pub mod kms_plugin; // `keyraft kms-plugin`
pub mod mechanism; // mechanisms by name
pub mod member_client; // how a command reaches its group
pub mod output; // results as text and JSON
pub mod process; // environment, core files and signals
mod recovery_key; // the recovery key in a file, in shares or in a token
pub mod run; // executes the command line
pub mod secret; // sources of PINs and other secrets
pub mod serve; // runs a member
pub mod setup; // `keyraft setup`
pub mod status; // the views of the status: text and dashboard
mod token_check; // `keyraft token check`

/// The files that commands read and write.
mod files {
    pub(crate) mod ceremony_file; // requests and answers
    pub(crate) mod output_file; // the files that --out names
    pub(crate) mod text_file; // creates and replaces files atomically
}

pub use keyraft_core::time_format;
