//! Failover: sends each request to the member that the load balancing selects, and retries it at another one
//! if the member is lost, busy or unable to execute it, until the deadline. All requests can be repeated
//! safely, because changes are identified by their request ids.
//!
//! Everything that sends requests to a group uses this code: the PKCS#11 module, the command line program,
//! the library, and the simulated clients of the tests. They differ in their [`Io`]. A client has no threads
//! of its own, so it learns about members only from its calls.
//!
//! A call runs in rounds. Each round tries the members in the order of the load balancing, and a growing pause
//! separates the rounds, so a call outlasts an election. Three rules keep repetition from doing harm. If the answer
//! to a change was lost, a later refusal does not prove that nothing happened, so the result is reported as unknown.
//! A request under which members were lost may have crashed them, so it goes to only a limited number. And an answer
//! from a member without a quorum may be outdated, so the other members are asked before the caller gets it.
//!
//! A search that no quorum has confirmed goes to all known members, and waits until it gives up on the silent ones.
//! The caller gets the first confirmed result, or else that of the member with the newest state. Before an empty
//! result is reported, the members outside the host configuration are asked too.

mod hedge; // a second attempt while the first member is silent
mod io; // how requests reach members
mod member_selector; // selects members by load and health
mod pending_call; // a call in progress
mod primary; // finds the server that executes changes
mod refresh; // follows the host configuration and the list of members
mod servers; // one attempt at each server
#[cfg(test)]
mod tests;
mod unconfirmed; // searches and reads that no primary has confirmed

pub use io::{Attempt, AttemptEnd, AttemptResult, Hedge, Io};
pub use pending_call::GroupCallResult;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::clock::Clock;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, RetryAdvice, SlotAnswer, SlotCall};
use parking_lot::Mutex;

use crate::balance::{Clusters, Ranking};
use crate::health::{CallClass, CallOutcome, HealthState, evaluate_error};
use crate::topology::Subscription;
use pending_call::{PendingCall, UnconfirmedAnswer};
use refresh::CurrentServers;

/// Pause if no member answers. It doubles up to the maximum below.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long members that do not respond are still considered after others have refused this application.
const REFUSAL_WAIT: Duration = Duration::from_secs(2);

pub struct GroupClient<I> {
    servers: CurrentServers<I>,
    replay_bytes_max: usize,
    /// Lets members tell the processes of an application apart.
    process: u64,
    /// The server through which the last stream of each member began. Any other one would pass its steps on.
    stream_servers: Mutex<BTreeMap<MemberId, usize>>,
}

impl<I: Io> GroupClient<I> {
    /// A client of the members that `io` reaches.
    pub fn new(io: I, options: ClientOptions) -> Self {
        let replay_bytes_max = options.replay_bytes_max;
        // Without random numbers, members count all processes as one, which is harmless.
        let process = getrandom::u64().unwrap_or_default();
        Self {
            servers: CurrentServers::new(io, options),
            replay_bytes_max,
            process,
            stream_servers: Mutex::default(),
        }
    }

    /// See [`ClientOptions::replay_bytes_max`].
    pub fn replay_bytes_max(&self) -> usize {
        self.replay_bytes_max
    }

    /// The timeout of a call, which a host configuration may have replaced.
    pub fn timeout(&self) -> Duration {
        self.servers.get().timeout
    }

    /// The transport to the servers that are used now.
    pub fn io(&self) -> Arc<I> {
        self.servers.get().io.clone()
    }

    /// Sends a request to the group. Always returns by the deadline.
    pub async fn call(&self, request: ClientRequest, class: CallClass) -> GroupCallResult {
        self.call_within(Duration::MAX, request, class).await
    }

    /// The same, with an additional limit.
    pub async fn call_within(
        &self,
        limit: Duration,
        request: ClientRequest,
        class: CallClass,
    ) -> GroupCallResult {
        let mut call = self.new_call(request, class, limit);
        let mut pause = PAUSE_MIN;
        let mut error = GroupCallError::Unreachable;
        loop {
            let has_full_time = call.time_left() >= class.attempt();
            let newer = match self.try_servers(&mut call).await {
                Ok(answer) => return call.end(Ok(answer)),
                Err(error) => error,
            };
            let time_left = call.time_left();
            // If the members had too little time to answer, the error that one has returned before still holds.
            let was_cut_short = !has_full_time && time_left.is_zero() && newer.is_timeout();
            if !(was_cut_short && matches!(error, GroupCallError::Failed(_))) {
                error = newer;
            }
            if self.is_final(&error, &call) || time_left.is_zero() {
                return call.end(Err(error));
            }
            self.io().sleep(pause.min(time_left)).await;
            // An attempt without time would only leave the outcome of a change in doubt.
            if pause >= time_left || call.time_left().is_zero() {
                return call.end(Err(error));
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// The same with a single attempt at each member, without waiting for members to return.
    pub async fn call_once(
        &self,
        request: ClientRequest,
        class: CallClass,
    ) -> Result<Answer, GroupCallError> {
        self.try_servers(&mut self.new_call(request, class, Duration::MAX)).await
    }

    /// Passes on an application's call, inside a member, with the application's identity, deadline and counts. Each
    /// member is tried at most once, beginning with `first` if there is one. It ends when a member is lost or
    /// reports a timeout. Also returns the member that was tried last.
    pub async fn relay(
        &self,
        mut call: SlotCall,
        class: CallClass,
        first: Option<usize>,
    ) -> (Option<usize>, Result<Answer, GroupCallError>) {
        // The application has counted the first attempt already.
        call.tries = call.tries.saturating_sub(1);
        let limit = call.time_left();
        let call = PendingCall::new(ClientRequest::Slot(Box::new(call)), class, limit, self.replay_bytes_max);
        let mut call = PendingCall { is_relayed: true, first_member: first, ..call };
        let result = self.try_servers(&mut call).await;
        (call.last_member, result)
    }

    /// The health of each server, according to the calls so far.
    pub fn health_states(&self) -> Vec<HealthState> {
        self.servers.get().selector.health_states()
    }

    fn new_call(&self, mut request: ClientRequest, class: CallClass, limit: Duration) -> PendingCall {
        if let ClientRequest::Slot(call) = &mut request
            && call.process == 0
        {
            call.process = self.process;
        }
        // Any other timeout than the default was chosen on purpose.
        let timeout = match self.servers.get().timeout.min(limit) {
            keyraft_core::limits::OVERALL => request.timeout(keyraft_core::limits::OVERALL),
            chosen => chosen,
        };
        let first_member =
            request.stream().and_then(|id| self.stream_servers.lock().get(&id.member).copied());
        PendingCall { first_member, ..PendingCall::new(request, class, timeout, self.replay_bytes_max) }
    }

    /// One attempt at each server, and again if the group has replaced them.
    async fn try_servers(&self, call: &mut PendingCall) -> Result<Answer, GroupCallError> {
        loop {
            let servers = self.servers.get();
            match servers.try_members(call).await {
                Ok((server, answer)) => {
                    if let Answer::Slot(reply) | Answer::Operator { reply, .. } = &answer
                        && let SlotAnswer::Stream(id) = reply.answer
                    {
                        self.stream_servers.lock().insert(id.member, server);
                    }
                    if let Answer::Slot(reply) | Answer::Operator { reply, .. } = &answer
                        && let Some(hint) = reply.topology
                    {
                        self.servers.refresh(hint, &servers, server, call.time_left()).await;
                        if matches!(answer, Answer::Slot(_)) {
                            self.servers.report_fixed_member(call.time_left()).await;
                        }
                    }
                    if call.prefers_primary() {
                        Box::pin(servers.search_primary(server, call.time_left())).await;
                    }
                    if UnconfirmedAnswer::of(&call.request, &answer).is_some_and(|answer| answer.is_empty) {
                        return Box::pin(self.servers.search_at_others(answer, call)).await;
                    }
                    return Ok(answer);
                }
                Err(error) => {
                    let has_new_servers = error.is_temporary()
                        && (self.servers.reload()
                            || self.servers.refresh_from_others(call.time_left()).await);
                    if !has_new_servers {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// True if a retry would not help. If one member refuses this application, this is final once no other
    /// member has a different answer, and silent members have had some time to respond.
    fn is_final(&self, error: &GroupCallError, call: &PendingCall) -> bool {
        match error {
            GroupCallError::Failed(_) if error.is_refusal() => {
                call.refusals >= self.servers.get().count()
                    || Clock.now().saturating_duration_since(call.started) >= REFUSAL_WAIT
            }
            GroupCallError::Failed(failure) => failure.retry_advice() == RetryAdvice::Fail,
            GroupCallError::Unreachable => false,
            GroupCallError::TooLargeToRetry | GroupCallError::SuspectRequest(_) => true,
        }
    }
}

// The options of a client.

/// How a client uses the members of its group.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The total timeout of a call.
    pub timeout: Duration,
    /// How members are ranked.
    pub ranking: Ranking,
    /// The weight of each member. A member with weight 0 is used only while no other one is healthy.
    pub weights: Vec<u32>,
    /// The clusters of the members.
    pub clusters: Clusters,
    /// The maximum data in a call that is sent again after a member was lost, bytes.
    pub replay_bytes_max: usize,
    /// Lets a host configuration of the group replace the members and the options above.
    pub subscription: Option<Subscription>,
}

impl ClientOptions {
    /// The defaults for a group with this number of equal members.
    pub fn new(members: usize, timeout: Duration) -> Self {
        Self {
            timeout,
            ranking: Ranking::default(),
            weights: vec![1; members],
            clusters: Clusters::single(members),
            replay_bytes_max: usize::MAX,
            subscription: None,
        }
    }
}

// Why a call to a group has no answer.

/// Why a call to a group has no answer.
#[derive(Clone, Debug, derive_more::From)]
pub enum GroupCallError {
    /// A member returned an error.
    #[from]
    Failed(ApiError),
    /// No member could be reached before the deadline.
    Unreachable,
    /// A member was lost during a call with too much data to be sent again.
    TooLargeToRetry,
    /// The maximum number of members was lost while processing this call, which may have crashed them.
    /// Contains its mechanism.
    SuspectRequest(Option<u64>),
}

impl fmt::Display for GroupCallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(failure) => failure.fmt(f),
            Self::Unreachable => f.write_str("no member was reached in time"),
            Self::TooLargeToRetry => f.write_str(
                "a member was lost during a call with more data than replay_bytes_max allows to be sent \
                 again",
            ),
            Self::SuspectRequest(mechanism) => {
                write!(f, "{} members were lost during a call", limits::MEMBERS_LOST_PER_REQUEST)?;
                match mechanism {
                    Some(number) => write!(
                        f,
                        " with mechanism {number:#x}, which may be the reason: it is not tried at another one. See \
                         their logs for KR1608"
                    ),
                    None => f.write_str(
                        ", so it has no answer. Unless they were stopped, see their logs for KR1608",
                    ),
                }
            }
        }
    }
}

impl std::error::Error for GroupCallError {}

impl GroupCallError {
    /// True if the same call may succeed later: no member could execute it, and none refused it.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Failed(failure) => failure.retry_advice() != RetryAdvice::Fail,
            Self::Unreachable => true,
            Self::TooLargeToRetry | Self::SuspectRequest(_) => false,
        }
    }

    /// True if the member works, but does not use keys now.
    pub fn is_not_serving(&self) -> bool {
        let is_not_serving = |failure| evaluate_error(failure).0 == CallOutcome::NotServing;
        !self.is_refusal() && matches!(self, Self::Failed(failure) if is_not_serving(failure))
    }

    /// True if the member reaches no quorum.
    fn is_no_quorum(&self) -> bool {
        matches!(self, Self::Failed(failure) if failure.kind == FailureKind::NoQuorum)
    }

    /// True if the member may well be able to answer, but has not done so in time.
    fn is_busy(&self) -> bool {
        matches!(self, Self::Failed(ApiError { kind: FailureKind::Busy | FailureKind::Deadline, .. }))
    }

    /// True if it only says that no result has arrived in time.
    fn is_timeout(&self) -> bool {
        matches!(self, Self::Unreachable | Self::Failed(ApiError { kind: FailureKind::Deadline, .. }))
    }

    /// True if this application has no grant for the partition.
    pub fn is_not_granted(&self) -> bool {
        matches!(self, Self::Failed(failure) if failure.ckr() == cryptoki_sys::CKR_TOKEN_NOT_PRESENT)
    }

    /// True if a member refuses this application.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Failed(failure) if failure.kind == FailureKind::Forbidden)
    }

    /// True if this error is more important than `last`. An answer takes precedence over silence. A refusal
    /// is kept until a member that serves returns another error.
    fn takes_precedence(&self, last: &Self) -> bool {
        match self {
            Self::Unreachable => false,
            Self::Failed(failure) if last.is_refusal() => failure.retry_advice() == RetryAdvice::RetrySame,
            Self::Failed(failure) if failure.kind == FailureKind::Forbidden => {
                !matches!(last, Self::Failed(last) if last.retry_advice() == RetryAdvice::RetrySame)
            }
            Self::Failed(_) | Self::TooLargeToRetry | Self::SuspectRequest(_) => true,
        }
    }
}

/// For callers that need no other type of error.
impl From<GroupCallError> for ApiError {
    fn from(error: GroupCallError) -> Self {
        match error {
            GroupCallError::Failed(failure) => failure,
            GroupCallError::Unreachable => Self::new(FailureKind::Deadline, error),
            GroupCallError::TooLargeToRetry | GroupCallError::SuspectRequest(_) => {
                Self::new(FailureKind::Suspect, error)
            }
        }
    }
}
