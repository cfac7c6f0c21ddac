//! The key material outside of tokens: envelopes, admission, backups, ceremonies, and the forms in which keys arrive.
//! The crate is synchronous and has no network, so the engine decides when a step happens, and this code decides what
//! it computes.
//!
//! # Why keys are safe here
//!
//! A stored key has two layers. A token has wrapped it with the SMK, and [`envelope`] encrypts the result together with
//! the key's attributes. The inner layer keeps the value from this process. The outer one keeps attributes and key
//! together, so that write access to a store cannot make a key extractable.
//!
//! An [`envelope::EnvelopeKey`] and an [`admission::Domain`] do not show their bytes to other crates. An envelope key
//! leaves only encrypted: to an RSA key, or to a member that has proved a domain's secret. Both are wiped when they are
//! dropped, and print no secret. Each MAC is bound to its purpose, so a value from one protocol is useless in another.
//!
//! # What it assumes
//!
//! Callers pass fresh random nonces, and have authenticated the RSA keys that they encrypt to. A running member has all
//! envelope keys, so nothing here protects against one. A key that is not sensitive, or is replicated by value, has
//! only the outer layer, and the engine sees it when it opens the envelope. See tests/tests/tidy/trusted_core.md.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod admission; // how a new member receives the SMK
pub mod backup; // the backup file
pub mod ceremony; // answers a ceremony with the recovery key
pub mod ceremony_file; // the files of requests, answers and shares
pub mod certificate; // keeps private keys out of certificate objects
pub mod check_values; // compares an imported secret with a key of the group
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
