//! A member of a group: it keeps the keys in its PKCS#11 token identical to those of the other members. The entry point
//! is [`member`].
//!
//! Raft replicates a log, and the log gives every member the same state, which says what should exist. The
//! [`reconciler`] makes the token match that state. Keys are used without the log, at whichever member is asked.
//! Everything else serves these two paths, or keeps them going when members, tokens and keys are replaced.
//!
//! Each feature is one module with its rules, its state, its handlers and its tasks, and its first file explains it.
//! Other modules reach it through one type. [`member`] builds these types, and passes each the features that it uses.
//! They form layers without circles, which docs/internals/architecture.md lists and a test enforces. To follow a
//! request, begin at `requests`, and go on to `objects`, `primary` and [`reconciler`].
//!
//! The large entry points return boxed futures. The body of an `async fn`, with all that it awaits, would be compiled again
//! in each crate and test program that awaits it.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

/// Creates a shared feature from clones of what it uses.
macro_rules! feature {
    ($feature:ident, $($used:expr),+) => { Arc::new($feature::new($($used.clone()),+)) };
}

pub mod access; // certificates, applications and operators
pub mod access_tokens; // the logins at the HTTP port, which expire
pub mod addresses; // virtual addresses
pub mod admission; // how a new member receives the SMK
mod approvals; // holds back requests until they are approved
pub mod audit; // the audit log
mod backup; // sends backups to operators
mod ceremony; // hands on the locked SMK
pub mod ceremony_answer; // answers a ceremony with the recovery key
mod context; // what every feature needs
pub mod data_dir; // a member's identity on disk
mod diagnostics; // status, checks and recent operations
pub mod discovery; // which process runs each member, and where
pub mod distribution; // which member serves which process
pub mod formation; // how peers form one group
#[cfg(feature = "test-hooks")]
pub mod fuzz_api; // decoders, for fuzz targets only
mod key_copy; // copies between groups
mod key_restore; // creates chosen objects of a backup
mod keyring; // the generations of the SMK, for requests
pub mod leadership; // selection of the leader and the voters
pub mod local_changes; // changes to a single member's own slot
mod logins; // PINs and tickets
pub mod member; // a complete member
mod objects; // creates, uses and deletes objects
mod own_slot; // a member's own slot, and `synchronize`
mod pauses; // the pauses between retries
mod primary; // what the primary does
mod quorum; // the read index
mod quotas; // the quotas of clients
pub mod reconciler; // makes the token match the replicated state
mod requests; // hands each request to its feature
mod rotation; // replaces the SMK
mod router; // passes a request on to other members
mod scrub; // verifies and repairs envelopes and the token's copies
mod serving; // whether this member may use its keys
pub mod telemetry; // metrics and latencies
pub mod virtual_slot; // the virtual slot: objects, attributes, PINs

use keyraft_engine_cluster::timer;
pub use keyraft_engine_cluster::{blocking, envelope, raft, transport};
