//! Calls that this member cannot execute. Either the member is at fault, or its token is of another kind than the call
//! needs.
//!
//! # Forwarding
//!
//! A member that is out of sync, lacks its lease or has a failing token *forwards* a call to the other members in turn.
//! A member that does not serve refuses a caller's first attempt instead, because the caller then selects another
//! member, and spares all its further calls the detour. Some return values can mean a defective token as well as wrong
//! data. Such an error stands only if a second token agrees, or if none can be asked.
//!
//! # Delegation
//!
//! The slot offers whatever one member can do, and applications do not consider abilities when they select a member. So
//! a member *delegates* a call for which its token lacks the key, the mechanism or a parameter. Each member tests which
//! parameters its token accepts, and announces the results in its list of mechanisms. Transferring the leadership to an
//! able member instead would let applications cause elections. A delegated call is not passed on again, and costs one
//! more round trip every time.
//!
//! If the primary delegates the creation of a key, the other member returns the key as a session object. That member
//! keeps nothing, so the call can safely be repeated.
//!
//! A token in FIPS mode must not get keys or mechanisms that are not approved, even if its member is the primary. The
//! token layer refuses them whatever the state says, and the call is delegated. The log entry of a key says whether
//! FIPS approves the key. From that, the state machine derives which members are excluded from the key. So when a
//! member joins or changes its mode, one log entry is enough, and none is needed for each key. And because the verdict
//! is in the log, members with different editions of the table of approved algorithms still reach the same state. The
//! price is that the type of a key that is not approved is readable in the log.

mod delegation; // calls that need another member's token

use std::time::{Duration, Instant};

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use keyraft_core::domain::{LogIndex, MemberId};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, FailureKind, RetryAdvice, SlotAnswer, SlotCall, SlotRequest,
    StreamStep,
};

use super::Objects;
use super::call::attempt_limit;
use crate::context::internal;
use crate::router::Losses;
use delegation::has_same_kind;

impl Objects {
    /// Executes a call here, or at another in-sync member if this one cannot. On the first attempt of a call
    /// that any member can execute, a member that does not serve returns an error instead. `by` is set to the
    /// member that executed the call or returned the last error.
    pub async fn execute_or_forward(&self, call: SlotCall, by: &mut MemberId) -> ApiResult<Answer> {
        let until = self.cx.clock.now() + call.time_left();
        let failure = match self.slot_here(&call).await {
            // The caller may reach members that this one is cut off from.
            Err(failure) if call.ranked && failure.kind == FailureKind::NoQuorum => return Err(failure),
            Err(failure) if failure.retry_advice() != RetryAdvice::Fail => failure,
            Err(refusal) if refusal.needs_another_token() => {
                *by = self.cx.me;
                return Box::pin(self.delegate(&call, Losses::of_call(&call), refusal, until, by)).await;
            }
            Err(failure) if needs_second_opinion(&call.request, &failure) => failure,
            Ok(answer) if matches!(call.request, SlotRequest::Find { .. }) => {
                return Box::pin(self.confirm_empty_search(&call, answer)).await;
            }
            final_result => return final_result,
        };
        let not_serving = self.serving.does_not_serve(&failure);
        // Forwarding would be a detour for all further calls. The module selects another member, and comes
        // back if no other one serves.
        if not_serving && call.tries == 1 && !call.request.is_change() {
            return Err(failure);
        }
        // The members with a lease are probably beyond the same cut as the primary. The caller may reach them.
        let is_fenced_off = !self.cx.has_primary_contact() && self.serving.check_lease().is_err();
        if is_fenced_off && call.ranked {
            return Err(failure);
        }
        Box::pin(self.forward_in_turn(
            &call,
            FallbackOutcome::begin(failure, not_serving),
            is_fenced_off,
            until,
            by,
        ))
        .await
    }

    async fn forward_in_turn(
        &self,
        call: &SlotCall,
        mut outcome: FallbackOutcome,
        is_fenced_off: bool,
        until: Instant,
        by: &mut MemberId,
    ) -> ApiResult<Answer> {
        let doubts_own_token = outcome.blames_token();
        let is_standby = outcome.is_standby();
        let mut members = self.serving.in_serving_order(self.cx.me);
        if doubts_own_token {
            // Some tokens refuse a parameter with such a code, and an equal token would only confirm that.
            self.cx
                .state
                .read(|state| members.sort_by_key(|member| has_same_kind(state, *member, self.cx.me)));
        }
        let send = |member, lost| async move {
            let is_late = || self.cx.clock.now() >= until;
            // A connection that the cut ends must not count as a member that this call has crashed.
            if is_late() || !self.router.may_repeat_at(member, is_fenced_off).await || is_late() {
                return Ok(None);
            }
            let call = self.router.next_attempt(call, lost, until);
            let limit = attempt_limit(&call.request, self.cx.timeouts).min(call.time_left());
            self.router.forward_to(member, ClientRequest::Slot(Box::new(call)), limit).await.map(Some)
        };
        let accept = |member, result: ApiResult<Option<Answer>>| {
            let result = result.transpose()?;
            *by = member;
            outcome.add(&call.request, result)
        };
        let mut losses = Losses::of_call(call);
        match losses.try_in_turn(members, send, accept).await? {
            Some(Ok(answer)) => {
                if doubts_own_token {
                    self.token.report_suspected_failure();
                }
                self.confirm_empty_search(&self.router.next_attempt(call, losses.total(), until), answer)
                    .await
            }
            Some(Err(refusal)) if refusal.needs_another_token() => {
                self.delegate(call, losses, refusal, until, by).await
            }
            Some(Err(failure)) => Err(failure),
            // After the timeout of the active members, this standby member may serve itself.
            None if is_standby && !outcome.is_doubtful() => {
                self.execute_or_delegate(&self.router.next_attempt(call, call.members_lost, until), by).await
            }
            None => Err(outcome.end()),
        }
    }

    /// Lets the primary execute a call to the virtual slot, or an adoption.
    pub async fn change_at_primary(&self, request: ClientRequest, patience: Duration) -> ApiResult<Answer> {
        let here = |request: ClientRequest| async move {
            let until = self.cx.clock.now() + request.time_left();
            match request {
                ClientRequest::Slot(call) => self.slot_here(&call).await,
                ClientRequest::Adopt(adoption, to) => self.adopt(*adoption, to, until).await,
                _ => Err(internal("this request changes no object")),
            }
        };
        self.router.at_primary(request, patience, here).boxed().await
    }

    /// Logs in at the primary, unless the caller's certificate is sufficient or there is no quorum.
    pub async fn login_anywhere(&self, call: Box<SlotCall>) -> ApiResult<Answer> {
        if matches!(call.request, SlotRequest::Login { role, .. } if self.cx.logs_in_by_certificate(&call.who, role))
        {
            return self.slot_here(&call).await;
        }
        let patience = self.quorum.quorum_patience(limits::QUORUM_WAIT);
        self.logins
            .login_with_fallback(&call, self.change_at_primary(ClientRequest::Slot(call.clone()), patience))
            .await
    }

    /// Asks the other members for a caller that knows only this one, if an unconfirmed search has found nothing.
    /// Returns the first confirmed result, or else that of the newest state. Other answers stay as they are.
    async fn confirm_empty_search(&self, call: &SlotCall, own: Answer) -> ApiResult<Answer> {
        let Some((mut newest, true)) = unconfirmed_search(&own).filter(|_| !call.ranked) else {
            return Ok(own);
        };
        let others = self.cx.other_members();
        // A member without a primary first waits for one.
        let limit = (limits::FIND_WAIT + limits::MEMBER_DEAD).min(call.time_left() / 2);
        let mut answers = FuturesUnordered::new();
        for member in others {
            answers.push(self.router.forward_to(member, ClientRequest::Slot(Box::new(call.clone())), limit));
        }
        let (mut best, mut is_empty, mut busy) = (own, true, None);
        while let Some(answer) = answers.next().await {
            match answer.map(|answer| (unconfirmed_search(&answer), answer)) {
                Ok((None, answer)) => return Ok(answer),
                // An older state may still have deleted keys.
                Ok((Some((index, found_nothing)), answer)) if index > newest => {
                    (best, newest, is_empty) = (answer, index, found_nothing);
                }
                // It runs, and may know the key.
                Err(failure) if failure.kind == FailureKind::Busy => busy = Some(failure),
                Ok(_) | Err(_) => {}
            }
        }
        busy.filter(|_| is_empty).map_or(Ok(best), Err)
    }

    /// Lets the member of a stream execute a step after the first one.
    pub async fn continue_stream(&self, member: MemberId, call: SlotCall) -> ApiResult<Answer> {
        if self.cx.state.read(|state| state.member(member).is_none()) {
            return Err(ApiError::stream_lost(format!("{member} is not in the group")));
        }
        let waits = matches!(
            call.request,
            SlotRequest::Stream { step: StreamStep::Continue { can_replay: false, .. }, .. }
        );
        let result = self.delegate_to(member, SlotCall { members_lost: 0, ..call }).await;
        result.map_err(|failure| match failure.kind {
            _ if failure.retry_advice() == RetryAdvice::Fail => failure,
            // The caller repeats the step after this kind, and does not count it against this member.
            FailureKind::Busy | FailureKind::Deadline | FailureKind::NotInSync | FailureKind::NoQuorum
                if waits =>
            {
                ApiError { kind: FailureKind::Deadline, ..failure }
            }
            _ => ApiError::stream_lost(failure),
        })
    }
}

/// The index of a search that no primary has confirmed, and whether it has found nothing.
fn unconfirmed_search(answer: &Answer) -> Option<(LogIndex, bool)> {
    let Answer::Slot(reply) = answer else { return None };
    let SlotAnswer::Found { objects, .. } = &reply.answer else { return None };
    reply.may_be_stale.then_some((reply.index, objects.is_empty()))
}

// Decides the result of a request that failed here and is tried at other members. Pure.

/// True for an error that may be caused by the token or by the request, if another token can repeat the request.
fn needs_second_opinion(request: &SlotRequest, failure: &ApiError) -> bool {
    matches!(request, SlotRequest::Use { .. } | SlotRequest::Wrap { .. }) && failure.is_doubtful()
}

/// True if a member has lost the retired SMK of a session object. That says nothing about any other member.
fn lacks_retired_smk(failure: &ApiError) -> bool {
    failure.is_doubtful() && failure.is_not_found()
}

/// This member's error, until another member has a better answer.
struct FallbackOutcome {
    failure: ApiError,
    /// The error comes from a token, and may be caused by the token or by the request. Only a result of
    /// another token overrides it.
    doubtful: bool,
    /// The error explains why this member does not serve, which the caller must know.
    sticky: bool,
}

impl FallbackOutcome {
    /// Starts with the error of this member. If `sticky` is true, it is returned even when other members fail
    /// differently.
    pub fn begin(failure: ApiError, sticky: bool) -> Self {
        Self { doubtful: failure.is_doubtful(), failure, sticky }
    }

    /// Adds the result of another member. Returns the final result, if this is it.
    pub fn add(&mut self, request: &SlotRequest, result: ApiResult<Answer>) -> Option<ApiResult<Answer>> {
        match result {
            Err(next) if next.retry_advice() != RetryAdvice::Fail => {
                if !self.doubtful && !self.sticky {
                    self.failure = next;
                }
                None
            }
            Err(next) if !self.doubtful && needs_second_opinion(request, &next) => {
                (self.failure, self.doubtful) = (next, true);
                None
            }
            Err(next) if self.doubtful && lacks_retired_smk(&next) => None,
            // A doubtful error stands unless another token can execute the call.
            Err(refusal) if refusal.needs_another_token() && self.doubtful => None,
            final_result => Some(final_result),
        }
    }

    /// True if only the result of another token overrides the error.
    pub fn is_doubtful(&self) -> bool {
        self.doubtful
    }

    /// True if another member's success means that the token that has failed is faulty.
    pub fn blames_token(&self) -> bool {
        self.doubtful && !lacks_retired_smk(&self.failure)
    }

    pub fn is_standby(&self) -> bool {
        self.failure.kind == FailureKind::Standby
    }

    /// No other member had a better answer.
    pub fn end(self) -> ApiError {
        self.failure
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::{Mechanism, ObjectId};
    use keyraft_protocol::KeyRef;

    use super::*;

    fn failed(kind: FailureKind) -> ApiError {
        ApiError::new(kind, "it failed")
    }

    /// The remaining error after another member has failed too.
    fn after(own: FailureKind, sticky: bool, other: FailureKind) -> FailureKind {
        let mut fallback = FallbackOutcome::begin(failed(own), sticky);
        assert!(fallback.add(&SlotRequest::Info, Err(failed(other))).is_none(), "it continues");
        fallback.end().kind
    }

    #[test]
    fn last_failure_is_returned_unless_the_own_one_has_priority() {
        let doubt = FailureKind::Pkcs11 { code: 0x30 };
        assert_eq!(after(FailureKind::NotInSync, false, FailureKind::Busy), FailureKind::Busy);
        assert_eq!(after(FailureKind::NotInSync, true, FailureKind::Busy), FailureKind::NotInSync);
        assert_eq!(after(doubt.clone(), false, FailureKind::Busy), doubt);
    }

    #[test]
    fn ambiguous_error_of_another_member_stands_if_a_second_token_agrees_or_there_is_none() {
        let key = || KeyRef::Object(ObjectId(1));
        let request = SlotRequest::Wrap { mechanism: Mechanism::plain(1), wrapping: key(), key: key() };
        let doubt = || failed(FailureKind::Pkcs11 { code: 0x30 });
        let mut fallback = FallbackOutcome::begin(failed(FailureKind::Standby), true);
        assert!(fallback.add(&request, Err(doubt())).is_none());
        assert_eq!(fallback.add(&request, Err(doubt())).and_then(Result::err), Some(doubt()));
        assert_eq!(fallback.end(), doubt());
    }

    #[test]
    fn all_members_are_asked_for_a_retired_smk() {
        let key = || KeyRef::Object(ObjectId(1));
        let request = SlotRequest::Wrap { mechanism: Mechanism::plain(1), wrapping: key(), key: key() };
        let lacks = || ApiError::pkcs11(cryptoki_sys::CKR_KEY_HANDLE_INVALID, "it was retired").doubtful();
        let mut fallback = FallbackOutcome::begin(lacks(), false);
        assert!(!fallback.blames_token());
        for _ in 0..3 {
            assert!(fallback.add(&request, Err(lacks())).is_none());
        }
        assert!(matches!(fallback.add(&request, Ok(Answer::Done)), Some(Ok(Answer::Done))));
        assert_eq!(fallback.end(), lacks());
    }

    #[test]
    fn answer_or_refusal_is_the_final_result() {
        let mut fallback = FallbackOutcome::begin(failed(FailureKind::Standby), true);
        assert!(matches!(fallback.add(&SlotRequest::Info, Ok(Answer::Done)), Some(Ok(Answer::Done))));
        let refused = fallback.add(&SlotRequest::Info, Err(failed(FailureKind::NotFound)));
        assert!(matches!(refused, Some(Err(ApiError { kind: FailureKind::NotFound, .. }))));
    }
}
