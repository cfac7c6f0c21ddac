//! One call of the library or one command: its deadline, and the requests that it sends until then.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use cryptoki_sys::CKR_PIN_INCORRECT;
use keyraft_client::clock::Clock;
use keyraft_client::domain::{ApprovalId, Feature, LogIndex, ManagementChange, Name, PartitionId};
use keyraft_client::failover::ClientOptions;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_client::protocol::typed::{self, TypedRequest};
use keyraft_client::protocol::{
    Answer, ApiError, ApprovalRow, ClientRequest, FailureKind, GroupStatus, InDoubt, RetryAdvice, SlotRequest,
};
use keyraft_client::{Sockets, limits, run_blocking};
use parking_lot::Mutex;

use super::client::{Link, PartitionClient, Session, TIMEOUT_MAX};
use crate::Error;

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

// The requests of a call, for the functions of the library and for the commands alike.

/// A session whose requests are those of a call.
#[doc(hidden)]
pub type Objects<'a> = ObjectClient<Requests<'a>>;

/// Sends requests, and repeats them with the same request id if the error allows that. The folder of each topic adds the
/// operations that consist of several.
#[doc(hidden)]
#[derive(Clone, Copy)]
pub struct Requests<'a> {
    /// The call, and so the way to the member that receives them.
    pub member: &'a Call,
    /// How long each one is repeated, unless the call's deadline is earlier.
    pub limit: Duration,
    /// The partition of its objects.
    pub partition: PartitionId,
}

#[doc(hidden)]
impl<'a> Requests<'a> {
    pub fn new(member: &'a Call, limit: Duration) -> Self {
        Self { member, limit, partition: PartitionId::DEFAULT }
    }

    /// The same requests, each of which ends after `limit` at the latest.
    pub fn within(self, limit: Duration) -> Self {
        Self { limit: self.limit.min(limit), ..self }
    }

    /// The objects of its partition, as an operator has them.
    pub fn objects(self) -> Result<Objects<'a>, ApiError> {
        Ok(self.member.operator_session(self)?.in_partition(self.partition))
    }

    /// The same requests for the objects of a partition.
    pub async fn in_partition(self, name: &Name) -> Result<Self, ApiError> {
        let partition = match name.to_string().as_str() {
            PartitionId::DEFAULT_NAME => PartitionId::DEFAULT,
            _ => self.objects()?.in_partition_named(name).await?.partition(),
        };
        Ok(Self { partition, ..self })
    }

    /// Sends a request, and returns its result.
    pub async fn request<T>(self, typed: TypedRequest<T>) -> Result<T, ApiError> {
        (typed.read)(self.send(typed.request).await?)
    }

    /// The same, with None if this caller does not have the permission, or if a release in the group is too old.
    pub async fn request_if_allowed<T>(
        self,
        group: &GroupStatus,
        typed: TypedRequest<T>,
    ) -> Result<Option<T>, ApiError> {
        // A group that awaits its upgrade lacks even `Base`, but answers the diagnostics that `member remove` needs.
        let feature = typed.request.info().feature;
        if feature != Feature::Base && !group.supports(feature) {
            return Ok(None);
        }
        match self.request(typed).await {
            Err(failure) if matches!(failure.kind, FailureKind::Forbidden | FailureKind::Unsupported) => {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Executes a change without a result.
    pub async fn change(self, change: ClientRequest) -> Result<(), ApiError> {
        self.request(typed::change(change)).await
    }

    /// Changes a setting of the group.
    pub async fn manage(self, change: ManagementChange) -> Result<(), ApiError> {
        self.objects()?.manage(change).await
    }

    /// The status of the group, according to the member that answers.
    pub async fn status(self) -> Result<GroupStatus, ApiError> {
        self.request(typed::status()).await
    }

    /// An open request for approval.
    pub async fn approval(self, id: ApprovalId) -> Result<ApprovalRow, ApiError> {
        let next = self.request(typed::approval_after(ApprovalId(id.0.saturating_sub(1)))).await?;
        let text = format!(
            "request {id} is not open. It may have run, expired or been cancelled: see 'keyraft approval list'"
        );
        let not_open = || ApiError::new(FailureKind::NotFound, text);
        Ok(*next.filter(|row| row.status.request.id == id).ok_or_else(not_open)?)
    }
}

impl SendRequest for Requests<'_> {
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        // Erases the large future of the failover, which each operation would otherwise contain.
        let answer: Pin<Box<dyn Future<Output = _> + Send>> =
            Box::pin(self.member.send_within(self.limit, request));
        answer
    }
}

pub(super) fn nonce() -> Result<u64, ApiError> {
    getrandom::u64()
        .map_err(|error| ApiError::new(FailureKind::Internal, format!("no random bytes: {error}")))
}

/// Runs two futures until both have succeeded or one has failed. A client has no crate that does this. Futures that
/// block their thread run one after the other.
pub(crate) async fn try_join<A, B, E>(
    first: impl Future<Output = Result<A, E>>,
    second: impl Future<Output = Result<B, E>>,
) -> Result<(A, B), E> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let mut results = (None, None);
    std::future::poll_fn(|context| {
        if results.0.is_none()
            && let Poll::Ready(result) = first.as_mut().poll(context)?
        {
            results.0 = Some(result);
        }
        if results.1.is_none()
            && let Poll::Ready(result) = second.as_mut().poll(context)?
        {
            results.1 = Some(result);
        }
        match std::mem::take(&mut results) {
            (Some(first), Some(second)) => Poll::Ready(Ok((first, second))),
            partial => {
                results = partial;
                Poll::Pending
            }
        }
    })
    .await
}
