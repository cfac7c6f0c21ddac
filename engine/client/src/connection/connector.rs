//! Where a `host:port` is, and in which order and for how long its addresses are tried. Applications, operators,
//! members and joining members all follow these rules. They differ only in how they wait.
//!
//! The system's resolver answers every lookup, and the process keeps the last good answer for each name. That answer
//! serves while the name server is down, and after a chroot has taken the resolver's files away.
//!
//! A lookup cannot be interrupted, and takes many seconds if the name server is silent. The module has no thread of its
//! own, so it looks names up during a call of the application. A pause after each lookup keeps that to a small share of
//! the time.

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
/// The names whose addresses a process remembers. With more, it forgets the one that it looked up longest ago.
const KNOWN_NAMES_MAX: usize = 1024;
/// Minimum time between two lookups of a name.
const LOOKUP_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The time between two lookups is also at least this many times the duration of the last one, unless the lookup
/// delays nothing. So a slow name server is rarely used.
const LOOKUP_PAUSE_FACTOR: u32 = 600;

/// It has no lock, because a fork could leave that locked. A child inherits what its parent knew.
static NAMES: ArcSwapOption<BTreeMap<String, Arc<Name>>> = ArcSwapOption::const_empty();

#[derive(Clone, Default)]
struct Name {
    /// The last good answer. The addresses that have failed are last.
    addresses: Vec<SocketAddr>,
    /// The end of the last lookup, and its duration.
    last_lookup: Option<(Instant, Duration)>,
    /// Why the last lookup has failed.
    failure: Option<String>,
}

/// Resolves `host:port`, as [`look_up`] does.
pub type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// The way to a `host:port`. All connectors of a process share what is known about it.
#[derive(Debug)]
pub struct Connector {
    address: String,
    resolver: Resolver,
}

impl Connector {
    /// Looks nothing up yet.
    pub fn new(address: String, resolver: Resolver) -> Self {
        Self { address, resolver }
    }

    /// The addresses, after a lookup if one is due. That can block for many seconds, and must not count against the
    /// time for a connection. `delays_nothing` is true if no call to another member waits for it.
    ///
    /// # Errors
    /// No lookup has succeeded yet.
    pub fn addresses(&self, delays_nothing: bool) -> io::Result<Vec<SocketAddr>> {
        if self.is_lookup_due(delays_nothing) {
            self.refresh();
        }
        let addresses = self.known_addresses();
        if addresses.is_empty() {
            let reason = self.lookup_failure().unwrap_or_else(|| "it has no address".into());
            let why = format!("its name cannot be looked up: {reason}");
            return Err(io::Error::new(io::ErrorKind::NotFound, why));
        }
        Ok(addresses)
    }

    /// True if [`Self::addresses`] would look the name up.
    pub fn is_lookup_due(&self, delays_nothing: bool) -> bool {
        let has_paused = |(ended, duration): (Instant, Duration)| {
            let factor = if delays_nothing { 0 } else { LOOKUP_PAUSE_FACTOR };
            Clock.now().saturating_duration_since(ended)
                >= LOOKUP_PAUSE_MIN.max(duration.saturating_mul(factor))
        };
        self.address.parse::<SocketAddr>().is_err() && self.name().last_lookup.is_none_or(has_paused)
    }

    /// The addresses of the last lookup that has succeeded. An IP address needs none.
    pub fn known_addresses(&self) -> Vec<SocketAddr> {
        self.address.parse().map_or_else(|_| self.name().addresses.clone(), |literal| vec![literal])
    }

    /// Why the last lookup has failed. None if it has succeeded.
    pub fn lookup_failure(&self) -> Option<String> {
        self.name().failure.clone()
    }

    /// Records that no member has answered at an address, so that the next attempt begins with the others.
    pub fn record_failure(&self, address: SocketAddr) {
        if self.name().addresses.len() > 1 {
            self.update(|name| name.addresses.sort_by_key(|known| *known == address));
        }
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

    fn refresh(&self) {
        let started = Clock.now();
        // Other callers use the known addresses in the meantime. If there are none, they have to wait too.
        if !self.name().addresses.is_empty() {
            self.update(|name| name.last_lookup = Some((started, LOOKUP_PAUSE_MIN)));
        }
        let (answer, ended) = ((self.resolver)(&self.address), Clock.now());
        self.update(|name| {
            name.last_lookup = Some((ended, ended.saturating_duration_since(started)));
            name.failure = answer.as_ref().err().map(ToString::to_string);
            if let Ok(found) = &answer {
                // Known addresses keep their order, which says which of them have failed.
                let old = std::mem::replace(&mut name.addresses, found.clone());
                name.addresses.sort_by_key(|new| old.iter().position(|it| it == new).unwrap_or(usize::MAX));
            }
        });
    }

    fn name(&self) -> Arc<Name> {
        NAMES.load().as_ref().and_then(|all| all.get(&self.address).cloned()).unwrap_or_default()
    }

    /// `change` runs again if another thread was faster.
    fn update(&self, change: impl Fn(&mut Name)) {
        NAMES.rcu(|all| {
            let mut all = all.as_deref().cloned().unwrap_or_default();
            change(Arc::make_mut(all.entry(self.address.clone()).or_default()));
            if all.len() > KNOWN_NAMES_MAX
                && let Some((oldest, _)) = all.iter().min_by_key(|(_, name)| name.last_lookup)
            {
                let oldest = oldest.clone();
                all.remove(&oldest);
            }
            Some(Arc::new(all))
        });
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

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Resolver = |_| Ok(addresses(&[1]));
    const SECOND: Resolver = |_| Ok(addresses(&[2]));
    const BOTH: Resolver = |_| Ok(addresses(&[1, 2]));
    const FAILS: Resolver = |_| Err(io::Error::other("no resolver"));
    const NEVER: Resolver = |_| panic!("looked up");

    fn addresses(ports: &[u16]) -> Vec<SocketAddr> {
        ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect()
    }

    /// Each call has a new connector, as a module has after a fork. So each test needs a name of its own.
    fn ports(name: &str, delays_nothing: bool, resolver: Resolver) -> Option<Vec<u16>> {
        let found = Connector::new(name.into(), resolver).addresses(delays_nothing).ok()?;
        Some(found.iter().map(SocketAddr::port).collect())
    }

    fn set_last_lookup(name: &str, ago: Duration, duration: Duration) {
        let ended = Clock.now().checked_sub(ago).expect("the machine runs for longer");
        Connector::new(name.into(), NEVER).update(|name| name.last_lookup = Some((ended, duration)));
    }

    #[test]
    fn silent_address_leaves_time_for_the_others() {
        let shares = [1, 2, 4, 40].map(|addresses| share(Duration::from_secs(2), addresses).as_millis());
        assert_eq!(shares, [2000, 1000, 500, 500]);
        assert_eq!(Connector::turns(&addresses(&[1]), Clock.now()).count(), 0);
    }

    #[test]
    fn failed_resolver_does_not_delay_calls_to_healthy_members() {
        let name = "slow.test:1";
        assert_eq!(ports(name, false, FIRST), Some(vec![1]));
        set_last_lookup(name, Duration::from_secs(60), Duration::from_secs(5));
        assert_eq!(ports(name, false, NEVER), Some(vec![1]));
        assert_eq!(ports(name, true, FAILS), Some(vec![1]), "the last addresses are used");
        assert_eq!(ports(name, true, NEVER), Some(vec![1]), "just looked up");
        assert_eq!(ports("127.0.0.1:7", true, NEVER), Some(vec![7]));
    }

    #[test]
    fn changed_address_is_found() {
        let name = "moved.test:1";
        assert_eq!(ports(name, false, FIRST), Some(vec![1]));
        set_last_lookup(name, LOOKUP_PAUSE_MIN, Duration::from_millis(1));
        assert_eq!(ports(name, false, SECOND), Some(vec![2]));
    }

    #[test]
    fn failed_address_stays_last_after_a_lookup() {
        let name = "two.test:1";
        assert_eq!(ports(name, false, BOTH), Some(vec![1, 2]));
        Connector::new(name.into(), NEVER).record_failure(addresses(&[1])[0]);
        set_last_lookup(name, LOOKUP_PAUSE_MIN, Duration::from_millis(1));
        assert_eq!(ports(name, false, BOTH), Some(vec![2, 1]));
    }

    #[test]
    fn unresolved_name_is_looked_up_again() {
        let name = "late.test:1";
        assert_eq!(ports(name, true, FAILS), None);
        assert_eq!(ports(name, true, NEVER), None, "the last lookup was a moment ago");
        set_last_lookup(name, LOOKUP_PAUSE_MIN, Duration::from_secs(5));
        assert_eq!(ports(name, false, NEVER), None, "other members are healthy");
        assert_eq!(ports(name, true, FIRST), Some(vec![1]));
    }
}
