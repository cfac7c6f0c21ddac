//! A member of a group: it keeps the keys in its PKCS#11 token identical to those of the other members. The
//! entry point is [`member`].

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod addresses; // virtual addresses
pub mod admission; // how a new member receives the SMK
#[path = "requests/mod.rs"]
pub mod api; // requests: create, use and delete keys
pub mod audit; // the audit log
pub mod backup; // the backup file
pub mod blocking; // blocking work
pub mod discovery; // which process runs each member, and where
pub mod distribution; // which member serves which process
pub mod envelope; // how a wrapped key is transported and stored
#[cfg(feature = "test-hooks")]
pub mod fuzz_api; // decoders, for fuzz targets only
pub mod leadership; // selection of the leader and the voters
pub mod local_changes; // changes to a single member's own slot
pub mod member; // a complete member
pub mod raft; // Raft
pub mod reconciler; // makes the token match the replicated state
pub mod telemetry; // metrics and latencies
pub mod transport; // connections between members
pub mod virtual_slot; // the virtual slot: objects, attributes, permissions
