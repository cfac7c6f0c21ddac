//! Where a `host:port` is, and in which order and for how long its addresses are tried. Applications, operators,
//! members and joining members all follow these rules. They differ only in how they wait.

use super::dns_cache::DnsCache;
use arc_swap::ArcSwapOption;
use keyraft_core::clock::Clock;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time of an attempt is divided into at most this many shares. Smaller ones would be too short for a distant
/// member. The next attempt begins with the addresses that had no turn.
const SHARES_MAX: usize = 4;
/// The names whose addresses a process remembers. With more, it begins anew.
const KNOWN_NAMES_MAX: usize = 1024;

/// Resolves `host:port`, as [`look_up`] does.
pub type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// The addresses of a `host:port`. Those that have failed are last.
#[derive(Debug)]
pub struct Connector {
    address: String,
    resolver: Resolver,
    cache: DnsCache,
}

impl Connector {
    /// Looks nothing up yet.
    pub fn new(address: String, resolver: Resolver) -> Self {
        Self { address, resolver, cache: DnsCache::default() }
    }

    /// The addresses, after a lookup if one is due. That can block for many seconds, and must not count against the
    /// time for a connection. `delays_nothing` is true if no call to another member waits for it.
    ///
    /// # Errors
    /// No lookup has succeeded yet.
    pub fn addresses(&self, delays_nothing: bool) -> io::Result<Vec<SocketAddr>> {
        self.cache.addresses(delays_nothing, || (self.resolver)(&self.address))
    }

    /// True if [`Self::addresses`] would look the name up.
    pub fn is_lookup_due(&self, delays_nothing: bool) -> bool {
        self.cache.is_due(delays_nothing)
    }

    /// The addresses of the last lookup that has succeeded.
    pub fn known_addresses(&self) -> Vec<SocketAddr> {
        self.cache.known()
    }

    /// Why the last lookup has failed. None if it has succeeded.
    pub fn lookup_failure(&self) -> Option<String> {
        self.cache.failure()
    }

    /// Records that no member has answered at an address, so that the next attempt begins with the others.
    pub fn record_failure(&self, address: SocketAddr) {
        self.cache.move_to_end(address);
    }

    /// The addresses in turn, each with its share of the time that is left then. So a silent address leaves time for
    /// the others. It ends at the deadline.
    pub fn turns(
        addresses: &[SocketAddr],
        deadline: Instant,
    ) -> impl Iterator<Item = (SocketAddr, Duration)> {
        addresses.iter().copied().enumerate().map_while(move |(tried, address)| {
            let limit = share(deadline.saturating_duration_since(Clock.now()), addresses.len() - tried);
            (!limit.is_zero()).then_some((address, limit))
        })
    }
}

/// The time for the first of this many addresses.
pub(super) fn share(time: Duration, addresses: usize) -> Duration {
    time / u32::try_from(addresses.clamp(1, SHARES_MAX)).unwrap_or(1)
}

/// Resolves `host:port` to at least one address. If the name server does not answer, this can take many
/// seconds.
///
/// # Errors
/// The name has no address, or cannot be resolved.
pub fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    let addresses: Vec<_> = address.to_socket_addrs()?.collect();
    if addresses.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("{address} has no address")));
    }
    Ok(addresses)
}

/// The same, but with the last result in this process or its parent if the lookup fails, as it does in a chroot.
pub(super) fn look_up_or_recall(address: &str) -> io::Result<Vec<SocketAddr>> {
    /// It has no lock, because a fork could leave that locked.
    static KNOWN: ArcSwapOption<BTreeMap<String, Vec<SocketAddr>>> = ArcSwapOption::const_empty();
    let known = KNOWN.load().as_ref().and_then(|all| all.get(address).cloned());
    let addresses = look_up(address).or_else(|error| known.clone().ok_or(error))?;
    if known.as_ref() != Some(&addresses) {
        KNOWN.rcu(|all| {
            let mut all =
                all.as_deref().filter(|all| all.len() < KNOWN_NAMES_MAX).cloned().unwrap_or_default();
            all.insert(address.into(), addresses.clone());
            Some(Arc::new(all))
        });
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_address_leaves_time_for_the_others() {
        let shares = [1, 2, 4, 40].map(|addresses| share(Duration::from_secs(2), addresses).as_millis());
        assert_eq!(shares, [2000, 1000, 500, 500]);
        let addresses = [SocketAddr::from(([127, 0, 0, 1], 1))];
        assert_eq!(Connector::turns(&addresses, Clock.now()).count(), 0);
    }
}
