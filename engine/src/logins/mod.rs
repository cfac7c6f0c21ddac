//! Logins and PINs. The PINs belong to the group, so a login holds at every member, and wrong attempts are counted for
//! all of them together.
//!
//! # Counting attempts
//!
//! Every attempt is counted in the log before the PIN is checked, unless the PIN is the last correct one. A member
//! without a quorum checks a limited number of PINs by itself, so that applications at an isolated site can continue.
//!
//! Counting first means that neither a crash nor a new primary gives a guess for free. The speed of the cache would
//! tell a wrong PIN without counting it, so after one miss a client cannot use the cache until an attempt is counted.
//! Counters are kept for each client, so one client cannot lock the others out.
//!
//! # Tickets
//!
//! A *ticket* is the proof of a login that a client sends with its calls. A removed member must not be able to forge a
//! login, so nothing that it stores may be sufficient to create a ticket. An application that was idle during several
//! rotations must stay logged in, because nginx and Apache never log in again. A ticket that is only a MAC cannot meet
//! both requirements, because an idle application's ticket and a removed member's forgery would use the same old key.
//!
//! | alternative | why not |
//! | --- | --- |
//! | accept old keys for some time | forgeries work for that time, and idle applications lose their login afterwards |
//! | the module keeps the PIN and logs in again | the PIN stays in every process, and all of them need the primary after each rotation |
//! | a table of logins in the log | a log entry for each process, no login without a quorum, and no way to know when one has ended |
//!
//! Tickets use the construction of SCRAM (RFC 5802, section 3). With `K = argon2id(PIN, salt)`, members store `S =
//! SHA-256(K)`. A ticket contains `K xor HMAC(S, client, role, epoch, PIN version)`. To check a ticket, a member
//! computes the same HMAC, which is the *mask*, and recovers `K`. It then compares `SHA-256(K)` with `S`. Creating a
//! ticket needs `K`, which is not stored anywhere.
//!
//! `S` and the salt are encrypted with the envelope key. Mixing the envelope key into the hash would give the same
//! protection, but the envelope key could then not be rotated without knowing the PIN.
//!
//! A member that has missed a change of the PIN does not know `S`. For this case only, a ticket also has a MAC with the
//! ticket key, which is derived from the envelope key and changes with each generation. A member accepts only its
//! latest ticket key, and never a ticket key that a removed member knows.
//!
//! In every partition except `default`, the mask, the MAC and the encryption of `S` also cover the partition's number.
//!
//! `pin set --keep-old` keeps the previous `S`. The primary counts down the old PIN's remaining time in the log, using
//! a monotonic clock. If the end were stored as a date, one wrong clock would end all logins with the old PIN. A login
//! with the old PIN does not reset the count of wrong attempts. Otherwise someone who knows the old PIN could guess the
//! new PIN without a limit.
//!
//! # Consequences
//!
//! - Logins never delay the retirement of a generation, and a rotation causes no logins.
//! - Checking a ticket takes one short AES-GCM decryption, one HMAC and one hash. A member therefore keeps up to 1,024
//!   checked tickets in its memory, each with the encrypted `S` that it matched. It checks a ticket again when that
//!   changes.
//! - As in SCRAM, `S` together with a captured ticket reveals `K`. A member that was compromised while it ran has seen
//!   the PIN anyway. After a change of the PIN, neither `K` nor the old PIN is of any use.

mod isolated; // logins without a quorum
mod pins; // changes and maintains PINs

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cryptoki_sys::{CKR_PIN_INCORRECT, CKR_USER_NOT_LOGGED_IN};
use keyraft_core::domain::{PartitionId, Principal, RequestId, Role};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::{Caller, login_role};
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, PinMark, PinState, RetryAdvice, SecretBytes, SlotAnswer, SlotCall,
    SlotRequest, Ticket,
};
use keyraft_state::{Author, Command, CommandResult, Pin, PinChange, PinId, Rejection, State};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tracing::warn;

use crate::blocking;
use crate::context::{Context, consensus_failure, internal, rejection_failure, unexpected};
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::serving::Serving;
use crate::virtual_slot::pin::{self, CachedPin, PinKey, PinVerifier};
use crate::virtual_slot::ticket::{self, TicketError};
use pins::{pin_failure, refused};

/// PINs that a member hashes in parallel. Each hash needs its own memory.
const PIN_HASHES_MAX: usize = 4;

type Client = (Principal, PinId);

/// The attempts of one client are checked one after another, because simultaneous correct ones must not lock
/// it out. Contains the result of the last attempt, so that a waiting repetition of it does not have to be
/// hashed again.
type LoginLock = Arc<tokio::sync::Mutex<Option<PinResult>>>;

/// The result of an attempt: a ticket if the PIN was correct.
struct PinResult {
    attempt: RequestId,
    /// Distinguishes its PIN from others.
    tag: [u8; 32],
    outcome: ApiResult<Ticket>,
}

/// A role's PIN with its hash decrypted.
struct ValidPin {
    version: u32,
    verifier: PinVerifier,
    /// True if it was replaced, and is kept for a while.
    is_old: bool,
}

/// An attempt to log in, with the time until which its caller waits.
struct PinAttempt<'a> {
    pub who: &'a Principal,
    pub id: PinId,
    /// An old PIN logs in, but changes no PIN.
    pub accepts_old: bool,
    pub pin: &'a SecretBytes,
    pub attempt: RequestId,
    pub until: Instant,
}

/// The state of logins in progress.
struct Attempts {
    locks: Mutex<BTreeMap<Client, LoginLock>>,
    /// Limits parallel hashing, which needs much memory.
    hashing: Semaphore,
    /// The last correct PINs. The flag marks old ones.
    cached_pins: Mutex<BTreeMap<(PinId, bool), CachedPin>>,
    /// Clients whose last PIN differed from the cached one, and is not counted yet.
    uncounted: Mutex<BTreeSet<Client>>,
    /// Wrong PINs that this member checked without a quorum, until the client's next correct one.
    isolated: Mutex<BTreeMap<Client, u32>>,
    /// Identifies these attempts, so that repeating one does not count again.
    isolated_attempts: Mutex<BTreeMap<Client, Vec<[u8; 32]>>>,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            locks: Mutex::default(),
            hashing: Semaphore::new(PIN_HASHES_MAX),
            cached_pins: Mutex::default(),
            uncounted: Mutex::default(),
            isolated: Mutex::default(),
            isolated_attempts: Mutex::default(),
        }
    }
}

impl Attempts {
    fn login_lock(&self, client: &Client) -> LoginLock {
        let mut locks = self.locks.lock();
        locks.retain(|_, login_lock| Arc::strong_count(login_lock) > 1);
        locks.entry(client.clone()).or_default().clone()
    }

    /// The key of a PIN that was correct before. The speed of the answer shows whether it was found, and an attempt may
    /// time out before it is counted. So after a miss, the client cannot use the cache until an attempt is.
    fn cached_key<'a>(
        &self,
        client: &Client,
        valid: impl IntoIterator<Item = &'a ValidPin>,
        pin: &SecretBytes,
    ) -> Option<(&'a ValidPin, PinKey)> {
        let mut uncounted = self.uncounted.lock();
        if uncounted.contains(client) || uncounted.len() >= limits::PIN_CLIENTS_MAX {
            return None;
        }
        let cached = self.cached_pins.lock();
        let mut known = valid
            .into_iter()
            .filter_map(|valid| Some((valid, cached.get(&(client.1, valid.is_old))?)))
            .peekable();
        known.peek()?;
        let key = known.find_map(|(valid, cached)| Some((valid, cached.key(&valid.verifier, pin)?)));
        if key.is_none() {
            uncounted.insert(client.clone());
        }
        key
    }

    /// Counts an attempt without a quorum. None if the client has used up `budget`.
    fn count_attempt(&self, client: &Client, budget: u32) -> Option<u32> {
        let mut isolated = self.isolated.lock();
        if isolated.len() >= limits::PIN_CLIENTS_MAX && !isolated.contains_key(client) {
            return None;
        }
        let tries = isolated.entry(client.clone()).or_default();
        *tries = tries.checked_add(1).filter(|tries| *tries <= budget)?;
        Some(*tries)
    }

    fn clear(&self, client: &Client) {
        self.isolated.lock().remove(client);
        self.isolated_attempts.lock().remove(client);
    }
}

/// How long the answer to a wrong PIN is delayed.
fn delay(tries: u32) -> Duration {
    let doubled = 1u32.checked_shl(tries.saturating_sub(1)).unwrap_or(u32::MAX);
    limits::PIN_DELAY_MIN.saturating_mul(doubled).min(limits::PIN_DELAY_MAX)
}

fn wrong_pin() -> ApiError {
    ApiError::pkcs11(CKR_PIN_INCORRECT, "the PIN is wrong")
}

/// The error for an application whose ticket is invalid.
fn not_logged_in(error: TicketError) -> ApiError {
    match error {
        TicketError::NoKey => internal(error),
        TicketError::Pin(error) => refused(error),
        // The login must not end, because another member may accept it.
        TicketError::UnknownPin => ApiError::new(FailureKind::NotInSync, error),
        _ => ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, error),
    }
}

/// Checks PINs and tickets.
#[derive(derive_new::new)]
pub(crate) struct Logins {
    cx: Arc<Context>,
    keys: Arc<EnvelopeKeys>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    quotas: Arc<Quotas>,
    serving: Arc<Serving>,
    #[new(default)]
    attempts: Attempts,
    #[new(default)]
    proved: ticket::ProvedTickets,
}

impl Logins {
    /// Login, Renew, SetPin and InitPin. All that involve a PIN run at the primary.
    pub async fn slot_login(&self, call: &SlotCall) -> ApiResult<SlotAnswer> {
        match &call.request {
            SlotRequest::Login { role, attempt, .. } if self.cx.logs_in_by_certificate(&call.who, *role) => {
                Ok(SlotAnswer::Ticket(Ticket {
                    client: attempt.client,
                    who: call.who.clone(),
                    role: *role,
                    pin: None,
                }))
            }
            SlotRequest::Login { role, pin, attempt } => {
                self.authenticate(self.pin_attempt(call, *role, pin, *attempt)).await.map(SlotAnswer::Ticket)
            }
            SlotRequest::Renew => self.renew(call).await,
            SlotRequest::SetPin { change, old, new } => self.slot_set_pin(call, *change, old, new).await,
            SlotRequest::InitPin { change, pin } => self.slot_init_pin(call, *change, pin).await,

            _ => Err(internal("this request is not a login")),
        }
    }

    fn pin_attempt<'a>(
        &self,
        call: &'a SlotCall,
        role: Role,
        pin: &'a SecretBytes,
        attempt: RequestId,
    ) -> PinAttempt<'a> {
        let accepts_old = matches!(call.request, SlotRequest::Login { .. });
        PinAttempt {
            who: &call.who,
            id: (call.partition(), role),
            accepts_old,
            pin,
            attempt,
            until: self.cx.clock.now() + call.time_left(),
        }
    }

    /// The state of the user's PIN and of the security officer's PIN for this client.
    pub fn pin_states(&self, who: &Principal, partition: PartitionId) -> (PinState, PinState) {
        self.cx.state.read(|state| {
            let pins = state.pins_in(partition);
            let of = |role| PinState {
                set: pins.pin(role).hash.is_some(),
                tries: pins.tries(who, role),
                tries_max: limits::PIN_TRIES_MAX,
            };
            (of(Role::User), of(Role::SecurityOfficer))
        })
    }

    /// The current PIN, and the old one if there is one and the attempt may use it.
    fn valid_pins(&self, id: PinId, accepts_old: bool) -> ApiResult<(ValidPin, Option<ValidPin>)> {
        self.cx.state.read(|state| {
            let open = |pin: &Pin, is_old| -> ApiResult<ValidPin> {
                let hash =
                    pin.hash.as_ref().ok_or_else(|| pin_failure(state, id.0, &Rejection::PinNotSet(id.1)))?;
                let verifier = PinVerifier::open(&self.keys, id, hash).map_err(refused)?;
                Ok(ValidPin { version: pin.version, verifier, is_old })
            };
            let old = state.old_pin(id).filter(|_| accepts_old);
            Ok((open(state.pin(id), false)?, old.map(|old| open(old, true)).transpose()?))
        })
    }

    /// The PIN that was sent, with its key. `key` was derived for the current one.
    async fn matching_pin(
        &self,
        (current, old): (ValidPin, Option<ValidPin>),
        key: PinKey,
        pin: &SecretBytes,
    ) -> ApiResult<Option<(ValidPin, PinKey)>> {
        if current.verifier.accepts(&key) {
            return Ok(Some((current, key)));
        }
        let Some(old) = old else { return Ok(None) };
        let key = self.derive_key(&old, pin).await?;
        Ok(old.verifier.accepts(&key).then_some((old, key)))
    }

    fn pin_command(&self, who: &Principal, (partition, role): PinId, change: PinChange) -> Command {
        Command::of_pin(Author { who: who.clone(), partition }, role, change)
    }

    /// Counts an attempt, then checks the PIN. A correct one resets the counter. Returns the caller's
    /// ticket. The last correct PIN is recognized immediately: every new process of an application logs in with
    /// it, and this needs neither a hash nor a log entry.
    async fn authenticate(&self, pin_attempt: PinAttempt<'_>) -> ApiResult<Ticket> {
        self.run_in_turn(&pin_attempt, self.verify_pin(&pin_attempt)).await
    }

    /// Checks a client's attempts one after another. An attempt is skipped if it was checked while it waited,
    /// or if its caller has stopped waiting.
    async fn run_in_turn(
        &self,
        pin_attempt: &PinAttempt<'_>,
        check: impl Future<Output = ApiResult<Ticket>>,
    ) -> ApiResult<Ticket> {
        let login_lock = self.attempts.login_lock(&(pin_attempt.who.clone(), pin_attempt.id));
        let mut last = login_lock.lock().await;
        let tag = self
            .keyring
            .envelope_key(self.keys.newest())?
            .mac(b"keyraft pin attempt", &[&[u8::from(pin_attempt.accepts_old)], &pin_attempt.pin.0]);
        if let Some(result) =
            last.as_ref().filter(|last| last.attempt == pin_attempt.attempt && last.tag == tag)
        {
            return result.outcome.clone();
        }
        if self.cx.clock.now() >= pin_attempt.until {
            return Err(ApiError::new(
                FailureKind::Deadline,
                "the login timed out while it waited for other logins of this client",
            ));
        }
        let outcome = check.await;
        // Temporary errors are not kept as a result.
        let is_final = |failure: &ApiError| failure.retry_advice() == RetryAdvice::Fail;
        if outcome.as_ref().err().is_none_or(is_final) {
            *last = Some(PinResult { attempt: pin_attempt.attempt, tag, outcome: outcome.clone() });
        }
        outcome
    }

    async fn verify_pin(&self, pin_attempt: &PinAttempt<'_>) -> ApiResult<Ticket> {
        let PinAttempt { who, id: id @ (partition, role), accepts_old, pin, attempt, .. } = *pin_attempt;
        let client = (who.clone(), id);
        let index = self.cx.consensus.read_index().await.map_err(|e| consensus_failure(&e))?;
        self.cx.wait_applied(index, limits::ATTEMPT).await?;
        // A locked client costs neither a hash nor a log entry.
        if self.cx.state.read(|state| state.pins_in(partition).is_locked(who, role, attempt)) {
            return Err(self.cx.state.read(|state| pin_failure(state, partition, &Rejection::PinLocked)));
        }
        let (current, old) = self.valid_pins(id, accepts_old)?;
        let has_uncounted_guess = self.attempts.uncounted.lock().contains(&client);
        // A client with counted attempts needs the log to reset them.
        if self.cx.state.read(|state| state.pins_in(partition).tries(who, role)) == 0
            && let Some((valid, key)) = self.attempts.cached_key(&client, old.iter().chain([&current]), pin)
        {
            return self.ticket(pin_attempt, valid, &key);
        }
        let key = self.derive_key(&current, pin).await?;
        let tag = key.attempt_tag(attempt);
        let command = self.pin_command(who, id, PinChange::CountAttempt(attempt, tag));
        let tries = match self.cx.propose(command).await? {
            CommandResult::PinAttempts(tries) => tries,
            CommandResult::Rejected(rejection) => return Err(rejection_failure(&rejection)),
            other => return Err(unexpected(&other)),
        };
        let matching = self.matching_pin((current, old), key, pin).await?;
        // An attempt with the old PIN is forgotten below, so it cannot stand for an earlier guess.
        if !(has_uncounted_guess && matching.as_ref().is_some_and(|(valid, _)| valid.is_old)) {
            self.attempts.uncounted.lock().remove(&client);
        }
        let Some((valid, key)) = matching else {
            if tries >= limits::PIN_TRIES_MAX {
                let partition = self.cx.state.read(|state| state.partitions().shown(partition));
                warn!(
                    code = Event::LoginLocked.code(), client = %who, %role, partition,
                    "too many wrong PINs: this client is locked out"
                );
            }
            tokio::time::sleep(delay(tries)).await;
            return Err(wrong_pin());
        };
        let change = if valid.is_old { PinChange::ForgetAttempt(attempt) } else { PinChange::ClearAttempts };
        self.cx.propose_simple(self.pin_command(who, id, change)).await?;
        if !valid.is_old {
            self.attempts.clear(&client);
        }
        let mut cached = self.attempts.cached_pins.lock();
        self.cx.state.read(|state| cached.retain(|(id, _), _| state.pin(*id).hash.is_some()));
        cached.insert((id, valid.is_old), CachedPin::new(&valid.verifier, &key, pin));
        self.ticket(pin_attempt, &valid, &key)
    }

    async fn derive_key(&self, valid: &ValidPin, pin: &SecretBytes) -> ApiResult<PinKey> {
        let (verifier, pin) = (valid.verifier.clone(), pin.clone());
        self.hashing(move || verifier.derive_key(&pin)).await
    }

    /// Runs argon2id on another thread.
    async fn hashing<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, pin::PinError> + Send + 'static,
    ) -> ApiResult<T> {
        let _permit = self.attempts.hashing.acquire().await.map_err(internal)?;
        let result = blocking::spawn_blocking(work).await.map_err(internal)?;
        result.map_err(refused)
    }
}

// Issues, checks and renews the tickets of logins.

impl Logins {
    /// See [`login_role`].
    fn ticket_role(&self, call: &SlotCall) -> ApiResult<Option<Role>> {
        self.cx.state.read(|state| {
            login_role(state, &Caller::of_call(call), call, &|call, ticket| {
                self.verify_ticket(state, call, ticket)
            })
        })
    }

    /// CKR_USER_NOT_LOGGED_IN if the ticket does not prove a valid PIN.
    pub fn verify_ticket(&self, state: &State, call: &SlotCall, ticket: &Ticket) -> ApiResult<()> {
        let checked = self.check_ticket(state, call, ticket, true);
        if let Err(error @ (TicketError::Forged | TicketError::UnknownPin | TicketError::PinRequired)) =
            checked
        {
            self.quotas.warn_about_client(Event::TicketNotVerified, &call.who, &error);
        }
        if matches!(checked, Err(TicketError::OldPin | TicketError::PinRequired))
            && self.may_be_behind(state, call, ticket)
        {
            let text =
                format!("{} is not up to date, and cannot check this login", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        checked.map_err(not_logged_in)
    }

    fn check_ticket(
        &self,
        state: &State,
        call: &SlotCall,
        ticket: &Ticket,
        accepts_old: bool,
    ) -> Result<(), TicketError> {
        let (exposed, id) = (state.rotation().exposed, (call.partition(), ticket.role));
        let Self { proved, keys, cx, .. } = self;
        let check = |pin| ticket::check(proved, keys, exposed, cx.epoch, (id.0, pin), ticket, &call.who);
        match check(state.pin(id)) {
            Err(TicketError::OldPin) if accepts_old => check(state.old_pin(id).ok_or(TicketError::OldPin)?),
            checked => checked,
        }
    }

    /// True if a ticket may have been issued under a PIN or a login method that this member does not know yet.
    fn may_be_behind(&self, state: &State, call: &SlotCall, ticket: &Ticket) -> bool {
        // Before its own admission, a new member's state may be as old as the epoch, or empty.
        let (is_admitted, applied) = (state.member(self.cx.me).is_some(), state.applied());
        match &ticket.pin {
            None => !is_admitted || applied < call.seen,
            Some(proof) => {
                !is_admitted || (proof.mark.epoch > self.cx.epoch && !self.cx.has_primary_contact())
            }
        }
    }

    /// Replaces a ticket by a new one if its PIN is still valid. Applications use this to check whether they
    /// are still logged in. The member first waits for the read index, because the PIN may have been changed.
    async fn renew(&self, call: &SlotCall) -> ApiResult<SlotAnswer> {
        // A member that cannot catch up in time answers from its own state, so that a login survives every
        // outage.
        self.quorum.catch_up(limits::RENEWAL_WAIT).await;
        match (&call.ticket, self.ticket_role(call)?) {
            (Some(old), Some(role)) => {
                let partition = call.partition();
                let ticket = self
                    .cx
                    .state
                    .read(|state| ticket::renew(&self.keys, (partition, state.pin((partition, role))), old));
                Ok(SlotAnswer::Ticket(ticket.map_err(not_logged_in)?))
            }
            _ => Err(ApiError::pkcs11(CKR_USER_NOT_LOGGED_IN, "nobody is logged in: log in first")),
        }
    }

    /// Creates the ticket for an attempt whose PIN was correct.
    fn ticket(&self, pin_attempt: &PinAttempt<'_>, valid: &ValidPin, key: &PinKey) -> ApiResult<Ticket> {
        let PinAttempt { who, id: (partition, role), attempt, .. } = *pin_attempt;
        let ticket = Ticket { client: attempt.client, who: who.clone(), role, pin: None };
        let mark = PinMark { epoch: self.cx.epoch, version: valid.version };
        ticket::with_proof(&self.keys, partition, ticket, mark, &valid.verifier, key).map_err(not_logged_in)
    }
}

#[cfg(test)]
mod tests;
