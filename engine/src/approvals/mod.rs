//! Holds back an operator's request until it is approved. The first attempt opens a request for approval, and a later
//! one runs. So the result reaches the requester, and no member stores a PIN or the data of an operation.
//!
//! The state machine checks each entry again, and uses its approval up. A use or a copy of a key has no entry. Its
//! result is released only after the log has used the approval up.
//!
//! `steps` turns a request into the *step* that approvers see and sign. The same command gives the same step at each
//! run, which is how a later attempt finds its approval. A step also covers what its names stand for, so an approval
//! does not fit any more if, for example, a client is replaced in the meantime. The keys of a partition without a rule
//! need none of this, and stay usable without a quorum.

mod steps; // what a request asks for (pure)

use std::sync::Arc;

use futures::FutureExt;
use keyraft_core::domain::{
    ApprovalChange, ApprovalId, ApprovalStatus, ApprovalStep, AttributeType, Feature, Fingerprint, ObjectId,
    Principal,
};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ApprovalAnswer, ApprovalCall, ApprovalRow, AuditDetails, Change,
    ClientRequest, FailureKind, Guarded, InDoubt,
};
use keyraft_state::{Command, CommandResult, State};
use tracing::debug;

use crate::context::{Context, rejection_failure, truncated, unexpected};
use crate::keyring::Keyring;
use crate::objects::Objects;
use crate::quorum::Quorum;
use crate::router::Router;
use crate::timer::next_tick;

#[derive(derive_new::new)]
pub(crate) struct Approvals {
    cx: Arc<Context>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    router: Arc<Router>,
    objects: Arc<Objects>,
}

/// A step that [`Approvals::finish`] has to use up before its result is released.
#[must_use]
pub(crate) struct Unfinished(ApprovalId, ApprovalStep);

impl Unfinished {
    pub fn objects(&self) -> &[ObjectId] {
        self.1.action.objects()
    }
}

impl Approvals {
    /// False for nearly all requests, which then need no further call.
    pub fn may_apply_to(&self, request: &ClientRequest) -> bool {
        request.guarded().is_some()
            && self.cx.state.read(|state| !state.approvals().rules().active.is_empty())
    }

    /// Succeeds if the request may run now. If it needs approval, `noted` gets the details for its audit record.
    pub async fn begin(
        &self,
        requester: &Principal,
        request: &ClientRequest,
        id: Option<Change>,
        noted: &mut AuditDetails,
    ) -> ApiResult<Option<Unfinished>> {
        let Some(guarded) = request.guarded() else { return Ok(None) };
        // The keys of a partition without a rule stay usable without a quorum.
        if let Guarded::Call(partition, ..) | Guarded::Value(partition, ..) | Guarded::AnyValues(partition) =
            guarded
            && self
                .cx
                .state
                .read(|state| state.partitions().get(partition).is_some() && !state.is_guarded(partition))
        {
            return Ok(None);
        }
        self.quorum.wait_read_index_with_retry().await?;
        let values = match guarded {
            Guarded::Value(partition, call, _) => {
                self.objects.values.affected_objects(partition, call).await?
            }
            _ => Vec::new(),
        };
        let state = self.cx.state.read(State::clone);
        let keyed = |secret: &[u8]| {
            Ok(Fingerprint::of(&self.keyring.request_context(self.cx.own_request()?, 0, &secret)?.parameters))
        };
        let Some(step) = steps::step_of(&state, guarded, &values, &keyed)? else { return Ok(None) };
        // A repeated change only gets its first result.
        if steps::id_of(request).or(id.map(|id| id.request)).is_some_and(|id| state.request(id).is_some()) {
            return Ok(None);
        }
        let (requester, command) = (requester.clone(), steps::command_of(request));
        let row =
            self.propose_at_primary(ApprovalChange::Begin { requester, step: step.clone(), command }).await?;
        let status = row.ok_or_else(ApiError::unexpected_answer)?.status;
        let id = status.request.id;
        *noted = AuditDetails::default().with("approval", id).with("step", &step);
        if !status.is_approved() {
            return Err(ApiError::needs_approval(id));
        }
        *noted = std::mem::take(noted)
            .with_some("approvers", status.approvers())
            .with_some("by_recovery_key", status.by_recovery_key.then_some(true));
        match step.action.has_entry() && (values.is_empty() || state.supports(Feature::GuardedValues)) {
            true => Ok(None),
            // The change would stay, even if the answer were withheld.
            false if request.in_doubt() != InDoubt::Nothing => {
                self.finish(Unfinished(id, step)).await.map(|()| None)
            }
            false => Ok(Some(Unfinished(id, step))),
        }
    }

    /// Succeeds for only one of the attempts that have begun a step.
    pub async fn finish(&self, Unfinished(id, step): Unfinished) -> ApiResult<()> {
        match self.propose_at_primary(ApprovalChange::Finish(id, step)).await {
            // The other attempt may be the caller's own, at another member. A final error would hide its result.
            Err(failure) if failure.kind == FailureKind::NotFound => {
                Err(ApiError { kind: FailureKind::Busy, ..failure })
            }
            result => result.map(drop),
        }
    }

    async fn propose_at_primary(&self, change: ApprovalChange) -> ApiResult<Option<Box<ApprovalRow>>> {
        let call = ApprovalCall::Propose(change);
        let request = ClientRequest::Approval(Box::new(call.clone()));
        match self.router.at_primary(request, limits::OVERALL, |_| self.execute(call.clone()).boxed()).await?
        {
            Answer::Approval(ApprovalAnswer::Request(row)) => Ok(row),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    pub async fn execute(&self, call: ApprovalCall) -> ApiResult<Answer> {
        let change = match call {
            ApprovalCall::CheckRemoval(member) => {
                return self.cx.check_takes_no_recovery_key(member).map(|()| Answer::Done);
            }
            ApprovalCall::Rules => {
                let rules = self.cx.state.read(|state| state.approvals().rules().clone());
                return Ok(Answer::Approval(ApprovalAnswer::Rules(rules)));
            }
            ApprovalCall::After(last) => {
                self.quorum.wait_read_index_with_retry().await?;
                return Ok(
                    self.answer(self.cx.state.read(|state| state.approval_after(last, self.cx.clock.unix())))
                );
            }
            ApprovalCall::Approve(id, approval) => ApprovalChange::Approve(id, approval),
            ApprovalCall::Cancel(id, who) => ApprovalChange::Cancel(id, who),
            ApprovalCall::Propose(change) => change,
        };
        if !keyraft_core::codec::encoded_len(&change)
            .is_ok_and(|bytes| bytes <= limits::APPROVAL_STEPS_MAX_BYTES)
        {
            let text = "this is too large to be approved: divide it into several commands";
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        match self.cx.propose(Command::Approval(self.cx.clock.unix(), Box::new(change))).await? {
            CommandResult::Approval(status) => Ok(self.answer(status.map(|status| *status))),
            CommandResult::Rejected(rejection) => Err(rejection_failure(&rejection)),
            other => Err(unexpected(&other)),
        }
    }

    fn answer(&self, status: Option<ApprovalStatus>) -> Answer {
        let describe = |id: &ObjectId| {
            let name = |state: &State| {
                state.object(*id).map(|row| row.content).or(state.deleted().kept(*id).map(|row| row.content))
            };
            let record = self.keyring.record(self.cx.state.read(name)?).ok()?;
            Some((*id, record.class, truncated(&String::from_utf8_lossy(record.bytes(AttributeType::LABEL)))))
        };
        Answer::Approval(ApprovalAnswer::Request(status.map(|status| {
            let objects = status.request.steps.iter().flat_map(|step| step.action.objects());
            let objects =
                objects.take(limits::OBJECTS_PER_PARTITION_CHANGE_MAX).filter_map(describe).collect();
            Box::new(ApprovalRow { status, objects })
        })))
    }
}

// Ends expired requests. Most entries have no time, so the state machine would otherwise still accept the entry of a
// step that was begun and has failed.

impl Approvals {
    pub async fn expire_requests_loop(self: Arc<Self>) {
        loop {
            next_tick(limits::APPROVAL_EXPIRY_INTERVAL).await;
            let now = self.cx.clock.unix();
            if self.cx.leads()
                && self.cx.state.read(|state| state.approvals().has_expired(now))
                && let Err(failure) =
                    self.cx.propose(Command::Approval(now, ApprovalChange::Expire.into())).await
            {
                debug!(%failure, "the expiry of requests for approval is repeated");
            }
        }
    }
}
