//! The ceremonies that hand on the locked SMK (docs/how-to/locked-groups.md). No member can give it to another token, so
//! the holder of the recovery key does.
//!
//! 1. The primary records the ceremony in the log, and each *receiver's* token generates a transport key (`part`). The
//!    request names these keys.
//! 2. A person confirms their fingerprints, and the recovery key wraps the locked SMK for them, on another machine.
//! 3. The primary hands this answer to the receivers (`conduct`). Their tokens import the SMK, and destroy the
//!    transport keys, which makes the answer useless to a thief.
//!
//! The replicated state says which ceremony runs, and each receiver has its own part in memory. The primary keeps
//! nothing, so another one can repeat any step. A transport key must not outlive its ceremony even at a member that is
//! cut off. So a receiver also ends its part by itself at the expiry, and the key is a session object, which ends with
//! the process.
//!
//! Between ceremonies, `own_token` tests the locked SMKs in this member's token, and reports them.

mod conduct; // the primary begins, applies and ends a ceremony
mod own_token; // every member reports its token, and destroys what is obsolete in it
mod part; // a receiver's transport key and opened SMKs

pub(crate) use own_token::examine_token;

use crate::audit::AuditLog;
use crate::context::{Context, Tasks, calls, internal, token_failure};
use crate::keyring::{Keyring, lock_status};
use crate::local_changes::LocalChanges;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;
use crate::rotation::{Rotation, is_transient};
use crate::telemetry::LogThrottle;
use crate::timer::next_tick;
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_core::domain::KeyLock;
use keyraft_core::domain::{Fingerprint, LockedSmkId, MemberId, TokenReport};
use keyraft_core::events::Event;
use keyraft_core::{codec, limits};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CeremonyAnswer, CeremonyKeys, CeremonyReply, CeremonyStep, FailureKind,
    KeyCounts, LockAnswer, LockRequest, LockStatus,
};
use keyraft_state::{AnswerId, Command, LockChange, RequestContext};
use keyraft_token::{Token, TokenError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OnceCell};
use tracing::{debug, warn};

#[derive(derive_new::new)]
#[allow(clippy::too_many_arguments, reason = "one for each feature that it uses")]
pub(crate) struct Ceremonies {
    cx: Arc<Context>,
    token: Token,
    index: Arc<ObjectIndex>,
    local_changes: Arc<LocalChanges>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    audit: Arc<AuditLog>,
    rotation: Arc<Rotation>,
    /// Held by the primary while it begins, applies or ends a ceremony.
    #[new(default)]
    conducting: Mutex<()>,
    /// Held while the token works on `part`, and never while another member is awaited.
    #[new(default)]
    changing_part: Mutex<()>,
    #[new(default)]
    part: parking_lot::Mutex<Option<part::Part>>,
    /// The token is examined once after each start.
    #[new(default)]
    examined: OnceCell<TokenReport>,
    /// The locked SMKs that have worked since the start. Held during a report, so that none overtakes another.
    #[new(default)]
    verified: Mutex<BTreeSet<LockedSmkId>>,
}

/// They are separate, so that nothing delays the expiry of a part.
#[derive(Clone, Copy)]
enum Task {
    EndPart,
    EndCeremony,
    MaintainToken,
}

impl Ceremonies {
    /// Executes an operator's request. All but Status run at the primary.
    pub async fn execute(&self, request: LockRequest, id: Option<RequestContext>) -> ApiResult<Answer> {
        Ok(Answer::Lock(match request {
            LockRequest::Status => LockAnswer::Status(self.status().await.map(Box::new)),
            LockRequest::Begin(begin) => LockAnswer::Begun(Box::new(self.begin(begin, None).await?)),
            LockRequest::Apply(answer) => self.apply(answer).await?,
            LockRequest::SetRecoveryKeys(change) => return Box::pin(self.set_recovery_keys(&change)).await,
            LockRequest::Cancel => LockAnswer::Cancelled(self.cancel(id).await?),
            LockRequest::AcceptToken(name) => {
                return self.propose_once(LockChange::Accept(name), id).await.map(|()| Answer::Done);
            }
        }))
    }

    /// Executes a member's request. Boxed, because a step may send another one.
    pub fn answer_step(&self, from: MemberId, step: CeremonyStep) -> BoxFuture<'_, ApiResult<CeremonyReply>> {
        Box::pin(async move {
            match step {
                CeremonyStep::Show => {}
                CeremonyStep::Examine => self.report_token().await?,
                CeremonyStep::Prepare(id) => self.prepare_part(id).await?,
                CeremonyStep::Check(answer) => {
                    self.catch_up().await?;
                    self.check_answer(&answer)?;
                }
                CeremonyStep::Receive(answer) => {
                    self.receive(&answer).await?;
                    self.report_token().await?;
                }
                CeremonyStep::CleanUp => {
                    self.catch_up().await?;
                    self.end_part_if_over().await?;
                }
                CeremonyStep::Report(report) => self.propose(LockChange::Report(from, report)).await?,
                CeremonyStep::Erased(up_to) => self.propose(LockChange::Erased(from, up_to)).await?,
                CeremonyStep::RetireTransportKey => {
                    self.propose(LockChange::RetireTransportKey(from)).await?
                }
                CeremonyStep::SetTransportKey(key) => {
                    self.propose(LockChange::SetTransportKey(from, key)).await?
                }
            }
            Ok(self.own_reply())
        })
    }

    async fn status(&self) -> Option<LockStatus> {
        let read = || self.cx.state.read(|state| lock_status(state, self.cx.clock.unix()));
        // An operator who has just applied an answer at another member expects to see that.
        read()?;
        let is_current = self.quorum.catch_up(limits::HEALTH_REPORT_TIMEOUT).await;
        let mut status = read()?;
        let replies = self.cx.ask_all(|| calls::ceremony(CeremonyStep::Show), || self.own_reply()).await;
        let is_opened = status.ceremony.as_ref().is_some_and(|ceremony| ceremony.is_applied);
        let otherwise =
            if is_opened { ". Or close the old locked SMK now, with 'keyraft ceremony cancel'" } else { "" };
        for (member, reply) in replies {
            let failure = reply.as_ref().and_then(|reply| reply.rotation_failure.as_ref());
            if let Some(failure) = failure.filter(|_| is_opened || status.is_locking) {
                status.due.push(format!(
                    "the rotation is stuck at {}: {failure}. Correct that. A key that fails has to be deleted, \
                     or needs a member whose token supports it in the ceremony{otherwise}",
                    self.cx.named(member)
                ));
            }
            let live = reply.map(CeremonyKeys::from);
            let doubt =
                self.doubt_about(member, live.as_ref(), is_current).filter(|_| status.ceremony.is_none());
            status.reasons.extend(doubt.map(|doubt| format!("{} {doubt}", self.cx.named(member))));
            if let Some(row) = status.members.iter_mut().find(|row| row.member == member) {
                row.live = live;
            }
        }
        let [locked, was_unlocked, unlocked] = self.index.lock_counts();
        let unerased = self.cx.state.read(|state| {
            let is_counted =
                |id| self.index.entry(id).is_some_and(|entry| entry.lock == Some(KeyLock::WasUnlocked));
            state
                .erasure()
                .locked_keys()
                .filter(|(id, _)| state.awaits_erasure(*id) && is_counted(*id))
                .count()
        });
        let unerased = was_unlocked.min(unerased as u64);
        Some(LockStatus {
            keys: KeyCounts { locked, was_unlocked: was_unlocked - unerased, unlocked: unlocked + unerased },
            own: self.own_reply().into(),
            ..status
        })
    }

    /// Why a member may have the keys of a ceremony although this state, which may be outdated, has none.
    fn doubt_about(
        &self,
        member: MemberId,
        live: Option<&CeremonyKeys>,
        is_current: bool,
    ) -> Option<&'static str> {
        match live {
            Some(live) => (live.transport_key.is_some() || !live.opened.is_empty())
                .then_some("has not destroyed the keys of a ceremony yet"),
            None if self.cx.state.read(|state| state.lock().unclosed.contains_key(&member)) => Some(
                "does not answer, and may still have the keys of a ceremony: bring it back, or stop and remove it",
            ),
            None => (!is_current && !self.cx.links.is_absent(member))
                .then_some("does not answer, and no quorum confirms that it takes part in no ceremony"),
        }
    }

    /// Lets a member execute a step. It may be this one.
    async fn send_step(&self, to: MemberId, step: CeremonyStep, limit: Duration) -> ApiResult<CeremonyReply> {
        if to == self.cx.me {
            return self.answer_step(to, step).await;
        }
        self.cx.call_member(to, calls::ceremony(step), limit).await
    }

    async fn propose(&self, change: LockChange) -> ApiResult<()> {
        self.propose_once(change, None).await
    }

    async fn propose_once(&self, change: LockChange, id: Option<RequestContext>) -> ApiResult<()> {
        let proposal = Box::pin(self.cx.propose_simple(Command::Lock(Box::new(change)).once(id)));
        self.cx.run_until(self.cx.clock.now() + limits::OVERALL, proposal).await.map(drop)
    }

    async fn catch_up(&self) -> ApiResult<()> {
        self.quorum.retry_read_index(limits::ATTEMPT).boxed().await.map(drop)
    }

    fn token_failure(&self) -> impl Fn(TokenError) -> ApiError {
        |error| token_failure(self.cx.me, &error)
    }

    async fn repeat(self: Arc<Self>, task: Task) {
        let (mut applied, warnings) = (self.cx.state.last_non_routine(), LogThrottle::default());
        // An ordinary group needs no timer.
        while self.cx.state.read(|state| !state.is_locked() && state.lock().ceremony.is_none())
            && self.part.lock().is_none()
            && self.token.locked_smks().is_empty()
        {
            if applied.changed().await.is_err() {
                return;
            }
        }
        loop {
            let result = match task {
                Task::EndPart => self.end_part_if_over().await,
                Task::EndCeremony => self.watch_ceremony().await,
                Task::MaintainToken => self.maintain_token().await,
            };
            if let Err(failure) =
                result.inspect_err(|failure| debug!(%failure, "a step for the locked SMK is repeated"))
                && !is_transient(&failure)
            {
                if warnings.should_log((), self.cx.clock.now()) {
                    warn!(code = Event::LockStepFailed.code(), %failure, "a step that protects the locked SMK failed");
                }
                tokio::time::sleep(limits::ROTATION_CHECK_INTERVAL).await;
            }
            next_tick(limits::ROTATION_TASK_PAUSE).await;
        }
    }

    pub fn spawn_tasks(self: &Arc<Self>, tasks: &mut Tasks) {
        for task in [Task::EndPart, Task::EndCeremony, Task::MaintainToken] {
            tasks.spawn(self.clone().repeat(task));
        }
    }
}

/// Also checks the answer's form.
fn identify(answer: &CeremonyAnswer) -> ApiResult<AnswerId> {
    if !answer.is_well_formed() {
        return Err(altered_answer());
    }
    Ok(AnswerId {
        ceremony: answer.request.id,
        hash: Fingerprint::of(&codec::encode(answer).map_err(internal)?),
    })
}

fn altered_answer() -> ApiError {
    refused(
        "the answer was altered, or was not made with this group's recovery key. Nothing was changed: copy the file \
         again, or repeat 'keyraft ceremony answer'",
    )
}

fn refused(text: impl std::fmt::Display) -> ApiError {
    ApiError::new(FailureKind::Refused, text)
}
