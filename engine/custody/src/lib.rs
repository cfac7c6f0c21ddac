//! The cryptography outside of tokens.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod admission; // how a new member receives the SMK
pub mod backup; // the backup file
pub mod ceremony; // answers a ceremony with the recovery key
pub mod ceremony_file; // the files of requests, answers and shares
pub mod certificate; // keeps private keys out of certificate objects
pub mod envelope; // how a wrapped key is transported and stored
pub mod key_copy; // two groups prove a common domain
pub mod key_der; // key pairs in the formats of KMIP
pub mod key_restore; // the objects of a backup, for the running group
pub mod key_value; // converts the parts of a key into its encoded form
pub mod recovery_key; // generates the recovery key
pub mod shares; // secret sharing of the recovery key

use std::fmt::Display;

/// Why a file with keys, shares or a ceremony cannot be read or made. Never contains a secret.
#[derive(Debug, PartialEq, Eq)]
pub struct FileError {
    /// What is wrong.
    pub message: String,
    /// What the user can do about it.
    pub help: String,
    /// True if keyraft is at fault, and not its input.
    pub is_internal: bool,
}

impl FileError {
    /// An error in the input.
    pub fn new(message: impl Display, help: impl Display) -> Self {
        Self { message: message.to_string(), help: help.to_string(), is_internal: false }
    }

    fn internal(message: impl Display) -> Self {
        Self { is_internal: true, ..Self::new(message, "") }
    }
}
