//! Delegates a call that this member's token may not or cannot execute to a member whose token can: it lacks the key,
//! the mechanism or a parameter, is in FIPS mode, or only imports keys of this type.

use std::time::Instant;

use cryptoki_sys::{CKF_ENCRYPT, CKM_AES_GCM, CKR_MECHANISM_INVALID};
use keyraft_core::domain::{CKM_KEYRAFT_AES_GCM, EnvelopeContent, Generation, MemberId, TokenCapabilities};
use keyraft_core::limits;
use keyraft_policy::Caller;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CreateMethod, FailureKind, KeyRef, Persistence, RetryAdvice, SlotAnswer,
    SlotCall, SlotReply, SlotRequest,
};
use keyraft_state::{Member, State, SyncState};

use super::{lacks_retired_smk, needs_second_opinion};
use crate::context::{calls, internal, unexpected_answer};
use crate::objects::Objects;
use crate::objects::call::{SlotError, attempt_limit, to_slot_result};
use crate::router::Losses;
use crate::virtual_slot::sealed;

impl Objects {
    /// The error of a call, as [`FailureKind::Unsupported`] if this member is excluded from one of its keys.
    pub fn explain_missing_key(&self, call: &SlotCall, failure: ApiError) -> ApiError {
        if failure.kind != FailureKind::NotInSync || self.serving.check_may_answer().is_err() {
            return failure;
        }
        let exclusion = used_keys(&call.request).into_iter().find_map(|key| {
            let KeyRef::Object(object) = key else { return None };
            self.cx.active_content(call.partition(), *object)?;
            let reason = self.serving.exclusion_from(*object)?;
            Some(format!("{} does not have object {object}: {reason}", self.cx.named(self.cx.me)))
        });
        exclusion.map_or(failure, |text| ApiError::new(FailureKind::Unsupported, text))
    }

    /// Refuses a call for which this member's token is known to lack something that another member's has. If all lack
    /// it, the token answers with its own code.
    pub fn check_own_abilities(&self, call: &SlotCall) -> ApiResult<()> {
        let Some((mechanism, function)) = call.request.key_use().filter(|_| !call.is_to_member_slot()) else {
            return Ok(());
        };
        let own = self.token.profile();
        let Some(missing) = own.missing_ability(mechanism, function) else { return Ok(()) };
        let is_able = |row: &Member| row.info.profile.missing_ability(mechanism, function).is_none();
        if !self.cx.state.read(|state| state.members().any(|(id, row)| id != self.cx.me && is_able(row))) {
            return Ok(());
        }
        let (me, mode) = (self.cx.named(self.cx.me), if own.fips { " in FIPS mode" } else { "" });
        let text = format!("the token of {me} does not support {missing} for this function{mode}");
        Err(ApiError::new(FailureKind::Unsupported, text))
    }

    pub fn has_other_kind_of_token(&self) -> bool {
        self.cx.state.read(|state| state.members().any(|(id, _)| !has_same_kind(state, id, self.cx.me)))
    }

    /// Executes a call here, unless it needs another token. `by` is set to the member that executed it.
    pub async fn execute_or_delegate(&self, call: &SlotCall, by: &mut MemberId) -> ApiResult<Answer> {
        let until = self.cx.clock.now() + call.time_left();
        *by = self.cx.me;
        match self.slot_here(call).await {
            Err(refusal) if refusal.needs_another_token() => {
                Box::pin(self.delegate(call, Losses::of_call(call), refusal, until, by)).await
            }
            result => result,
        }
    }

    /// Asks the other in-sync members that may be able to execute a call in turn, standby members last, after `by` has
    /// refused it. `by` is set to the member that executed it.
    pub(super) async fn delegate(
        &self,
        call: &SlotCall,
        mut losses: Losses,
        refusal: ApiError,
        until: Instant,
        by: &mut MemberId,
    ) -> ApiResult<Answer> {
        let (members, state) = (self.serving.in_serving_order(*by), self.cx.state.read(State::clone));
        let token = |member| state.member(member).map(|row| &row.info.profile);
        let mut delegates = Delegates::new(&call.request, token(*by), refusal);
        for (member, row) in state.members().filter(|(_, row)| row.sync_state != SyncState::InSync) {
            // An equal token can only help with a key that this one lacks.
            let may_differ = !has_same_kind(&state, member, *by)
                || !row.info.profile.fips && call.request.key_use().is_some();
            if may_differ && delegates.may_execute(&row.info.profile) {
                delegates.add(
                    token(member),
                    ApiError::new(FailureKind::NotInSync, format!("{member} is not in sync")),
                );
            }
        }
        for member in members {
            if !token(member).is_some_and(|token| delegates.may_execute(token)) {
                continue;
            }
            let result =
                match self.delegate_to(member, self.router.next_attempt(call, losses.total(), until)).await {
                    Err(failure) => {
                        losses.count(&failure)?;
                        let Some(failure) = delegates.add(token(member), failure) else { continue };
                        Err(failure)
                    }
                    answer => answer,
                };
            *by = member;
            return result;
        }
        Err(delegates.end())
    }

    pub(super) async fn delegate_to(&self, member: MemberId, call: SlotCall) -> ApiResult<Answer> {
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
    pub async fn delegate_creation(
        &self,
        call: &SlotCall,
        refusal: ApiError,
        until: Instant,
    ) -> Result<Vec<(Generation, EnvelopeContent)>, SlotError> {
        // The other member has to know the current generation, options and members.
        let call = SlotCall { seen: self.cx.state.read(|state| state.applied()), ..call.clone() };
        let mut by = self.cx.me;
        let Answer::Slot(reply) =
            self.delegate(&call, Losses::of_call(&call), refusal, until, &mut by).await?
        else {
            return Err(unexpected_answer(by).into());
        };
        let created = match reply.answer {
            SlotAnswer::Created(created) if (1..=limits::OBJECTS_PER_BATCH_MAX).contains(&created.len()) => {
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
        Ok(opened.collect::<ApiResult<_>>()?)
    }

    /// Executes a delegated call with all checks of an ordinary one. It is not passed on again.
    pub async fn execute_delegated(&self, call: &SlotCall) -> ApiResult<Answer> {
        let until = self.cx.clock.now() + call.time_left();
        let answer = Box::pin(async { to_slot_result(self.delegated_answer(call).await) });
        let result = match self.cx.run_until(until, answer).await {
            Ok(answer) => {
                Ok(Answer::Slot(Box::new(SlotReply::new(self.cx.state.read(|s| s.applied()), answer))))
            }
            Err(failure) => Err(self.explain_missing_key(call, failure)),
        };
        self.quorum.wait_for_deletions(result).await
    }

    async fn delegated_answer(&self, call: &SlotCall) -> Result<SlotAnswer, SlotError> {
        self.wait_for_seen_index(call).await?;
        let caller = Caller::of_call(call);
        let permit = &self.permits.of_call(&caller, call, true)?;
        self.check_own_abilities(call)?;
        match &call.request {
            SlotRequest::Use { key, kind, mechanism, data } => {
                self.operations.slot_use(key, kind, mechanism, &data.0, permit).await
            }
            SlotRequest::ReadValue(object) => {
                Ok(Box::pin(self.reads.slot_read_value(*object, permit)).await?)
            }
            SlotRequest::Stream { .. } => Box::pin(self.streams.execute(call, permit)).await,
            SlotRequest::Wrap { mechanism, wrapping, key } => {
                self.operations.slot_wrap(mechanism, wrapping, key, permit).await
            }
            SlotRequest::Create { keep, by, .. } => {
                let created = self.slot_create_in_session(by, permit).await?;
                // A copy under the temporary name would outlive the deletion of the key.
                for object in created.iter().filter(|_| *keep != Persistence::Session) {
                    if let KeyRef::Session { name, .. } = object.key {
                        self.session_objects.forget(name);
                    }
                }
                Ok(SlotAnswer::Created(created))
            }
            SlotRequest::SetAttributes { key: KeyRef::Object(object), attributes, .. }
                if permit.is_operator() =>
            {
                Ok(SlotAnswer::Created(vec![self.release_for_primary(permit, *object, attributes).await?]))
            }
            _ => {
                Err(ApiError::new(FailureKind::BadRequest, "only the work of a token can be delegated")
                    .into())
            }
        }
    }
}

/// True if the tokens of two members can be expected to refuse the same calls.
pub(super) fn has_same_kind(state: &State, one: MemberId, other: MemberId) -> bool {
    let rows = state.member(one).zip(state.member(other));
    rows.is_some_and(|(one, other)| one.info.profile.is_same_kind(&other.info.profile))
}

/// The keys that a token needs for a request.
fn used_keys(request: &SlotRequest) -> Vec<&KeyRef> {
    match request {
        SlotRequest::Use { key, .. } | SlotRequest::Stream { key, .. } => vec![key],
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

// Decides which members get a call that a token has refused, and what the caller learns if none executes it. Pure.

/// The search for a member that can execute a request.
pub(super) struct Delegates<'a> {
    request: &'a SlotRequest,
    refusal: ApiError,
    /// The request may be wrong, so no token of the same kind as these is asked.
    refused_by: Vec<&'a TokenCapabilities>,
    /// The tokens that could not be asked, and why.
    unavailable: Vec<(Option<&'a TokenCapabilities>, String)>,
    /// An ambiguous error that no second token has confirmed.
    doubtful: Option<ApiError>,
}

impl<'a> Delegates<'a> {
    /// Begins with the refusal of the member that has this token.
    pub fn new(request: &'a SlotRequest, token: Option<&'a TokenCapabilities>, refusal: ApiError) -> Self {
        let refused_by = token.filter(|_| refusal.is_token_limit()).into_iter().collect();
        Self { request, refusal, refused_by, unavailable: Vec::new(), doubtful: None }
    }

    /// False if a token is known to refuse the request.
    pub fn may_execute(&self, token: &TokenCapabilities) -> bool {
        let key_use = self.request.key_use();
        key_use.is_none_or(|(mechanism, function)| token.missing_ability(mechanism, function).is_none())
            && !self.refused_by.iter().any(|refusing| refusing.is_same_kind(token))
            && !(self.refusal.is_token_limit() && token.generates_ivs() && self.encrypts_by(CKM_AES_GCM))
    }

    fn encrypts_by(&self, number: u64) -> bool {
        self.request
            .key_use()
            .is_some_and(|(mechanism, function)| (mechanism.number, function) == (number, CKF_ENCRYPT))
    }

    /// Adds the error of a member. Returns it if it is the final result.
    pub fn add(&mut self, token: Option<&'a TokenCapabilities>, failure: ApiError) -> Option<ApiError> {
        if failure.is_token_limit() {
            self.refused_by.extend(token);
            if !self.refusal.is_token_limit() {
                self.refusal = failure;
            }
        } else if failure.retry_advice() != RetryAdvice::Fail {
            self.unavailable.push((token, failure.message));
        } else if needs_second_opinion(self.request, &failure)
            && (self.doubtful.is_none() || lacks_retired_smk(&failure))
        {
            self.doubtful.get_or_insert(failure);
        } else if failure.kind != FailureKind::Unsupported {
            return Some(failure);
        }
        None
    }

    /// The error if no member has executed the request.
    pub fn end(self) -> ApiError {
        if let Some(failure) = self.doubtful {
            return failure;
        }
        let refusal = &self.refusal;
        match self.unavailable.iter().rfind(|(token, _)| token.is_none_or(|token| self.may_execute(token))) {
            // The caller need not wait, because it can choose the IV itself.
            _ if self.encrypts_by(CKM_KEYRAFT_AES_GCM) => {
                ApiError::pkcs11(CKR_MECHANISM_INVALID, format!("{refusal}. No other member can do this now"))
            }
            // Callers repeat the call after this kind, and do not count it against this member.
            Some((_, why)) => ApiError::new(
                FailureKind::NotPrimary { primary: None },
                format!("{refusal}. No other member can do this now: {why}"),
            ),
            None if refusal.is_token_limit() => self.refusal,
            None => ApiError::new(FailureKind::Refused, format!("{refusal}. No other member can do this")),
        }
    }
}

#[cfg(test)]
mod tests {
    use cryptoki_sys::{
        CKM_AES_KEY_WRAP, CKR_ARGUMENTS_BAD, CKR_DEVICE_ERROR, CKR_KEY_SIZE_RANGE,
        CKR_MECHANISM_PARAM_INVALID, CKR_SIGNATURE_INVALID,
    };
    use keyraft_core::domain::{Mechanism, ObjectId};

    use super::*;
    use crate::virtual_slot::mechanisms::tests::token;

    #[test]
    fn refused_parameter_is_tried_once_for_each_kind_of_token_and_keeps_its_code() {
        let (one, other, request) = (token(&[], false), token(&[], true), SlotRequest::Info);
        let limit = |code| ApiError::pkcs11(code, "refused").token_limit();
        let mut delegates = Delegates::new(&request, Some(&one), limit(CKR_KEY_SIZE_RANGE));
        assert_eq!(delegates.add(Some(&other), ApiError::new(FailureKind::Busy, "busy")), None);
        assert!(!delegates.may_execute(&one) && delegates.may_execute(&other));
        assert_eq!(delegates.add(Some(&other), limit(CKR_ARGUMENTS_BAD)), None);
        assert!(!delegates.may_execute(&other));
        assert_eq!(delegates.end().ckr(), CKR_KEY_SIZE_RANGE);
    }

    #[test]
    fn unsupported_call_waits_for_a_member_and_ends_with_wrong_data() {
        let request = SlotRequest::Info;
        let begin = || Delegates::new(&request, None, ApiError::new(FailureKind::Unsupported, "it cannot"));
        assert_eq!(begin().end().kind, FailureKind::Refused);
        let mut delegates = begin();
        assert_eq!(delegates.add(None, ApiError::new(FailureKind::NotInSync, "away")), None);
        assert_eq!(delegates.end().retry_advice(), RetryAdvice::RetryElsewhere);
        let wrong = ApiError::pkcs11(CKR_SIGNATURE_INVALID, "wrong");
        assert_eq!(begin().add(None, wrong.clone()), Some(wrong));
    }

    #[test]
    fn ambiguous_error_stands_if_a_second_token_agrees_or_there_is_none() {
        let key = || KeyRef::Object(ObjectId(1));
        let request =
            SlotRequest::Wrap { mechanism: Mechanism::plain(CKM_AES_KEY_WRAP), wrapping: key(), key: key() };
        let mut delegates =
            Delegates::new(&request, None, ApiError::new(FailureKind::Unsupported, "it cannot"));
        let failure = || ApiError::pkcs11(CKR_DEVICE_ERROR, "it failed");
        assert_eq!(delegates.add(None, failure()), None);
        assert_eq!(delegates.add(None, failure()), Some(failure()));
        assert_eq!(delegates.end(), failure());
    }

    #[test]
    fn refused_parameter_waits_only_for_another_kind_of_token() {
        let (older, other, request) = (token(&[], false), token(&[], true), SlotRequest::Info);
        let mut own = older.clone();
        own.record_parameters(&[], false);
        for (away, advice) in
            [(&own, RetryAdvice::Fail), (&older, RetryAdvice::Fail), (&other, RetryAdvice::RetryElsewhere)]
        {
            let refusal = ApiError::pkcs11(CKR_MECHANISM_PARAM_INVALID, "refused").token_limit();
            let mut delegates = Delegates::new(&request, Some(&own), refusal);
            assert_eq!(delegates.add(Some(away), ApiError::new(FailureKind::Busy, "busy")), None);
            assert_eq!(delegates.end().retry_advice(), advice);
        }
    }
}
