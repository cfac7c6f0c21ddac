//! Replaces the storage master key (SMK) and the envelope key with a new *generation*. A removed member knows the
//! current SMK and may obtain the log. A member that is away must catch up without an operator, and applications must
//! not notice anything. docs/reference/rotation.md has the operator's view.
//!
//! # Steps
//!
//! 1. The primary generates the next generation, and commits it (`install`).
//! 2. Every member imports its copy, and confirms that (`local_keys`).
//! 3. Once the members that serve can read the new generation, the primary rewraps the objects (`rewrap`).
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
mod rewrap; // the primary rewraps objects, and retires generations
mod session_objects; // session objects of older generations
mod tasks; // repeats these steps

pub(crate) use tasks::is_transient;

use crate::audit::AuditLog;
use crate::context::{Context, calls};
use crate::envelope::EnvelopeKeys;
use crate::keyring::Keyring;
use crate::local_changes::LocalChanges;
use crate::quorum::Quorum;
use crate::router::Losses;
use crate::serving::Serving;
use keyraft_core::domain::{Generation, MemberId};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, RetryAdvice, RotationAnswer, RotationRequest};
use keyraft_state::{Command, RotationChange};
use keyraft_token::{Token, TokenTimeouts};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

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
    failures: parking_lot::Mutex<BTreeMap<tasks::Task, (Option<Generation>, String)>>,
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
