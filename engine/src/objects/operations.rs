//! Operations with keys. They do not use the log.

use super::{ObjectRef, Objects, OpenedObject, SlotError, SlotResult, to_slot_result, use_limit};
use crate::context::token_failure;
use crate::virtual_slot::inputs;
use cryptoki_sys::{CKR_KEY_HANDLE_INVALID, CKR_WRAPPING_KEY_HANDLE_INVALID};
use keyraft_core::domain::{
    ContentKey, KeyAlgorithm, Mechanism, ObjectClass, ObjectId, Parameters, PartitionId, UseKind,
    is_slow_signature,
};
use keyraft_core::limits;
use keyraft_policy::key_uses::{KeyUsage, may_use, may_wrap};
use keyraft_policy::{Action, Caller, ObjectFlags, Permit, Refusal};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, FailureKind, KeyRef, RetryAdvice, SecretBytes, SlotAnswer, SlotCall,
    SlotRequest, StreamAction, StreamStep,
};
use keyraft_token::{Pace, TokenError, UsedKey};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

impl Objects {
    pub(super) async fn slot_use(
        &self,
        key: &KeyRef,
        kind: &UseKind,
        mechanism: &Mechanism,
        data: &[u8],
        permit: &Permit<'_>,
    ) -> Result<SlotAnswer, SlotError> {
        let usage = KeyUsage::from(kind);
        let before = self.used_version(key, usage, permit).await?;
        let (used, pace) = self.permitted_key((key, before), kind, mechanism, data, permit)?;
        let token = self.token.for_client(permit.token_share()).at_pace(pace);
        let output = self
            .with_timeout(
                use_limit(kind, mechanism, self.token.timeouts()),
                token.operate(used, kind, mechanism, data),
            )
            .await?;
        self.check_still_allowed(key, before, usage, mechanism, permit)?;
        Ok(SlotAnswer::Output(SecretBytes(output)))
    }

    /// The version of the key that a call uses. One that the permit lacks is searched at the read index.
    pub(super) async fn used_version(
        &self,
        key: &KeyRef,
        usage: KeyUsage,
        permit: &Permit<'_>,
    ) -> ApiResult<Option<ContentKey>> {
        match (key, permit.version_of(key)) {
            (KeyRef::Object(object), None) => {
                self.linearizable_lookup(permit.partition(), *object, usage.bad_handle()).await.map(Some)
            }
            (_, version) => Ok(version),
        }
    }

    /// Uses a key, or adds a part to a stream, on the calling thread. None if something has to be waited for, or if
    /// another member has to be asked.
    pub fn try_slot_call_inline(&self, caller: &Caller, call: &SlotCall) -> Option<ApiResult<Answer>> {
        let is_use = match &call.request {
            _ if call.is_to_member_slot() => return None,
            SlotRequest::Use { kind, mechanism, .. } if !is_slow_signature(kind, mechanism) => true,
            SlotRequest::Stream {
                step: StreamStep::Continue { id, action: StreamAction::Update(_), .. },
                ..
            } if id.member == self.cx.me => false,
            _ => return None,
        };
        let (index, decision) = self.cx.state.read(|state| {
            let must_wait =
                state.applied() < call.seen || is_use && call.is_distributed_in(state.options().service_mode);
            (!must_wait).then(|| (state.applied(), self.authorize(state, caller, Action::Call(call), false)))
        })?;
        let permit = &match decision {
            Ok(permit) => permit,
            Err(Refusal::Call(failure)) if is_use => return self.final_inline(failure).map(Err),
            // A refusal in the partition is final only at the read index.
            Err(_) => return None,
        };
        let mut answer = if let SlotRequest::Use { key, kind, mechanism, data } = &call.request {
            match to_slot_result(self.try_use_key_inline(call, key, kind, mechanism, &data.0, permit)) {
                Ok(answer) => answer,
                Err(failure) => return self.final_inline(failure).map(Err),
            }
        } else {
            self.try_update_stream_inline(call, permit)?
        };
        let restricted = self.cx.state.read(|state| permit.restrict(state, &mut answer));
        Some(restricted.map(|()| Answer::Slot(Box::new(self.slot_reply(index, answer)))))
    }

    /// None for an error after which the other path waits, or asks another member.
    fn final_inline(&self, failure: ApiError) -> Option<ApiError> {
        let goes_on = failure.is_not_found() && self.cx.needs_lease()
            || failure.kind == FailureKind::Unsupported
            || failure.is_token_limit() && self.has_other_kind_of_token()
            || failure.retry_advice() != RetryAdvice::Fail
            || failure.is_doubtful();
        (!goes_on).then_some(failure)
    }

    fn try_use_key_inline(
        &self,
        call: &SlotCall,
        key: &KeyRef,
        kind: &UseKind,
        mechanism: &Mechanism,
        data: &[u8],
        permit: &Permit<'_>,
    ) -> Result<SlotAnswer, SlotError> {
        let (usage, before) = (KeyUsage::from(kind), permit.version_of(key));
        self.check_own_abilities(call)?;
        if let (KeyRef::Object(object), None) = (key, before) {
            let text = format!("{} does not know object {object} yet", self.cx.me);
            return Err(ApiError::new(FailureKind::NotInSync, text).into());
        }
        let (used, pace @ (Pace::Quick | Pace::Moderate)) =
            self.permitted_key((key, before), kind, mechanism, data, permit)?
        else {
            return Err(ApiError::new(FailureKind::Busy, "the operation has to wait for its turn").into());
        };
        let output = self
            .token
            .for_client(permit.token_share())
            .at_pace(pace)
            .operate_blocking(&used, kind, mechanism, data);
        let output = output.map_err(|error| token_failure(self.cx.me, &error))?;
        self.check_still_allowed(key, before, usage, mechanism, permit)?;
        self.operation_log.record_caller(call);
        Ok(SlotAnswer::Output(SecretBytes(output)))
    }

    /// The key for the token and how long it takes, if the operation is permitted and its inputs fit.
    pub(super) fn permitted_key(
        &self,
        (key, version): (&KeyRef, Option<ContentKey>),
        kind: &UseKind,
        mechanism: &Mechanism,
        data: &[u8],
        permit: &Permit<'_>,
    ) -> Result<(UsedKey, Pace), SlotError> {
        self.check_may_serve(permit)?;
        let usage = KeyUsage::from(kind);
        let check = |traits: &ObjectFlags| {
            may_use(traits, usage, mechanism.number, permit)?;
            inputs::check_use(traits.algorithm, kind, mechanism, data)?;
            let is_private = matches!(usage, KeyUsage::Sign | KeyUsage::SignRecover | KeyUsage::Decrypt);
            ApiResult::Ok(match traits.algorithm.filter(|_| is_private) {
                Some(key) if key.is_large_rsa() => Pace::Slow,
                Some(KeyAlgorithm::Rsa { bits: 2049.. }) => Pace::Moderate,
                _ => Pace::Quick,
            })
        };
        match key {
            KeyRef::Object(object) => {
                let (traits, used) = self.known_key(*object, version.ok_or_else(|| usage.unknown())?)?;
                let pace = check(&traits)?;
                if usage == KeyUsage::Encrypt && matches!(mechanism.parameters, Parameters::Gcm { .. }) {
                    self.keyring.uses.count_version(*object, || self.version_by_label(*object).is_some());
                }
                Ok((used, pace))
            }
            KeyRef::Session { name, sealed } => {
                let opened = self.open_session_object(*name, sealed.as_deref(), usage.bad_handle())?;
                let pace = check(&opened.traits)?;
                let used = match &opened.public {
                    Some(public) => UsedKey::Public(public.clone()),
                    None => UsedKey::Session {
                        name: *name,
                        content: Some((opened.generation, opened.content.clone())),
                    },
                };
                Ok((used, pace))
            }
        }
    }

    /// The properties of an object that an operation needs. Its envelope is only decrypted if the index of
    /// objects is not up to date.
    pub fn known_key(&self, object: ObjectId, name: ContentKey) -> ApiResult<(ObjectFlags, UsedKey)> {
        let entry = self.index.entry(object).filter(|entry| entry.version == name.version);
        let (traits, public) = match entry {
            Some(entry) => (entry.traits.clone(), entry.public_key().map(Arc::new)),
            None => {
                let record = self.keyring.record(name)?;
                let traits = ObjectFlags::of(&record);
                (traits, (record.class == ObjectClass::PublicKey).then(|| Arc::new(record)))
            }
        };
        Ok((traits, public.map_or(UsedKey::Replicated(object), UsedKey::Public)))
    }

    pub(super) async fn slot_wrap(
        &self,
        mechanism: &Mechanism,
        wrapping: &KeyRef,
        key: &KeyRef,
        permit: &Permit<'_>,
    ) -> Result<SlotAnswer, SlotError> {
        self.check_may_serve(permit)?;
        let before =
            (self.version_of(permit.partition(), wrapping), self.version_of(permit.partition(), key));
        let by = self.open_object(permit, wrapping, CKR_WRAPPING_KEY_HANDLE_INVALID).await?;
        let target = self.open_object(permit, key, CKR_KEY_HANDLE_INVALID).await?;
        may_wrap(&by.content.record, &self.record_for(&target, permit), mechanism.number, permit)?;
        let (wrapping_type, key_type) = (by.content.record.algorithm, target.content.record.algorithm);
        inputs::check_wrap(wrapping_type, mechanism, key_type, self.token.profile())?;
        let token = self.token.for_client(permit.token_share());
        let wrap = token.wrap_key(mechanism, by.used_key(), target.used_key());
        let wrapped = self.with_timeout(self.token.timeouts().use_key, wrap).await?;
        self.serving.check_lease()?;
        self.check_still_exists(permit.partition(), wrapping, KeyUsage::Wrap)?;
        self.check_still_exists(permit.partition(), key, KeyUsage::Sign)?;
        if before != (self.version_of(permit.partition(), wrapping), self.version_of(permit.partition(), key))
        {
            let by = self.open_object(permit, wrapping, CKR_WRAPPING_KEY_HANDLE_INVALID).await?;
            let target = self.open_object(permit, key, CKR_KEY_HANDLE_INVALID).await?;
            may_wrap(&by.content.record, &self.record_for(&target, permit), mechanism.number, permit)?;
        }
        Ok(SlotAnswer::Output(SecretBytes(Zeroizing::new(wrapped))))
    }

    pub(super) async fn slot_random(&self, bytes: u32, permit: &Permit<'_>) -> SlotResult {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        if bytes > limits::RANDOM_MAX_BYTES {
            let text = format!("more than {} random bytes in one call", limits::RANDOM_MAX_BYTES);
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        self.serving.check_may_answer()?;
        let token = self.token.for_client(permit.token_share());
        let random = self.with_timeout(token.timeouts().use_key, token.random(bytes)).await;
        let output = random.map_err(|failure| match failure.kind {
            // The request is valid: another member's token can execute what this one cannot.
            FailureKind::Refused => ApiError::new(FailureKind::TokenFailed, failure.message),
            _ => failure,
        })?;
        Ok(SlotAnswer::Output(SecretBytes(output)))
    }

    /// Limits the time of a token's operation. A token that exceeds it counts as failed only if no other
    /// operation completes either.
    pub(super) async fn with_timeout<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<T, TokenError>>,
    ) -> ApiResult<T> {
        let result = tokio::time::timeout(limit, work).await.map_err(|_| self.timeout_error(limit))?;
        result.map_err(|error| token_failure(self.cx.me, &error))
    }

    /// The token did not complete the operation in time.
    pub(super) fn timeout_error(&self, limit: Duration) -> ApiError {
        let me = self.cx.named(self.cx.me);
        if self.token.is_hung() {
            return ApiError::new(FailureKind::TokenFailed, format!("the token of {me} does not answer"));
        }
        let seconds = limit.as_secs();
        let text = format!("the token of {me} is busy: it did not get to this request in {seconds} s");
        ApiError::new(FailureKind::Busy, text)
    }

    /// The current version of a finalized key.
    pub(super) fn version_of(&self, partition: PartitionId, key: &KeyRef) -> Option<ContentKey> {
        match key {
            KeyRef::Object(object) => self.cx.active_content(partition, *object),
            KeyRef::Session { .. } => None,
        }
    }

    /// Refuses the result if the key was deleted, or its permission was removed, after the token started.
    pub(super) fn check_still_allowed(
        &self,
        key: &KeyRef,
        before: Option<ContentKey>,
        usage: KeyUsage,
        mechanism: &Mechanism,
        permit: &Permit<'_>,
    ) -> ApiResult<()> {
        self.serving.check_lease()?;
        match (key, self.version_of(permit.partition(), key)) {
            (KeyRef::Object(_), None) => Err(usage.unknown()),
            (KeyRef::Object(object), Some(now)) if Some(now) != before => {
                let (traits, _) = self.known_key(*object, now)?;
                may_use(&traits, usage, mechanism.number, permit)
            }
            _ => Ok(()),
        }
    }

    /// Refuses the result if the key was deleted while the token was working: it would be returned after the
    /// answer of the deletion.
    fn check_still_exists(&self, partition: PartitionId, key: &KeyRef, usage: KeyUsage) -> ApiResult<()> {
        match key {
            KeyRef::Object(object) if self.cx.active_content(partition, *object).is_none() => {
                Err(usage.unknown())
            }
            KeyRef::Object(_) | KeyRef::Session { .. } => Ok(()),
        }
    }
}

impl OpenedObject {
    /// The key for the token.
    pub(super) fn used_key(&self) -> UsedKey {
        if self.content.record.class == ObjectClass::PublicKey {
            return UsedKey::Public(Arc::new(self.content.record.clone()));
        }
        match self.which {
            ObjectRef::Replicated(object) => UsedKey::Replicated(object),
            ObjectRef::Session(name) => {
                UsedKey::Session { name, content: Some((self.generation, self.content.clone())) }
            }
        }
    }
}
