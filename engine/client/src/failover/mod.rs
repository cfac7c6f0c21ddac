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

mod error; // why a call has no answer
mod hedge; // a second attempt while the first member is silent
mod io; // how requests reach members
mod member_selector; // selects members by load and health
mod options; // the options of a client
mod pending_call; // a call in progress
mod primary; // finds the server that executes changes
mod refresh; // follows the host configuration and the list of members
mod servers; // one attempt at each server
#[cfg(test)]
mod tests;
mod unconfirmed; // searches and reads that no primary has confirmed

pub use error::GroupCallError;
pub use io::{Attempt, AttemptEnd, AttemptResult, Hedge, Io};
pub use options::ClientOptions;
pub use pending_call::GroupCallResult;

use crate::health::{CallClass, HealthState};
use keyraft_core::clock::Clock;
use keyraft_core::domain::MemberId;
use keyraft_protocol::{Answer, ClientRequest, RetryAdvice, SlotAnswer, SlotCall};
use parking_lot::Mutex;
use pending_call::{PendingCall, UnconfirmedAnswer};
use refresh::CurrentServers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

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
