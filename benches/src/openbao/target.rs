//! How an application reaches an OpenBao cluster, or the HTTP ports of a group.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Which server a caller asks.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Routing {
    Active,
    /// Each caller stays with one server, and the standbys get the first callers.
    Spread,
    /// The same, but a caller moves to the next server after an error, or when keyraft's module would try another member.
    Failover,
}

/// What an application knows about a cluster.
#[derive(Clone, Serialize, Deserialize)]
pub struct Target {
    pub ports: [u16; 3],
    /// The index of the active server, or of the primary.
    pub active: usize,
    /// The PEM file with the servers' CA.
    pub authority: PathBuf,
    pub token: String,
    pub routing: Routing,
}
