//! Keeps a client's servers, trusted members and certificate up to date. The caller that first sees a newer topology
//! fetches it, while the others continue with the servers that they know.

use super::io::Io;
use super::options::ClientOptions;
use super::pending_call::PendingCall;
use super::servers::Servers;
use crate::health::CallClass;
use crate::topology::{Endpoint, Routes, Subscription, verify};
use arc_swap::ArcSwap;
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ClientRequest, Topology, TopologyHint, TopologyVersion};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

/// The servers of a client over time.
pub(super) struct CurrentServers<I> {
    /// Those in the client's own configuration, which are used without a host configuration.
    seeds: Arc<Servers<I>>,
    current: ArcSwap<Installed<I>>,
    subscription: Option<Subscription>,
    /// The start of a fetch that is in progress, or that brought nothing new.
    last_fetch: Mutex<Option<Instant>>,
}

struct Installed<I> {
    version: Option<TopologyVersion>,
    servers: Arc<Servers<I>>,
    /// The other known addresses of the group.
    others: Option<Servers<I>>,
}

impl<I: Io> CurrentServers<I> {
    /// Starts with the cached topology, if there is one.
    pub fn new(io: I, options: ClientOptions) -> Self {
        let subscription = options.subscription.clone();
        let seeds = Arc::new(Servers::new(io, options));
        let current =
            ArcSwap::from_pointee(Installed { version: None, servers: seeds.clone(), others: None });
        let servers = Self { seeds, current, subscription, last_fetch: Mutex::default() };
        if let Some(subscription) = &servers.subscription
            && let Some(cached) = subscription.cache.as_ref().and_then(|cache| cache.load())
        {
            servers.install(&cached, subscription);
        }
        servers
    }

    /// The servers to use now.
    pub fn get(&self) -> Arc<Servers<I>> {
        self.current.load().servers.clone()
    }

    /// Fetches the topology from a server whose answer shows that it has a newer one, within `limit`.
    pub async fn refresh(&self, hint: TopologyHint, servers: &Servers<I>, server: usize, limit: Duration) {
        let Some(subscription) = &self.subscription else { return };
        let version = self.current.load().version;
        if Some(hint.version) > version
            && let Some(mut fetch) = self.begin_fetch(subscription, limit)
            && let Some(answer) = servers.try_member(server, &mut fetch).await
        {
            self.accept(answer, subscription, servers, server);
        }
    }

    /// Asks the rest of the group for a newer topology, within `limit`: servers that do not answer may have
    /// been replaced. True if there is one.
    pub async fn refresh_from_others(&self, limit: Duration) -> bool {
        let current = self.current.load_full();
        if let (Some(subscription), Some(others)) = (&self.subscription, &current.others)
            && others.count() > 0
            // Without a host configuration, a newer topology helps only if it lists a server that was refused.
            && (!Arc::ptr_eq(&current.servers, &self.seeds) || subscription.trust.has_refused())
            && let Some(mut fetch) = self.begin_fetch(subscription, limit)
            && let Ok((server, answer)) = others.try_members(&mut fetch).await
        {
            return self.accept(answer, subscription, others, server);
        }
        false
    }

    /// None if another fetch has started recently.
    fn begin_fetch(&self, subscription: &Subscription, limit: Duration) -> Option<PendingCall> {
        let (now, mut last_fetch) = (Clock.now(), self.last_fetch.lock());
        if limit.is_zero() || last_fetch.is_some_and(|last| now < last + limits::TOPOLOGY_FETCH_INTERVAL) {
            return None;
        }
        *last_fetch = Some(now);
        let renew = subscription.certificate.as_ref().map(|own| own.first().to_vec());
        let request = ClientRequest::Topology {
            application: None,
            host_config: subscription.host_config.clone(),
            renew,
        };
        Some(PendingCall::new(request, CallClass::Search, limit.min(limits::TOPOLOGY_FETCH), usize::MAX))
    }

    /// Uses and stores the topology in an answer. False if it is invalid, or not newer.
    fn accept(
        &self,
        answer: Answer,
        subscription: &Subscription,
        servers: &Servers<I>,
        server: usize,
    ) -> bool {
        let Answer::Topology(signed) = answer else { return false };
        let report = |problem: &dyn std::fmt::Display| servers.io.report_problem(server, problem);
        let verified = verify(&signed, &subscription.trust).inspect_err(|error| report(error));
        let Some(topology) = verified.ok().filter(|topology| self.install(topology, subscription)) else {
            return false;
        };
        if let (Some(name), None) = (&subscription.host_config, &topology.host_config) {
            report(&format_args!("there is no host configuration '{name}': see 'keyraft host-config list'"));
        }
        if let Some(cache) = &subscription.cache
            && let Err(error) = cache.store(&topology)
        {
            report(&format_args!("its list of members is kept in memory only: {error}"));
        }
        true
    }

    /// False if the topology is not newer than the current one.
    fn install(&self, topology: &Topology, subscription: &Subscription) -> bool {
        // The lock also prevents a slow caller from replacing a newer version.
        let mut last_fetch = self.last_fetch.lock();
        let (current, version) = (self.current.load(), Some(topology.version));
        if version <= current.version {
            return false;
        }
        subscription.trust.update(topology.into());
        if let Some((own, renewed)) = subscription.certificate.as_ref().zip(topology.certificate.as_ref())
            && let Err(error) = own.renew(renewed)
        {
            self.seeds.io.report_problem(0, &format_args!("the renewed certificate cannot be used: {error}"));
        }
        let (members, seeds) = (&topology.members, &subscription.seeds);
        let config = topology.host_config.as_ref();
        let routes = config.map(|config| Routes::new(config, members, seeds, &subscription.overrides));
        let used = match &routes {
            Some(routes) => routes.servers.endpoints.clone(),
            None => seeds.iter().map(|seed| Endpoint::single(seed)).collect(),
        };
        let others = current.servers.with_routes(Routes::to_others(&used, members, seeds));
        let configured = routes.and_then(|routes| current.servers.with_routes(routes));
        let replaces_seeds = configured.is_some();
        let servers = configured.map_or_else(|| self.seeds.clone(), Arc::new);
        self.current.store(Arc::new(Installed { version, servers, others }));
        if replaces_seeds {
            // Their connections would stay open unused.
            (0..self.seeds.count()).for_each(|seed| self.seeds.io.close(seed));
        }
        *last_fetch = None;
        true
    }
}
