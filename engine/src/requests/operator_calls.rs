//! Calls to the virtual slot by operators. They are executed like those of applications, but an operator can
//! name the member, and learns which one executed the call.

use super::Dispatcher;
use crate::context::unexpected_answer;
use crate::objects::{attempt_limit, by_operator};
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, FailureKind, OperatorCall, RetryAdvice, SlotCall, SlotRequest,
};

fn slot_call(call: OperatorCall) -> SlotCall {
    SlotCall {
        seen: call.seen,
        time_left_ms: call.time_left_ms,
        ..by_operator(call.at.partition, call.request)
    }
}

fn with_member(by: MemberId, answer: Answer) -> ApiResult<Answer> {
    match answer {
        Answer::Slot(reply) => Ok(Answer::Operator { by, reply }),
        _ => Err(unexpected_answer(by)),
    }
}

impl Dispatcher {
    /// Executes an operator's call at the given member. Without one, a change is executed by the primary, an
    /// operation with a key by any member that can, and everything else by this member. `by` is set to the
    /// member that executed it.
    pub(super) async fn operator_call(&self, call: OperatorCall, by: &mut MemberId) -> ApiResult<Answer> {
        let is_change = call.request.is_change();
        match call.at.member {
            Some(_) if is_change => {
                let text =
                    "changes are always made by the whole group, and cannot be sent to a single member";
                Err(ApiError::new(FailureKind::BadRequest, text))
            }
            Some(member) if member != self.cx.me => {
                self.check_known(member).await?;
                *by = member;
                let limit = attempt_limit(&call.request, self.cx.timeouts);
                self.router.forward_to(member, ClientRequest::Operator(Box::new(call)), limit).await
            }
            None if is_change
                || call.request.key_use().is_some()
                || matches!(call.request, SlotRequest::Create { .. }) =>
            {
                self.operator_call_anywhere(slot_call(call), by).await
            }
            _ => self.operator_call_here(call).await,
        }
    }

    async fn operator_call_anywhere(&self, call: SlotCall, by: &mut MemberId) -> ApiResult<Answer> {
        loop {
            *by = self.cx.me;
            let may_wait = !call.request.is_change() && self.serving.awaiting_quorum();
            match self.slot_anywhere(call.clone(), by).await {
                // No other member could execute it. This one can once a quorum has confirmed its state, or
                // after the grace period.
                Err(failure) if may_wait && failure.retry_advice() != RetryAdvice::Fail => {
                    tokio::time::sleep(limits::RETRY_PAUSE).await;
                }
                result => return with_member(*by, result?),
            }
        }
    }

    /// Executes an operator's call at this member. One that has just started has all its keys, but each only
    /// counts after it was checked. This is waited for briefly before the key is reported as missing.
    pub(super) async fn operator_call_here(&self, call: OperatorCall) -> ApiResult<Answer> {
        let call = slot_call(call);
        let end = self.cx.clock.now() + limits::WARM_UP_WAIT;
        loop {
            let may_wait =
                self.serving.is_starting() && self.cx.clock.now() < end && !mutant::is_on(Mutant::SkipWarmUp);
            match self.objects.slot_here(&call).await {
                Err(failure) if may_wait && failure.kind == FailureKind::NotInSync => {
                    tokio::time::sleep(limits::RETRY_PAUSE).await;
                }
                result => return with_member(self.cx.me, result?),
            }
        }
    }

    /// Refuses a member that is not in the roster.
    async fn check_known(&self, member: MemberId) -> ApiResult<()> {
        let known = || self.cx.state.read(|state| state.member(member).is_some());
        if known() {
            return Ok(());
        }
        self.quorum.wait_read_index_with_retry().await?;
        if known() {
            return Ok(());
        }
        let text = format!("there is no member {member}: see 'keyraft member list'");
        Err(ApiError::new(FailureKind::NotFound, text))
    }
}
