//! One call of the library: its deadline, and the requests that it sends until then.

use super::client::{PartitionClient, Session, TIMEOUT_MAX};
use crate::Error;
use crate::operations::requests::SendLimited;
use crate::operations::{finality, request};
use cryptoki_sys::CKR_PIN_INCORRECT;
use keyraft_client::clock::Clock;
use keyraft_client::domain::LogIndex;
use keyraft_client::limits;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_client::protocol::{
    Answer, ApiError, ClientRequest, FailureKind, InDoubt, RetryAdvice, SlotRequest, typed,
};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A session whose requests end at the deadline of a call.
pub(crate) type Objects<'a> = ObjectClient<&'a Call>;

/// Its futures block the thread.
pub(crate) struct Call {
    client: Arc<PartitionClient>,
    /// None once each request has a timeout of its own.
    deadline: Mutex<Option<Deadline>>,
}

/// The client's timeout after the beginning of a call. A host configuration can change that timeout meanwhile.
#[derive(Clone, Copy)]
struct Deadline {
    began: Instant,
    /// Whether a change has succeeded since then.
    has_changed: bool,
}

/// What operations use.
impl Call {
    pub(super) fn new(client: Arc<PartitionClient>) -> Self {
        Self { client, deadline: Mutex::new(Some(Deadline { began: Clock.now(), has_changed: false })) }
    }

    /// The objects of the partition.
    pub async fn objects(&self) -> Result<Objects<'_>, Error> {
        let session = match self.client.in_partition.get() {
            Some(session) => session,
            // Boxed, so that the future of every later call stays small.
            None => Box::pin(self.choose_partition()).await?,
        };
        Ok(session.through(self))
    }

    async fn choose_partition(&self) -> Result<&Session, Error> {
        let client = &self.client;
        let mut objects = client.new_session(self)?;
        if client.name.is_some() || client.pin.is_some() {
            // The oldest grant is the first, so a later one changes nothing, also after a restart.
            let chosen = objects.find_partition(client.name.as_ref()).await?;
            objects = objects.in_partition(chosen.ok_or_else(|| client.not_granted())?);
        }
        let objects = objects.remembering_with_process().await?;
        Ok(client.in_partition.get_or_init(|| objects.through(())))
    }

    /// The same, to create or check protected keys.
    pub async fn protecting(&self) -> Result<Objects<'_>, Error> {
        if !self.is_operator() {
            let text = "only operators create or check protected keys: connect without a PIN, or use 'keyraft key protect'";
            return Err(Error::Refused(text.into()));
        }
        Ok(self.objects().await?.protecting(true))
    }

    /// The same, to create a key with or without protection.
    pub async fn creating(&self, is_protected: bool) -> Result<Objects<'_>, Error> {
        if is_protected { self.protecting().await } else { self.objects().await }
    }

    /// Manages the whole group. It works even if the partition does not exist.
    pub fn operator(&self) -> Result<Objects<'_>, Error> {
        if let Some(session) = self.of_operator()?.client.as_operator.get() {
            return Ok(session.through(self));
        }
        let new = self.client.new_session(self)?;
        Ok(self.client.as_operator.get_or_init(|| new.through(())).through(self))
    }

    /// This call, for an operator's requests that need no session.
    pub fn of_operator(&self) -> Result<&Self, Error> {
        if !self.is_operator() {
            let text = "a user PIN does not permit managing the group: connect without a PIN, as root or the members' \
                        user at a socket, or with ConnectOptions::operator";
            return Err(Error::Refused(text.into()));
        }
        Ok(self)
    }

    /// False for a client that logs in with a PIN.
    pub fn is_operator(&self) -> bool {
        self.client.pin.is_none()
    }

    /// Makes an operator's change, and fails if it has taken access away and is not final.
    pub async fn revoking<T>(&self, change: impl Future<Output = Result<T, ApiError>>) -> Result<(), Error> {
        let before = request(self, typed::status()).await?.applied;
        change.await?;
        Ok(finality::confirm(self, before).await?)
    }

    /// Tells an operator if a deletion or a restriction is not final. Applications must not notice a member that is away.
    pub async fn confirm_revocation(&self) -> Result<(), Error> {
        if self.is_operator() {
            finality::confirm(self, LogIndex(0)).await?;
        }
        Ok(())
    }

    /// Sleeps, and moves the deadline by that time.
    pub fn pause(&self, time: Duration) {
        std::thread::sleep(time);
        if let Some(deadline) = &mut *self.deadline.lock() {
            deadline.began += time;
        }
    }

    /// Gives each further request a timeout of its own.
    pub fn end_shared_timeout(&self) {
        *self.deadline.lock() = None;
    }
}

impl SendRequest for Call {
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        self.send_limited(Duration::MAX, request)
    }
}

impl SendLimited for Call {
    fn send_limited(
        &self,
        limit: Duration,
        request: ClientRequest,
    ) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        // Erases the large future of the failover, which each operation would otherwise contain.
        let answer: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(self.send_within(limit, request));
        answer
    }
}

/// How a request is sent.
impl Call {
    async fn send_within(&self, limit: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        let has_own_timeout = match &request {
            // A backup takes as long as its size and its writer need.
            ClientRequest::Backup(_) => true,
            // The default timeout is extended for the generation of a large key.
            _ => {
                self.client.timeout() == limits::OVERALL && request.timeout(limits::OVERALL) > limits::OVERALL
            }
        };
        if has_own_timeout {
            self.end_shared_timeout();
        }
        let is_change = request.in_doubt() != InDoubt::Nothing;
        let is_without_pin = matches!(request, ClientRequest::Operator(_));
        let result = match &request {
            _ if request.needs_id() => self.send_with_id(limit, request).await,
            ClientRequest::Slot(call) if matches!(call.request, SlotRequest::Login { .. }) => {
                self.log_in(limit, request).await
            }
            _ => self.send_in_time(limit, request).await,
        };
        let has_changed = self.deadline.lock().as_mut().is_some_and(|deadline| {
            deadline.has_changed |= is_change && result.is_ok();
            deadline.has_changed
        });
        result.map_err(|error| {
            if has_changed && error.retry_advice() != RetryAdvice::Fail {
                // `Unavailable` would promise that nothing was changed.
                ApiError::new(FailureKind::Deadline, format!("only a part of the call was executed: {error}"))
            } else if is_without_pin && error.kind == FailureKind::Forbidden {
                let help = "An application logs in with ConnectOptions::pin. Without a PIN, the caller must be an operator";
                ApiError { message: format!("{error}. {help}"), ..error }
            } else {
                error
            }
        })
    }

    /// The failover may repeat a request, which must not be executed again.
    async fn send_with_id(&self, limit: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        let status = self.send_in_time(limit, ClientRequest::Status).await.and_then(typed::status().read)?;
        let nonce = getrandom::u64().map_err(|error| ApiError::new(FailureKind::Internal, error))?;
        self.send_in_time(limit, request.with_new_id(status.applied, nonce)).await
    }

    async fn log_in(&self, limit: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        let (logins, wait_max) = (&self.client.logins, self.time_left(limit).min(self.client.timeout()));
        let _turn = logins.wait_for_turn(wait_max).ok_or_else(|| self.too_late())?;
        if let Some(refusal) = logins.refusal.get() {
            return Err(refusal.clone());
        }
        self.send_in_time(limit, request).await.inspect_err(|error| {
            if error.ckr() == CKR_PIN_INCORRECT && !error.is_unconfirmed() {
                logins.refusal.get_or_init(|| error.clone());
            }
        })
    }

    async fn send_in_time(&self, limit: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        match self.time_left(limit) {
            Duration::ZERO => Err(self.too_late()),
            left => self.client.group.send_within(left, request).await,
        }
    }

    /// Without a deadline, the failover applies the client's timeout to the request.
    fn time_left(&self, limit: Duration) -> Duration {
        let used = self.deadline.lock().map(|deadline| Clock.now().saturating_duration_since(deadline.began));
        limit.min(used.map_or(TIMEOUT_MAX, |used| self.client.timeout().saturating_sub(used)))
    }

    fn too_late(&self) -> ApiError {
        let millis = self.client.timeout().as_millis();
        let text =
            format!("the call has used up its timeout of {millis} ms: try again, or set a longer timeout");
        ApiError::new(FailureKind::Busy, text)
    }
}
