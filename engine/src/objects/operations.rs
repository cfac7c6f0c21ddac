//! Operations with keys. They do not use the log, so a deletion or a loss of the lease can overtake them. Each is
//! therefore checked again after the token has worked, before its result is returned.

use super::call::{SlotError, SlotResult, use_limit};
use super::lookup::Lookup;
use super::session_objects::SessionObjects;
use crate::context::{Context, token_failure};
use crate::keyring::Keyring;
use crate::serving::Serving;
use crate::virtual_slot::mechanisms;
use cryptoki_sys::{CKR_KEY_HANDLE_INVALID, CKR_WRAPPING_KEY_HANDLE_INVALID};
use keyraft_core::domain::{ContentKey, KeyAlgorithm, Mechanism, Parameters, PartitionId, UseKind};
use keyraft_core::limits;
use keyraft_policy::key_uses::{KeyUsage, may_use, may_wrap};
use keyraft_policy::{ObjectFlags, Permit};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, KeyRef, SecretBytes, SlotAnswer};
use keyraft_token::{Pace, Token, TokenError, UsedKey};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Has the token sign, encrypt and wrap, between the checks that precede and follow it.
#[derive(derive_new::new)]
pub(crate) struct Operations {
    cx: Arc<Context>,
    token: Token,
    keyring: Arc<Keyring>,
    serving: Arc<Serving>,
    session_objects: Arc<SessionObjects>,
    lookup: Arc<Lookup>,
}

impl Operations {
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
            (KeyRef::Object(object), None) => self
                .lookup
                .linearizable_lookup(permit.partition(), *object, usage.bad_handle())
                .await
                .map(Some),
            (_, version) => Ok(version),
        }
    }

    /// Uses a key on the calling thread. Whatever would have to be waited for is an error that permits a retry.
    pub(super) fn try_use_key_inline(
        &self,
        key: &KeyRef,
        kind: &UseKind,
        mechanism: &Mechanism,
        data: &[u8],
        permit: &Permit<'_>,
    ) -> Result<SlotAnswer, SlotError> {
        let (usage, before) = (KeyUsage::from(kind), permit.version_of(key));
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
            mechanisms::check_use(traits.algorithm, kind, mechanism, data)?;
            let is_private = matches!(usage, KeyUsage::Sign | KeyUsage::SignRecover | KeyUsage::Decrypt);
            ApiResult::Ok(match traits.algorithm.filter(|_| is_private) {
                Some(key) if key.is_large_rsa() => Pace::Slow,
                Some(KeyAlgorithm::Rsa { bits: 2049.. }) => Pace::Moderate,
                _ => Pace::Quick,
            })
        };
        match key {
            KeyRef::Object(object) => {
                let (traits, used) =
                    self.lookup.known_key(*object, version.ok_or_else(|| usage.unknown())?)?;
                let pace = check(&traits)?;
                self.lookup.check_ring_minimum(*object, usage.flag())?;
                if usage == KeyUsage::Encrypt && matches!(mechanism.parameters, Parameters::Gcm { .. }) {
                    self.keyring.uses.count_version(*object, || self.lookup.ring_version(*object).is_some());
                }
                Ok((used, pace))
            }
            KeyRef::Session { name, sealed } => {
                let opened = self.session_objects.open(*name, sealed.as_deref(), usage.bad_handle())?;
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

    pub(super) async fn slot_wrap(
        &self,
        mechanism: &Mechanism,
        wrapping: &KeyRef,
        key: &KeyRef,
        permit: &Permit<'_>,
    ) -> Result<SlotAnswer, SlotError> {
        self.check_may_serve(permit)?;
        let before = (
            self.lookup.version_of(permit.partition(), wrapping),
            self.lookup.version_of(permit.partition(), key),
        );
        let by = self.lookup.open_object(permit, wrapping, CKR_WRAPPING_KEY_HANDLE_INVALID).await?;
        let target = self.lookup.open_object(permit, key, CKR_KEY_HANDLE_INVALID).await?;
        may_wrap(&by.content.record, &self.lookup.record_for(&target, permit), mechanism.number, permit)?;
        let (wrapping_type, key_type) = (by.content.record.algorithm, target.content.record.algorithm);
        mechanisms::check_wrap(wrapping_type, mechanism, key_type, self.token.profile())?;
        let token = self.token.for_client(permit.token_share());
        let wrap = token.wrap_key(mechanism, by.used_key(), target.used_key());
        let wrapped = self.with_timeout(self.token.timeouts().use_key, wrap).await?;
        self.serving.check_lease()?;
        self.check_still_exists(permit.partition(), wrapping, KeyUsage::Wrap)?;
        self.check_still_exists(permit.partition(), key, KeyUsage::Sign)?;
        if before
            != (
                self.lookup.version_of(permit.partition(), wrapping),
                self.lookup.version_of(permit.partition(), key),
            )
        {
            let by = self.lookup.open_object(permit, wrapping, CKR_WRAPPING_KEY_HANDLE_INVALID).await?;
            let target = self.lookup.open_object(permit, key, CKR_KEY_HANDLE_INVALID).await?;
            may_wrap(&by.content.record, &self.lookup.record_for(&target, permit), mechanism.number, permit)?;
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
        let result = tokio::time::timeout(limit, work)
            .await
            .map_err(|_| timeout_error(&self.cx, &self.token, limit))?;
        result.map_err(|error| token_failure(self.cx.me, &error))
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
        if let KeyRef::Object(object) = key {
            self.lookup.check_ring_minimum(*object, usage.flag())?;
        }
        match (key, self.lookup.version_of(permit.partition(), key)) {
            (KeyRef::Object(_), None) => Err(usage.unknown()),
            (KeyRef::Object(object), Some(now)) if Some(now) != before => {
                let (traits, _) = self.lookup.known_key(*object, now)?;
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

    /// Checks whether this member may use keys for a caller. A standby member executes delegated calls, because
    /// no active member could.
    pub(super) fn check_may_serve(&self, permit: &Permit<'_>) -> ApiResult<()> {
        if permit.is_delegated() {
            self.serving.check_may_answer()
        } else {
            self.serving.check_may_use_keys()
        }
    }
}

/// The token did not complete the operation in time.
pub(super) fn timeout_error(cx: &Context, token: &Token, limit: Duration) -> ApiError {
    let me = cx.named(cx.me);
    if token.is_hung() {
        return ApiError::new(FailureKind::TokenFailed, format!("the token of {me} does not answer"));
    }
    let seconds = limit.as_secs();
    let text = format!("the token of {me} is busy: it did not get to this request in {seconds} s");
    ApiError::new(FailureKind::Busy, text)
}
