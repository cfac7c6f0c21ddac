//! Delegates a call that this member's token may not or cannot execute to a member whose token can: the use of
//! a key or mechanism that is not approved in FIPS mode, or the creation of a key of an unsupported type.

use super::create::ObjectSource;
use super::{Objects, SlotError, attempt_limit, to_slot_result};
use crate::context::{calls, internal, unexpected_answer};
use crate::router::Losses;
use crate::virtual_slot::policy::CallerContext;
use crate::virtual_slot::sealed;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CreateMethod, FailureKind, KeyRef, Persistence, RetryAdvice, SlotAnswer,
    SlotCall, SlotReply, SlotRequest,
};
use keyraft_state::SyncState;
use std::time::Instant;

impl Objects {
    /// The error of a call, as [`FailureKind::Unsupported`] if this member is excluded from one of its keys.
    pub(super) fn explain_missing_key(&self, request: &SlotRequest, failure: ApiError) -> ApiError {
        if failure.kind != FailureKind::NotInSync || self.serving.check_may_answer().is_err() {
            return failure;
        }
        let exclusion = used_keys(request).into_iter().find_map(|key| {
            let KeyRef::Object(object) = key else { return None };
            let reason = self.serving.exclusion_from(*object)?;
            Some(format!("{} does not have object {object}: {reason}", self.cx.named(self.cx.me)))
        });
        exclusion.map_or(failure, |text| ApiError::new(FailureKind::Unsupported, text))
    }

    /// Asks the other in-sync members in turn, standby members last, after `by` has refused a call as
    /// unsupported. `by` is set to the member that executed it.
    pub(super) async fn delegate(
        &self,
        call: &SlotCall,
        mut losses: Losses,
        refusal: ApiError,
        until: Instant,
        by: &mut MemberId,
    ) -> ApiResult<Answer> {
        let members = self.serving.in_serving_order(*by);
        let mut unavailable = self.cx.state.read(|state| {
            let mut away = state.members().filter(|(_, row)| row.sync_state != SyncState::InSync);
            away.find(|(_, row)| !row.info.profile.fips).map(|(member, _)| format!("{member} is not in sync"))
        });
        let send = |member, lost| self.delegate_to(member, self.router.next_attempt(call, lost, until));
        let accept = |member, result: ApiResult<Answer>| match result {
            Err(failure) if failure.kind == FailureKind::Unsupported => None,
            Err(failure) if failure.retry_advice() != RetryAdvice::Fail => {
                unavailable = Some(failure.message);
                None
            }
            result => Some((member, result)),
        };
        if let Some((member, result)) = losses.try_in_turn(members, send, accept).await? {
            *by = member;
            return result;
        }
        Err(match unavailable {
            // Callers repeat the call after this kind, and do not count it against this member.
            Some(why) => ApiError::new(
                FailureKind::NotPrimary { primary: None },
                format!("{refusal}. No other member can do this now: {why}"),
            ),
            None => ApiError::new(FailureKind::Refused, format!("{refusal}. No other member can do this")),
        })
    }

    async fn delegate_to(&self, member: MemberId, call: SlotCall) -> ApiResult<Answer> {
        if member == self.cx.me {
            return Box::pin(self.execute_delegated(&call)).await;
        }
        if !self.router.may_repeat_at(member, call.members_lost > 0).await {
            return Err(ApiError::new(
                FailureKind::Deadline,
                format!("{} does not answer", self.cx.named(member)),
            ));
        }
        let limit = attempt_limit(&call.request, self.cx.timeouts).min(call.time_left());
        self.cx.call_member(member, calls::delegate(call), limit).await
    }

    /// Lets another member's token create the objects of a call, for this primary to replicate. They arrive
    /// wrapped and encrypted like session objects, so a lost answer leaves nothing behind.
    pub(super) async fn delegate_creation(
        &self,
        call: &SlotCall,
        refusal: ApiError,
        until: Instant,
    ) -> Result<ObjectSource, SlotError> {
        // The other member has to know the current generation, options and members.
        let call = SlotCall { seen: self.cx.state.read(|state| state.applied()), ..call.clone() };
        let mut by = self.cx.me;
        let Answer::Slot(reply) =
            self.delegate(&call, Losses::of_call(&call), refusal, until, &mut by).await?
        else {
            return Err(unexpected_answer(by).into());
        };
        let created = match reply.answer {
            SlotAnswer::Created(created)
                if (1..=limits::OBJECTS_PER_REQUEST_MAX).contains(&created.len()) =>
            {
                created
            }
            SlotAnswer::SendSealed(name) => return Err(SlotError::Unknown(name)),
            _ => return Err(unexpected_answer(by).into()),
        };
        let opened = created.into_iter().map(|object| {
            let KeyRef::Session { name, sealed: Some(sealed) } = object.key else {
                return Err(unexpected_answer(by));
            };
            let content = sealed::open(&self.keys, self.cx.group, name, &sealed)
                .map_err(|error| internal(format!("the key that {by} created is unreadable: {error}")))?;
            Ok((sealed.generation, content))
        });
        Ok(ObjectSource::Delegated(opened.collect::<ApiResult<_>>()?))
    }

    /// Executes a delegated call with all checks of an ordinary one. It is not passed on again.
    pub async fn execute_delegated(&self, call: &SlotCall) -> ApiResult<Answer> {
        let until = self.cx.clock.now() + call.time_left();
        let answer = Box::pin(async { to_slot_result(self.delegated_answer(call).await) });
        let result = match self.cx.run_until(until, answer).await {
            Ok(answer) => {
                Ok(Answer::Slot(Box::new(SlotReply::new(self.cx.state.read(|s| s.applied()), answer))))
            }
            Err(failure) => Err(self.explain_missing_key(&call.request, failure)),
        };
        self.quorum.wait_for_deletions(result).await
    }

    async fn delegated_answer(&self, call: &SlotCall) -> Result<SlotAnswer, SlotError> {
        self.wait_for_seen_index(call).await?;
        let caller = CallerContext { delegated: true, ..self.check_call(call)? };
        match &call.request {
            SlotRequest::Use { key, kind, mechanism, data } => {
                self.slot_use(key, kind, mechanism, &data.0, caller).await
            }
            SlotRequest::Wrap { mechanism, wrapping, key } => {
                self.slot_wrap(mechanism, wrapping, key, caller).await
            }
            SlotRequest::Create { keep, by, .. } => {
                let created = self.slot_create_in_session(by, caller).await?;
                // A copy under the temporary name would outlive the deletion of the key.
                for object in created.iter().filter(|_| *keep == Persistence::Replicated) {
                    if let KeyRef::Session { name, .. } = object.key {
                        self.session_objects.lock().forget(name);
                    }
                }
                Ok(SlotAnswer::Created(created))
            }
            _ => {
                Err(ApiError::new(FailureKind::BadRequest, "only the work of a token can be delegated")
                    .into())
            }
        }
    }

    /// Checks whether this member may use keys for a caller. A standby member executes delegated calls, because
    /// no active member could.
    pub(super) fn check_may_serve(&self, caller: CallerContext) -> ApiResult<()> {
        if caller.delegated { self.serving.check_may_answer() } else { self.serving.check_may_use_keys() }
    }
}

/// The keys that a token needs for a request.
fn used_keys(request: &SlotRequest) -> Vec<&KeyRef> {
    match request {
        SlotRequest::Use { key, .. } => vec![key],
        SlotRequest::Wrap { wrapping, key, .. } => vec![wrapping, key],
        SlotRequest::Create { by, .. } => match &**by {
            CreateMethod::Unwrap { unwrapping: key, .. }
            | CreateMethod::Derive { base: key, .. }
            | CreateMethod::Encapsulate { public: key, .. }
            | CreateMethod::Decapsulate { private: key, .. } => {
                vec![key]
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}
