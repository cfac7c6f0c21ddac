//! Applies the rules of partitions to every request: at the member that receives it from its client, and again at each
//! member that it is passed to, because the first one may be behind.

use super::Dispatcher;
use super::answer_view::AnswerView;
use super::partition_rules::PartitionAccess;
use keyraft_core::domain::{Feature, FeatureLevel, Principal};
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, ClientRequest, FailureKind, SlotCall, SlotRequest};
use keyraft_state::State;

/// What the guard has to know about a request.
pub(super) struct Guarded {
    /// None for requests of operators that are no calls to a slot.
    access: Option<PartitionAccess>,
    /// In a group below this level, it may reach a member that cannot decode it.
    level: Option<FeatureLevel>,
}

impl Guarded {
    pub fn of(request: &ClientRequest) -> Self {
        let (access, call) = match request {
            ClientRequest::Slot(call) => (Some(PartitionAccess::of_call(call)), Some(&call.request)),
            ClientRequest::Operator(call) => (
                Some(PartitionAccess::new(Principal::operator(), call.at.partition, &call.request)),
                Some(&call.request),
            ),
            _ => (None, None),
        };
        let info = request.info();
        let is_exempt = info.works_during_upgrade || matches!(call, Some(SlotRequest::Partitions));
        let level = Some(info.level).filter(|level| level.supports(Feature::Partitions) && !is_exempt);
        Self { access, level }
    }

    /// For a call that this member executes itself.
    pub fn of_call(call: &SlotCall) -> Self {
        Self { access: Some(PartitionAccess::of_call(call)), level: None }
    }

    fn check_form(&self) -> ApiResult<()> {
        self.access.iter().try_for_each(PartitionAccess::check_form)
    }

    fn check(&self, state: &State) -> ApiResult<()> {
        let level = state.feature_level();
        if let Some(needed) = self.level.filter(|needed| level < *needed) {
            let text = format!(
                "this request needs feature level {needed}, and the group is at level {level}: upgrade all members"
            );
            return Err(ApiError::new(FailureKind::Unsupported, text));
        }
        self.access.iter().try_for_each(|access| access.check_permission(state))
    }

    fn restrict(&self, state: &State, mut answer: Answer) -> ApiResult<Answer> {
        if let (Some(access), Answer::Slot(reply) | Answer::Operator { reply, .. }) =
            (&self.access, &mut answer)
        {
            access.restrict(state, &mut reply.answer)?;
        }
        Ok(answer)
    }
}

impl Dispatcher {
    /// Executes a request if it is permitted, and returns what its caller may have of the answer.
    pub(super) async fn guard<F: Future<Output = ApiResult<Answer>>>(
        &self,
        request: Guarded,
        execute: impl FnOnce() -> F,
    ) -> ApiResult<Answer> {
        request.check_form()?;
        if let Err(refusal) = self.cx.state.read(|state| request.check(state)) {
            Box::pin(self.confirm_refusal(&request, refusal)).await?;
        }
        let answer = execute().await?;
        let applied = self.cx.state.read(State::applied);
        // A member with a newer state has applied the same rules. For this one, a moved key is still at its old place.
        if matches!(&answer, Answer::Slot(reply) | Answer::Operator { reply, .. } if reply.index > applied) {
            return Ok(answer);
        }
        self.cx.state.read(|state| request.restrict(state, answer))
    }

    /// The same on the calling thread. None if the call has to take the other path, as all refused ones do.
    pub(super) fn guard_inline(
        &self,
        call: &SlotCall,
        execute: impl FnOnce() -> Option<ApiResult<Answer>>,
    ) -> Option<ApiResult<Answer>> {
        let request = Guarded::of_call(call);
        request.check_form().and_then(|()| self.cx.state.read(|state| request.check(state))).ok()?;
        Some(execute()?.and_then(|answer| self.cx.state.read(|state| request.restrict(state, answer))))
    }

    /// Only the member that a client is connected to knows its kind.
    pub(super) fn restrict_to_view(&self, view: AnswerView<'_>, mut answer: Answer) -> Answer {
        match &mut answer {
            Answer::Status(status) => self.cx.state.read(|state| view.restrict_status(state, status)),
            Answer::Operator { reply, .. } => view.restrict_objects(&mut reply.answer),
            _ => {}
        }
        answer
    }

    /// This member may have missed a grant, so a refusal is final only at the read index.
    async fn confirm_refusal(&self, request: &Guarded, refusal: ApiError) -> ApiResult<()> {
        if !self.quorum.catch_up(limits::FIND_WAIT).await {
            // Operators read diagnostics without a quorum, and do without those that are not supported.
            if refusal.kind == FailureKind::Unsupported
                && request.access.iter().all(PartitionAccess::is_by_operator)
            {
                return Err(refusal);
            }
            let text = format!("as far as {} knows without a quorum, {refusal}", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        // A new group starts at the first level, which its primary raises a moment later.
        let (level, next) = self.cx.state.read(|state| (state.feature_level(), state.next_feature_level()));
        if next.is_some() {
            let _ = tokio::time::timeout(limits::ATTEMPT, self.cx.level_above(level)).await;
        }
        self.cx.state.read(|state| request.check(state))
    }
}
