//! What the calls of a `Group`, its clones and its keys share.

use super::link::Link;
use super::worker_pool::WorkerPool;
use crate::error::{Error, fill_random};
use crate::values::long_polls::LongPolls;
use keyraft_client::domain::Name;
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_client::protocol::{ApiError, SecretBytes};
use parking_lot::{Condvar, Mutex};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use zeroize::Zeroizing;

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
    pub long_polls: LongPolls,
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
            long_polls: LongPolls::default(),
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
