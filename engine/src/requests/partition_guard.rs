//! Applies the rules of partitions to every request: at the member that receives it from its client, and again at each
//! member that it is passed to, because the first one may be behind.

use super::Dispatcher;
use keyraft_core::limits;
use keyraft_policy::Guard;
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind};
use keyraft_state::State;

impl Dispatcher {
    /// Executes a request if it is permitted, and returns what its caller may have of the answer.
    pub(super) async fn guard<F: Future<Output = ApiResult<Answer>>>(
        &self,
        request: Guard,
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

    /// This member may have missed a grant, so a refusal is final only at the read index.
    async fn confirm_refusal(&self, request: &Guard, refusal: ApiError) -> ApiResult<()> {
        if !self.quorum.catch_up(limits::FIND_WAIT).await {
            // Operators read diagnostics without a quorum, and do without those that are not supported.
            if refusal.kind == FailureKind::Unsupported && request.is_by_operator() {
                return Err(refusal);
            }
            let text = format!("as far as {} knows without a quorum, {refusal}", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        self.cx.wait_for_due_upgrade().await;
        self.cx.state.read(|state| request.check(state))
    }
}
