//! One call of the library or one command: its deadline, and the requests that it sends until then.

use super::client::{PartitionClient, Session, TIMEOUT_MAX};
use super::link::Link;
use super::requests::{Objects, Requests, nonce};
use crate::Error;
use cryptoki_sys::CKR_PIN_INCORRECT;
use keyraft_client::clock::Clock;
use keyraft_client::domain::{ApprovalId, LogIndex};
use keyraft_client::failover::ClientOptions;
use keyraft_client::protocol::{
    Answer, ApiError, ClientRequest, FailureKind, InDoubt, RetryAdvice, SlotRequest, typed,
};
use keyraft_client::{Sockets, limits, run_blocking};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Clones are the same call.
#[doc(hidden)]
#[derive(Clone)]
pub struct Call {
    client: Arc<PartitionClient>,
    caller: Caller,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    /// A function of the library. Its futures block the thread.
    Program,
    /// A command at one member. Its futures wait in the caller's runtime.
    #[cfg_attr(not(feature = "hsm-member"), expect(dead_code, reason = "its pauses need tokio"))]
    Command,
    /// A command with an operator's certificate. Its futures wait for the threads of the client.
    RemoteCommand,
}

#[derive(Default)]
struct Progress {
    /// None once each request has a timeout of its own, as it always has in a command.
    deadline: Option<Deadline>,
    /// The newest refusal for lack of approval. Its request has the steps of all earlier ones of a command.
    unapproved: Option<ApprovalId>,
    /// An entry from before the first of the changes that may have taken access away.
    revoked_after: Option<LogIndex>,
}

/// The client's timeout after the beginning of a call. A host configuration can change that timeout meanwhile.
#[derive(Clone, Copy)]
struct Deadline {
    began: Instant,
    /// Whether a change has succeeded since then.
    has_changed: bool,
}

/// What commands use.
#[doc(hidden)]
impl Call {
    /// A command at the member that this function reaches, with one attempt within a limit. That member forwards
    /// requests to others itself.
    #[cfg(feature = "hsm-member")]
    pub fn new<F>(attempt: impl Fn(ClientRequest, Duration) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Answer, ApiError>> + Send + 'static,
    {
        let link = Link::Awaited(Box::new(move |request, limit| Box::pin(attempt(request, limit))));
        Self::of_command(Caller::Command, link, 1)
    }

    /// A command with failover between this many members.
    pub fn remote(sockets: Sockets, members: usize) -> Self {
        Self::of_command(Caller::RemoteCommand, Link::Sockets(sockets), members)
    }

    fn of_command(caller: Caller, link: Link, members: usize) -> Self {
        let client = PartitionClient::of_operator(link, ClientOptions::new(members, Duration::MAX));
        Self { client: Arc::new(client), caller, progress: Arc::default() }
    }

    /// True for a command with an operator's certificate.
    pub fn is_remote(&self) -> bool {
        self.caller == Caller::RemoteCommand
    }

    /// Sends a request as it is. A command at one member makes a single attempt.
    pub async fn call(&self, request: ClientRequest, limit: Duration) -> Result<Answer, ApiError> {
        #[cfg(feature = "hsm-member")]
        if let Link::Awaited(attempt) = &*self.client.group.io() {
            return attempt(request, limit).await;
        }
        Box::pin(self.send_in_time(limit, request)).await
    }

    /// The newest request for approval that it has opened since this was last asked.
    pub fn take_unapproved(&self) -> Option<ApprovalId> {
        self.progress.lock().unapproved.take()
    }
}

/// What operations use.
impl Call {
    pub(super) fn begin(client: Arc<PartitionClient>) -> Self {
        let deadline = Some(Deadline { began: Clock.now(), has_changed: false });
        let progress = Arc::new(Mutex::new(Progress { deadline, ..Progress::default() }));
        Self { client, caller: Caller::Program, progress }
    }

    /// Its requests, which end at its deadline.
    pub(crate) fn requests(&self) -> Requests<'_> {
        Requests::new(self, Duration::MAX)
    }

    /// The objects of the partition.
    pub(crate) async fn objects(&self) -> Result<Objects<'_>, Error> {
        let session = match self.client.in_partition.get() {
            Some(session) => session,
            // Boxed, so that the future of every later call stays small.
            None => Box::pin(self.choose_partition()).await?,
        };
        Ok(session.through(self.requests()))
    }

    async fn choose_partition(&self) -> Result<&Session, Error> {
        let client = &self.client;
        let mut objects = client.new_session(self.requests())?;
        if client.name.is_some() || client.pin.is_some() {
            // The oldest grant is the first, so a later one changes nothing, also after a restart.
            let chosen = objects.find_partition(client.name.as_ref()).await?;
            objects = objects.in_partition(chosen.ok_or_else(|| client.not_granted())?);
        }
        let objects = objects.remembering_with_process().await?;
        Ok(client.in_partition.get_or_init(|| objects.through(())))
    }

    /// The same, to create or check protected keys.
    pub(crate) async fn protecting(&self) -> Result<Objects<'_>, Error> {
        if !self.is_operator() {
            let text = "only operators create or check protected keys: connect without a PIN, or use 'keyraft key protect'";
            return Err(Error::Refused(text.into()));
        }
        Ok(self.objects().await?.protecting(true))
    }

    /// The same, to create a key with or without protection.
    pub(crate) async fn creating(&self, is_protected: bool) -> Result<Objects<'_>, Error> {
        if is_protected { self.protecting().await } else { self.objects().await }
    }

    /// Manages the whole group. It works even if the partition does not exist.
    pub(crate) fn operator(&self) -> Result<Objects<'_>, Error> {
        Ok(self.of_operator()?.objects()?)
    }

    /// A program keeps one session for all its calls, because the group remembers each for a time.
    pub(super) fn operator_session<'a>(&self, requests: Requests<'a>) -> Result<Objects<'a>, ApiError> {
        if let Some(session) = self.client.as_operator.get() {
            return Ok(session.through(requests));
        }
        let new = Objects::new(requests, nonce()?);
        Ok(match self.caller {
            Caller::Program => self.client.as_operator.get_or_init(|| new.through(())).through(requests),
            Caller::Command | Caller::RemoteCommand => new,
        })
    }

    /// Its requests, if the caller can be an operator.
    pub(crate) fn of_operator(&self) -> Result<Requests<'_>, Error> {
        if !self.is_operator() {
            let text = "a user PIN does not permit managing the group: connect without a PIN, as root or the members' \
                        user at a socket, or with ConnectOptions::operator";
            return Err(Error::Refused(text.into()));
        }
        Ok(self.requests())
    }

    /// False for a client that logs in with a PIN.
    pub(crate) fn is_operator(&self) -> bool {
        self.client.pin.is_none()
    }

    /// Makes an operator's change, and fails if it has taken access away and is not final.
    pub(crate) async fn revoking<T>(
        &self,
        change: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<(), Error> {
        let before = self.requests().status().await?.applied;
        change.await?;
        Ok(self.requests().confirm_after(before).await?)
    }

    /// Tells an operator if a deletion or a restriction is not final. Applications must not notice a member that is away.
    pub(crate) async fn confirm_revocation(&self) -> Result<(), Error> {
        if self.is_operator() {
            self.requests().confirm_after(LogIndex(0)).await?;
        }
        Ok(())
    }

    /// Sleeps, and moves the deadline by that time.
    pub(crate) fn pause(&self, time: Duration) {
        std::thread::sleep(time);
        if let Some(deadline) = &mut self.progress.lock().deadline {
            deadline.began += time;
        }
    }

    /// Gives each further request a timeout of its own.
    pub(crate) fn end_shared_timeout(&self) {
        self.progress.lock().deadline = None;
    }

    pub(crate) fn take_revoked_after(&self) -> Option<LogIndex> {
        self.progress.lock().revoked_after.take()
    }
}

/// How a request is sent.
impl Call {
    pub(super) async fn send_within(
        &self,
        limit: Duration,
        request: ClientRequest,
    ) -> Result<Answer, ApiError> {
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
        let is_without_pin = self.caller == Caller::Program && matches!(request, ClientRequest::Operator(_));
        let result = match &request {
            _ if request.needs_id() => self.send_with_id(limit, request).await,
            ClientRequest::Slot(call)
                if !self.is_operator() && matches!(call.request, SlotRequest::Login { .. }) =>
            {
                self.log_in(limit, request).await
            }
            _ => self.send_in_time(limit, request).await,
        };
        let has_changed = self.progress.lock().deadline.as_mut().is_some_and(|deadline| {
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
        self.send_in_time(limit, request.with_new_id(status.applied, nonce()?)).await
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
        let (left, revokes_after) = (self.time_left(limit), request.may_revoke_after());
        let result = match self.caller {
            Caller::Program if left.is_zero() => Err(self.too_late()),
            Caller::Program | Caller::Command => self.client.group.send_within(left, request).await,
            Caller::RemoteCommand => {
                let client = self.client.clone();
                let send = move || Ok(run_blocking(client.group.send_within(left, request)));
                let sent = self.client.workers.run(left.max(limits::ATTEMPT), send).await;
                sent.unwrap_or_else(|unsent| Err(ApiError::new(FailureKind::Busy, unsent)))
            }
        };
        let mut progress = self.progress.lock();
        match &result {
            Ok(_) => progress.revoked_after = progress.revoked_after.into_iter().chain(revokes_after).min(),
            Err(failure) => progress.unapproved = progress.unapproved.max(failure.approval),
        }
        result
    }

    /// Without a deadline, the failover applies the client's timeout to the request.
    fn time_left(&self, limit: Duration) -> Duration {
        let used = self
            .progress
            .lock()
            .deadline
            .map(|deadline| Clock.now().saturating_duration_since(deadline.began));
        limit.min(used.map_or(TIMEOUT_MAX, |used| self.client.timeout().saturating_sub(used)))
    }

    fn too_late(&self) -> ApiError {
        let millis = self.client.timeout().as_millis();
        let text =
            format!("the call has used up its timeout of {millis} ms: try again, or set a longer timeout");
        ApiError::new(FailureKind::Busy, text)
    }
}
