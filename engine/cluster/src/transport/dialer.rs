//! Opens the TCP connections of members and joining members, by the rules of [`Connector`]. Names are looked up on
//! threads of their own, so that an answer is kept even if it comes after its caller has given up. The answers are the
//! connector's; this file only knows which lookups run.

use super::LinkError;
use keyraft_client::{Connector, Resolver, look_up, tcp};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// How long the first addresses of a name are waited for. The C library waits 5 s for each of up to three name
/// servers, twice.
pub(super) const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a new answer is waited for if there is an earlier one.
const REFRESH_WAIT: Duration = Duration::from_millis(100);
/// A lookup that has taken this long is reported as a problem.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);
/// A failed lookup is reported for this time after its start. An older one says little about the present.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(30);
/// With this many addresses, those that are not in use are forgotten.
const DIALERS_MAX: usize = 8 * limits::MEMBERS_MAX;

/// All connections of this process to a `host:port` share its lookups.
static DIALERS: Mutex<BTreeMap<String, Arc<Dialer>>> = Mutex::new(BTreeMap::new());

/// Connects to one `host:port`.
pub(super) struct Dialer {
    connector: Connector,
    last_lookup: Mutex<Option<Lookup>>,
}

#[derive(Clone)]
struct Lookup {
    started: Instant,
    /// Its sender is dropped when the lookup ends.
    running: watch::Receiver<()>,
}

impl Lookup {
    fn is_running(&self) -> bool {
        self.running.has_changed().is_ok()
    }
}

/// Why no address has led to the member.
pub(super) struct DialError {
    /// The failure that says most.
    pub error: LinkError,
    /// True if a machine has refused the connection, and no address was silent: the member's process does not run.
    pub is_absent: bool,
}

impl Dialer {
    /// The one for `host:port`.
    pub fn of(address: &str) -> Arc<Self> {
        Self::with_resolver(address, look_up)
    }

    /// The same. The resolver is used if the address is new to this process.
    pub fn with_resolver(address: &str, resolver: Resolver) -> Arc<Self> {
        let mut dialers = DIALERS.lock();
        if dialers.len() >= DIALERS_MAX {
            dialers.retain(|known, dialer| known == address || Arc::strong_count(dialer) > 1);
        }
        let new = || {
            let connector = Connector::new(address.into(), resolver);
            Arc::new(Self { connector, last_lookup: Mutex::default() })
        };
        dialers.entry(address.into()).or_insert_with(new).clone()
    }

    /// The addresses. Waits up to `patience` if none is known yet.
    pub async fn addresses(self: &Arc<Self>, patience: Duration) -> Result<Vec<SocketAddr>, LinkError> {
        let is_known = !self.connector.known_addresses().is_empty();
        if let Some(mut lookup) = self.start_lookup_if_due() {
            let until = if is_known { lookup.started + REFRESH_WAIT } else { Instant::now() + patience };
            let _ = timeout_at(until, lookup.running.changed()).await;
        }
        let addresses = self.connector.known_addresses();
        if addresses.is_empty() {
            let reason = self.connector.lookup_failure().or_else(|| self.lookup_problem());
            let reason = reason.unwrap_or_else(|| "the name server has not answered yet".into());
            return Err(LinkError::Unreachable(format!("its name cannot be looked up: {reason}")));
        }
        Ok(addresses)
    }

    /// Returns the latest lookup.
    fn start_lookup_if_due(self: &Arc<Self>) -> Option<Lookup> {
        let mut last = self.last_lookup.lock();
        if !last.as_ref().is_some_and(Lookup::is_running) && self.connector.is_lookup_due(true) {
            let ((sender, running), dialer) = (watch::channel(()), self.clone());
            // Not tokio's `lookup_host`, whose runtime would wait for the name server before the program ends. If no
            // thread can be started, the next attempt tries again.
            let _ = std::thread::Builder::new().name("lookup".into()).spawn(move || {
                let _ = dialer.connector.addresses(true);
                drop(sender);
            });
            *last = Some(Lookup { started: Instant::now(), running });
        }
        last.clone()
    }

    /// What is wrong with the lookups of the name. None if they work, or none was needed lately.
    pub fn lookup_problem(&self) -> Option<String> {
        let lookup = self.last_lookup.lock().clone()?;
        let (age, is_running) = (lookup.started.elapsed(), lookup.is_running());
        let is_awaited = is_running && age >= SLOW_LOOKUP && self.connector.known_addresses().is_empty();
        let failure = self.connector.lookup_failure().filter(|_| is_running || age < FAILURE_AGE_MAX);
        failure.or_else(|| {
            is_awaited.then(|| format!("the name server has not answered for {} s", age.as_secs()))
        })
    }

    /// Connects to the first address at which `authenticate` finds the member. [`limits::CONNECT`] begins after the
    /// lookup, which is waited for up to `patience`. Also returns when it ends, for the rest of the handshake.
    pub async fn connect<T, F: Future<Output = Result<T, LinkError>>>(
        self: &Arc<Self>,
        patience: Duration,
        authenticate: impl Fn(TcpStream) -> F,
    ) -> Result<(T, Instant), DialError> {
        let addresses =
            self.addresses(patience).await.map_err(|error| DialError { error, is_absent: false })?;
        let deadline = Instant::now() + limits::CONNECT;
        let (mut last_error, mut was_refused, mut was_silent) = (None, false, false);
        for (address, limit) in Connector::turns(&addresses, Clock.now() + limits::CONNECT) {
            let attempt = async {
                let connected = TcpStream::connect(address).await;
                was_refused |= connected.as_ref().is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused);
                let stream = connected.and_then(|stream| tcp::prepare(&stream).map(|()| stream));
                authenticate(stream.map_err(|e| LinkError::Unreachable(e.to_string()))?).await
            };
            let error = match timeout(limit, attempt).await {
                Ok(Ok(stream)) => return Ok((stream, deadline)),
                Ok(Err(error)) => error,
                Err(_) => {
                    was_silent = true;
                    no_connection_in_time()
                }
            };
            self.connector.record_failure(address);
            // Another server at one address says nothing about the member, which may be at a silent one.
            if was_silent || !matches!(last_error, Some(LinkError::Refused(_))) {
                last_error =
                    Some(error).filter(|error| !(was_silent && matches!(error, LinkError::Refused(_))));
            }
        }
        let error = match (last_error.unwrap_or_else(no_connection_in_time), self.lookup_problem()) {
            (LinkError::Unreachable(why), Some(problem)) => LinkError::Unreachable(format!(
                "{why}. That is its last known address, because its name cannot be looked up: {problem}"
            )),
            (error, _) => error,
        };
        Err(DialError { error, is_absent: was_refused && !was_silent })
    }
}

pub(super) fn no_connection_in_time() -> LinkError {
    LinkError::Unreachable(format!("no connection within {} ms", limits::CONNECT.as_millis()))
}
