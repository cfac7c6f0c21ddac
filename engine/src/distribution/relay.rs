//! Relays an application's call to another member: the failover's [`Io`] over the connections between members.

use super::Distributor;
use crate::context::{internal, unexpected_answer};
use crate::transport::LinkError;
use futures::FutureExt;
use keyraft_client::CallError;
use keyraft_client::failover::{Attempt, AttemptResult, Io};
use keyraft_core::domain::MemberId;
use keyraft_core::{codec, limits};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Channel, ClientRequest, FailureKind, MemberAnswer, MemberRequest, Request,
    Response, RetryAdvice, SlotCall,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// A call that a member relays, bytes. The rest of a frame is for its header.
const RELAYED_CALL_MAX_BYTES: usize = limits::FRAME_MAX_BYTES - 64;

/// Reaches members of the group, including this one.
#[derive(derive_new::new)]
pub(super) struct PeerIo {
    distributor: Weak<Distributor>,
    members: Vec<MemberId>,
    /// The probes in progress, by the index of their member.
    #[new(default)]
    probes: Mutex<BTreeMap<usize, JoinHandle<Result<(), CallError>>>>,
}

impl PeerIo {
    fn distributor(&self) -> Result<Arc<Distributor>, CallError> {
        self.distributor
            .upgrade()
            .ok_or_else(|| ApiError::new(FailureKind::Stopping, "the member has stopped").into())
    }
}

impl Io for PeerIo {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        let ClientRequest::Slot(call) = attempt.request else {
            let failure = internal("only calls to the virtual slot are relayed");
            return AttemptResult::done(Err(failure.into()));
        };
        match self.distributor() {
            Ok(distributor) => {
                distributor
                    .relay_to(self.members[attempt.member], call, attempt.deadline, attempt.keep_waiting)
                    .await
            }
            Err(error) => AttemptResult::done(Err(error)),
        }
    }

    async fn probe(&self, member: usize, limit: Duration, may_wait: bool) -> Result<bool, CallError> {
        let (distributor, id) = (self.distributor()?, self.members[member]);
        // The result counts for all applications, so it must not depend on the deadline of one.
        let limit = limit.max(limits::PROBE_TIMEOUT_STEP);
        let running = self.probes.lock().remove(&member);
        let probe = running
            .unwrap_or_else(|| tokio::spawn(async move { distributor.ping(id, Channel::Slot, limit).await }));
        if !may_wait && !probe.is_finished() {
            self.probes.lock().insert(member, probe);
            return Ok(false);
        }
        probe.await.map_err(|error| CallError::Unreachable(io::Error::other(error)))?.map(|()| true)
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}

impl Distributor {
    /// Makes one attempt at a member, which may be this one. As for an application, it lasts while the member
    /// shows signs of life and `keep_waiting` agrees, at most `until` the caller's deadline.
    pub(super) async fn relay_to(
        &self,
        member: MemberId,
        call: &SlotCall,
        until: Instant,
        keep_waiting: &mut (dyn FnMut() -> bool + Send),
    ) -> AttemptResult {
        let time_left = until.saturating_duration_since(self.cx.clock.now());
        // A member that had failed before must not count as another one that this call has crashed.
        if call.members_lost > 0
            && let Err(error) = self.ping(member, Channel::Slot, limits::MEMBER_DEAD.min(time_left)).await
        {
            return AttemptResult::done(Err(error));
        }
        tokio::select! {
            biased;
            result = self.send_relayed(member, call.clone(), until) => result,
            result = self.wait_for_silence(member, keep_waiting) => result,
        }
    }

    async fn send_relayed(&self, member: MemberId, mut call: SlotCall, until: Instant) -> AttemptResult {
        let limit = until.saturating_duration_since(self.cx.clock.now());
        call.set_time_left(limit);
        if member == self.cx.me {
            return AttemptResult::done(self.execute_relayed(call).await.map_err(CallError::Failed));
        }
        // The connection would refuse it too, but that would count against the member.
        if !codec::encoded_len(&call).is_ok_and(|bytes| bytes <= RELAYED_CALL_MAX_BYTES) {
            let text = format!("the call has more than {} bytes", RELAYED_CALL_MAX_BYTES);
            return AttemptResult::done(Err(ApiError::new(FailureKind::BadRequest, text).into()));
        }
        let response =
            self.call_within(member, Channel::Slot, MemberRequest::Relay(Box::new(call)), limit).await;
        let member_lost = matches!(response, Err(LinkError::Lost));
        let result = match response {
            Ok(Response::Member(MemberAnswer::Forwarded(answer))) => Ok(*answer),
            Ok(Response::Failed(failure)) => Err(failure.into()),
            Ok(_) => Err(CallError::Lost(io::Error::other(unexpected_answer("it")))),
            Err(error) => Err(call_error(error)),
        };
        AttemptResult { member_lost, ..AttemptResult::done(result) }
    }

    async fn wait_for_silence(
        &self,
        member: MemberId,
        keep_waiting: &mut (dyn FnMut() -> bool + Send),
    ) -> AttemptResult {
        let mut silent_at = self.cx.clock.now() + limits::MEMBER_DEAD;
        loop {
            let time_left = || silent_at.saturating_duration_since(self.cx.clock.now());
            tokio::time::sleep(limits::MEMBER_HEARTBEAT.min(time_left())).await;
            let limit = time_left();
            if limit.is_zero() {
                return AttemptResult::done(Err(call_error(LinkError::Deadline)));
            }
            // On another connection, because that of the relayed calls may be at its limit.
            if self.ping(member, Channel::Calls, limit).await.is_ok() {
                silent_at = self.cx.clock.now() + limits::MEMBER_DEAD;
                if !keep_waiting() {
                    return AttemptResult::abandoned();
                }
            }
        }
    }

    async fn ping(&self, member: MemberId, channel: Channel, limit: Duration) -> Result<(), CallError> {
        if member == self.cx.me {
            return Ok(());
        }
        self.call_within(member, channel, MemberRequest::ServiceState, limit)
            .await
            .map(drop)
            .map_err(call_error)
    }

    /// Running out of time is a timeout also while the connection is being opened or is busy. The failover would
    /// take any other error to mean that the member is down.
    async fn call_within(
        &self,
        member: MemberId,
        channel: Channel,
        request: MemberRequest,
        limit: Duration,
    ) -> Result<Response, LinkError> {
        let until = self.cx.clock.now() + limit;
        match self.cx.links.call(member, channel, Request::Member(request), limit).await {
            Err(LinkError::Unreachable(_)) if self.cx.clock.now() >= until => Err(LinkError::Deadline),
            response => response,
        }
    }

    /// Executes a call that a member has relayed. It is not distributed again.
    pub async fn execute_relayed(&self, call: SlotCall) -> ApiResult<Answer> {
        self.serving.check_may_use_keys()?;
        self.operation_log.warn_if_repeated_after_loss(&call.who, &call);
        let mut by = self.cx.me;
        let result = self.objects.execute_or_forward(call, &mut by).boxed().await;
        self.quorum.wait_for_deletions(result).await.map_err(|failure| {
            let is_temporary = failure.retry_advice() != RetryAdvice::Fail && !failure.may_have_happened();
            // The other members were tried too, so the call itself is the cause. If the error counted against
            // this member, one application could eject it for all others.
            if is_temporary && self.serving.check_may_use_keys().is_ok() {
                return ApiError::new(FailureKind::Deadline, failure.message);
            }
            failure
        })
    }
}

fn call_error(error: LinkError) -> CallError {
    match error {
        LinkError::Unreachable(why) | LinkError::Refused(why) => {
            CallError::Unreachable(io::Error::other(why))
        }
        LinkError::Lost => CallError::Lost(io::ErrorKind::UnexpectedEof.into()),
        LinkError::Deadline => CallError::Lost(io::ErrorKind::TimedOut.into()),
    }
}
