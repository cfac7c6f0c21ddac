//! What a client needs to follow its host configuration.

use super::cache::TopologyCache;
use super::routes::Overrides;
use crate::tls::OwnCertificate;
use crate::trust::{KnownMembers, Trust};
use keyraft_core::domain::Name;
use std::sync::Arc;

/// Makes a client follow the group's members and CA, and its host configuration if there is one.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The members that may sign a topology. Each topology updates them.
    pub trust: Arc<Trust>,
    /// The certificate that is renewed with each topology.
    pub certificate: Option<Arc<OwnCertificate>>,
    /// The `host:port` of each member in the client's own configuration, in its order.
    pub seeds: Vec<String>,
    /// The host configuration to use instead of the one that the application is bound to.
    pub host_config: Option<Name>,
    /// What the client's own configuration sets explicitly.
    pub overrides: Overrides,
    /// Keeps the topology beyond the life of the client.
    pub cache: Option<TopologyCache>,
    /// The client's own files, which may learn of new members while it is idle.
    pub files: Option<Arc<dyn ClientFiles>>,
}

/// The files of a client. They are read again while no member answers.
pub trait ClientFiles: std::fmt::Debug + Send + Sync {
    /// The addresses and keys of the members that they name now. None if they cannot be read.
    fn read_members(&self) -> Option<(Vec<String>, Arc<KnownMembers>)>;
}

impl Subscription {
    /// Follows the host configuration that the application is bound to, and stores nothing.
    pub fn new(trust: Arc<Trust>, seeds: Vec<String>) -> Self {
        let overrides = Overrides::default();
        Self { trust, certificate: None, seeds, host_config: None, overrides, cache: None, files: None }
    }

    /// True if the client's own configuration names its servers, so that it uses no others.
    pub(crate) fn has_fixed_list(&self) -> bool {
        self.overrides.clusters.is_some()
    }
}
