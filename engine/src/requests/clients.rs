//! Routes a request to a member that can execute it, and retries after an error if the error allows it, until
//! the deadline.

use super::failures::link_failure;
use super::fallback::count_loss;
use super::{Core, slot};
use crate::raft::Leadership;
use crate::transport::LinkError;
use keyraft_client::health::LostMembers;
use keyraft_core::domain::{AddressChange, MemberId, ServingRole};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, Channel, ClientRequest, FailureKind, MemberAnswer, MemberRequest, Request, Response,
    RetryAdvice, Route, SlotCall, SlotRequest,
};
use keyraft_state::Command;
use std::time::Duration;
use tokio::sync::watch;

impl Core {
    /// Executes a client's request at the right member. `by` is set to the member that executed it.
    pub(super) async fn client(&self, request: ClientRequest, by: &mut MemberId) -> Result<Answer, ApiError> {
        self.check_copy_may_answer(&request)?;
        // In its own slot, a member makes no statement about other members.
        let is_for_member_slot = matches!(&request, ClientRequest::Slot(call) if call.to_member_slot);
        let result = self.route_request(request, by).await;
        if is_for_member_slot { result } else { self.wait_for_deletions(result).await }
    }

    async fn route_request(&self, request: ClientRequest, by: &mut MemberId) -> Result<Answer, ApiError> {
        let request = match request {
            ClientRequest::Slot(call) => return self.slot_anywhere(*call, by).await,
            ClientRequest::Operator(call) => return Box::pin(self.operator_call(*call, by)).await,
            ClientRequest::KeyAdoption(request) => return Box::pin(self.execute_key_adoption(request)).await,
            ClientRequest::ChangeDomain(change) => return Box::pin(self.change_domain(change)).await,
            ClientRequest::Recover if self.has_left_in_sync_set().await => {
                ClientRequest::RecoverMember(self.me)
            }
            other => other,
        };
        match request.info().route {
            Route::Here => self.execute_locally(request).await,
            Route::Primary => {
                let result = self.at_primary(request).await;
                *by = self.primary_or_me();
                result
            }
        }
    }

    /// Executes a call to the virtual slot at the right member. `by` is set to the member that executed it.
    pub(super) async fn slot_anywhere(&self, call: SlotCall, by: &mut MemberId) -> Result<Answer, ApiError> {
        if call.to_member_slot {
            return self.execute_on_member_slot(call).await;
        }
        if !slot::is_change(&call.request) {
            return self.execute_by_service_mode(call, by).await;
        }
        let result = match call.request {
            SlotRequest::Login { .. } => self.login_anywhere(Box::new(call)).await,
            // The caller knows other members, which may reach a primary if this one is cut off from it.
            _ if call.ranked => {
                let patience = self.quorum_patience(limits::MEMBER_DEAD);
                self.at_primary_within(ClientRequest::Slot(Box::new(call)), patience).await
            }
            _ => self.at_primary(ClientRequest::Slot(Box::new(call))).await,
        };
        *by = self.primary_or_me();
        result
    }

    fn primary_or_me(&self) -> MemberId {
        self.consensus.current_leadership().leader.unwrap_or(self.me)
    }

    /// Executes a request at this member, or returns an error that names the right one.
    pub(super) async fn execute_locally(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let until = self.clock.now() + request.time_left();
        match request {
            ClientRequest::Status => Ok(self.status()),
            ClientRequest::StatusAtReadIndex => {
                self.wait_read_index_with_retry().await.map(|_| self.status())
            }
            ClientRequest::Topology { application, host_config, renew } => {
                self.topology(application.as_ref(), host_config.as_ref(), renew.as_deref())
            }
            ClientRequest::Coverage { after } => self.coverage(after).await,
            ClientRequest::Backup(request) => Box::pin(self.execute_backup(request)).await,
            ClientRequest::KeyAdoption(_) => {
                Err(ApiError::new(FailureKind::BadRequest, "'key adopt' is not forwarded to other members"))
            }
            ClientRequest::Synchronize => self.synchronize().await,
            ClientRequest::Invite { life_seconds } => self.invite(life_seconds, ServingRole::Active).await,
            ClientRequest::InviteStandby { life_seconds } => {
                self.invite(life_seconds, ServingRole::Standby).await
            }
            ClientRequest::SetServingRole { member, serving_role } => {
                self.propose_simple(Command::SetServingRole { member, serving_role }).await
            }
            ClientRequest::RecoverMember(member) => {
                self.propose_simple(Command::RequestReadmission { member }).await
            }
            ClientRequest::RemoveMember(member) => self.remove_member(member).await,
            ClientRequest::RotateSmk { after } => Box::pin(self.rotate_smk(after)).await,
            ClientRequest::StepDown { to } => self.step_down(to).await,
            ClientRequest::Recover => self.recover(),
            // A member could otherwise give the others a domain with which it returns after its removal.
            ClientRequest::ChangeDomain(_) => Err(ApiError::new(
                FailureKind::Forbidden,
                "cloning domains are changed on the member's machine",
            )),
            ClientRequest::SetOption(option) => self.set_option(option).await,
            ClientRequest::ChangeAddress(change) => self.propose_simple(Command::ChangeAddress(change)).await,
            ClientRequest::Addresses => {
                Ok(Answer::Addresses(self.state.read(|state| state.access().addresses().to_vec())))
            }
            ClientRequest::Check => self.check().await,
            ClientRequest::Slot(call) => self.slot_here(&call).await,
            ClientRequest::Operator(call) => Box::pin(self.operator_call_here(*call)).await,
            ClientRequest::SetPin { role, pin } => self.set_pin(role, &pin).await,
            ClientRequest::AddClient { name, signing_request, host_config } => {
                self.add_client(name, &signing_request, host_config).await
            }
            ClientRequest::RemoveClient(name) => self.propose_simple(Command::RemoveClient { name }).await,
            ClientRequest::Management(request) => self.execute_management(*request).await,
            ClientRequest::Clients => self.clients().await,
            ClientRequest::SetWeight { member, weight } => {
                self.propose_simple(Command::SetWeight { member, weight }).await
            }
            ClientRequest::AuditHeads(member) => Ok(self.audit_heads(member).await),
            // It was recorded when it arrived.
            ClientRequest::FixedMember => Ok(Answer::Done),
            ClientRequest::DependentApplications => Ok(self.dependents_of_all_members().await),
            ClientRequest::Callers => Ok(self.callers().await),
            ClientRequest::Activity => Ok(self.activity().await),
            ClientRequest::CoverageGaps => Box::pin(self.coverage_gaps()).await,
            ClientRequest::SetPriority { member, priority } => {
                self.propose_simple(Command::SetPriority { member, priority }).await
            }
            ClientRequest::SetMemberAddress { member, address } => {
                Box::pin(self.set_member_address(member, address)).await
            }
            ClientRequest::Copies => Ok(self.copies().await),
            ClientRequest::KeyCopy(request) => Box::pin(self.execute_key_copy(*request, until)).await,
            ClientRequest::Adopt(adoption) => self.adopt(*adoption, until).await,
            ClientRequest::CompareAndSet(request) => self.compare_and_set(*request, until).await,
            ClientRequest::HealthReports => Ok(self.health_reports().await),
            ClientRequest::Explain { client, last } => Ok(self.explain(client, last).await),
        }
    }

    /// Forwards a change to the primary until the total timeout, even if the primary changes.
    pub(super) async fn at_primary(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        self.at_primary_within(request, limits::OVERALL).await
    }

    /// The same, but after an error it is only retried within `patience` and while the caller waits. An
    /// application's request is not retried after a member was lost while processing it, because the module
    /// counts the losses and decides. For all other requests they are counted here.
    pub(super) async fn at_primary_within(
        &self,
        request: ClientRequest,
        patience: Duration,
    ) -> Result<Answer, ApiError> {
        let started = self.clock.now();
        let deadline = started + limits::OVERALL;
        let waits_until = started + request.time_left();
        let last_try = waits_until.min(started + patience);
        let by_application = matches!(&request, ClientRequest::Slot(call) if !call.who.is_operator());
        let bytes = keyraft_core::codec::encode_secret(&request)
            .map_err(|e| ApiError::new(FailureKind::BadRequest, e))?;
        let mut lost = LostMembers::default();
        let is_removal = matches!(
            request,
            ClientRequest::RemoveClient(_)
                | ClientRequest::RemoveMember(_)
                | ClientRequest::ChangeAddress(AddressChange::Remove(_))
        );
        let in_doubt = request.in_doubt();
        // This request replaces the primary itself.
        let replaces_primary = matches!(request, ClientRequest::StepDown { .. });
        drop(request);
        let mut uncertain = false;
        let mut leadership = self.consensus.leadership();
        loop {
            leadership.mark_unchanged();
            let mut request: ClientRequest = keyraft_core::codec::decode(&bytes, limits::FRAME_MAX_BYTES)
                .map_err(|e| ApiError::new(FailureKind::BadRequest, e))?;
            let remaining = deadline.saturating_duration_since(self.clock.now());
            request.set_time_left(waits_until.saturating_duration_since(self.clock.now()));
            let attempt = self.try_at_primary(request, remaining, lost);
            tokio::pin!(attempt);
            let result = tokio::select! {
                result = &mut attempt => result,
                () = self.wait_for_another_leader(self.consensus.leadership()), if !replaces_primary => {
                    // A former primary still answers requests that it has started. A hanging one does not.
                    let answer = tokio::time::timeout(limits::MEMBER_HEARTBEAT, &mut attempt).await;
                    answer.unwrap_or_else(|_| {
                        let text = "the primary was replaced before it answered";
                        Err(ApiError::new(FailureKind::Deadline, text))
                    })
                }
            };
            let failure = match result {
                Ok(answer) => return Ok(answer),
                // The object was deleted by an earlier attempt whose answer was lost.
                Err(failure) if is_removal && uncertain && failure.kind == FailureKind::NotFound => {
                    return Ok(Answer::Done);
                }
                Err(failure) => failure,
            };
            if !by_application {
                count_loss(&mut lost, &failure)?;
            }
            let is_final = by_application && failure.kind == FailureKind::MemberLost;
            if failure.retry_advice() == RetryAdvice::Fail
                || is_final
                || last_try.saturating_duration_since(self.clock.now()) <= limits::RETRY_PAUSE
            {
                return Err(if uncertain { failure.or_indeterminate(in_doubt) } else { failure });
            }
            uncertain |= failure.may_have_happened();
            // If there is a new primary, there is no reason to wait longer.
            tokio::select! {
                () = tokio::time::sleep(limits::RETRY_PAUSE) => {}
                Ok(()) = leadership.changed() => {}
            }
        }
    }

    /// Waits until another member becomes the leader. Never returns while this member is the leader, which it
    /// would know.
    async fn wait_for_another_leader(&self, mut leadership: watch::Receiver<Leadership>) {
        let current = leadership.borrow_and_update().leader.filter(|leader| *leader != self.me);
        let is_other = |now: &Leadership| now.leader.is_some_and(|leader| Some(leader) != current);
        if current.is_none() || leadership.wait_for(is_other).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// False if a request under which members were lost must not be sent to this member, because it does not
    /// respond now. It would be counted as another loss, although it had failed before.
    pub(super) async fn may_repeat_at(&self, member: MemberId, after_loss: bool) -> bool {
        !after_loss || self.health_report_of(member).await.is_some()
    }

    /// Lets another member execute a client's request.
    pub(super) async fn forward_to(
        &self,
        member: MemberId,
        request: ClientRequest,
        limit: Duration,
    ) -> Result<Answer, ApiError> {
        if !self.may_repeat_at(member, has_lost_members(&request)).await {
            let text = format!("{} does not answer", self.named(member));
            return Err(ApiError::new(FailureKind::NotPrimary { primary: None }, text));
        }
        match self.call_member(member, MemberRequest::Forward(Box::new(request)), limit).await? {
            MemberAnswer::Forwarded(answer) => Ok(*answer),
            _ => Err(ApiError::new(
                FailureKind::Internal,
                format!("{} sent an unexpected answer", self.named(member)),
            )),
        }
    }

    /// Calls another member.
    pub async fn call_member(
        &self,
        to: MemberId,
        request: MemberRequest,
        limit: Duration,
    ) -> Result<MemberAnswer, ApiError> {
        match self.links.call(to, Channel::Calls, Request::Member(request), limit).await {
            Ok(Response::Member(answer)) => Ok(answer),
            Ok(Response::Failed(failure)) => Err(failure),
            Ok(_) => Err(ApiError::new(
                FailureKind::Internal,
                format!("{} sent an unexpected answer", self.named(to)),
            )),
            Err(error) => Err(link_failure(&self.named(to), &error)),
        }
    }

    /// Calls the primary. If it cannot be reached, there is no quorum until another one is elected.
    pub(super) async fn call_primary(
        &self,
        primary: MemberId,
        request: MemberRequest,
        limit: Duration,
    ) -> Result<MemberAnswer, ApiError> {
        match self.links.call(primary, Channel::Calls, Request::Member(request), limit).await {
            Ok(Response::Member(answer)) => Ok(answer),
            Ok(Response::Failed(failure)) => Err(failure),
            Ok(_) => {
                Err(ApiError::new(FailureKind::Internal, format!("{primary} sent an unexpected answer")))
            }
            Err(LinkError::Unreachable(reason)) => {
                let text =
                    format!("the primary {primary} does not answer, and no other was elected yet: {reason}");
                Err(ApiError::new(FailureKind::NoQuorum, text))
            }
            Err(error) => Err(link_failure(&self.named(primary), &error)),
        }
    }

    async fn try_at_primary(
        &self,
        request: ClientRequest,
        remaining: Duration,
        lost: LostMembers,
    ) -> Result<Answer, ApiError> {
        let leadership = self.consensus.current_leadership();
        let Some(primary) = leadership.leader else {
            return Err(ApiError::new(
                FailureKind::NoQuorum,
                "the group has no primary now: no quorum of members is reachable",
            ));
        };
        let timeout_error = || {
            ApiError::new(
                FailureKind::Deadline,
                "the group did not answer in time. The change may still happen",
            )
        };
        if primary == self.me {
            if !leadership.ready {
                return Err(ApiError::new(FailureKind::NoQuorum, "the new primary is not ready yet"));
            }
            return tokio::time::timeout(remaining, self.execute_locally(request))
                .await
                .map_err(|_| timeout_error())?;
        }
        if !self.may_repeat_at(primary, lost.is_any() || has_lost_members(&request)).await {
            let text = format!("the primary {primary} does not answer, and no other was elected yet");
            return Err(ApiError::new(FailureKind::NoQuorum, text));
        }
        self.wait_for_deferred_intents().await;
        let forward = MemberRequest::Forward(Box::new(request));
        match self.call_primary(primary, forward, remaining).await? {
            MemberAnswer::Forwarded(answer) => Ok(*answer),
            _ => Err(ApiError::new(
                FailureKind::Internal,
                format!("{} sent an unexpected answer", self.named(primary)),
            )),
        }
    }
}

/// True for an application's request under which a member was lost before it arrived here.
fn has_lost_members(request: &ClientRequest) -> bool {
    matches!(request, ClientRequest::Slot(call) if call.members_lost > 0)
}
