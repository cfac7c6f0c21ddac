//! Hands the requests of other members to their features.

use super::Dispatcher;
use crate::context::consensus_failure;
use crate::transport::ConnectionId;
use futures::FutureExt;
use keyraft_core::domain::MemberId;
use keyraft_policy::Guard;
use keyraft_protocol::{
    ApiError, ApiResult, ClientRequest, FailureKind, MemberAnswer, MemberRequest, ProcessRequest,
};

impl Dispatcher {
    pub(super) async fn handle_process_request(
        &self,
        connection: ConnectionId,
        from: MemberId,
        request: ProcessRequest,
    ) -> ApiResult<MemberAnswer> {
        match request {
            ProcessRequest::Call(process, request) => {
                self.processes.check_accepted(from, &process).await?;
                self.handle_member_request(connection, from, request).await
            }
            ProcessRequest::Introduce(process) => {
                Ok(self.processes.process_report(from, Some(&process)).await)
            }
            ProcessRequest::Identify => Ok(self.processes.process_report(from, None).await),
        }
    }

    pub(super) async fn handle_member_request(
        &self,
        connection: ConnectionId,
        from: MemberId,
        request: MemberRequest,
    ) -> ApiResult<MemberAnswer> {
        // This member may not have applied the sender's join yet. Until it has, it only accepts Raft messages
        // from the sender, which could also have been removed.
        let is_unknown = self.cx.state.read(|state| state.group().is_some() && state.member(from).is_none());
        if is_unknown && !matches!(request, MemberRequest::Raft { .. }) {
            let text = format!("{} does not know {from} yet", self.cx.named(self.cx.me));
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        self.cx.check_histories_permit(from, &request)?;
        self.cx.check_upgraded_for_member(&request)?;
        Ok(match request {
            MemberRequest::Raft { call, body } => {
                let body = self.cx.consensus.handle(from, call, body).boxed().await;
                MemberAnswer::Raft(body.map_err(|e| consensus_failure(&e))?)
            }
            MemberRequest::Report(report) => {
                self.primary.record_report(from, report);
                MemberAnswer::Ranked(self.primary.ranking())
            }
            MemberRequest::SelectedAsPrimary(term) => {
                self.primary.note_selected(term);
                MemberAnswer::Acknowledged
            }
            MemberRequest::ReadIndex => {
                self.cx.consensus.note_caller_at(from);
                let index = self.cx.consensus.read_index().await.map_err(|e| consensus_failure(&e))?;
                MemberAnswer::ReadIndex(index)
            }
            MemberRequest::Forward(mut request) => {
                self.cx.consensus.note_caller_at(from);
                let id = request.take_id();
                let execute = |request: ClientRequest| {
                    self.guard(Guard::of(&request), move || self.execute_locally(request.with_id(id))).boxed()
                };
                let result = self.audit.execute_forwarded(from, *request, execute).boxed().await;
                let answer = self.quorum.wait_for_deletions(result).await?;
                MemberAnswer::Forwarded(Box::new(answer))
            }
            MemberRequest::Announce(info) => {
                self.admission.announce(from, *info).boxed().await.map(|()| MemberAnswer::Acknowledged)?
            }
            MemberRequest::RejoinWithNewToken(request) => {
                let step = |request| self.admission.rejoin_with_new_token(connection, from, request);
                let answer = self.audit.admit_audited("member new-token", *request, step).boxed().await?;
                MemberAnswer::RejoinWithNewToken(Box::new(answer))
            }
            MemberRequest::CommitJoin(join, token) => MemberAnswer::JoinCommitted(
                self.admission.commit_join(join, token.map(|token| *token)).boxed().await?,
            ),
            MemberRequest::Ceremony(step) => {
                MemberAnswer::Ceremony(self.ceremonies.answer_step(from, *step).boxed().await?)
            }
            MemberRequest::Lease { applied, fenced_since } => {
                self.primary.grant(from, applied, fenced_since).await.map(|()| MemberAnswer::Acknowledged)?
            }
            MemberRequest::StoreApplied(index) => {
                self.primary.store_applied(index).boxed().await.map(|()| MemberAnswer::Acknowledged)?
            }
            MemberRequest::AddressLeases(request) => {
                MemberAnswer::AddressLeases(self.addresses.grant_addresses(from, request).await?)
            }
            MemberRequest::Rotation(request) => {
                MemberAnswer::Rotation(self.rotation.answer_rotation_request(from, *request).boxed().await?)
            }
            MemberRequest::Failures => {
                let reconcile_failures = self.diagnostics.own_reconcile_failures().into_iter();
                MemberAnswer::Failures(
                    reconcile_failures.map(|(id, (why, tries))| (id, why, tries)).collect(),
                )
            }
            MemberRequest::ServiceState => MemberAnswer::ServiceState(self.serving.service_state()),
            MemberRequest::Relay(call) => {
                let answer = self.guard(Guard::of_call(&call), || self.distributor.execute_relayed(*call));
                MemberAnswer::Forwarded(Box::new(answer.boxed().await?))
            }
            MemberRequest::Delegate(call) => {
                let answer = self.guard(Guard::of_call(&call), || self.objects.execute_delegated(&call));
                MemberAnswer::Forwarded(Box::new(answer.boxed().await?))
            }
            MemberRequest::Sources(batch) => self.distributor.store_sources(&batch)?,
            MemberRequest::AuditHead(request) => {
                MemberAnswer::AuditHead(self.audit.answer_head_request(from, request).await?)
            }
            MemberRequest::ReleaseRecords(up_to) => {
                self.audit.release_records(from, up_to).boxed().await.map(|()| MemberAnswer::Acknowledged)?
            }
            MemberRequest::Activity => MemberAnswer::Activity(Box::new(self.operation_log.own_activity())),
            MemberRequest::DependentApplications => {
                MemberAnswer::DependentApplications(self.operation_log.dependents())
            }
            MemberRequest::Callers => MemberAnswer::Callers(self.operation_log.own_callers()),
            MemberRequest::FailedLookups => MemberAnswer::FailedLookups(self.processes.failed_lookups()),
            MemberRequest::Certificates => MemberAnswer::Certificates(self.diagnostics.port_certificates()),
            MemberRequest::Compare(index) => MemberAnswer::Compared(self.own_slot.compare_here(index).await?),
            MemberRequest::ResolveLocalChanges => {
                MemberAnswer::LocalChangesResolved(self.own_slot.resolve_local_changes().boxed().await)
            }
            MemberRequest::Conflict(request) => {
                MemberAnswer::Conflict(self.diagnostics.answer_conflict_request(connection, request).await?)
            }
            MemberRequest::ScrubStatus => MemberAnswer::ScrubStatus(Box::new(self.scrubber.status())),
            MemberRequest::Envelope(name) => {
                MemberAnswer::Envelope(self.scrubber.envelope_for_repair(name).await?)
            }
            MemberRequest::CountUses(counts) => {
                self.objects.count_uses(counts).boxed().await.map(|()| MemberAnswer::Acknowledged)?
            }
            MemberRequest::Prepare(envelopes) => {
                MemberAnswer::Prepared(self.primary.prepare_here(envelopes).await)
            }
            MemberRequest::Roster => MemberAnswer::Roster(self.cx.roster()),
            MemberRequest::HealthReport => {
                MemberAnswer::HealthReport(Box::new(self.diagnostics.full_health_report()))
            }
            MemberRequest::Operations { client, last } => {
                MemberAnswer::Operations(self.operation_log.operations(client.as_deref(), last))
            }
        })
    }
}
