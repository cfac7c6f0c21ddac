//! A request may be what crashes the members that execute it, so it may cost at most two of them.

use keyraft_client::health::LostMembers;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_policy::Caller;
use keyraft_protocol::{ApiError, ApiResult, ClientRequest, FailureKind, SlotCall};

/// The members that were lost while they executed one request. The default is for a member's own request.
#[derive(Default)]
pub struct Losses {
    lost: LostMembers,
    /// An application counts for itself, because a count here would be gone if its call crashed this member too.
    is_counted_by_caller: bool,
}

impl Losses {
    pub fn of_call(call: &SlotCall) -> Self {
        Self { lost: call.members_lost.into(), is_counted_by_caller: !Caller::is_operator_of(call) }
    }

    pub(super) fn of_request(request: &ClientRequest) -> Self {
        if let ClientRequest::Slot(call) = request { Self::of_call(call) } else { Self::default() }
    }

    pub fn total(&self) -> u8 {
        self.lost.count()
    }

    /// Counts a lost member if that is why an attempt has failed. An error if no other member may get the request.
    pub fn count(&mut self, failure: &ApiError) -> ApiResult<()> {
        if failure.kind != FailureKind::MemberLost {
            return Ok(());
        }
        if self.is_counted_by_caller {
            return Err(failure.clone());
        }
        self.lost.record();
        if !self.lost.is_exhausted() {
            return Ok(());
        }
        let text = format!(
            "{} members were lost while they processed this request. It may have caused this, so it is not sent \
             to another member. The last error: {failure}",
            limits::MEMBERS_LOST_PER_REQUEST
        );
        Err(ApiError::new(FailureKind::Suspect, text))
    }

    /// Tries members in turn until `accept` takes a result, or returns None. `send` also gets the losses so far.
    pub async fn try_in_turn<T, R, F: Future<Output = ApiResult<T>>>(
        &mut self,
        members: Vec<MemberId>,
        send: impl Fn(MemberId, u8) -> F,
        mut accept: impl FnMut(MemberId, ApiResult<T>) -> Option<R>,
    ) -> ApiResult<Option<R>> {
        for member in members {
            let result = send(member, self.lost.count()).await;
            let may_continue = result.as_ref().err().map_or(Ok(()), |failure| self.count(failure));
            let accepted = accept(member, result);
            if may_continue.is_err() || accepted.is_some() {
                return may_continue.map(|()| accepted);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use FailureKind as Failed;

    /// The number of members that got the request, and the error. The last member would answer.
    async fn tried(losses: &mut Losses, failures: &[Failed]) -> (usize, Option<Failed>) {
        let send = |member: MemberId, _| {
            let failure =
                failures.get(member.0 as usize).map(|kind| ApiError::new(kind.clone(), "it failed"));
            std::future::ready(failure.map_or(Ok(()), Err))
        };
        let mut count = 0;
        let accept = |_, result: ApiResult<()>| {
            count += 1;
            result.ok()
        };
        let result = losses.try_in_turn((0..9).map(MemberId).collect(), send, accept).await;
        (count, result.err().map(|failure| failure.kind))
    }

    #[tokio::test]
    async fn request_ends_with_its_second_loss_also_on_another_route() {
        let mut losses = Losses::default();
        assert_eq!(
            tried(&mut losses, &[Failed::Busy, Failed::MemberLost, Failed::Deadline]).await,
            (4, None)
        );
        assert_eq!(tried(&mut losses, &[Failed::Busy, Failed::MemberLost]).await, (2, Some(Failed::Suspect)));
    }

    #[tokio::test]
    async fn application_learns_of_the_first_loss() {
        let mut losses = Losses::of_call(&SlotCall::new(keyraft_protocol::SlotRequest::Info));
        assert_eq!(
            tried(&mut losses, &[Failed::Busy, Failed::MemberLost]).await,
            (2, Some(Failed::MemberLost))
        );
    }
}
