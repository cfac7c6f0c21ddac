//! C_SetPIN, C_InitPIN and C_InitToken, and the encryption of the hashes after a rotation.

use super::Logins;
use crate::context::internal;
use crate::telemetry::LogThrottle;
use crate::transport::random_bytes;
use crate::virtual_slot::pin;
use crate::virtual_slot::pin::{PinError, PinVerifier};
use cryptoki_sys::{CKR_FUNCTION_REJECTED, CKR_PIN_INVALID, CKR_PIN_LEN_RANGE, CKR_USER_NOT_LOGGED_IN};
use keyraft_core::domain::{Generation, RequestId, Role};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, Change, FailureKind, SecretBytes, SlotAnswer, SlotCall};
use keyraft_state::{Command, PinHash};
use std::sync::Arc;
use tracing::warn;

/// The error for a text that is not allowed as a PIN, or cannot be checked here.
pub(super) fn refused(error: PinError) -> ApiError {
    match error {
        PinError::Length => ApiError::pkcs11(CKR_PIN_LEN_RANGE, error),
        PinError::Text => ApiError::pkcs11(CKR_PIN_INVALID, error),
        PinError::NoKey(_) => ApiError::new(FailureKind::NotInSync, error),
        PinError::Hash => internal(error),
    }
}

impl Logins {
    /// C_SetPIN: for the role that is logged in, or for the user.
    pub(super) async fn slot_set_pin(
        &self,
        call: &SlotCall,
        change: Change,
        old: &SecretBytes,
        new: &SecretBytes,
    ) -> ApiResult<SlotAnswer> {
        pin::check_new(new).map_err(refused)?;
        let role = call.ticket.as_ref().map_or(Role::User, |ticket| ticket.role);
        if !self.was_set_by(role, change) {
            self.ticket_role(call)?;
            let version = self.cx.state.read(|state| state.pins().pin(role).version);
            self.authenticate(self.pin_attempt(call, role, old, change.request)).await?;
            let hash = self.hash_pin(role, new).await?;
            self.put_pin(role, Some(hash), version, Some(change.request)).await?;
        }
        if call.ticket.as_ref().is_none_or(|ticket| ticket.pin.is_none()) {
            return Ok(SlotAnswer::Done);
        }
        // The old ticket became invalid with the old PIN. The caller logs in again, because the id of the
        // change is no secret, and repeating it proves nothing. Another PIN needs another attempt id.
        let attempt = RequestId { sequence: !change.request.sequence, ..change.request };
        self.authenticate(self.pin_attempt(call, role, new, attempt)).await.map(SlotAnswer::Ticket)
    }

    /// True if this change was already made.
    fn was_set_by(&self, role: Role, change: Change) -> bool {
        self.cx.state.read(|state| state.pins().pin(role).by == Some(change.request))
    }

    /// C_InitPIN: the security officer sets the user's PIN, which resets all counters of wrong PINs.
    pub(super) async fn slot_init_pin(
        &self,
        call: &SlotCall,
        change: Change,
        new: &SecretBytes,
    ) -> ApiResult<SlotAnswer> {
        if self.ticket_role(call)? != Some(Role::SecurityOfficer) {
            let text = "only the security officer sets the user's PIN: log in as CKU_SO first";
            return Err(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, text));
        }
        if !self.was_set_by(Role::User, change) {
            let version = self.cx.state.read(|state| state.pins().pin(Role::User).version);
            let until = self.cx.clock.now() + call.time_left();
            let hash = self.cx.run_until(until, Box::pin(self.hash_pin(Role::User, new))).await?;
            self.put_pin(Role::User, Some(hash), version, Some(change.request)).await?;
        }
        Ok(SlotAnswer::Done)
    }

    async fn reencrypt_pin(&self, role: Role) -> ApiResult<()> {
        let (pin, target) = self.cx.state.read(|state| {
            // A member without the new envelope key could not check any login.
            let target = state.writable_generation().filter(|_| state.is_generation_distributed());
            (state.pins().pin(role).clone(), target)
        });
        let (Some(old), Some(target)) = (pin.hash, target) else { return Ok(()) };
        if old.generation == target {
            return Ok(());
        }
        let verifier = PinVerifier::open(&self.keys, role, &old).map_err(refused)?;
        let hash = self.seal_pin(role, &verifier, target)?;
        self.cx.propose_simple(Command::ReencryptPin { role, version: pin.version, hash }).await.map(|_| ())
    }

    async fn hash_pin(&self, role: Role, pin: &SecretBytes) -> ApiResult<PinHash> {
        let salt = random_bytes().map_err(internal)?;
        let pin = pin.clone();
        let verifier = self.hashing(move || PinVerifier::new(&pin, salt)).await?;
        self.seal_pin(role, &verifier, self.keyring.writable_generation().await?)
    }

    fn seal_pin(&self, role: Role, verifier: &PinVerifier, generation: Generation) -> ApiResult<PinHash> {
        let key = self.keyring.envelope_key(generation)?;
        let nonce = random_bytes().map_err(internal)?;
        verifier.seal((generation, &key), role, nonce).map_err(refused)
    }

    async fn put_pin(
        &self,
        role: Role,
        hash: Option<PinHash>,
        follows: u32,
        by: Option<RequestId>,
    ) -> ApiResult<()> {
        self.cx.propose_simple(Command::SetPin { role, hash, follows, by }).await.map(|_| ())
    }

    /// An operator sets a PIN. Runs at the primary.
    pub async fn set_pin(&self, role: Role, new: &SecretBytes) -> ApiResult<Answer> {
        let version = self.cx.state.read(|state| state.pins().pin(role).version);
        let hash = self.hash_pin(role, new).await?;
        self.put_pin(role, Some(hash), version, None).await?;
        Ok(Answer::Done)
    }

    /// C_InitToken: deletes all objects and the user's PIN.
    pub async fn slot_init_token(
        &self,
        call: &SlotCall,
        change: Change,
        so_pin: &SecretBytes,
        delete_objects: impl Future<Output = ApiResult<()>>,
    ) -> ApiResult<SlotAnswer> {
        if !self.cx.state.read(|state| state.options().allow_init_token) {
            let text = "C_InitToken deletes every key of the group, which the option allow_init_token \
                        forbids: an operator allows it with 'keyraft option set allow_init_token true'";
            return Err(ApiError::pkcs11(CKR_FUNCTION_REJECTED, text));
        }
        self.authenticate(self.pin_attempt(call, Role::SecurityOfficer, so_pin, change.request)).await?;
        if !self.was_set_by(Role::User, change) {
            delete_objects.await?;
            let version = self.cx.state.read(|state| state.pins().pin(Role::User).version);
            self.put_pin(Role::User, None, version, Some(change.request)).await?;
        }
        Ok(SlotAnswer::Done)
    }

    /// While this member is the primary, moves the hashes of the PINs to the current generation.
    pub async fn reencrypt_pins_loop(self: Arc<Self>) {
        let warnings = LogThrottle::default();
        loop {
            tokio::time::sleep(limits::MEMBER_HEARTBEAT).await;
            for role in [Role::User, Role::SecurityOfficer] {
                // Other errors come from elections and concurrent changes, and end by themselves.
                if self.cx.leads()
                    && let Err(error @ ApiError { kind: FailureKind::Internal, .. }) =
                        self.reencrypt_pin(role).await
                    && warnings.should_log(role, self.cx.clock.now())
                {
                    warn!(code = Event::PinNotReencrypted.code(), %role, %error, "a PIN delays the rotation");
                }
            }
        }
    }
}
