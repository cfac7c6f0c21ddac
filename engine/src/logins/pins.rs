//! C_SetPIN, C_InitPIN, C_InitToken and `pin set`.
//!
//! A change names the version that it follows, so a delayed request cannot undo a later one. An old PIN that is kept
//! for a while logs in, but sets no PIN: otherwise its thief could take the partition over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use cryptoki_sys::{CKR_FUNCTION_REJECTED, CKR_PIN_INVALID, CKR_PIN_LEN_RANGE, CKR_USER_NOT_LOGGED_IN};
use keyraft_core::domain::{
    AbsentMachine, Generation, LogIndex, Name, PartitionId, Principal, RequestId, Role,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, Change, FailureKind, SecretBytes, SlotAnswer, SlotCall};
use keyraft_state::{PinChange, PinHash, PinId, Rejection, RequestContext, State};
use tracing::warn;

use super::{Logins, not_logged_in};
use crate::context::{internal, rejection_failure};
use crate::telemetry::LogThrottle;
use crate::timer::next_tick;
use crate::transport::random_bytes;
use crate::virtual_slot::pin::{self, PinError, PinVerifier};

/// The error for a text that is not allowed as a PIN, or cannot be checked here.
pub(super) fn refused(error: PinError) -> ApiError {
    match error {
        PinError::Length => ApiError::pkcs11(CKR_PIN_LEN_RANGE, error),
        PinError::Text => ApiError::pkcs11(CKR_PIN_INVALID, error),
        PinError::NoKey(_) => ApiError::new(FailureKind::NotInSync, error),
        PinError::Hash => internal(error),
    }
}

/// The error for a rejection that advises `pin set`. Without the partition, that would end the logins of `default`.
pub(super) fn pin_failure(state: &State, partition: PartitionId, rejection: &Rejection) -> ApiError {
    let mut failure = rejection_failure(rejection);
    if let Some(name) = state.partitions().shown(partition) {
        failure.message = failure.message.replace("pin set", &format!("pin set --partition {name}"));
    }
    failure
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
        let id = (call.partition(), role);
        if !self.was_set_by(id, change) {
            self.ticket_role(call)?;
            let follows = self.cx.state.read(|state| state.pin(id).version);
            self.authenticate(self.pin_attempt(call, role, old, change.request)).await?;
            let hash = self.hash_pin(id, new).await?;
            self.put_pin(
                &call.who,
                id,
                PinChange::Set { hash: Some(hash), follows, by: Some(change.request) },
            )
            .await?;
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
    fn was_set_by(&self, id: PinId, change: Change) -> bool {
        self.cx.state.read(|state| state.pin(id).by == Some(change.request))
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
        let id = (call.partition(), Role::User);
        if !self.was_set_by(id, change) {
            let follows = self.cx.state.read(|state| state.pin(id).version);
            // A login with an old PIN sets no PIN.
            call.ticket
                .iter()
                .try_for_each(|ticket| {
                    self.cx.state.read(|state| self.check_ticket(state, call, ticket, false))
                })
                .map_err(not_logged_in)?;
            let until = self.cx.clock.now() + call.time_left();
            let hash = self.cx.run_until(until, Box::pin(self.hash_pin(id, new))).await?;
            self.put_pin(
                &call.who,
                id,
                PinChange::Set { hash: Some(hash), follows, by: Some(change.request) },
            )
            .await?;
        }
        Ok(SlotAnswer::Done)
    }

    async fn hash_pin(&self, id: PinId, pin: &SecretBytes) -> ApiResult<PinHash> {
        let salt = random_bytes().map_err(internal)?;
        let pin = pin.clone();
        let verifier = self.hashing(move || PinVerifier::new(&pin, salt)).await?;
        self.seal_pin(id, &verifier, self.keyring.writable_generation().await?)
    }

    pub(super) fn seal_pin(
        &self,
        id: PinId,
        verifier: &PinVerifier,
        generation: Generation,
    ) -> ApiResult<PinHash> {
        let key = self.keyring.envelope_key(generation)?;
        let nonce = random_bytes().map_err(internal)?;
        verifier.seal((generation, &key), id, nonce).map_err(refused)
    }

    pub(super) async fn put_pin(&self, who: &Principal, id: PinId, change: PinChange) -> ApiResult<Answer> {
        self.cx.propose_simple(self.pin_command(who, id, change)).await
    }

    /// An operator sets a PIN. Runs at the primary.
    pub async fn set_pin(
        &self,
        id: PinId,
        new: &SecretBytes,
        request: Option<RequestContext>,
    ) -> ApiResult<Answer> {
        if let Some(answer) = self.cx.earlier_answer(request) {
            return answer;
        }
        let follows = self.cx.state.read(|state| state.pin(id).version);
        self.check_replaces_known_pin(id, new).await?;
        let hash = Some(self.hash_pin(id, new).await?);
        let change = PinChange::Set { hash, follows, by: None };
        self.cx.propose_simple(self.pin_command(&Principal::operator(), id, change).once(request)).await
    }

    /// Setting a PIN ends the report that a removed machine knows it, so it has to be another PIN.
    async fn check_replaces_known_pin(&self, id: PinId, new: &SecretBytes) -> ApiResult<()> {
        let machines = self.cx.state.read(State::absent_machines);
        let knowing = machines.iter().find(|machine| id.0.is_default() && machine.pins.contains(&id.1));
        let Some(AbsentMachine { member, .. }) = knowing else { return Ok(()) };
        let (current, _) = self.valid_pins(id, false)?;
        if !current.verifier.accepts(&self.derive_key(&current, new).await?) {
            return Ok(());
        }
        let text = format!(
            "the machine of the removed member {member} knows this PIN, so nothing was changed. Choose another PIN, or wipe \
             the machine and run 'keyraft member remove {member} --machine wiped'. To only unlock clients, add --keep-old"
        );
        Err(ApiError::new(FailureKind::Refused, text))
    }

    /// Like [`Self::set_pin`], in a named partition. The old PIN stays valid for `seconds`.
    pub async fn set_partition_pin(
        &self,
        name: &Name,
        role: Role,
        new: &SecretBytes,
        seconds: u64,
        request: Option<RequestContext>,
    ) -> ApiResult<Answer> {
        pin::check_new(new).map_err(refused)?;
        if seconds > limits::KEEP_OLD_PIN_MAX_SECONDS {
            let text = "an old PIN is kept for at most a year: use a shorter --keep-old";
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        self.quorum.wait_read_index_with_retry().await?;
        if let Some(answer) = self.cx.earlier_answer(request) {
            return answer;
        }
        let found = self
            .cx
            .state
            .read(|state| state.partitions().named(name).map(|(partition, _)| (partition, role)));
        let id = found.map_err(|missing| rejection_failure(&missing.into()))?;
        if seconds == 0 || self.cx.state.read(|state| state.pin(id).hash.is_none()) {
            return self.set_pin(id, new, request).await;
        }
        let (current, old) = self.valid_pins(id, true)?;
        // A repeated request must not make the new PIN the old one.
        let hash = if current.verifier.accepts(&self.derive_key(&current, new).await?) {
            None
        } else if old.is_some() {
            let text = format!(
                "the partition '{name}' still keeps an old {role} PIN, and cannot keep two. Nothing was changed. To \
                 end the old one, set the current PIN again with --keep-old 1s. To end both, omit --keep-old"
            );
            return Err(ApiError::new(FailureKind::BadRequest, text));
        } else {
            Some(self.hash_pin(id, new).await?)
        };
        let change = PinChange::SetKeepingOld { hash, follows: current.version, seconds };
        self.cx.propose_simple(self.pin_command(&Principal::operator(), id, change).once(request)).await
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
            let text = "C_InitToken deletes every key of the token, which the option allow_init_token \
                        forbids: an operator allows it with 'keyraft option set allow_init_token true'";
            return Err(ApiError::pkcs11(CKR_FUNCTION_REJECTED, text));
        }
        self.authenticate(self.pin_attempt(call, Role::SecurityOfficer, so_pin, change.request)).await?;
        let id = (call.partition(), Role::User);
        if !self.was_set_by(id, change) {
            delete_objects.await?;
            let follows = self.cx.state.read(|state| state.pin(id).version);
            self.put_pin(&call.who, id, PinChange::Set { hash: None, follows, by: Some(change.request) })
                .await?;
        }
        Ok(SlotAnswer::Done)
    }
}

// What the primary does with PINs by itself.

impl Logins {
    /// While this member is the primary, moves the hashes of the PINs to the current generation.
    pub async fn reencrypt_pins_loop(self: Arc<Self>) {
        let warnings = LogThrottle::default();
        // No hash is stored under an older generation, so a finished one needs no further search.
        let mut finished = None;
        loop {
            next_tick(limits::MEMBER_HEARTBEAT).await;
            // A member without the new envelope key could not check any login.
            let target = self
                .cx
                .state
                .read(|state| state.writable_generation().filter(|_| state.is_generation_distributed()));
            let Some(target) = target.filter(|_| target != finished && self.cx.leads()) else { continue };
            let outdated = self.cx.state.read(|state| outdated_hashes(state, target));
            finished = outdated.is_empty().then_some(target);
            for (id @ (partition, role), version, hash) in outdated {
                let Err(error) = self.reencrypt_pin(id, version, &hash, target).await else { continue };
                // Other errors come from elections and concurrent changes, and end by themselves.
                if error.kind == FailureKind::Internal && warnings.should_log(role, self.cx.clock.now()) {
                    let partition = self.cx.state.read(|state| state.partitions().shown(partition));
                    warn!(code = Event::PinNotReencrypted.code(), %role, partition, %error, "a PIN delays the rotation");
                }
                if !self.cx.leads() || self.cx.state.read(State::writable_generation) != Some(target) {
                    break;
                }
            }
        }
    }

    async fn reencrypt_pin(
        &self,
        id: PinId,
        version: u32,
        hash: &PinHash,
        target: Generation,
    ) -> ApiResult<Answer> {
        let verifier = PinVerifier::open(&self.keys, id, hash).map_err(refused)?;
        let hash = self.seal_pin(id, &verifier, target)?;
        self.put_pin(&Principal::operator(), id, PinChange::Reencrypt(version, hash)).await
    }

    /// Counts down the time of old PINs with the monotonic clock, so that no wrong date ends one early or keeps it.
    /// Every member measures, so that a new primary does not begin again.
    pub async fn expire_old_pins_loop(self: Arc<Self>) {
        let mut first_seen = BTreeMap::<LogIndex, Instant>::new();
        loop {
            next_tick(limits::MEMBER_HEARTBEAT).await;
            let kept: Vec<_> = self
                .cx
                .state
                .read(|state| state.old_pins().map(|(id, old)| (id, old.since, old.seconds_left)).collect());
            let (now, earlier) = (self.cx.clock.now(), std::mem::take(&mut first_seen));
            for (id, since, seconds_left) in kept {
                let seen = earlier.get(&since).copied().unwrap_or(now);
                first_seen.insert(since, seen);
                let passed = self.cx.clock.now().saturating_duration_since(seen).as_secs();
                if passed >= seconds_left.min(limits::OLD_PIN_COUNTDOWN_SECONDS) && self.cx.leads() {
                    // After an error, the next round or the next primary tries again.
                    let _ =
                        self.put_pin(&Principal::operator(), id, PinChange::CountDown(since, passed)).await;
                }
            }
        }
    }
}

/// The hashes under other generations, with the versions of their PINs.
fn outdated_hashes(state: &State, target: Generation) -> Vec<(PinId, u32, PinHash)> {
    let hashes = state.all_pins().filter_map(|(id, pin)| Some((id, pin.version, pin.hash.as_ref()?)));
    hashes
        .filter(|(.., hash)| hash.generation != target)
        .map(|(id, version, hash)| (id, version, hash.clone()))
        .collect()
}
