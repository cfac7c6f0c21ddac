//! What every feature of a member needs: who it is, the log, the replicated state, and the other members.
//!
//! [`Context`] has no state of any feature. So every feature can hold it without reaching another one, and the test of
//! a single feature needs only a context and what that feature names.
//!
//! The conditions that concern all features are here too, so that each is decided once: the group's feature level, a
//! conflict of histories, and a group that is still forming. So is the translation of Raft's and the token's errors,
//! because the kind of an error tells the caller whether to repeat its request, and where.

pub(crate) mod calls; // requests to other members, with the types of their answers
pub(crate) mod failpoints; // stops this process between two steps, for tests
mod failures; // errors for the caller
mod shared_runs; // work that concurrent callers share
mod tasks; // background tasks
#[cfg(test)]
mod tests; // a context for the tests of a single feature
mod upgrade; // the group's feature level, and what is refused until an old group is upgraded

pub(crate) use crate::timer::ticks;
pub(crate) use failures::{
    consensus_failure, internal, link_failure, quoted_label, rejection_failure, token_failure, truncated,
    unexpected, unexpected_answer,
};
pub(crate) use shared_runs::SharedRuns;
pub(crate) use tasks::Tasks;

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{
    ClientId, ClusterEpoch, ContentKey, DomainTable, GroupId, LogIndex, ManagementChange, MemberId, ObjectId,
    PartitionChange, PartitionId, Principal, RequestId, Role, conflict_advice,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, FailureKind, ManagementRequest, MemberRequest, PeerGroup,
    Roster, RosterRow, Senders,
};
use keyraft_state::{Command, CommandResult, Hiding, RequestContext, RequestState, State, SyncState};
use keyraft_token::TokenTimeouts;
use tracing::warn;

use crate::formation::Formation;
use crate::raft::{AppliedState, Consensus, ConsensusError};
use crate::transport::{Peers, random_bytes};

/// Fewer earlier contents than this are not what has filled a disk.
const DROPPED_CONTENTS_MIN_BYTES: u64 = 1 << 20;
/// How long members may take to free the space of dropped envelopes, and to report that.
const FREE_SPACE_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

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
    /// Until then, a change that a full disk refuses may be repeated.
    pub frees_space_until: parking_lot::Mutex<Option<std::time::Instant>>,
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
        self.state.read(|state| self.content_now(state, partition, object))
    }

    /// The same in this state. It leaves out a value whose time of deletion has come, which no entry hides without a quorum.
    pub fn content_now(&self, state: &State, partition: PartitionId, object: ObjectId) -> Option<ContentKey> {
        let hiding = state.earlier().hiding_of(object);
        let is_due = matches!(hiding, Hiding::At(due) if due <= self.clock.unix());
        state.content_in(partition, object).filter(|_| !is_due)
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
        let is_by_caller = matches!(command, Command::ChangeObjects { .. });
        match self.consensus.propose(command).await {
            Ok((_, result)) => Ok(result),
            Err(ConsensusError::DiskFull { members, is_temporary }) => {
                let is_temporary =
                    is_temporary || is_by_caller && Box::pin(self.drop_earlier_contents()).await;
                Err(consensus_failure(&ConsensusError::DiskFull { members, is_temporary }))
            }
            Err(error) => Err(consensus_failure(&error)),
        }
    }

    /// The earlier contents of values give way to a change, one partition at a time. True while members may be freeing
    /// their space.
    async fn drop_earlier_contents(&self) -> bool {
        let now = self.clock.now();
        let largest = self.state.read(|state| {
            let is_worth_it = state.earlier().unpinned().bytes >= DROPPED_CONTENTS_MIN_BYTES;
            state.earlier().largest(|used| used.bytes).filter(|_| is_worth_it)
        });
        let partition = {
            let mut until = self.frees_space_until.lock();
            if until.is_some_and(|until| now < until) {
                return true;
            }
            let Some(partition) = largest else { return false };
            *until = Some(now + FREE_SPACE_WAIT);
            partition
        };
        if self.consensus.propose(Command::DropEarlierContents(partition)).await.is_ok() {
            warn!(
                code = Event::EarlierContentsDropped.code(), %partition,
                "the earlier contents of a partition's values were dropped, because a full disk has refused a change"
            );
        }
        true
    }

    pub fn members(&self) -> Vec<MemberId> {
        self.state.read(|state| state.members().map(|(id, _)| id).collect())
    }

    pub fn peer_group(&self) -> PeerGroup {
        let first_revision = self.state.read(|state| state.revisions().at(LogIndex(0)));
        PeerGroup { id: self.group, epoch: self.epoch, members: self.members().len(), first_revision }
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

// What a member refuses while a history conflicts with the group's.

impl Context {
    /// What has happened to a member in conflict, and the way out.
    pub fn conflict_advice(&self, member: MemberId) -> String {
        let has_recovery_key = self.state.read(|state| state.smks().any(|smk| !smk.recovery.is_empty()));
        conflict_advice(member, &self.named(member), has_recovery_key)
    }

    /// Fails while this member's history conflicts with the group's.
    pub fn check_own_history(&self) -> ApiResult<()> {
        match self.consensus.conflict() {
            Some(_) => Err(ApiError::new(FailureKind::NotInSync, self.conflict_advice(self.me))),
            None => Ok(()),
        }
    }

    /// The members that the log records as in conflict, and those that this primary is about to record.
    pub fn members_in_conflict(&self) -> Vec<MemberId> {
        let mut found = if self.leads() { self.consensus.diverged_members() } else { Default::default() };
        self.state.read(|state| {
            found.retain(|member| state.member(*member).is_some());
            found.extend(state.members_in_conflict());
        });
        found.into_iter().collect()
    }

    /// Fails while any member is in conflict. What cannot be undone waits until an operator has seen both histories.
    pub fn check_no_conflicts(&self) -> ApiResult<()> {
        match self.members_in_conflict().first() {
            Some(member) => Err(ApiError::new(FailureKind::Refused, self.conflict_advice(*member))),
            None => Ok(()),
        }
    }

    /// A member in conflict answers only diagnostics, and writes backups.
    pub fn check_history_permits(&self, request: &ClientRequest) -> ApiResult<()> {
        self.check_own_history()
            .or_else(|failure| if request.info().works_in_conflict { Ok(()) } else { Err(failure) })
    }

    /// Between members with different histories, the same ids name different objects and generations.
    pub fn check_histories_permit(&self, from: MemberId, request: &MemberRequest) -> ApiResult<()> {
        if request.info().works_in_conflict {
            return Ok(());
        }
        if self.leads() && self.consensus.has_diverged(from) {
            let text = format!("{} has another history than {}", self.named(from), self.named(self.me));
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        self.check_own_history()
    }
}

// What a group that forms itself refuses until all peers have joined.

impl Context {
    /// Fails while the group could be lost without a trace on the other peers, which would then form another one.
    pub fn check_formed(&self) -> ApiResult<()> {
        let Some(formation) = &self.formation else { return Ok(()) };
        if self.state.read(State::has_formed) || mutant::is_on(Mutant::ServeWhileForming) {
            return Ok(());
        }
        // A member gets its vote only after it has started, so its identity is on its disk.
        let (peers, voters) = (formation.peers.len(), self.consensus.voters().len());
        let have_joined = self.members().len() >= peers && voters >= peers.min(limits::VOTERS_MAX);
        if have_joined && !self.consensus.is_change_unfinished() {
            return Ok(());
        }
        let text = format!(
            "the group is still forming: {voters} of its {peers} peers have joined. Start the others, and read their logs"
        );
        Err(ApiError::new(FailureKind::NotInSync, text))
    }

    /// Once all peers have joined, the primary records that, so that the group does not wait again when one leaves.
    pub async fn record_formed(&self) -> ApiResult<()> {
        let lacks_mark = |state: &State| !state.awaits_upgrade() && !state.is_marked_formed();
        if self.formation.is_some() && self.state.read(lacks_mark) && self.check_formed().is_ok() {
            self.propose_simple(Command::MarkFormed).await?;
        }
        Ok(())
    }

    /// A group that is still forming answers only diagnostics, and what helps it to form.
    pub fn check_formed_for(&self, request: &ClientRequest) -> ApiResult<()> {
        self.check_formed()
            .or_else(|failure| if works_while_forming(request) { Ok(()) } else { Err(failure) })
    }
}

fn works_while_forming(request: &ClientRequest) -> bool {
    let is_setting = matches!(request, ClientRequest::Management(request) if matches!(
        **request,
        ManagementRequest::Change { change: ManagementChange::Partition(_, PartitionChange::Set(_)), .. }
    ));
    is_setting
        || matches!(
            request,
            ClientRequest::Invite { .. } | ClientRequest::RemoveMember(_) | ClientRequest::Lock(_)
        )
        || matches!(request.info().senders, Senders::All | Senders::AllOperators | Senders::AllButSocketUsers)
}

// The cloning domains of the group's members, and the warnings about their overlap.

pub(crate) fn member_domains(state: &State) -> DomainTable {
    DomainTable(state.members().map(|(id, row)| (id, row.info.domains.clone())).collect())
}

/// The domains of the members that can deliver the SMK.
pub(crate) fn in_sync_domains(state: &State) -> DomainTable {
    let in_sync = state.members().filter(|(_, row)| row.sync_state == SyncState::InSync);
    DomainTable(in_sync.map(|(id, row)| (id, row.info.domains.clone())).collect())
}

impl Context {
    /// Warnings about the overlap of the members' domains.
    pub fn domain_warnings(&self) -> Vec<String> {
        self.state.read(member_domains).warnings()
    }

    /// Logs these warnings after a change of the members.
    pub fn log_domain_warnings(&self) {
        for warning in self.domain_warnings() {
            warn!(code = Event::DomainsDoNotOverlap.code(), "{warning}");
        }
    }
}
