//! Replaces the storage master key (SMK) and the envelope key with a new *generation*. A removed member knows the
//! current SMK and may obtain the log. A member that is away must catch up without an operator, and applications must
//! not notice anything. docs/how-to/operate.md has the operator's view.
//!
//! # Steps
//!
//! 1. The primary generates the next generation, and commits it (`install`).
//! 2. Every member imports its copy, and confirms that (`local_keys`).
//! 3. Once the members that serve can read the new generation, the primary rewraps the objects.
//! 4. The primary retires a generation that nothing needs, and the members destroy it.
//!
//! Every step follows from the replicated state, so a member or a new primary continues after a crash without knowing
//! what was in progress.
//!
//! # Why the log carries the generation
//!
//! The log entry that installs a generation contains one copy of the generation for each member, encrypted to the RSA
//! keys in that member's token. Wrapping the new SMK with the old one would give the new SMK to the removed member. If
//! the primary sent the new SMK over its connections instead, the SMK would be lost when the primary fails, and keyraft
//! would need a second protocol for absent members.
//!
//! Anybody can encrypt to a public key, so each copy is authenticated with a MAC. The MAC's key comes from the earlier
//! generation that the receiving member has confirmed to have. Members register their public keys with such a MAC too.
//!
//! An envelope is identified by its object, version and generation. Rewrapping changes only the generation. The
//! reconciler and changes of attributes compare only versions, so a rotation affects neither of them.
//!
//! # Costs
//!
//! - The entry that installs a generation takes about 850 bytes per member.
//! - A member that was absent during a rotation can still authenticate with the last generation that it has, together
//!   with its listed TLS key.
//! - A key is briefly an extractable, sensitive session object while it is rewrapped, as it is when it is created.
//! - Members detect a request id that is reused for a different request by a MAC of the request's parameters. These
//!   MACs cannot be compared across a rotation. A request id that is reused after a rotation therefore returns the
//!   first request's result instead of an error.

mod install; // the primary installs and delivers a generation
mod local_keys; // every member imports, confirms and destroys generations

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cryptoki_sys::CKR_OBJECT_HANDLE_INVALID;
use keyraft_core::domain::{
    AttributeRecord, ContentKey, Envelope, EnvelopeContent, Generation, KeyLock, LockedSmk, MemberId,
    SessionObjectId, Unlocked, WrapAlgorithm, WrappedKey,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_policy::key_owner;
use keyraft_protocol::{
    ApiError, ApiResult, FailureKind, RetryAdvice, RotationAnswer, RotationRequest, Sealed,
};
use keyraft_state::{Command, RotationChange, State};
use keyraft_token::{Token, TokenTimeouts};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::audit::AuditLog;
use crate::context::{Context, Tasks, calls, failpoints, internal, token_failure, unexpected_answer};
use crate::envelope::EnvelopeKeys;
use crate::keyring::{Keyring, retired_smk};
use crate::local_changes::LocalChanges;
use crate::quorum::Quorum;
use crate::router::Losses;
use crate::serving::Serving;
use crate::telemetry::LogThrottle;
use crate::timer::next_tick;
use crate::transport::random_bytes;
use crate::virtual_slot::{key_lock, sealed};

#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct Rotation {
    cx: Arc<Context>,
    token: Token,
    keys: Arc<EnvelopeKeys>,
    local_changes: Arc<LocalChanges>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    audit: Arc<AuditLog>,
    serving: Arc<Serving>,
    /// The member's data directory.
    dir: PathBuf,
    /// The tasks whose last run has failed: the generation with which it began, and the error.
    #[new(default)]
    failures: parking_lot::Mutex<BTreeMap<Task, (Option<Generation>, String)>>,
}

impl Rotation {
    /// Executes a member's request here, without asking a third member.
    pub async fn answer_rotation_request(
        &self,
        sender: MemberId,
        request: RotationRequest,
    ) -> ApiResult<RotationAnswer> {
        match request {
            RotationRequest::Confirm { generation, recipient } => {
                self.propose_rotation(RotationChange::Confirm { member: sender, generation, recipient })
                    .await?;
                Ok(RotationAnswer::Confirmed)
            }
            RotationRequest::Rewrap { from, to, record, key } => {
                self.rewrap_here(from, to, &record, &key).await.map(RotationAnswer::Rewrapped)
            }
            RotationRequest::Reseal { name, sealed } => {
                self.reseal_here(name, &sealed).await.map(RotationAnswer::Resealed)
            }
        }
    }

    /// Lets a member execute a request. It may be this one.
    async fn send_rotation_request(
        &self,
        to: MemberId,
        request: RotationRequest,
    ) -> ApiResult<RotationAnswer> {
        if to == self.cx.me {
            return self.answer_rotation_request(to, request).await;
        }
        self.cx.call_member(to, calls::rotation(request), rewrap_limit(self.cx.timeouts)).await
    }

    /// The first successful answer of this member or another in-sync member. Otherwise this member's error,
    /// unless its token never can do this and another one may later, or the request has cost two members.
    async fn ask_any_member(&self, request: RotationRequest) -> ApiResult<RotationAnswer> {
        let mut own = self.answer_rotation_request(self.cx.me, request.clone()).await;
        if own.is_ok() {
            return own;
        }
        let send = |member, _| self.send_rotation_request(member, request.clone());
        let accept = |member: MemberId, result: ApiResult<RotationAnswer>| {
            let Err(failure) = result else { return result.ok() };
            tracing::debug!(%member, %failure, "a member could not rewrap an object");
            if own.as_ref().is_err_and(ApiError::needs_another_token)
                && failure.retry_advice() != RetryAdvice::Fail
            {
                own = Err(failure);
            }
            None
        };
        let answer =
            Losses::default().try_in_turn(self.serving.in_serving_order(self.cx.me), send, accept).await;
        answer?.map_or(own, Ok)
    }

    pub async fn propose_rotation(&self, change: RotationChange) -> ApiResult<()> {
        self.propose(Command::Rotation(change)).await
    }

    async fn propose(&self, command: Command) -> ApiResult<()> {
        let proposal = Box::pin(self.cx.propose_simple(command));
        self.cx.run_until(self.cx.clock.now() + limits::OVERALL, proposal).await.map(drop)
    }
}

/// The time for another member to rewrap a key. That writes to a token, so it gets all that is configured beyond the default.
pub(crate) fn rewrap_limit(timeouts: TokenTimeouts) -> std::time::Duration {
    timeouts.use_key + timeouts.write.saturating_sub(limits::IMPORT)
}

// Repeats the steps of a rotation. They are separate tasks, so that a long one never delays those that requests
// wait for.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Install,
    Import,
    Rewrap,
    CleanUp,
}

/// True for the errors of an election or a concurrent change, which need no operator unless they last.
pub(crate) fn is_transient(failure: &ApiError) -> bool {
    use FailureKind::{Busy, Deadline, MemberLost, NoQuorum, NotInSync, NotPrimary, Stopping};
    matches!(failure.kind, Busy | Deadline | MemberLost | NoQuorum | NotInSync | NotPrimary { .. } | Stopping)
}

impl Rotation {
    /// Why this member does not get on with the rotation to the current generation.
    pub fn failure(&self) -> Option<String> {
        let current = self.cx.state.read(State::generation);
        self.failures
            .lock()
            .values()
            .find(|(generation, _)| *generation == current)
            .map(|(_, text)| text.clone())
    }

    /// Independent steps all run, even if an earlier one fails.
    async fn run_once(&self, task: Task) -> ApiResult<()> {
        match task {
            Task::Install | Task::Rewrap if !self.cx.leads() => Ok(()),
            Task::Install => self.rotate_if_due().await.and(self.deliver_missing_copy().await),
            Task::Import => self.import_generation().await.and(self.confirm_generation().await),
            Task::Rewrap => self.rewrap_objects().await.and(self.retire_generation().await),
            Task::CleanUp => self.rewrap_member_objects().await.and(self.destroy_retired_generation().await),
        }
    }

    async fn repeat(self: Arc<Self>, task: Task) {
        let mut applied = match task {
            Task::Install | Task::Import => self.cx.state.last_non_routine(),
            // A generation is in use until its last object is gone.
            Task::Rewrap | Task::CleanUp => self.cx.state.applied(),
        };
        let mut imported = self.keys.changes();
        let mut leadership = self.cx.consensus.leadership();
        let warnings = LogThrottle::default();
        let mut last_success = self.cx.clock.now();
        loop {
            let generation = self.cx.state.read(State::generation);
            match self.run_once(task).await {
                Ok(()) => {
                    self.failures.lock().remove(&task);
                    last_success = self.cx.clock.now();
                    if matches!(task, Task::Rewrap | Task::CleanUp) {
                        next_tick(limits::ROTATION_TASK_PAUSE).await;
                    }
                    tokio::select! {
                        Ok(()) = applied.changed() => {}
                        Ok(()) = imported.changed() => {}
                        Ok(()) = leadership.changed() => {}
                        () = next_tick(limits::ROTATION_CHECK_INTERVAL) => {}
                    }
                }
                Err(failure)
                    if is_transient(&failure)
                        && self.cx.clock.now() < last_success + self.cx.timeouts.change() =>
                {
                    debug!(?task, %failure, "a step of the rotation is repeated");
                    sleep(limits::RETRY_PAUSE).await;
                }
                Err(failure) => {
                    self.failures.lock().insert(task, (generation, failure.to_string()));
                    if warnings.should_log((), self.cx.clock.now()) {
                        warn!(code = Event::RotationDelayed.code(), ?task, %failure, "a step of the SMK's rotation failed");
                    }
                    sleep(limits::ROTATION_CHECK_INTERVAL).await;
                }
            }
        }
    }

    pub fn spawn_tasks(self: &Arc<Self>, tasks: &mut Tasks) {
        for task in [Task::Install, Task::Import, Task::Rewrap, Task::CleanUp] {
            tasks.spawn(self.clone().repeat(task));
        }
    }
}

// Session objects are stored by applications, so the group cannot rewrap them or wait for them. The module has them
// resealed when it learns of a rotation. For that, members keep retired generations in memory.

impl Rotation {
    /// The same session object under the newest generation, from any member that still has its old one.
    pub async fn reseal(&self, name: SessionObjectId, sealed: &Sealed) -> ApiResult<Sealed> {
        match self.ask_any_member(RotationRequest::Reseal { name, sealed: sealed.clone() }).await? {
            RotationAnswer::Resealed(sealed) => Ok(sealed),
            _ => Err(unexpected_answer("a member")),
        }
    }

    /// Refuses a session object of a locked group whose SMK this token will never have again. Another one may still have it.
    pub fn check_smk_remains(
        &self,
        generation: Generation,
        content: &EnvelopeContent,
        code: u64,
    ) -> ApiResult<()> {
        let Some(key) = smk_wrapped_key(content) else { return Ok(()) };
        let locked = key.algorithm.locked_smk();
        let is_retired = self.cx.state.read(|state| {
            let is_live = locked.map_or_else(|| state.is_live(generation), |smk| state.lock().is_live(smk));
            state.is_locked() && state.generation() >= Some(generation) && !is_live
        });
        let remains = || match locked {
            Some(smk) => self.token.can_use_locked_smk(smk),
            None => self.token.can_use_smk(generation),
        };
        if is_retired && !remains() {
            return Err(retired_smk(code));
        }
        Ok(())
    }

    async fn reseal_here(&self, name: SessionObjectId, old: &Sealed) -> ApiResult<Sealed> {
        let mut content = self.keyring.open_sealed(name, old, CKR_OBJECT_HANDLE_INVALID)?;
        if content.locked_smk().is_none() {
            self.check_smk_remains(old.generation, &content, CKR_OBJECT_HANDLE_INVALID)?;
        }
        let generation = self.keys.newest();
        if let Some(key) = smk_wrapped_key(&content).filter(|_| old.generation != generation) {
            match self.rewrap_here(old.generation, generation, &content.record, key).await {
                // Tokens keep a session copy of a locked SMK that they have opened, so the key stays usable under it.
                Err(_) if content.locked_smk().is_some() => {}
                rewrapped => content.wrapped = Some(rewrapped?),
            }
        }
        let (key, nonce) = (self.keyring.envelope_key(generation)?, random_bytes().map_err(internal)?);
        self.keyring.uses.count_envelope(generation);
        sealed::seal((generation, &key), self.cx.group, name, &content, nonce).map_err(internal)
    }
}

// Moves objects to the current generation, and retires the generations that nothing needs afterwards.

/// A batch is proposed once its envelopes have this length, bytes.
const REWRAP_BATCH_BYTES: usize = 256 * 1024;
/// The pause after each [`limits::REWRAP_BATCH`] keys, in which the token only serves applications. Values and public keys
/// need no token, and their batches take no more of the log than one client does.
const REWRAP_PAUSE: Duration = Duration::from_millis(10);

/// The key of an object, if the SMK protects it.
fn smk_wrapped_key(content: &EnvelopeContent) -> Option<&WrappedKey> {
    content
        .wrapped
        .as_ref()
        .filter(|key| !matches!(key.algorithm, WrapAlgorithm::InEnvelope | WrapAlgorithm::InToken))
}

impl Rotation {
    /// The same content with its key wrapped under generation `to`, by any member whose token can do that. A locked
    /// generation locks every key that permits it, also if `from` is the same one.
    pub async fn rewrap_content(
        &self,
        content: EnvelopeContent,
        from: Generation,
        to: Generation,
    ) -> ApiResult<EnvelopeContent> {
        let (locked, has_ceremony) = self
            .cx
            .state
            .read(|state| (state.locked_smk(to).map(LockedSmk::id), state.lock().ceremony.is_some()));
        let changes = match content.locked_smk() {
            Some(old) if Some(old) == locked => false,
            Some(old) if !has_ceremony => return Err(key_lock::needs_ceremony(old)),
            Some(_) => true,
            None => {
                from != to
                    || locked.is_some() && key_lock::of(&content) == Some(KeyLock::Unlocked(Unlocked::NotYet))
            }
        };
        let Some(key) = smk_wrapped_key(&content).filter(|_| changes).cloned() else { return Ok(content) };
        let request = RotationRequest::Rewrap { from, to, record: content.record.clone(), key };
        match Box::pin(self.ask_any_member(request)).await? {
            RotationAnswer::Rewrapped(key) => Ok(EnvelopeContent { wrapped: Some(key), ..content }),
            _ => Err(unexpected_answer("a member")),
        }
    }

    /// The same, but a key stays under an old locked SMK that no member has opened. That does for a session object.
    pub async fn rewrap_unless_closed(
        &self,
        content: EnvelopeContent,
        from: Generation,
        to: Generation,
    ) -> ApiResult<EnvelopeContent> {
        let unchanged = content.locked_smk().map(|_| content.clone());
        let rewrapped = self.rewrap_content(content, from, to).await;
        rewrapped.or_else(|failure| unchanged.filter(|_| failure.kind == FailureKind::Refused).ok_or(failure))
    }

    pub async fn rewrap_here(
        &self,
        from: Generation,
        to: Generation,
        record: &AttributeRecord,
        key: &WrappedKey,
    ) -> ApiResult<WrappedKey> {
        if to < from {
            return Err(ApiError::new(
                FailureKind::NotInSync,
                format!("a key of {from} is never wrapped under the older {to}"),
            ));
        }
        // The token would report a missing SMK as its own failure.
        self.keyring.wait_for_generation(|_| Some(to)).await?;
        self.keyring.envelope_key(from)?;
        let mut mode = self.keyring.transfer_mode(to)?;
        if key.algorithm.locked_smk().is_none() && key_owner::is_read_by_release(&record.attributes) {
            mode.locked = None;
        }
        let rewrapped = self.token.rewrap(from, mode, record, key).await;
        rewrapped.map_err(|error| token_failure(self.cx.me, &error))
    }

    /// The envelope of the same version of an object under another generation.
    async fn rewrap_envelope(
        &self,
        old: ContentKey,
        content: EnvelopeContent,
        generation: Generation,
    ) -> ApiResult<Envelope> {
        let content = self.rewrap_content(content, old.generation, generation).await?;
        self.keyring.seal_content(ContentKey { generation, ..old }, &content)
    }

    /// Rewraps all objects of older generations. An object that fails does not delay the others.
    async fn rewrap_objects(&self) -> ApiResult<()> {
        let Some((generation, mut remaining)) = self.cx.state.read(objects_to_rewrap) else { return Ok(()) };
        let (mut result, mut keys_since_pause) = (Ok(()), 0);
        while !remaining.is_empty() && self.cx.leads() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for _ in 0..limits::REWRAP_BATCH {
                let Some(old) = remaining.pop_if(|_| bytes < REWRAP_BATCH_BYTES) else { break };
                if !self.cx.state.read(|state| state.has_content(old)) {
                    continue;
                }
                let rewrap = async {
                    let content = self.keyring.content(old)?;
                    keys_since_pause += usize::from(smk_wrapped_key(&content).is_some());
                    self.rewrap_envelope(old, content, generation).await
                };
                match rewrap.await {
                    Ok(envelope) => {
                        bytes += envelope.sealed.len();
                        batch.push((ContentKey { generation, ..old }, envelope));
                    }
                    Err(failure) => {
                        let hint = self.cx.state.read(|state| match state.earlier().value_of(old) {
                            Some(_) => {
                                ". It is an earlier content of a value: 'keyraft value purge' drops it"
                            }
                            None if state.deleted().kept(old.object).is_some() => {
                                ". It is deleted: 'keyraft key purge' drops it"
                            }
                            None => "",
                        });
                        let text =
                            format!("no member in sync could rewrap object {}: {failure}{hint}", old.object);
                        result = Err(ApiError { message: text, ..failure });
                    }
                }
            }
            // Without an entry, this loop may not have waited for anything.
            let pauses = batch.is_empty() || keys_since_pause >= limits::REWRAP_BATCH;
            if !batch.is_empty() {
                failpoints::point("rotation.rewrapped").await;
                self.propose_rotation(RotationChange::Rewrap(batch)).await?;
                failpoints::point("rotation.batch_committed").await;
            }
            if pauses {
                keys_since_pause = 0;
                sleep(REWRAP_PAUSE).await;
            }
        }
        result
    }

    /// Retires the oldest generation that nothing needs.
    async fn retire_generation(&self) -> ApiResult<()> {
        let unused = self.cx.state.read(|state| {
            state.smks().map(|smk| smk.generation).find(|generation| state.can_retire(*generation))
        });
        let Some(generation) = unused else { return Ok(()) };
        // A member in conflict may have no newer one, and could not connect any more.
        self.cx.check_no_conflicts()?;
        failpoints::point("rotation.unused").await;
        self.propose_rotation(RotationChange::Retire(generation)).await?;
        info!(code = Event::GenerationRetired.code(), %generation, "a generation of the SMK was retired");
        self.audit.audit_event("smk retire", generation, &[("generation", &generation)]);
        Ok(())
    }
}

/// The current generation, and the objects of older ones. None until all serving members can read the result.
fn objects_to_rewrap(state: &State) -> Option<(Generation, Vec<ContentKey>)> {
    let current = state
        .writable_generation()
        .filter(|_| state.smks().count() > 1 && state.is_generation_distributed())?;
    let mut old: Vec<ContentKey> = state.contents().filter(|content| content.generation < current).collect();
    // The oldest are taken first, from the end, so that generations retire even if the next rotation comes early.
    old.sort_by_key(|content| std::cmp::Reverse(content.generation));
    Some((current, old))
}
