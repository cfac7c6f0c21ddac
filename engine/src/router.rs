//! Passes a request on to other members: to a given one, to several in turn, or to whichever is the primary.
//!
//! A client may know only one member, so each must get a change to the primary, also while that is being replaced. An
//! attempt is given up when another member becomes the leader, because a primary that hangs would never answer.
//! Repeating it is safe, because a change has a request id, and the state returns its first result.
//!
//! A request may itself be what crashes the members that execute it. So [`Losses`] counts the members that were lost
//! under it, and no third one gets it. A member that was silent before is not asked, or it would count as such a loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use keyraft_client::health::LostMembers;
use keyraft_core::domain::{Feature, MemberId};
use keyraft_core::limits;
use keyraft_policy::Caller;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, FailureKind, InDoubt, RetryAdvice, SlotCall,
};
use tokio::sync::watch;

use crate::audit::AuditLog;
use crate::context::{Context, calls};
use crate::raft::Leadership;

/// Sends the requests of clients to other members.
#[derive(derive_new::new)]
pub(crate) struct Router {
    cx: Arc<Context>,
    audit: Arc<AuditLog>,
}

impl Router {
    /// Lets another member execute a client's request.
    pub async fn forward_to(
        &self,
        member: MemberId,
        request: ClientRequest,
        limit: Duration,
    ) -> ApiResult<Answer> {
        if !self.may_repeat_at(member, Losses::of_request(&request).total() > 0).await {
            let text = format!("{} does not answer", self.cx.named(member));
            return Err(ApiError::new(FailureKind::NotPrimary { primary: None }, text));
        }
        self.cx.call_member(member, calls::forward(request), limit).await
    }

    /// Lets the primary execute a change, even if it is replaced meanwhile. `here` executes it if that is this member.
    /// After an error, it is only repeated within `patience` and while the caller waits.
    pub async fn at_primary<F: Future<Output = ApiResult<Answer>>>(
        &self,
        request: ClientRequest,
        patience: Duration,
        here: impl Fn(ClientRequest) -> F,
    ) -> ApiResult<Answer> {
        let started = self.cx.clock.now();
        let deadline = started + request.timeout(self.cx.timeouts.change());
        let waits_until = started + request.time_left();
        let last_try = started + patience.min(time_for_attempts(request.time_left()));

        let mut losses = Losses::of_request(&request);
        // With an id, a repeated removal gets its first result, so "not found" is true.
        let has_id = matches!(request, ClientRequest::Once(..)) && self.cx.supports(Feature::Finality);
        let in_doubt = if has_id { InDoubt::Modification } else { request.in_doubt() };
        // This request replaces the primary itself.
        let replaces_primary = matches!(request, ClientRequest::StepDown { .. });
        let mut uncertain = false;
        let mut leadership = self.cx.consensus.leadership();
        loop {
            leadership.mark_unchanged();
            let mut request = request.clone();
            let remaining = deadline.saturating_duration_since(self.cx.clock.now());
            request.set_time_left(waits_until.saturating_duration_since(self.cx.clock.now()));
            let attempt = self.try_at_primary(request, remaining, losses.total() > 0, &here);
            tokio::pin!(attempt);
            let result = tokio::select! {
                result = &mut attempt => result,
                () = self.wait_for_another_leader(self.cx.consensus.leadership()), if !replaces_primary => {
                    // A former primary still answers requests that it has started. A hanging one does not.
                    let answer = tokio::time::timeout(limits::MEMBER_HEARTBEAT, &mut attempt).await;
                    answer.unwrap_or_else(|_| {
                        let text = "the primary was replaced before it answered";
                        Err(ApiError::new(FailureKind::Deadline, text))
                    })
                }
            };
            let failure = match result {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            losses.count(&failure)?;
            if failure.retry_advice() == RetryAdvice::Fail
                || last_try.saturating_duration_since(self.cx.clock.now()) <= limits::RETRY_PAUSE
            {
                return Err(if uncertain { failure.or_indeterminate(in_doubt) } else { failure });
            }
            uncertain |= failure.may_have_happened();
            // If there is a new primary, there is no reason to wait longer.
            tokio::select! {
                () = tokio::time::sleep(limits::RETRY_PAUSE) => {}
                Ok(()) = leadership.changed() => {}
            }
        }
    }

    async fn try_at_primary<F: Future<Output = ApiResult<Answer>>>(
        &self,
        request: ClientRequest,
        remaining: Duration,
        after_loss: bool,
        here: impl Fn(ClientRequest) -> F,
    ) -> ApiResult<Answer> {
        let leadership = self.cx.consensus.current_leadership();
        let Some(primary) = leadership.leader else {
            return Err(ApiError::new(
                FailureKind::NoQuorum,
                "the group has no primary now: no quorum of members is reachable",
            ));
        };
        let timeout_error = || {
            ApiError::new(
                FailureKind::Deadline,
                "the group did not answer in time. The change may still happen",
            )
        };
        if primary == self.cx.me {
            if !leadership.ready {
                return Err(ApiError::new(FailureKind::NoQuorum, "the new primary is not ready yet"));
            }
            return tokio::time::timeout(remaining, here(request)).await.map_err(|_| timeout_error())?;
        }
        if !self.may_repeat_at(primary, after_loss).await {
            let text = format!("the primary {primary} does not answer, and no other was elected yet");
            return Err(ApiError::new(FailureKind::NoQuorum, text));
        }
        self.audit.wait_for_deferred_record().await;
        self.cx.call_primary(primary, calls::forward(request), remaining).await
    }

    pub fn primary_or_me(&self) -> MemberId {
        self.cx.consensus.current_leadership().leader.unwrap_or(self.cx.me)
    }

    /// Waits until another member becomes the leader. Never returns while this member is the leader, which it
    /// would know.
    async fn wait_for_another_leader(&self, mut leadership: watch::Receiver<Leadership>) {
        let current = leadership.borrow_and_update().leader.filter(|leader| *leader != self.cx.me);
        let is_other = |now: &Leadership| now.leader.is_some_and(|leader| Some(leader) != current);
        if current.is_none() || leadership.wait_for(is_other).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// False if a request under which members were lost must not be sent to this member, because it does not
    /// respond now. It would be counted as another loss, although it had failed before.
    pub async fn may_repeat_at(&self, member: MemberId, after_loss: bool) -> bool {
        !after_loss
            || self
                .cx
                .call_member(member, calls::health_report(), limits::HEALTH_REPORT_TIMEOUT)
                .await
                .is_ok()
    }

    /// A call as the next member gets it.
    pub fn next_attempt(&self, call: &SlotCall, members_lost: u8, until: Instant) -> SlotCall {
        let mut call = SlotCall { members_lost, ..call.clone() };
        call.set_time_left(until.saturating_duration_since(self.cx.clock.now()));
        call
    }
}

/// How long a member repeats a request whose caller waits this long. The reason why it fails has to arrive in time, also from a
/// busy member. Otherwise the caller would know neither the reason nor that nothing was changed. It uses the rest itself.
fn time_for_attempts(caller_waits: Duration) -> Duration {
    let time = caller_waits.min(limits::OVERALL);
    time - (time / 4).min(limits::MEMBER_DEAD)
}

// A request may be what crashes the members that execute it, so it may cost at most two of them.

/// The members that were lost while they executed one request. The default is for a member's own request.
#[derive(Default)]
pub(crate) struct Losses {
    lost: LostMembers,
    /// An application counts for itself, because a count here would be gone if its call crashed this member too.
    is_counted_by_caller: bool,
}

impl Losses {
    pub fn of_call(call: &SlotCall) -> Self {
        Self { lost: call.members_lost.into(), is_counted_by_caller: !Caller::is_operator_of(call) }
    }

    fn of_request(request: &ClientRequest) -> Self {
        if let ClientRequest::Slot(call) = request { Self::of_call(call) } else { Self::default() }
    }

    pub fn total(&self) -> u8 {
        self.lost.count()
    }

    /// Counts a lost member if that is why an attempt has failed. An error if no other member may get the request.
    pub fn count(&mut self, failure: &ApiError) -> ApiResult<()> {
        if failure.kind != FailureKind::MemberLost {
            return Ok(());
        }
        if self.is_counted_by_caller {
            return Err(failure.clone());
        }
        self.lost.record();
        if !self.lost.is_exhausted() {
            return Ok(());
        }
        let text = format!(
            "{} members were lost while they processed this request. It may have caused this, so it is not sent \
             to another member. The last error: {failure}",
            limits::MEMBERS_LOST_PER_REQUEST
        );
        Err(ApiError::new(FailureKind::Suspect, text))
    }

    /// Tries members in turn until `accept` takes a result, or returns None. `send` also gets the losses so far.
    pub async fn try_in_turn<T, R, F: Future<Output = ApiResult<T>>>(
        &mut self,
        members: Vec<MemberId>,
        send: impl Fn(MemberId, u8) -> F,
        mut accept: impl FnMut(MemberId, ApiResult<T>) -> Option<R>,
    ) -> ApiResult<Option<R>> {
        for member in members {
            let result = send(member, self.lost.count()).await;
            let may_continue = result.as_ref().err().map_or(Ok(()), |failure| self.count(failure));
            let accepted = accept(member, result);
            if may_continue.is_err() || accepted.is_some() {
                return may_continue.map(|()| accepted);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use FailureKind as Failed;
    use FailureKind::{Busy, Deadline, MemberLost, NotFound, NotPrimary, Suspect};
    use keyraft_core::clock::Clock;
    use keyraft_protocol::SlotRequest;

    use super::*;
    use crate::quorum::Quorum;

    async fn router() -> Router {
        let cx = Context::of_single_primary().await;
        let quorum = Arc::new(Quorum::new(cx.clone(), Arc::default()));
        Router::new(cx.clone(), AuditLog::new(&cx, &Arc::default(), &quorum, None, "unused".as_ref()))
    }

    #[tokio::test]
    async fn removal_is_repeated_until_it_is_certain_or_has_cost_two_members() {
        let router = router().await;
        for (attempts, expected) in [
            ([Busy, NotFound], Some(NotFound)),
            // Without an id, nobody can tell whether the first attempt has removed it.
            ([MemberLost, NotFound], Some(Deadline)),
            ([MemberLost, MemberLost], Some(Suspect)),
        ] {
            let attempts = parking_lot::Mutex::new(attempts.into_iter());
            let here =
                |_| async { Err(ApiError::new(attempts.lock().next().expect("two attempts"), "it failed")) };
            let result =
                router.at_primary(ClientRequest::RemoveMember(MemberId(2)), limits::OVERALL, here).await;
            assert_eq!(result.err().map(|failure| failure.kind), expected);
        }
    }

    #[tokio::test]
    async fn last_attempt_leaves_time_for_its_error_to_reach_the_caller() {
        let (router, left) = (router().await, parking_lot::Mutex::new(Vec::new()));
        let mut call = SlotCall::new(SlotRequest::AwaitMembers);
        call.set_time_left(Duration::from_millis(800));
        let here = |request: ClientRequest| {
            left.lock().push(request.time_left().as_millis());
            Clock.advance(limits::RETRY_PAUSE);
            async { Err(ApiError::new(Busy, "it failed")) }
        };
        Clock.advance(Duration::ZERO);
        let result = router.at_primary(ClientRequest::Slot(call.into()), limits::OVERALL, here).await;
        assert_eq!(result.err().map(|failure| failure.kind), Some(Busy));
        assert_eq!(*left.lock(), [800, 700, 600, 500, 400]);
        assert_eq!(time_for_attempts(limits::CALLER_WAITS_MAX), limits::OVERALL - limits::MEMBER_DEAD);
    }

    #[tokio::test]
    async fn member_that_had_failed_before_is_no_second_loss() {
        let router = router().await;
        for (members_lost, expected) in [(0, MemberLost), (1, NotPrimary { primary: None })] {
            let call = Box::new(SlotCall { members_lost, ..SlotCall::new(SlotRequest::Info) });
            let result = router.forward_to(MemberId(2), ClientRequest::Slot(call), limits::ATTEMPT).await;
            assert_eq!(result.err().map(|failure| failure.kind), Some(expected));
        }
    }

    /// The number of members that got the request, and the error. The last member would answer.
    async fn tried(losses: &mut Losses, failures: &[Failed]) -> (usize, Option<Failed>) {
        let send = |member: MemberId, _| {
            let failure =
                failures.get(member.0 as usize).map(|kind| ApiError::new(kind.clone(), "it failed"));
            std::future::ready(failure.map_or(Ok(()), Err))
        };
        let mut count = 0;
        let accept = |_, result: ApiResult<()>| {
            count += 1;
            result.ok()
        };
        let result = losses.try_in_turn((0..9).map(MemberId).collect(), send, accept).await;
        (count, result.err().map(|failure| failure.kind))
    }

    #[tokio::test]
    async fn request_ends_with_its_second_loss_also_on_another_route() {
        let mut losses = Losses::default();
        assert_eq!(
            tried(&mut losses, &[Failed::Busy, Failed::MemberLost, Failed::Deadline]).await,
            (4, None)
        );
        assert_eq!(tried(&mut losses, &[Failed::Busy, Failed::MemberLost]).await, (2, Some(Failed::Suspect)));
    }

    #[tokio::test]
    async fn application_learns_of_the_first_loss() {
        let mut losses = Losses::of_call(&SlotCall::new(keyraft_protocol::SlotRequest::Info));
        assert_eq!(
            tried(&mut losses, &[Failed::Busy, Failed::MemberLost]).await,
            (2, Some(Failed::MemberLost))
        );
    }
}
