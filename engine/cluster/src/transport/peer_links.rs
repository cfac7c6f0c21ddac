//! Connections to other members: one for each combination of member and channel. They are opened when they
//! are first needed, and again after an error, with increasing pauses if that fails.

use super::connection::Connection;
use super::dialer::{DialError, Dialer, LOOKUP_WAIT_MAX, no_connection_in_time};
use super::peer_auth::PeerAuth;
use super::{Directory, Identity, LinkError, NoContact, PeerCall, Peers, carries_raft, random};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use keyraft_core::domain::MemberId;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Channel, Hello, Request, Response};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};
use tracing::{debug, warn};

/// A member's connections to the others. Share it with an [`Arc`]. [`Links::close`] closes all of them.
pub struct Links(Arc<Inner>);

struct Inner {
    auth: PeerAuth,
    directory: Arc<dyn Directory>,
    table: Mutex<Table>,
    /// Incremented whenever a member becomes absent.
    absences: watch::Sender<u64>,
    /// The runtimes of Raft's connections and of the others. Without them, each runs where it was first needed.
    runtimes: OnceLock<(Handle, Handle)>,
}

#[derive(Default)]
struct Table {
    closed: bool,
    attempts: u64,
    slots: HashMap<(MemberId, Channel), Slot>,
    /// Members whose machine refused the last connection.
    absent: HashSet<MemberId>,
    /// See [`Peers::refusal_age`].
    refusing: HashMap<MemberId, Instant>,
}

impl Table {
    fn is_connected(&self, member: MemberId) -> bool {
        self.slots.iter().any(|((to, _), slot)| match slot {
            Slot::Open(connection) => *to == member && connection.is_open(),
            Slot::Connecting { .. } | Slot::Failed { .. } => false,
        })
    }
}

type Connected = Result<Arc<Connection>, LinkError>;
type Attempt = Shared<BoxFuture<'static, Connected>>;

/// The connection for one member and channel.
enum Slot {
    /// Being opened by a separate task, because the caller that waits for it may disappear.
    Connecting { number: u64, failures: u32, attempt: Attempt },
    /// Open.
    Open(Arc<Connection>),
    /// Could not be opened. Not retried before `retry_at`.
    Failed { failures: u32, retry_at: Instant, why: LinkError },
}

impl Links {
    /// Creates the connections for a member with this identity, without opening any. The channel of the hello
    /// is set by each call. If the identity is invalid ([`Identity::check`]), every call fails.
    pub fn new(identity: Identity, hello: Hello, directory: Arc<dyn Directory>) -> Self {
        Self(Arc::new(Inner {
            auth: PeerAuth::new(identity, hello, directory.clone()),
            directory,
            table: Mutex::default(),
            absences: watch::Sender::new(0),
            runtimes: OnceLock::new(),
        }))
    }

    /// Lets the connections that carry Raft's messages run in that runtime, and all others in the current one.
    pub fn with_raft_runtime(self, runtime: Option<Handle>) -> Self {
        if let Some(runtime) = runtime {
            self.0.runtimes.get_or_init(|| (runtime, Handle::current()));
        }
        self
    }

    /// Waits for the name server, so that a single call with a short deadline shows whether the member runs.
    pub async fn wait_for_lookup(&self, member: MemberId) {
        if let Some((address, _)) = self.0.directory.address(member) {
            // The call reports a failure.
            let _ = Dialer::of(&address).addresses(LOOKUP_WAIT_MAX).await;
        }
    }

    #[cfg(test)]
    pub(super) fn open_connection(&self, to: MemberId, channel: Channel) -> Option<Arc<Connection>> {
        match self.0.table.lock().slots.get(&(to, channel)) {
            Some(Slot::Open(connection)) => Some(connection.clone()),
            _ => None,
        }
    }
}

impl Peers for Links {
    fn wait_for_lookup(&self, member: MemberId) -> BoxFuture<'_, ()> {
        Box::pin(Links::wait_for_lookup(self, member))
    }

    fn call(&self, to: MemberId, channel: Channel, request: Request, deadline: Duration) -> PeerCall<'_> {
        let (patience, deadline) = (deadline, Instant::now() + deadline);
        async move {
            // Such a connection does not show that the member accepts this one, so it is not stored.
            if channel == Channel::Comparison {
                let (address, _) = self.0.directory.address(to).ok_or_else(|| not_listed(to))?;
                let connection = self.0.connect_once((to, &address), channel, patience).await;
                let connection = connection.map_err(|why| LinkError::Unreachable(why.to_string()))?;
                return connection.call(&request, deadline).await;
            }
            let connection = match self.0.find(to, channel)? {
                Found::Open(connection) => connection,
                Found::Connecting(attempt) => timeout_at(deadline, attempt).await.map_err(|_| {
                    LinkError::Unreachable(format!("no connection to {to} before the deadline"))
                })??,
            };
            connection.call_member(request, deadline).await
        }
        .boxed()
    }

    fn call_at<'a>(
        &'a self,
        to: MemberId,
        address: &'a str,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Response, NoContact>> {
        let (patience, deadline) = (deadline, Instant::now() + deadline);
        async move {
            let connection = self.0.connect_once((to, address), Channel::Calls, patience).await?;
            let answer = connection.call_member(request, deadline).await;
            answer.map_err(|error| NoContact::Silent(error.to_string()))
        }
        .boxed()
    }

    fn is_absent(&self, member: MemberId) -> bool {
        let table = self.0.table.lock();
        table.absent.contains(&member) && !table.is_connected(member)
    }

    fn lookup_problem(&self, member: MemberId) -> Option<String> {
        if self.0.table.lock().is_connected(member) {
            return None;
        }
        Dialer::of(&self.0.directory.address(member)?.0).lookup_problem()
    }

    fn refusal_age(&self, member: MemberId) -> Option<Duration> {
        self.0.table.lock().refusing.get(&member).map(Instant::elapsed)
    }

    fn absences(&self) -> watch::Receiver<u64> {
        self.0.absences.subscribe()
    }

    fn forget(&self, member: MemberId) {
        let mut table = self.0.table.lock();
        table.absent.remove(&member);
        table.refusing.remove(&member);
        for (_, slot) in table.slots.extract_if(|(to, _), _| *to == member) {
            slot.close("the member was removed, or has moved");
        }
    }

    fn close(&self) {
        let mut table = self.0.table.lock();
        table.closed = true;
        for (_, slot) in table.slots.drain() {
            slot.close("this member is stopping");
        }
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.close();
    }
}

impl Slot {
    fn close(self, why: &str) {
        if let Self::Open(connection) = self {
            connection.close(why);
        }
    }
}

enum Found {
    Open(Arc<Connection>),
    Connecting(Attempt),
}

impl Inner {
    /// The open connection, or the attempt to wait for. The reason, if an attempt has just failed.
    fn find(self: &Arc<Self>, to: MemberId, channel: Channel) -> Result<Found, LinkError> {
        let mut table = self.table.lock();
        if table.closed {
            return Err(LinkError::Unreachable("this member is stopping".into()));
        }
        let failures = match table.slots.get(&(to, channel)) {
            Some(Slot::Open(connection)) if connection.is_open() => {
                return Ok(Found::Open(connection.clone()));
            }
            Some(Slot::Connecting { attempt, .. }) => return Ok(Found::Connecting(attempt.clone())),
            Some(Slot::Failed { retry_at, why, .. }) if Instant::now() < *retry_at => return Err(why.clone()),
            Some(Slot::Failed { failures, .. }) => *failures,
            Some(Slot::Open(_)) | None => 0,
        };
        let Some((address, _)) = self.directory.address(to) else {
            table.slots.remove(&(to, channel));
            return Err(not_listed(to));
        };
        table.attempts += 1;
        let number = table.attempts;
        let (sender, result) = oneshot::channel();
        let attempt = result
            .map(|result| {
                result.unwrap_or_else(|_| Err(LinkError::Unreachable("the attempt was given up".into())))
            })
            .boxed()
            .shared();
        table.slots.insert((to, channel), Slot::Connecting { number, failures, attempt: attempt.clone() });
        drop(table);
        let inner = self.clone();
        let runtime = match self.runtimes.get() {
            Some((raft, _)) if carries_raft(channel) => raft.clone(),
            Some((_, other)) => other.clone(),
            None => Handle::current(),
        };
        runtime.spawn(async move {
            let connected = inner.connect(to, channel, &address).await;
            let connected = connected.map(Arc::new).map_err(|error| with_address(error, to, &address));
            let stored = inner.store_result(to, channel, number, connected);
            let ended = stored.as_ref().ok().map(|connection| connection.ended());
            let _ = sender.send(stored);
            if let Some(ended) = ended.filter(|_| channel == Channel::Calls) {
                let since = Instant::now();
                ended.await;
                if since.elapsed() >= limits::PING_EVERY {
                    inner.probe(to, channel).await;
                }
            }
        });
        Ok(Found::Connecting(attempt))
    }

    /// Checks whether a member still listens after its connection was lost.
    async fn probe(self: &Arc<Self>, to: MemberId, channel: Channel) {
        for _ in 0..limits::LOST_PROBES {
            if !self.table.lock().slots.contains_key(&(to, channel)) {
                return;
            }
            let connected = match self.find(to, channel) {
                Ok(Found::Open(_)) => true,
                Ok(Found::Connecting(attempt)) => attempt.await.is_ok(),
                Err(_) => false,
            };
            if connected || self.table.lock().absent.contains(&to) {
                return;
            }
            tokio::time::sleep(limits::RECONNECT_MIN).await;
        }
    }

    /// Stores the result of an attempt, unless the member was removed in the meantime.
    fn store_result(&self, to: MemberId, channel: Channel, number: u64, connected: Connected) -> Connected {
        let mut table = self.table.lock();
        let failures = match table.slots.get(&(to, channel)) {
            Some(Slot::Connecting { number: current, failures, .. }) if *current == number => *failures,
            _ => return Err(LinkError::Unreachable(format!("{to} was removed, or has moved"))),
        };
        let slot = match &connected {
            Ok(connection) => {
                debug!(%to, ?channel, "connected");
                table.absent.remove(&to);
                table.refusing.remove(&to);
                Slot::Open(connection.clone())
            }
            Err(why) => {
                if failures == 0 {
                    warn!(
                        code = Event::ConnectFailed.code(), %to, ?channel, %why,
                        "cannot connect; still trying"
                    );
                }
                // A refused attempt costs little, and a member that is back should not have to wait.
                let doublings = if table.absent.contains(&to) { 0 } else { failures.min(8) };
                let pause = limits::RECONNECT_MIN.saturating_mul(1 << doublings).min(limits::RECONNECT_MAX);
                let retry_at = Instant::now() + random::jitter(pause);
                Slot::Failed { failures: failures.saturating_add(1), retry_at, why: why.clone() }
            }
        };
        table.slots.insert((to, channel), slot);
        connected
    }

    async fn connect(&self, to: MemberId, channel: Channel, address: &str) -> Result<Connection, LinkError> {
        self.auth.config()?;
        let dialer = Dialer::of(address);
        let dialed = dialer.connect(LOOKUP_WAIT_MAX, |stream| self.auth.open_tls(stream, to)).await;
        let (stream, deadline) = dialed.map_err(|DialError { error, is_absent }| {
            if is_absent {
                self.table.lock().absent.insert(to);
                self.absences.send_modify(|count| *count += 1);
            }
            error
        })?;
        let on_refusal = || _ = self.table.lock().refusing.insert(to, Instant::now());
        let opened = timeout_at(deadline, self.auth.exchange_hellos(stream, channel, on_refusal)).await;
        opened.unwrap_or_else(|_| Err(no_connection_in_time()))
    }

    /// Opens a connection that is not stored. Waits up to `patience` for the name server.
    async fn connect_once(
        &self,
        (to, address): (MemberId, &str),
        channel: Channel,
        patience: Duration,
    ) -> Result<Connection, NoContact> {
        let listed = self.directory.address(to);
        listed.ok_or_else(|| NoContact::Absent(format!("{to} is not a member of the group")))?;
        let dialer = Dialer::of(address);
        let dialed = dialer.connect(patience, |stream| self.auth.open_tls(stream, to)).await;
        let (stream, deadline) = dialed.map_err(|DialError { error, is_absent }| match error {
            LinkError::Refused(why) => NoContact::Absent(why),
            LinkError::Unreachable(why) if is_absent => NoContact::Absent(why),
            other => NoContact::Silent(other.to_string()),
        })?;
        let opened = timeout_at(deadline, self.auth.exchange_hellos(stream, channel, || ())).await;
        let opened = opened.unwrap_or_else(|_| Err(no_connection_in_time()));
        opened.map_err(|error| NoContact::Silent(error.to_string()))
    }
}

fn not_listed(member: MemberId) -> LinkError {
    LinkError::Unreachable(format!("{member} is not a member of the group"))
}

/// Adds the member and its address to an error.
fn with_address(error: LinkError, to: MemberId, address: &str) -> LinkError {
    match error {
        LinkError::Unreachable(why) => LinkError::Unreachable(format!("{to} at {address}: {why}")),
        LinkError::Refused(why) => LinkError::Refused(format!("{to} at {address}: {why}")),
        other @ (LinkError::Lost | LinkError::Deadline) => other,
    }
}
