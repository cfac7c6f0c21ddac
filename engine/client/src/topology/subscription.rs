//! What a client needs to follow its host configuration.

use super::cache::TopologyCache;
use super::routes::Overrides;
use keyraft_core::domain::Name;

/// Makes a client follow the host configuration that the group has for it, if there is one.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The certificate of the group's CA (DER), which verifies topologies.
    pub authority: Vec<u8>,
    /// The `host:port` of each member in the client's own configuration, in its order.
    pub seeds: Vec<String>,
    /// The host configuration to use instead of the one that the application is bound to.
    pub host_config: Option<Name>,
    /// What the client's own configuration sets explicitly.
    pub overrides: Overrides,
    /// Keeps the topology beyond the life of the client.
    pub cache: Option<TopologyCache>,
}

impl Subscription {
    /// A subscription without overrides and without a cache.
    pub fn new(authority: Vec<u8>, seeds: Vec<String>) -> Self {
        Self { authority, seeds, host_config: None, overrides: Overrides::default(), cache: None }
    }
}
