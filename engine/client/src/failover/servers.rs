//! One round of a call: an attempt at each server of a fixed list, in the order of the load balancing.

use super::io::{Attempt, AttemptEnd, AttemptResult, Hedge, Io};
use super::member_selector::MemberSelector;
use super::pending_call::{PendingCall, UnconfirmedAnswer};
use super::{ClientOptions, GroupCallError};
use crate::CallError;
use crate::health::{Call, CallClass, CallOutcome, DEAD_AFTER, Probe, RetryDecision, evaluate_error};
use crate::topology::{Endpoint, ListedMembers, Routes};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, ListedState};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a call that has failed at all usable members waits for the greeting of one that only the group lists.
const LISTED_GREETING_WAIT: Duration = Duration::from_millis(50);

/// A list of servers, with their connections and their health.
pub(super) struct Servers<I> {
    pub io: Arc<I>,
    /// The total timeout of a call.
    pub timeout: Duration,
    /// The silence after which a member counts as dead.
    pub request_timeout: Duration,
    pub selector: MemberSelector,
    /// When a search last waited in vain for the greetings of members.
    pub greetings_missed: Mutex<Option<Instant>>,
    /// Identifies the servers when the list is replaced.
    endpoints: Vec<Endpoint>,
}

/// What to do after an attempt.
pub(super) enum NextStep {
    /// Return this result.
    End(Result<Answer, GroupCallError>),
    /// Try another member. This does not use the retry budget.
    Retry(GroupCallError),
    /// Try another member if the retry budget allows.
    RetryWithinBudget(GroupCallError),
}

impl<I: Io> Servers<I> {
    /// The members in a client's own configuration.
    pub fn new(io: I, options: ClientOptions) -> Self {
        let seeds = options.subscription.as_ref().map_or(&[][..], |subscription| &subscription.seeds);
        // Sockets come first, and have no address.
        let sockets = (seeds.len()..options.weights.len()).map(|number| format!("socket {number}"));
        let endpoints = sockets.chain(seeds.iter().cloned()).map(|name| Endpoint::single(&name)).collect();
        Self {
            io: Arc::new(io),
            timeout: options.timeout,
            request_timeout: DEAD_AFTER,
            greetings_missed: Mutex::default(),
            endpoints,
            selector: MemberSelector::new(options.ranking, options.weights, options.clusters),
        }
    }

    /// The servers of a host configuration. Those that are in this list too keep their health. None if the
    /// transport cannot reach other servers.
    pub fn with_routes(&self, routes: Routes) -> Option<Self> {
        let io = Arc::new(self.io.for_servers(&routes.servers)?);
        let endpoints = routes.servers.endpoints;
        let mut selector = MemberSelector::new(routes.ranking, routes.weights, routes.clusters);
        selector.inherit(&self.selector, &self.indexes_of(&endpoints), &routes.states);
        Some(Self {
            io,
            timeout: routes.timeout,
            request_timeout: routes.request_timeout,
            selector,
            greetings_missed: Mutex::default(),
            endpoints,
        })
    }

    /// These members, which were configured with `options`, and the listed ones. All keep the health that they have
    /// in `current`. None if none is listed, or if the transport cannot reach other servers.
    pub fn with_listed(
        &self,
        options: &ClientOptions,
        listed: &ListedMembers,
        current: &Self,
    ) -> Option<Self> {
        let addresses: Vec<&str> = listed.members.iter().map(|(address, _)| address.as_str()).collect();
        if addresses.is_empty() {
            return None;
        }
        let io = Arc::new(self.io.with_listed(&addresses, &current.io)?);
        let mut endpoints = self.endpoints.clone();
        endpoints.extend(addresses.iter().copied().map(Endpoint::single));
        let mut states = vec![ListedState::InSync; self.count()];
        states.extend(listed.members.iter().map(|(_, state)| *state));
        let weights = [options.weights.clone(), vec![1; addresses.len()]].concat();
        let clusters = options.clusters.with_listed(addresses.len(), listed.are_reserves);
        let mut selector = MemberSelector::new(options.ranking, weights, clusters);
        selector.inherit(&current.selector, &current.indexes_of(&endpoints), &states);
        let (timeout, request_timeout) = (self.timeout, self.request_timeout);
        Some(Self { io, timeout, request_timeout, selector, greetings_missed: Mutex::default(), endpoints })
    }

    fn indexes_of(&self, endpoints: &[Endpoint]) -> Vec<Option<usize>> {
        endpoints.iter().map(|endpoint| self.endpoints.iter().position(|own| own == endpoint)).collect()
    }

    /// The number of servers.
    pub fn count(&self) -> usize {
        self.selector.members()
    }

    /// One attempt at one server. A problem is reported to the transport.
    pub async fn try_member(&self, member: usize, call: &mut PendingCall) -> Option<Answer> {
        let sent = self.selector.begin(member, call.class);
        match self.attempt_with_hedge(sent, call, &mut VecDeque::new()).await {
            NextStep::End(result) => result.inspect_err(|error| self.io.report_problem(member, error)).ok(),
            NextStep::Retry(_) | NextStep::RetryWithinBudget(_) => None,
        }
    }

    /// One attempt at each available member, in the order of the load balancing. Returns the member that
    /// answered, and its answer.
    pub async fn try_members(&self, call: &mut PendingCall) -> Result<(usize, Answer), GroupCallError> {
        let mut last = GroupCallError::Unreachable;
        call.refusals = 0;
        let now = if call.rounds == 0 { call.started } else { Clock.now() };
        let (order, mut first_call) = self.selector.select(call, now);
        call.rounds = call.rounds.saturating_add(1);
        let returned_member = match order.probe_due {
            Some(returned_member) if self.probe_member(returned_member, call).await => Some(returned_member),
            _ => None,
        };
        let others = order.members.into_iter().filter(|member| Some(*member) != returned_member);
        let mut members: VecDeque<usize> = returned_member.into_iter().chain(others).collect();
        let mut was_repeated = false;
        let mut unreached: Vec<usize> =
            self.selector.listed().filter(|other| !members.contains(other)).collect();
        let mut asked = Vec::new();
        while let Some(member) = self.next_member(&mut members, &mut unreached, call).await {
            let sent = first_call.take().unwrap_or_else(|| self.selector.begin(member, call.class));
            let (error, mut is_free) = match self.attempt_with_hedge(sent, call, &mut members).await {
                NextStep::End(Ok(answer)) if UnconfirmedAnswer::of(&call.request, &answer).is_some() => {
                    let (by, answer) =
                        Box::pin(self.confirm_answer((Some(member), answer), &asked, call)).await?;
                    return Ok((by.unwrap_or(member), answer));
                }
                NextStep::End(result) => {
                    return result.map(|answer| (call.last_member.unwrap_or(member), answer));
                }
                NextStep::Retry(error) => (error, true),
                NextStep::RetryWithinBudget(error) => (error, false),
            };
            // A member without a quorum answers a search only when it is asked again, and its state may be the newest.
            if !error.is_busy() && !error.is_no_quorum() {
                asked.push(member);
            }
            call.refusals += usize::from(error.is_refusal());
            self.selector.reorder(members.make_contiguous());
            is_free |= error.is_no_quorum() && self.leave_cluster(member, &mut members, &mut unreached);
            // A member that does not serve forwards a repeated call. The other members know this application by another name, for
            // which it is not logged in.
            let others_follow = members.front().is_some_and(|next| !self.selector.is_preferred(*next));
            if error.is_not_serving() && self.selector.is_preferred(member) && others_follow && !was_repeated
            {
                was_repeated = true;
                members.push_front(member);
            }
            if error.takes_precedence(&last) {
                last = error;
            }
            // If no member is left, the retry budget is not the reason.
            let is_last = members.is_empty() && unreached.is_empty();
            if call.time_left().is_zero() || is_last || !(is_free || self.selector.may_retry()) {
                break;
            }
        }
        Err(last)
    }

    /// The next available member, or else a listed one that greets now. The others may be out of this client's
    /// reach, so no call waits long for them.
    async fn next_member(
        &self,
        available: &mut VecDeque<usize>,
        unreached: &mut Vec<usize>,
        call: &PendingCall,
    ) -> Option<usize> {
        match available.pop_front() {
            Some(member) => Some(member),
            None => Box::pin(self.next_greeting(unreached, Clock.now() + LISTED_GREETING_WAIT, call)).await,
        }
    }

    /// Connects to all of these members at once, and returns the first that greets by `until`. It is removed from
    /// them, as are those that are down.
    pub async fn next_greeting(
        &self,
        waiting: &mut Vec<usize>,
        until: Instant,
        call: &PendingCall,
    ) -> Option<usize> {
        while !call.time_left().is_zero() {
            let mut position = 0;
            while let Some(member) = waiting.get(position).copied() {
                match self.io.probe(member, DEAD_AFTER.min(call.time_left()), false).await {
                    Ok(false) => position += 1,
                    Ok(true) | Err(CallError::Failed(_)) => {
                        self.selector.probe_succeeded(member);
                        return Some(waiting.remove(position));
                    }
                    Err(error) => self.report_error(waiting.remove(position), &error, call),
                }
            }
            if waiting.is_empty() || Clock.now() >= until {
                break;
            }
            self.io.sleep(limits::PROBE_CHECK_INTERVAL.min(call.time_left())).await;
        }
        None
    }

    /// A member reaches no quorum. Its whole site may be cut off, so other clusters are tried first. True if there
    /// is one.
    fn leave_cluster(&self, member: usize, rest: &mut VecDeque<usize>, unreached: &mut Vec<usize>) -> bool {
        // The application is not logged in under the name that the other members know.
        let has_same_name =
            |other: &usize| self.selector.is_preferred(*other) == self.selector.is_preferred(member);
        rest.retain(has_same_name);
        unreached.retain(has_same_name);
        let is_same = |other: &usize| self.selector.is_same_cluster(member, *other);
        rest.make_contiguous().sort_by_key(is_same);
        rest.front().is_some_and(|next| !is_same(next))
    }

    /// Checks whether a member that was down is back. Only one caller does this at a time, with a greeting. A
    /// member that was ejected for errors or slow answers is known to send greetings, so it is checked with
    /// the call itself.
    async fn probe_member(&self, member: usize, call: &PendingCall) -> bool {
        let limit = match self.selector.begin_probe(member) {
            Some(Probe::Greet(limit)) => limit.min(call.time_left()),
            Some(Probe::Call) => return true,
            None => return false,
        };
        // Calls do not wait for a member that may be down, unless there is no other one.
        let may_wait = self.selector.has_no_healthy() && !self.selector.listed().contains(&member);
        match self.io.probe(member, limit, may_wait).await {
            Ok(true) => {
                self.selector.probe_succeeded(member);
                true
            }
            Ok(false) => {
                if self.selector.probe_pending(member) {
                    self.io.close(member);
                }
                false
            }
            // This says nothing about the member.
            Err(error) if error.is_local() => {
                self.io.report_problem(member, &error);
                self.selector.probe_pending(member);
                false
            }
            // It is alive. Its error will be the answer to the call.
            Err(CallError::Failed(_)) => {
                self.selector.probe_succeeded(member);
                true
            }
            Err(error) => {
                self.report_error(member, &error, call);
                self.selector.probe_failed(member, error.is_timeout());
                false
            }
        }
    }

    /// Updates a call for its next attempt.
    pub fn prepare_attempt(&self, sent: &Call, call: &mut PendingCall) {
        call.last_member = Some(sent.member);
        call.describe_attempt(self.selector.has_alternative(sent.member));
        call.attempt_timeout = call.attempt_timeout.max(self.request_timeout);
    }

    /// Sends a call to a member, and waits for the end of the attempt.
    pub async fn send(
        &self,
        sent: &Call,
        call: &PendingCall,
        may_resend: bool,
        hedge: Option<Hedge<'_>>,
    ) -> AttemptResult {
        let mut abandon_at = sent.started + call.attempt_timeout;
        let (timeout, repeatable) = (call.attempt_timeout, call.repeatable);
        let mut was_working = false;
        let mut keep_waiting = || {
            was_working = true;
            self.selector.record_progress(sent);
            if Clock.now() < abandon_at {
                return true;
            }
            abandon_at += timeout;
            !(repeatable && self.selector.may_abandon(sent.member))
        };
        let attempt = Attempt {
            member: sent.member,
            request: &call.request,
            deadline: call.deadline,
            silence_max: self.request_timeout,
            may_resend,
            keep_waiting: &mut keep_waiting,
            // Built again, so that it has the shorter lifetime of the attempt.
            hedge: hedge.map(|hedge| Hedge { delay: hedge.delay, attempt: hedge.attempt }),
        };
        let result = self.io.attempt(attempt).await;
        let is_timeout = matches!(&result.end, AttemptEnd::Done(Err(error)) if error.is_timeout());
        if was_working && is_timeout && call.time_left().is_zero() {
            return AttemptResult { end: AttemptEnd::Unfinished, answer_lost: true, ..result };
        }
        result
    }

    /// Records the end of an attempt. Returns what it says about the member, and what to do next.
    pub fn finish_attempt(
        &self,
        sent: &Call,
        result: AttemptResult,
        call: &mut PendingCall,
    ) -> (CallOutcome, NextStep) {
        let AttemptResult { end, answer_lost, mut member_lost } = result;
        call.answer_lost |= answer_lost;
        if let AttemptEnd::Done(Err(CallError::Failed(failure))) = &end {
            // The request was forwarded, and may still be executed.
            call.answer_lost |= failure.may_have_happened();
            member_lost = failure.kind == FailureKind::MemberLost;
        }
        let (outcome, next) = self.evaluate(sent, end, call);
        if self.selector.end(sent, outcome) {
            self.io.report_problem(sent.member, &"ejected: it is slower than the other members");
        }
        if member_lost {
            call.members_lost.record();
        }
        let next = match next {
            NextStep::Retry(_) | NextStep::RetryWithinBudget(_) if call.members_lost.is_exhausted() => {
                NextStep::End(Err(GroupCallError::SuspectRequest(call.mechanism())))
            }
            NextStep::Retry(GroupCallError::Failed(failure))
            | NextStep::RetryWithinBudget(GroupCallError::Failed(failure))
                if call.is_relayed && failure.may_have_happened() =>
            {
                NextStep::End(Err(GroupCallError::Failed(failure)))
            }
            // Only the application can count the losses: the next attempt may crash the member that relays.
            NextStep::Retry(_) if call.is_relayed && member_lost => {
                let failure =
                    ApiError::new(FailureKind::MemberLost, "the member that executed the call was lost");
                NextStep::End(Err(GroupCallError::Failed(failure)))
            }
            next => next,
        };
        (outcome, next)
    }

    /// A repeated attempt that the call's deadline cuts short must not replace the reason why the earlier ones failed.
    fn report_error(&self, member: usize, error: &CallError, call: &PendingCall) {
        if !(call.rounds > 1 && error.is_timeout() && call.time_left().is_zero()) {
            self.io.report_problem(member, error);
        }
    }

    /// What the end of an attempt says about the member, and what to do next.
    fn evaluate(&self, sent: &Call, end: AttemptEnd, call: &mut PendingCall) -> (CallOutcome, NextStep) {
        let member = sent.member;
        match end {
            AttemptEnd::Done(Ok(answer)) if call.is_answered_by(&answer) => {
                self.io.clear_problem(member);
                (CallOutcome::Answered, NextStep::End(Ok(answer)))
            }
            AttemptEnd::Done(Ok(_)) => {
                self.io.report_problem(member, &ApiError::unexpected_answer());
                (CallOutcome::Failed, NextStep::RetryWithinBudget(GroupCallError::Unreachable))
            }
            AttemptEnd::Done(Err(CallError::Failed(failure))) => {
                let (outcome, decision) = evaluate_error(&failure);
                if decision != RetryDecision::End {
                    self.io.report_problem(member, &failure);
                }
                let error = GroupCallError::Failed(failure);
                let next = match decision {
                    RetryDecision::End => NextStep::End(Err(error)),
                    RetryDecision::Retry => NextStep::Retry(error),
                    RetryDecision::RetryWithinBudget => NextStep::RetryWithinBudget(error),
                };
                (outcome, next)
            }
            AttemptEnd::Done(Err(error)) => {
                self.report_error(member, &error, call);
                self.evaluate_silence(sent, &error, call)
            }
            // The member stops at the same deadline. The error must not depend on which side notices it first.
            AttemptEnd::Unfinished => {
                let text = "the member did not complete this request before it timed out";
                let error = GroupCallError::Failed(ApiError::new(FailureKind::Deadline, text));
                (outcome_at_deadline(sent, call), NextStep::Retry(error))
            }
            AttemptEnd::Superseded => (CallOutcome::Unknown, NextStep::Retry(GroupCallError::Unreachable)),
            AttemptEnd::Abandoned => {
                self.io.report_problem(member, &"no answer yet: trying another member");
                // The next attempt has more time, because an operation that takes long at every member has to
                // complete somewhere.
                call.attempt_timeout *= 2;
                (CallOutcome::Late, NextStep::Retry(GroupCallError::Unreachable))
            }
        }
    }

    /// The same for an attempt without an answer.
    pub fn evaluate_silence(
        &self,
        sent: &Call,
        error: &CallError,
        call: &mut PendingCall,
    ) -> (CallOutcome, NextStep) {
        let was_sent = matches!(error, CallError::Lost(_));
        call.answer_lost |= was_sent;
        let outcome = match error.is_timeout() {
            // It is unknown how the member would have responded.
            _ if error.is_local() => CallOutcome::Unknown,
            true if call.time_left().is_zero() => outcome_at_deadline(sent, call),
            true => CallOutcome::Silent,
            false => CallOutcome::Lost,
        };
        if was_sent && matches!(outcome, CallOutcome::Silent | CallOutcome::Lost) {
            self.io.close(sent.member);
        }
        if was_sent && !call.repeatable {
            return (outcome, NextStep::End(Err(GroupCallError::TooLargeToRetry)));
        }
        (outcome, NextStep::Retry(GroupCallError::Unreachable))
    }

    /// Continues the search for the primary within `limit`, after a server has answered a call that prefers it.
    pub async fn search_primary(&self, answered_by: usize, limit: Duration) {
        if limit > limits::HEDGE_DELAY_MIN
            && let Some(server) = self.selector.count_call(answered_by)
        {
            let mut call =
                PendingCall::new(ClientRequest::Status, CallClass::Slow, limits::HEDGE_DELAY_MIN, usize::MAX);
            let answer = self.try_member(server, &mut call).await;
            let is_primary =
                matches!(answer, Some(Answer::Status(status)) if status.primary == Some(status.answered_by));
            self.selector.record_primary(server, is_primary);
        }
    }
}

/// What an attempt that the call's deadline has ended says about the member: nothing, unless it had its full time.
fn outcome_at_deadline(sent: &Call, call: &PendingCall) -> CallOutcome {
    let had_full_time = Clock.now().saturating_duration_since(sent.started) >= call.class.attempt();
    if had_full_time { CallOutcome::Late } else { CallOutcome::Unknown }
}
