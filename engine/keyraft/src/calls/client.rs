//! What the calls of a `Group`, its clones and its keys share, and the link on which their requests travel.

use std::fmt::{self, Display};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyraft_client::domain::Name;
use keyraft_client::failover::{Attempt, AttemptResult, ClientOptions, GroupClient, Io};
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_client::protocol::{ApiError, SecretBytes};
use keyraft_client::topology::ServerList;
use keyraft_client::{CallError, Sockets};
#[cfg(feature = "hsm-member")]
use keyraft_client::{
    clock::Clock,
    protocol::{Answer, ClientRequest},
};
use parking_lot::{Condvar, Mutex};
use zeroize::Zeroizing;

use super::worker_pool::WorkerPool;
use crate::error::{Error, fill_random};
#[cfg(feature = "hsm-member")]
use crate::member::local_member::LocalMember;
use crate::values::threads::ValueThreads;

/// A longer timeout, such as `Duration::MAX`, could not be added to the present time.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A login and its request ids. It sends nothing until a call lends it a way to the group.
pub(super) type Session = ObjectClient<()>;

/// A client of one partition.
pub(crate) struct PartitionClient {
    pub(super) group: GroupClient<Link>,
    pub(super) workers: Arc<WorkerPool>,
    /// None for an operator.
    pub(super) pin: Option<Zeroizing<String>>,
    pub(super) name: Option<Name>,
    /// The first call chooses the partition.
    pub(super) in_partition: OnceLock<Session>,
    /// Manages the whole group, even if the partition does not exist.
    pub(super) as_operator: OnceLock<Session>,
    pub(super) logins: Logins,
    pub value_threads: ValueThreads,
}

/// Without connections and credentials.
impl fmt::Debug for PartitionClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionClient").field("name", &self.name).finish_non_exhaustive()
    }
}

impl PartitionClient {
    pub fn new(
        link: Link,
        options: ClientOptions,
        pin: Option<Zeroizing<String>>,
        name: Option<&str>,
    ) -> Result<Self, Error> {
        let name = name.map(str::parse::<Name>).transpose();
        let name = name.map_err(|why| Error::Refused(format!("the partition's name is invalid: {why}")))?;
        Ok(Self { pin, name, ..Self::of_operator(link, options) })
    }

    pub(super) fn of_operator(link: Link, options: ClientOptions) -> Self {
        Self {
            workers: link.workers(),
            group: GroupClient::new(link, options),
            pin: None,
            name: None,
            in_partition: OnceLock::new(),
            as_operator: OnceLock::new(),
            logins: Logins::default(),
            value_threads: ValueThreads::default(),
        }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.group.timeout().min(TIMEOUT_MAX)
    }

    pub(super) fn new_session<R: SendRequest>(&self, requests: R) -> Result<ObjectClient<R>, Error> {
        let mut nonce = [0; 8];
        fill_random(&mut nonce)?;
        let objects = ObjectClient::new(requests, u64::from_ne_bytes(nonce));
        Ok(match &self.pin {
            Some(pin) => objects.with_pin(SecretBytes(Zeroizing::new(pin.as_bytes().to_vec()))),
            None => objects,
        })
    }

    /// Not [`Error::NotFound`], which callers take for a missing key.
    pub(super) fn not_granted(&self) -> Error {
        let name = self.name.as_ref().map(|name| format!(" '{name}'")).unwrap_or_default();
        Error::Refused(format!(
            "this client has no partition{name}: see 'keyraft partition list' and 'keyraft client grant'"
        ))
    }
}

/// Lets one call log in at a time, and keeps the refusal of a wrong PIN. Simultaneous first calls would each try that
/// PIN, and lock the client out.
#[derive(Default)]
pub(super) struct Logins {
    is_busy: Mutex<bool>,
    is_free: Condvar,
    pub refusal: OnceLock<ApiError>,
}

/// Unlike the guard of a mutex, it may be held by a future that is `Send`.
pub(super) struct LoginTurn<'a>(&'a Logins);

impl Logins {
    /// None if another login takes longer than `limit`.
    pub fn wait_for_turn(&self, limit: Duration) -> Option<LoginTurn<'_>> {
        let mut is_busy = self.is_busy.lock();
        self.is_free.wait_while_for(&mut is_busy, |is_busy| *is_busy, limit);
        if std::mem::replace(&mut *is_busy, true) { None } else { Some(LoginTurn(self)) }
    }
}

impl Drop for LoginTurn<'_> {
    fn drop(&mut self) {
        *self.0.is_busy.lock() = false;
        self.0.is_free.notify_all();
    }
}

// How requests reach the group: over sockets, directly if a member runs in this process, or as a command chooses.

#[cfg(feature = "hsm-member")]
type Answering = std::pin::Pin<Box<dyn Future<Output = Result<Answer, ApiError>> + Send>>;

/// A connection to the group. Its futures block the thread, unless it is awaited.
pub(crate) enum Link {
    /// To members in other processes.
    Sockets(Sockets),
    /// To the member in this process, which forwards what it cannot execute.
    #[cfg(feature = "hsm-member")]
    Member(LocalMember),
    /// To the one member of a command: an attempt within a limit. It waits only in tokio, whose clock the simulator stops.
    #[cfg(feature = "hsm-member")]
    Awaited(Box<dyn Fn(ClientRequest, Duration) -> Answering + Send + Sync>),
}

impl Link {
    /// The threads for the async calls of a new client. All partitions of a member share the same.
    pub fn workers(&self) -> Arc<WorkerPool> {
        match self {
            Self::Sockets(_) => Arc::default(),
            #[cfg(feature = "hsm-member")]
            Self::Member(member) => member.workers.clone(),
            #[cfg(feature = "hsm-member")]
            Self::Awaited(_) => Arc::default(),
        }
    }

    fn sockets(&self) -> Option<&Sockets> {
        match self {
            Self::Sockets(sockets) => Some(sockets),
            #[cfg(feature = "hsm-member")]
            Self::Member(_) | Self::Awaited(_) => None,
        }
    }
}

impl Io for Link {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        match self {
            Self::Sockets(sockets) => sockets.attempt(attempt).await,
            #[cfg(feature = "hsm-member")]
            Self::Member(member) => member.attempt(attempt.request.clone(), attempt.deadline),
            #[cfg(feature = "hsm-member")]
            Self::Awaited(send) => {
                let time_left = attempt.deadline.saturating_duration_since(Clock.now());
                AttemptResult::done(send(attempt.request.clone(), time_left).await.map_err(CallError::Failed))
            }
        }
    }

    async fn probe(&self, member: usize, limit: Duration, wait: bool) -> Result<bool, CallError> {
        match self.sockets() {
            Some(sockets) => sockets.probe(member, limit, wait).await,
            // The request itself shows whether the member is back.
            None => Ok(true),
        }
    }

    async fn sleep(&self, time: Duration) {
        match self {
            #[cfg(feature = "hsm-member")]
            Self::Awaited(_) => tokio::time::sleep(time).await,
            _ => std::thread::sleep(time),
        }
    }

    fn for_servers(&self, servers: &ServerList) -> Option<Self> {
        self.sockets()?.for_servers(servers).map(Self::Sockets)
    }

    fn with_listed(&self, addresses: &[&str], current: &Self) -> Option<Self> {
        self.sockets()?.with_listed(addresses, current.sockets()?).map(Self::Sockets)
    }

    fn close(&self, member: usize) {
        if let Some(sockets) = self.sockets() {
            sockets.close(member);
        }
    }

    fn report_problem(&self, member: usize, problem: &dyn Display) {
        if let Some(sockets) = self.sockets() {
            sockets.report_problem(member, problem);
        }
    }

    fn problems(&self) -> Option<String> {
        self.sockets()?.problems()
    }

    fn clear_problem(&self, member: usize) {
        if let Some(sockets) = self.sockets() {
            sockets.clear_problem(member);
        }
    }
}
