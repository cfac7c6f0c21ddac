//! The cryptography outside of tokens.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod admission; // how a new member receives the SMK
pub mod backup; // the backup file
pub mod envelope; // how a wrapped key is transported and stored
pub mod key_copy; // two groups prove a common domain
