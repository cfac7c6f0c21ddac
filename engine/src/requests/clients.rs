//! Records the requests of applications and operators, and hands them to their features.

use futures::FutureExt;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ClientDetails, Feature, Fingerprint, Generation, MemberId, Name, PartitionId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_policy::{Admitted, Caller, Guard, admit};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, AuditDetails, CallRoute, Change, ClientRequest, FailureKind, OperatorCall,
    OwnList, OwnListRequest, RetryAdvice, Route, Senders, SlotAnswer, SlotCall, SlotRequest,
};
use keyraft_state::{Command, RequestContext, State};
use tracing::info;

use super::Dispatcher;
use crate::approvals::Unfinished;
use crate::audit::{AuditedRequest, DeferredRecord};
use crate::context::unexpected_answer;
use crate::diagnostics::operation_log::operation_info;
use crate::objects::{attempt_limit, by_operator};

/// The parameters are those of the audit record. They contain no secret, so their digest needs no key.
fn request_context(Change { request: id, watermark }: Change, request: &ClientRequest) -> RequestContext {
    let (action, detail) = request.info().audit.unwrap_or_default();
    let digest = Fingerprint::of(format!("{action} {detail}").as_bytes()).0;
    RequestContext {
        id,
        watermark,
        parameters: std::array::from_fn(|at| digest[at]),
        generation: Generation(0),
    }
}

impl Dispatcher {
    /// Executes a client's request at the right member. `by` is set to the member that executed it.
    async fn client(
        &self,
        client: &Admitted<'_>,
        request: ClientRequest,
        audited: &mut AuditedRequest,
        by: &mut MemberId,
    ) -> ApiResult<Answer> {
        self.processes.check_copy_may_answer(&request)?;
        self.cx.check_history_permits(&request)?;
        self.cx.check_upgraded_for(&request)?;
        self.cx.check_formed_for(&request)?;
        // In its own slot, a member makes no statement about other members.
        let is_for_member_slot = matches!(&request, ClientRequest::Slot(call) if call.is_to_member_slot());
        let guard = Guard::of(&request);
        // A caller without an id does not repeat its request, but this member may, at the next primary.
        let id = match client.id() {
            None if request.needs_id() => Some(Change { request: self.cx.own_request()?, watermark: 0 }),
            id => id,
        };
        let execute = || async {
            if self.approvals.may_apply_to(&request) {
                return self.route_if_approved(client, request, id, audited, by).boxed().await;
            }
            self.route_request(self.with_sender(client, request, id), by).await
        };
        let mut result = self.guard(guard, execute).await;
        if let Ok(answer) = &mut result {
            self.cx.state.read(|state| client.restrict(state, answer));
        }
        if is_for_member_slot { result } else { self.quorum.wait_for_deletions(result).await }
    }

    async fn route_if_approved(
        &self,
        client: &Admitted<'_>,
        request: ClientRequest,
        id: Option<Change>,
        audited: &mut AuditedRequest,
        by: &mut MemberId,
    ) -> ApiResult<Answer> {
        self.audit.wait_for_deferred_record().await;
        let mut noted = AuditDetails::default();
        let begun = self.approvals.begin(client.who(), &request, id, &mut noted).await;
        self.audit.add_approval(client, &request, audited, noted);
        let unfinished = begun?;
        let answer = self.route_request(self.with_sender(client, request, id), by).await?;
        client.check_revealed(&answer, unfinished.as_ref().map_or(&[], Unfinished::objects))?;
        let is_incomplete = matches!(&answer, Answer::Operator { reply, .. } if matches!(reply.answer, SlotAnswer::SendSealed(_)));
        if let Some(step) = unfinished.filter(|_| !is_incomplete) {
            self.approvals.finish(step).await?;
        }
        Ok(answer)
    }

    /// Only this member knows who has sent a request, and the group records who lists a client's TLS key.
    fn with_sender(
        &self,
        client: &Admitted<'_>,
        request: ClientRequest,
        id: Option<Change>,
    ) -> ClientRequest {
        match request.issues_client_key() && self.cx.supports(Feature::ClientOrigins) {
            true => ClientRequest::Issued(client.as_issuer(), id, Box::new(request)),
            false => request.with_id(id),
        }
    }

    async fn route_request(&self, request: ClientRequest, by: &mut MemberId) -> ApiResult<Answer> {
        let request = match request {
            ClientRequest::Slot(call) => return self.slot_anywhere(*call, by).await,
            ClientRequest::Operator(call) => return Box::pin(self.operator_call(*call, by)).await,
            ClientRequest::KeyAdoption(request) => {
                return Box::pin(self.own_slot.execute_key_adoption(request)).await;
            }
            ClientRequest::ChangeDomain(change) => {
                return Box::pin(self.admission.change_domain(change)).await;
            }
            ClientRequest::Recover if self.diagnostics.has_left_in_sync_set().await => {
                ClientRequest::RecoverMember(self.cx.me)
            }
            other => other,
        };
        let route = request.info().route;
        match route {
            Route::Here => self.execute_locally(request).await,
            Route::Primary => {
                let result = self
                    .router
                    .at_primary(request, limits::OVERALL, |request| self.execute_locally(request).boxed())
                    .await;
                *by = self.router.primary_or_me();
                result
            }
        }
    }

    /// Executes a call to the virtual slot at the right member. `by` is set to the member that executed it.
    pub(super) async fn slot_anywhere(&self, call: SlotCall, by: &mut MemberId) -> ApiResult<Answer> {
        let route = call.request.info().route;
        if route == CallRoute::Receiver {
            return self.objects.slot_here(&call).await;
        }
        if call.is_to_member_slot() && route != CallRoute::Primary {
            return self.own_slot.execute_on_member_slot(call).await;
        }
        if let Some(id) = call.request.stream() {
            *by = id.member;
            return Box::pin(self.objects.continue_stream(id.member, call)).await;
        }
        if route == CallRoute::Use {
            return self.distributor.execute_by_service_mode(call, by).await;
        }
        let result = match call.request {
            SlotRequest::Login { .. } => self.objects.login_anywhere(Box::new(call)).await,
            // The caller knows other members, which may reach a primary if this one is cut off from it.
            _ if call.ranked => {
                let patience = self.quorum.quorum_patience(limits::MEMBER_DEAD);
                self.objects.change_at_primary(ClientRequest::Slot(Box::new(call)), patience).await
            }
            _ => self.objects.change_at_primary(ClientRequest::Slot(Box::new(call)), limits::OVERALL).await,
        };
        *by = self.router.primary_or_me();
        result
    }

    /// Executes a request at this member, or returns an error that names the right one.
    pub(super) async fn execute_locally(&self, mut request: ClientRequest) -> ApiResult<Answer> {
        let issuer = request.take_issuer();
        let id = request.take_id().map(|id| request_context(id, &request));
        let until = self.cx.clock.now() + request.time_left();
        let propose = |command: Command| self.cx.propose_simple(command.once(id));
        match request {
            ClientRequest::Once(..) | ClientRequest::Issued(..) => {
                Err(ApiError::new(FailureKind::BadRequest, "a request has one id"))
            }
            ClientRequest::AwaitFinality(after) => {
                if self.primary.await_finality(after).boxed().await? {
                    self.diagnostics.check_no_former_member_runs()?;
                }
                Ok(Answer::Done)
            }
            ClientRequest::Status => Ok(self.diagnostics.status()),
            ClientRequest::OpenItems => Ok(Answer::OpenItems(self.diagnostics.open_items())),
            ClientRequest::Standing => Ok(Answer::Standing(Box::pin(self.diagnostics.standing()).await)),
            ClientRequest::ConflictReport => {
                Ok(Answer::ConflictReport(Box::pin(self.diagnostics.conflict_report()).await?.map(Box::new)))
            }
            ClientRequest::StatusAtReadIndex => {
                self.quorum.wait_read_index_with_retry().await.map(|_| self.diagnostics.status())
            }
            ClientRequest::Topology { application, host_config, renew } => {
                self.access.topology(application.as_ref(), host_config.as_ref(), renew.as_deref())
            }
            ClientRequest::Coverage { after } => self.diagnostics.coverage(after).await,
            ClientRequest::Backup(request) => Box::pin(self.backups.execute_backup(request)).await,
            ClientRequest::KeyAdoption(_) => {
                Err(ApiError::new(FailureKind::BadRequest, "'key adopt' is not forwarded to other members"))
            }
            ClientRequest::Synchronize => self.own_slot.synchronize().await,
            ClientRequest::Invite { life_seconds, serving_role } => {
                self.admission.invite(life_seconds, serving_role).await
            }
            ClientRequest::SetServingRole { member, serving_role } => {
                propose(Command::SetServingRole { member, serving_role }).await
            }
            ClientRequest::RecoverMember(member) => propose(Command::RequestReadmission { member }).await,
            ClientRequest::RemoveMember(member) => self.primary.remove_member(member, id).boxed().await,
            ClientRequest::RotateSmk { after } => Box::pin(self.rotation.rotate_smk(after)).await,
            ClientRequest::StepDown { to } => self.primary.step_down(to).await,
            ClientRequest::Recover => self.diagnostics.recover(),
            // A member could otherwise give the others a domain with which it returns after its removal.
            ClientRequest::ChangeDomain(_) => Err(ApiError::new(
                FailureKind::Forbidden,
                "cloning domains are changed on the member's machine",
            )),
            ClientRequest::SetOption(option) => self.primary.set_option(option, id).await,
            ClientRequest::ChangeAddress(change) => propose(Command::ChangeAddress(change)).await,
            ClientRequest::Addresses => {
                Ok(Answer::Addresses(self.cx.state.read(|state| state.access().addresses().to_vec())))
            }
            ClientRequest::Check => self.diagnostics.check().await,
            ClientRequest::Scrub(request) => self.scrubber.execute(request).boxed().await,
            ClientRequest::Slot(call) => self.objects.slot_here(&call).await,
            ClientRequest::Operator(call) => Box::pin(self.operator_call_here(*call)).await,
            ClientRequest::SetPin { partition, role, pin, keep_old_seconds: 0 }
                if partition.to_string() == PartitionId::DEFAULT_NAME =>
            {
                let set = self.logins.set_pin((PartitionId::DEFAULT, role), &pin, id).await;
                self.primary.wait_until_final(set).await
            }
            ClientRequest::SetPin { partition, role, pin, keep_old_seconds } => {
                let set =
                    Box::pin(self.logins.set_partition_pin(&partition, role, &pin, keep_old_seconds, id))
                        .await;
                self.primary.wait_until_final(set).await
            }
            ClientRequest::AddClient { name, signing_request, host_config } => {
                self.access.add_client(name, &signing_request, host_config, id, issuer).await
            }
            ClientRequest::RemoveClient(name) => {
                let removed = propose(Command::RemoveClient { name }).await;
                self.primary.wait_until_final(removed).await
            }
            ClientRequest::Management(request) => {
                crate::access_tokens::check_binding(&request)?;
                let _names = self.objects.prepare_partition_change(&request).boxed().await?;
                self.access.execute_management(*request, id, issuer).await
            }
            ClientRequest::Tokens(request) => self.access_tokens.execute(*request, id, issuer).boxed().await,
            ClientRequest::Approval(call) => self.approvals.execute(*call).boxed().await,
            ClientRequest::Clients => self.access.clients().await,
            ClientRequest::SetWeight { member, weight } => {
                propose(Command::SetWeight { member, weight }).await
            }
            ClientRequest::Audit(request) => self.audit.execute(request).boxed().await,
            ClientRequest::AuditHeads(member) => Ok(Answer::AuditHeads(self.audit.audit_heads(member).await)),
            // It was recorded when it arrived.
            ClientRequest::FixedMember => Ok(Answer::Done),
            ClientRequest::DependentApplications => {
                Ok(Answer::DependentApplications(Box::pin(self.diagnostics.dependent_applications()).await))
            }
            ClientRequest::Callers => Ok(self.operation_log.callers().await),
            ClientRequest::Activity => Ok(self.diagnostics.activity().await),
            ClientRequest::FindObjects(query) => {
                Ok(Answer::FoundObjects(self.diagnostics.find_objects(query).boxed().await?.into()))
            }
            ClientRequest::CoverageGaps => Box::pin(self.diagnostics.coverage_gaps()).await,
            ClientRequest::SetPriority { member, priority } => {
                propose(Command::SetPriority { member, priority }).await
            }
            ClientRequest::SetMemberAddress { member, address } => {
                Box::pin(self.processes.set_member_address(member, address)).await
            }
            ClientRequest::Lock(request) => self.ceremonies.execute(request, id).boxed().await,
            ClientRequest::OwnList(request) => Box::pin(self.own_list(request)).await,
            ClientRequest::FailedLookups => Ok(Box::pin(self.processes.failed_lookups_of_all()).await),
            ClientRequest::Copies => Ok(self.processes.copies().await),
            ClientRequest::Certificates => {
                Ok(Answer::Certificates(Box::pin(self.diagnostics.certificates()).await))
            }
            ClientRequest::KmipAuthority(request) => {
                Box::pin(self.access.execute_kmip_authority(request, id)).await
            }
            ClientRequest::KeyCopy(request) => {
                Box::pin(self.key_copies.execute_key_copy(*request, until)).await
            }
            ClientRequest::RecordBackup(point) => self.cx.propose_simple(Command::RecordBackup(point)).await,
            ClientRequest::KeyRestore(step) => Box::pin(self.key_restores.execute(*step, until)).await,
            ClientRequest::Adopt(adoption, to) => self.objects.adopt(*adoption, to, until).await,
            ClientRequest::CompareAndSet(request) => self.objects.compare_and_set(*request, until).await,
            ClientRequest::HealthReports => Ok(self.diagnostics.health_reports().await),
            ClientRequest::Dependencies => Box::pin(self.diagnostics.dependencies()).await,
            ClientRequest::Explain { client, last } => Ok(self.diagnostics.explain(client, last).await),
        }
    }

    /// Executes a request of an operator with a certificate. This member may have missed the operator's removal,
    /// so the list is checked at the read index. Diagnostics are the exception: they must work without a quorum.
    pub(super) async fn execute_for_operator(
        &self,
        name: Name,
        tls: Fingerprint,
        mut request: ClientRequest,
    ) -> ApiResult<Answer> {
        // The operator's folder may still list this member, whose diagnostics would say that all others are down.
        if self.diagnostics.removed(self.cx.me).is_some() {
            let text = format!("{} was removed from the group: run 'keyraft operator refresh'", self.cx.me);
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        if !request.info().works_without_quorum {
            // One attempt, because the operator's client can continue at a member that has a quorum. Nothing was
            // executed, also after a timeout. Calls about values are so frequent that they share their attempts.
            let confirmed = match &request {
                ClientRequest::Operator(call) if call.request.values().is_some() => {
                    self.quorum.share_confirmed_index(limits::FIND_WAIT).await
                }
                _ => self.quorum.wait_read_index().await,
            };
            confirmed.map_err(|failure| {
                let text = format!("no quorum confirms the operator '{name}': {failure}");
                ApiError::new(FailureKind::NotPrimary { primary: None }, text)
            })?;
        }
        let caller = Caller::Operator(name.clone(), tls);
        let client = self.cx.state.read(|state| {
            admit(state, &caller, &mut request).inspect_err(|refusal| {
                // `status` tries the diagnostics that a limited operator does not get.
                let info = request.info();
                let is_diagnostic = info.senders == Senders::AllOperators && info.works_without_quorum;
                if state.access().has_operator(&name, tls) && !is_diagnostic {
                    if !state.is_read_only_operator(&name) {
                        info!(code = Event::ConnectionRefused.code(), operator = %name, "{refusal}");
                    }
                    self.audit.record_forbidden(caller.principal(), &request, refusal);
                }
            })
        })?;
        self.execute_and_record(client, request).await.map(|answer| self.access.with_topology_hint(answer))
    }

    /// Executes a client's request and records it.
    pub(super) async fn execute_and_record(
        &self,
        client: Admitted<'_>,
        request: ClientRequest,
    ) -> ApiResult<Answer> {
        let mut by = self.cx.me;
        if let ClientRequest::Slot(call) = &request {
            self.operation_log.warn_if_repeated_after_loss(client.who(), call);
        }
        let Some(info) = operation_info(&request) else {
            return self.execute_audited(&client, request, &mut by).await;
        };
        let running = self.operation_log.start_operation(info);
        let result = self.execute_audited(&client, request, &mut by).await;

        self.operation_log.finish_operation(running, client.into_who(), by, &result);
        result
    }

    async fn execute_audited(
        &self,
        client: &Admitted<'_>,
        mut request: ClientRequest,
        by: &mut MemberId,
    ) -> ApiResult<Answer> {
        let mut audited = self.audit.begin_request(client, &mut request).await?;
        let deferred = audited.deferred.clone();
        // Boxed, because the type of this future would be too deep for the compiler.
        let result =
            DeferredRecord::scope(deferred, self.client(client, request, &mut audited, by).boxed()).await;
        self.audit.finish_request(client, audited, *by, result).await
    }

    pub(super) async fn own_list(&self, request: OwnListRequest) -> ApiResult<Answer> {
        if self.diagnostics.reaches_quorum().await {
            return Ok(Answer::OwnList(None));
        }
        let list = match request {
            OwnListRequest::Objects { partition, label, after } => {
                self.diagnostics.own_objects(partition, label, after).await?
            }
            OwnListRequest::Clients => {
                let (mut details, now) = (self.access.client_details(), self.cx.clock.unix());
                details.values_mut().for_each(|details| shorten(details, now));
                OwnList::Clients(self.access.client_rows(), details)
            }
        };
        Ok(Answer::OwnList(Some((self.cx.me, list))))
    }
}

/// Keeps what a list shows, so that all clients of a full group fit into one answer.
fn shorten(details: &mut ClientDetails, now: UnixMillis) {
    let next = details.overlap_end(now);
    let next = details.overlaps.iter().find(|(_, end)| Some(**end) == next).map(|(tls, end)| (*tls, *end));
    details.overlaps = next.into_iter().collect();
    details.certificate.iter_mut().for_each(|certificate| certificate.subject.clear());
}

// Calls to the virtual slot by operators. They are executed like those of applications, but an operator can
// name the member, and learns which one executed the call.

fn slot_call(call: OperatorCall) -> SlotCall {
    SlotCall {
        seen: call.seen,
        time_left_ms: call.time_left_ms,
        ..by_operator(call.at.partition, call.request)
    }
}

fn with_member(by: MemberId, answer: Answer) -> ApiResult<Answer> {
    match answer {
        Answer::Slot(reply) => Ok(Answer::Operator { by, reply }),
        _ => Err(unexpected_answer(by)),
    }
}

impl Dispatcher {
    /// Executes an operator's call at the given member. Without one, a change is executed by the primary, an
    /// operation with a key by any member that can, and everything else by this member. `by` is set to the
    /// member that executed it.
    pub(super) async fn operator_call(&self, call: OperatorCall, by: &mut MemberId) -> ApiResult<Answer> {
        let is_change = call.request.is_change();
        match call.at.member {
            Some(_) if is_change => {
                let text =
                    "changes are always made by the whole group, and cannot be sent to a single member";
                Err(ApiError::new(FailureKind::BadRequest, text))
            }
            Some(member) if member != self.cx.me => {
                self.check_known(member).await?;
                *by = member;
                let limit = attempt_limit(&call.request, self.cx.timeouts);
                self.router.forward_to(member, ClientRequest::Operator(Box::new(call)), limit).await
            }
            None if is_change
                || call.request.key_use().is_some()
                || matches!(call.request, SlotRequest::Create { .. }) =>
            {
                self.operator_call_anywhere(slot_call(call), by).await
            }
            _ => self.operator_call_here(call).await,
        }
    }

    async fn operator_call_anywhere(&self, call: SlotCall, by: &mut MemberId) -> ApiResult<Answer> {
        loop {
            *by = self.cx.me;
            let may_wait = !call.request.is_change() && self.serving.awaiting_quorum();
            match self.slot_anywhere(call.clone(), by).await {
                // No other member could execute it. This one can once a quorum has confirmed its state, or
                // after the grace period.
                Err(failure) if may_wait && failure.retry_advice() != RetryAdvice::Fail => {
                    tokio::time::sleep(limits::RETRY_PAUSE).await;
                }
                result => return with_member(*by, result?),
            }
        }
    }

    /// Executes an operator's call at this member. One that has just started has all its keys, but each only
    /// counts after it was checked. This is waited for briefly before the key is reported as missing.
    pub(super) async fn operator_call_here(&self, call: OperatorCall) -> ApiResult<Answer> {
        let call = slot_call(call);
        let end = self.cx.clock.now() + limits::WARM_UP_WAIT;
        loop {
            let may_wait =
                self.serving.is_starting() && self.cx.clock.now() < end && !mutant::is_on(Mutant::SkipWarmUp);
            match self.objects.slot_here(&call).await {
                Err(failure) if may_wait && failure.kind == FailureKind::NotInSync => {
                    tokio::time::sleep(limits::RETRY_PAUSE).await;
                }
                result => return with_member(self.cx.me, result?),
            }
        }
    }

    /// Refuses a member that is not in the roster.
    async fn check_known(&self, member: MemberId) -> ApiResult<()> {
        let known = || self.cx.state.read(|state| state.member(member).is_some());
        if known() {
            return Ok(());
        }
        self.quorum.wait_read_index_with_retry().await?;
        if known() {
            return Ok(());
        }
        let text = format!("there is no member {member}: see 'keyraft member list'");
        Err(ApiError::new(FailureKind::NotFound, text))
    }
}

// Applies the rules of partitions to every request: at the member that receives it from its client, and again at each
// member that it is passed to, because the first one may be behind.

impl Dispatcher {
    /// Executes a request if it is permitted, and returns what its caller may have of the answer.
    pub(super) async fn guard<F: Future<Output = ApiResult<Answer>>>(
        &self,
        request: Guard,
        execute: impl FnOnce() -> F,
    ) -> ApiResult<Answer> {
        request.check_form()?;
        let (begun, checked) = self.cx.state.read(|state| (state.applied(), request.check(state)));
        if let Err(refusal) = checked {
            Box::pin(self.confirm_refusal(&request, refusal)).await?;
        }
        let answer = match execute().await {
            Err(refusal) if refusal.is_outside_scope => {
                Box::pin(self.confirm_refusal(&request, refusal.clone())).await?;
                self.cx.state.read(|state| request.check_unchanged(state, begun))?;
                return Err(refusal);
            }
            answer => answer?,
        };
        let applied = self.cx.state.read(State::applied);
        // A member with a newer state has applied the same rules. For this one, a moved key is still at its old place.
        if matches!(&answer, Answer::Slot(reply) | Answer::Operator { reply, .. } if reply.index > applied) {
            return Ok(answer);
        }
        self.cx.state.read(|state| request.restrict(state, begun, answer))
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
