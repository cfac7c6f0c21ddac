//! Keeps a client's servers, trusted members and certificate up to date. The caller that first sees a newer topology
//! fetches it, while the others continue with the servers that they know.

use super::io::Io;
use super::pending_call::PendingCall;
use super::servers::Servers;
use super::{ClientOptions, GroupCallError};
use crate::health::CallClass;
use crate::topology::{Endpoint, ListedMembers, Routes, Subscription, verify};
use arc_swap::ArcSwap;
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ClientRequest, ListedState, Topology, TopologyHint, TopologyVersion};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause between the starts of two fetches of the topology, if the first brought nothing new.
const TOPOLOGY_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// How often an application that uses only one member tells it so.
const FIXED_MEMBER_REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The servers of a client over time.
pub(super) struct CurrentServers<I> {
    /// Those in the client's own configuration, which are used without a host configuration.
    seeds: Arc<Servers<I>>,
    current: ArcSwap<Installed<I>>,
    /// The client's own configuration.
    options: ClientOptions,
    /// The start of a fetch that is in progress, or that brought nothing new.
    last_fetch: Mutex<Option<Instant>>,
    last_reload: Mutex<Option<Instant>>,
    last_report: Mutex<Option<Instant>>,
}

struct Installed<I> {
    version: Option<TopologyVersion>,
    servers: Arc<Servers<I>>,
    /// The other known addresses of the group.
    others: Option<Servers<I>>,
    /// The members that are used in addition to the seeds. None with a host configuration or a fixed list.
    listed: Option<ListedMembers>,
    /// The server of a fixed list that has the address of a member, if no other one has.
    only_member: Option<usize>,
}

/// True at most once in each interval.
fn is_due(last: &Mutex<Option<Instant>>, interval: Duration) -> bool {
    let (now, mut last) = (Clock.now(), last.lock());
    last.take_if(|last| now >= *last + interval);
    let is_due = last.is_none();
    last.get_or_insert(now);
    is_due
}

impl<I: Io> CurrentServers<I> {
    /// Starts with the cached topology, if there is one.
    pub fn new(io: I, options: ClientOptions) -> Self {
        let seeds = Arc::new(Servers::new(io, options.clone()));
        let follows_list = options.subscription.as_ref().is_some_and(|own| !own.has_fixed_list());
        let current = ArcSwap::from_pointee(Installed {
            version: None,
            servers: seeds.clone(),
            others: None,
            listed: follows_list.then(ListedMembers::default),
            only_member: None,
        });
        let (last_fetch, last_reload, last_report) = Default::default();
        let servers = Self { seeds, current, options, last_fetch, last_reload, last_report };
        servers.install_cached();
        servers
    }

    /// False if the cache has no newer topology.
    fn install_cached(&self) -> bool {
        let Some(subscription) = &self.options.subscription else { return false };
        let cached = subscription.cache.as_ref().and_then(|cache| cache.load());
        cached.is_some_and(|cached| self.install(&cached, subscription))
    }

    /// Looks for members in the cache and in the client's files, because an idle client hears of none. True if
    /// there may be new ones.
    pub fn reload(&self) -> bool {
        self.current.load().listed.is_some()
            && is_due(&self.last_reload, TOPOLOGY_FETCH_INTERVAL)
            && (self.install_cached() || self.add_members_of_files().is_some())
    }

    /// None if the files name no further member.
    fn add_members_of_files(&self) -> Option<()> {
        let subscription = self.options.subscription.as_ref()?;
        let (addresses, known) = subscription.files.as_ref()?.read_members()?;
        subscription.trust.update((*known).clone());
        let _installing = self.last_fetch.lock();
        let current = self.current.load();
        let mut listed = current.listed.clone()?;
        let is_new = |address: &String| {
            !subscription.seeds.contains(address) && listed.members.iter().all(|(old, _)| old != address)
        };
        let new: Vec<_> = addresses.into_iter().filter(is_new).collect();
        if new.is_empty() || listed.members.len() >= limits::MEMBERS_MAX {
            return None;
        }
        listed.members.extend(new.into_iter().map(|address| (address, ListedState::InSync)));
        let servers = Arc::new(self.seeds.with_listed(&self.options, &listed, &current.servers)?);
        self.current.store(Arc::new(Installed { servers, others: None, listed: Some(listed), ..**current }));
        Some(())
    }

    /// Tells the only member of a fixed list that it is, for `status`. Any other address may be a load balancer's or
    /// another name of a member, so it counts for as long as it works.
    pub async fn report_fixed_member(&self, limit: Duration) {
        if let Some(member) = self.current.load().only_member
            && !self.get().selector.has_other_healthy(member)
            && is_due(&self.last_report, FIXED_MEMBER_REPORT_INTERVAL)
        {
            let limit = limit.min(limits::TOPOLOGY_FETCH);
            let mut report =
                PendingCall::new(ClientRequest::FixedMember, CallClass::Search, limit, usize::MAX);
            self.get().try_member(member, &mut report).await;
        }
    }

    /// The servers to use now.
    pub fn get(&self) -> Arc<Servers<I>> {
        self.current.load().servers.clone()
    }

    /// Fetches the topology from a server whose answer shows that it has a newer one, within `limit`.
    pub async fn refresh(&self, hint: TopologyHint, servers: &Servers<I>, server: usize, limit: Duration) {
        let Some(subscription) = &self.options.subscription else { return };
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
        if let (Some(subscription), Some(others)) = (&self.options.subscription, &current.others)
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

    /// Repeats an unconfirmed search at the members outside of the host configuration, which may have the quorum.
    pub async fn search_at_others(
        &self,
        answer: Answer,
        call: &mut PendingCall,
    ) -> Result<Answer, GroupCallError> {
        let current = self.current.load_full();
        let is_fixed = self.options.subscription.as_ref().is_none_or(Subscription::has_fixed_list);
        match &current.others {
            Some(others) if !is_fixed => Ok(others.confirm_answer((None, answer), &[], call).await?.1),
            _ => Ok(answer),
        }
    }

    /// None if another fetch has started recently.
    fn begin_fetch(&self, subscription: &Subscription, limit: Duration) -> Option<PendingCall> {
        let (now, mut last_fetch) = (Clock.now(), self.last_fetch.lock());
        if limit.is_zero() || last_fetch.is_some_and(|last| now < last + TOPOLOGY_FETCH_INTERVAL) {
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
        let is_fixed = subscription.has_fixed_list();
        let listed = (!replaces_seeds && !is_fixed).then(|| ListedMembers::new(members, seeds));
        let extended = listed
            .as_ref()
            .and_then(|listed| self.seeds.with_listed(&self.options, listed, &current.servers));
        // Every call that fails tries the listed members, without waiting for them.
        let others = others.filter(|_| extended.is_none());
        let servers = configured.or(extended).map_or_else(|| self.seeds.clone(), Arc::new);
        let of_members =
            (0..seeds.len()).filter(|seed| members.iter().any(|member| member.address == seeds[*seed]));
        let are_seeds = servers.count() == seeds.len() && (!replaces_seeds || seeds.len() == 1);
        let only_member = match of_members.collect::<Vec<_>>()[..] {
            [seed] if is_fixed && are_seeds => Some(seed),
            _ => None,
        };
        self.current.store(Arc::new(Installed { version, servers, others, listed, only_member }));
        if replaces_seeds {
            // Their connections would stay open unused.
            (0..self.seeds.count()).for_each(|seed| self.seeds.io.close(seed));
        }
        *last_fetch = None;
        true
    }
}
