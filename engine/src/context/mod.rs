//! What every feature of a member needs: who it is, the log, the replicated state, and the other members.
//!
//! [`Context`] has no state of any feature. So every feature can hold it without reaching another one, and the test of
//! a single feature needs only a context and what that feature names.
//!
//! The conditions that concern all features are here too, so that each is decided once: the group's feature level, a
//! conflict of histories, and a group that is still forming. So is the translation of Raft's and the token's errors,
//! because the kind of an error tells the caller whether to repeat its request, and where.

pub(crate) mod calls; // requests to other members, with the types of their answers
mod conflicts; // what is refused while histories conflict
mod domain_overlap; // which members have cloning domains in common
pub(crate) mod failpoints; // stops this process between two steps, for tests
mod failures; // errors for the caller
mod forming; // what is refused until all peers have joined
mod tasks; // background tasks
#[cfg(test)]
mod tests; // a context for the tests of a single feature
mod upgrade; // the group's feature level, and what is refused until an old group is upgraded

pub(crate) use crate::timer::ticks;
pub(crate) use domain_overlap::{in_sync_domains, member_domains};
pub(crate) use failures::{
    consensus_failure, internal, link_failure, quoted_label, rejection_failure, token_failure, truncated,
    unexpected, unexpected_answer,
};
pub(crate) use tasks::Tasks;

use crate::formation::Formation;
use crate::raft::{AppliedState, Consensus};
use crate::transport::{Peers, random_bytes};
use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{
    ClientId, ClusterEpoch, ContentKey, GroupId, LogIndex, MemberId, ObjectId, PartitionId, Principal,
    RequestId, Role,
};
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, FailureKind, Roster, RosterRow};
use keyraft_state::{Command, CommandResult, RequestContext, RequestState, State};
use keyraft_token::TokenTimeouts;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A member's place in its group. It has no state of any feature.
pub(crate) struct Context {
    pub me: MemberId,
    pub group: GroupId,
    pub epoch: ClusterEpoch,
    pub clock: MemberClock,
    pub consensus: Consensus,
    pub state: Arc<AppliedState>,
    pub links: Arc<dyn Peers>,
    /// What the tokens of other members are allowed.
    pub timeouts: TokenTimeouts,
    /// Its peers, if it has a join secret.
    pub formation: Option<Formation>,
}

impl Context {
    /// A member's id, with its name if it is in the member list, for messages.
    pub fn named(&self, member: MemberId) -> String {
        let name = self.state.read(|state| state.member(member).map(|row| row.info.name.clone()));
        name.map_or_else(|| member.to_string(), |name| format!("{member} ('{name}')"))
    }

    /// True if this member is the leader and has finished its predecessor's changes.
    pub fn leads(&self) -> bool {
        let leadership = self.consensus.current_leadership();
        leadership.is_me && leadership.ready
    }

    /// True if this member has contact with a primary, or is the primary and has contact with a quorum.
    pub fn has_primary_contact(&self) -> bool {
        self.consensus.has_leader_contact(limits::MEMBER_DEAD)
    }

    pub fn roster(&self) -> Roster {
        self.state.read(roster_of)
    }

    /// True if the client's connection is sufficient for this role.
    pub fn logs_in_by_certificate(&self, who: &Principal, role: Role) -> bool {
        self.state.read(|state| keyraft_policy::logs_in_by_certificate(state, who, role))
    }

    /// The envelope name of a finalized object of a partition.
    pub fn active_content(&self, partition: PartitionId, object: ObjectId) -> Option<ContentKey> {
        self.state.read(|state| state.content_in(partition, object))
    }

    /// True if members need a lease to use keys.
    pub fn needs_lease(&self) -> bool {
        self.state.read(|state| state.fence().is_some())
    }

    /// The id of a request that this member makes itself.
    pub fn own_request(&self) -> ApiResult<RequestId> {
        let nonce = random_bytes().map_err(internal)?;
        let client =
            ClientId { born: self.state.read(|state| state.applied()), nonce: u64::from_be_bytes(nonce) };
        Ok(RequestId { client, sequence: 1 })
    }

    /// The state of a repeated request. An error if its id was used for another request.
    pub fn repeated(&self, request: &RequestContext) -> ApiResult<Option<RequestState>> {
        self.state.read(|s| s.repeated(request)).map_err(|rejection| rejection_failure(&rejection))
    }

    /// Proposes a command that is either applied or rejected, without a further result.
    pub async fn propose_simple(&self, command: Command) -> ApiResult<Answer> {
        simple_answer(self.propose(command).await?)
    }

    /// The answer to an operator's change whose command was applied before.
    pub fn earlier_answer(&self, id: Option<RequestContext>) -> Option<ApiResult<Answer>> {
        let earlier = self.repeated(&id?).transpose()?;
        Some(earlier.and_then(|state| simple_answer(CommandResult::Request(state))))
    }

    /// Executes work that has no effect yet, and stops it when its caller stops waiting. Calls that are still
    /// queued for the token are then never made. All steps of a change before the proposal to the log run
    /// inside this function. Once a command was proposed, it may be applied regardless, so the remaining
    /// steps are never stopped.
    ///
    /// The future is boxed, because passing it by value would copy it several times onto the stack, and the
    /// threads that serve applications have small stacks.
    pub async fn run_until<T, E: From<ApiError>>(
        &self,
        until: Instant,
        work: Pin<Box<impl Future<Output = Result<T, E>>>>,
    ) -> Result<T, E> {
        let remaining = until.saturating_duration_since(self.clock.now());
        if !remaining.is_zero()
            && let Ok(result) = tokio::time::timeout(remaining, work).await
        {
            return result;
        }
        let text = format!("{} did not complete this request before it timed out", self.named(self.me));
        Err(ApiError::new(FailureKind::Deadline, text).into())
    }

    /// Waits until this member has applied an index.
    pub async fn wait_applied(&self, index: LogIndex, limit: Duration) -> ApiResult<()> {
        let mut applied = self.state.applied();
        let reached = tokio::time::timeout(limit, applied.wait_for(|at| *at >= index)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ApiError::new(
                FailureKind::Deadline,
                format!("{} did not reach log index {index} in time", self.named(self.me)),
            )),
        }
    }

    pub async fn propose(&self, command: Command) -> ApiResult<CommandResult> {
        Ok(self.consensus.propose(command).await.map_err(|e| consensus_failure(&e))?.1)
    }

    pub fn members(&self) -> Vec<MemberId> {
        self.state.read(|state| state.members().map(|(id, _)| id).collect())
    }

    pub fn other_members(&self) -> Vec<MemberId> {
        self.members().into_iter().filter(|member| *member != self.me).collect()
    }
}

fn simple_answer(result: CommandResult) -> ApiResult<Answer> {
    match result {
        CommandResult::Applied | CommandResult::Request(RequestState::Applied) => Ok(Answer::Done),
        CommandResult::Rejected(rejection) | CommandResult::Request(RequestState::Rejected(rejection)) => {
            Err(rejection_failure(&rejection))
        }
        other => Err(unexpected(&other)),
    }
}

/// The members in the replicated state.
pub(crate) fn roster_of(state: &State) -> Roster {
    let rows = state.members().map(|(member, row)| RosterRow {
        member,
        address: row.info.address.clone(),
        tls: row.info.tls,
    });
    Roster(rows.collect())
}
