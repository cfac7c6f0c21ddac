//! Resolves the host name of a member. This happens during a call of the application, and can take many
//! seconds if the name server does not respond. So addresses are cached, and the time for lookups is limited
//! to a small share.

use keyraft_core::clock::Clock;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Minimum time between two lookups of a name.
const LOOKUP_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The time between two lookups is also at least this many times the duration of the last one, unless no
/// member is healthy. So a slow name server is rarely used.
const LOOKUP_PAUSE_FACTOR: u32 = 600;

/// The addresses of a name.
#[derive(Debug, Default)]
pub(super) struct DnsCache(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The last known addresses.
    addresses: Vec<SocketAddr>,
    /// The end of the last lookup, and its duration.
    last_lookup: Option<(Instant, Duration)>,
    /// Why the last lookup has failed.
    failure: Option<String>,
}

impl DnsCache {
    /// The addresses. `none_healthy` is true if no member is healthy, so that waiting for the name server delays
    /// nothing.
    ///
    /// # Errors
    /// No address is known, and the last or current lookup has failed.
    pub fn addresses(
        &self,
        none_healthy: bool,
        look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>>,
    ) -> io::Result<Vec<SocketAddr>> {
        let started = Clock.now();
        {
            let mut state = self.0.lock();
            if !state.is_due(none_healthy, started) {
                return state.cached();
            }
            // Other callers use the known addresses in the meantime. If there are none, they have to wait.
            if !state.addresses.is_empty() {
                state.last_lookup = Some((started, LOOKUP_PAUSE_MIN));
            }
        }
        let result = look_up();
        let ended = Clock.now();
        let mut state = self.0.lock();
        state.last_lookup = Some((ended, ended.saturating_duration_since(started)));
        match result {
            Ok(mut addresses) => {
                // Known addresses keep their order, which says which of them have failed.
                addresses.sort_by_key(|new| {
                    state.addresses.iter().position(|old| old == new).unwrap_or(usize::MAX)
                });
                (state.addresses, state.failure) = (addresses, None);
            }
            Err(error) => state.failure = Some(error.to_string()),
        }
        state.cached()
    }

    pub fn is_due(&self, none_healthy: bool) -> bool {
        self.0.lock().is_due(none_healthy, Clock.now())
    }

    pub fn known(&self) -> Vec<SocketAddr> {
        self.0.lock().addresses.clone()
    }

    pub fn failure(&self) -> Option<String> {
        self.0.lock().failure.clone()
    }

    pub fn move_to_end(&self, address: SocketAddr) {
        self.0.lock().addresses.sort_by_key(|known| *known == address);
    }
}

impl State {
    fn is_due(&self, none_healthy: bool, now: Instant) -> bool {
        self.last_lookup.is_none_or(|(ended, duration)| {
            let pause = if none_healthy {
                LOOKUP_PAUSE_MIN
            } else {
                LOOKUP_PAUSE_MIN.max(duration.saturating_mul(LOOKUP_PAUSE_FACTOR))
            };
            now.saturating_duration_since(ended) >= pause
        })
    }

    fn cached(&self) -> io::Result<Vec<SocketAddr>> {
        if self.addresses.is_empty() {
            let reason = self.failure.as_deref().unwrap_or("it has no address");
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("its name cannot be looked up: {reason}"),
            ));
        }
        Ok(self.addresses.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, 1], port).into()]
    }

    fn fails() -> io::Result<Vec<SocketAddr>> {
        Err(io::Error::other("no resolver"))
    }

    fn never() -> io::Result<Vec<SocketAddr>> {
        panic!("looked up")
    }

    /// The state after a lookup that ended `ago` and took `took`.
    fn set_last_lookup(names: &DnsCache, ago: Duration, duration: Duration) {
        let ended = Clock.now().checked_sub(ago).expect("the machine runs for longer");
        names.0.lock().last_lookup = Some((ended, duration));
    }

    #[test]
    fn failed_resolver_does_not_delay_calls_to_healthy_members() {
        let names = DnsCache::default();
        assert_eq!(names.addresses(false, || Ok(address(1))).expect("is known"), address(1));
        set_last_lookup(&names, Duration::from_secs(60), Duration::from_secs(5));
        assert_eq!(names.addresses(false, never).expect("is known"), address(1));
        assert_eq!(names.addresses(true, fails).expect("the last addresses are used"), address(1));
        assert_eq!(names.addresses(true, never).expect("just looked up"), address(1));
    }

    #[test]
    fn changed_address_is_found() {
        let names = DnsCache::default();
        names.addresses(false, || Ok(address(1))).expect("is known");
        set_last_lookup(&names, LOOKUP_PAUSE_MIN, Duration::from_millis(1));
        assert_eq!(names.addresses(false, || Ok(address(2))).expect("is known"), address(2));
    }

    #[test]
    fn failed_address_stays_last_after_a_lookup() {
        let (names, both) = (DnsCache::default(), || Ok([address(1), address(2)].concat()));
        names.addresses(false, both).expect("is known");
        names.move_to_end(address(1)[0]);
        set_last_lookup(&names, LOOKUP_PAUSE_MIN, Duration::from_millis(1));
        assert_eq!(names.addresses(false, both).expect("is known"), [address(2), address(1)].concat());
    }

    #[test]
    fn unresolved_name_is_looked_up_again() {
        let names = DnsCache::default();
        names.addresses(true, fails).expect_err("the lookup fails");
        names.addresses(true, never).expect_err("the last lookup was a moment ago");
        set_last_lookup(&names, LOOKUP_PAUSE_MIN, Duration::from_secs(5));
        names.addresses(false, never).expect_err("other members are healthy");
        assert_eq!(names.addresses(true, || Ok(address(1))).expect("is known"), address(1));
    }
}
