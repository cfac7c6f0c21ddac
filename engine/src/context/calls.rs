//! Requests to other members, each with the type of its answer.

use super::Context;
use super::failures::{link_failure, unexpected_answer};
use crate::transport::LinkError;
use futures::future::join_all;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{LogIndex, MemberId, MemberInfo, ObjectId, TokenReport};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, AuditHeadRequest, CeremonyReply, CeremonyStep, CertificateReport, Channel,
    ClientRequest, Comparison, ConflictAnswer, ConflictRequest, DependentApplication, FailureKind,
    HeldAuditHeads, MemberActivity, MemberAnswer, MemberHealthReport, MemberRequest, Operation, ProvenJoin,
    Request, Response, Roster, RotationAnswer, RotationRequest, SeenProcesses, SlotCall, SourceBatch,
};
use std::time::Duration;

/// A request whose answer is a `T`.
pub struct Call<T> {
    request: MemberRequest,
    read: fn(MemberAnswer) -> Option<T>,
}

macro_rules! calls {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty: $request:expr, $answer:pat => $value:expr;)*) => {$(
        pub fn $name($($argument: $type),*) -> Call<$result> {
            use {MemberAnswer as Got, MemberRequest as Ask};
            Call { request: $request, read: |answer| if let $answer = answer { Some($value) } else { None } }
        }
    )*};
}

calls! {
    activity() -> MemberActivity: Ask::Activity, Got::Activity(activity) => *activity;
    announce(info: MemberInfo) -> (): Ask::Announce(Box::new(info)), Got::Acknowledged => ();
    audit_head(what: AuditHeadRequest) -> HeldAuditHeads: Ask::AuditHead(what), Got::AuditHead(held) => held;
    callers() -> Vec<SeenProcesses>: Ask::Callers, Got::Callers(seen) => seen;
    ceremony(step: CeremonyStep) -> CeremonyReply: Ask::Ceremony(Box::new(step)), Got::Ceremony(reply) => reply;
    certificates() -> CertificateReport: Ask::Certificates, Got::Certificates(report) => report;
    commit_join(join: ProvenJoin, token: Option<TokenReport>) -> MemberId:
        Ask::CommitJoin(join, token.map(Box::new)), Got::JoinCommitted(member) => member;
    compare(index: LogIndex) -> Comparison: Ask::Compare(index), Got::Compared(comparison) => comparison;
    conflict(what: ConflictRequest) -> ConflictAnswer: Ask::Conflict(what), Got::Conflict(answer) => answer;
    count_uses(counts: keyraft_core::domain::UseCounts) -> (): Ask::CountUses(counts), Got::Acknowledged => ();
    delegate(call: SlotCall) -> Answer: Ask::Delegate(Box::new(call)), Got::Forwarded(answer) => *answer;
    dependents() -> Vec<DependentApplication>: Ask::DependentApplications, Got::DependentApplications(all) => all;
    failed_lookups() -> Vec<keyraft_protocol::FailedLookup>: Ask::FailedLookups, Got::FailedLookups(rows) => rows;
    envelope(name: keyraft_core::domain::ContentKey) -> Option<keyraft_core::domain::Envelope>:
        Ask::Envelope(name), Got::Envelope(envelope) => envelope;
    failures() -> Vec<(ObjectId, String, u32)>: Ask::Failures, Got::Failures(rows) => rows;
    forward(what: ClientRequest) -> Answer: Ask::Forward(Box::new(what)), Got::Forwarded(answer) => *answer;
    health_report() -> MemberHealthReport: Ask::HealthReport, Got::HealthReport(report) => *report;
    operations(client: Option<String>, last: u32) -> Vec<Operation>:
        Ask::Operations { client, last }, Got::Operations(rows) => rows;
    prepare(envelopes: Vec<(keyraft_core::domain::ContentKey, keyraft_core::domain::Envelope)>) -> Vec<ObjectId>:
        Ask::Prepare(envelopes), Got::Prepared(held) => held;
    read_index() -> LogIndex: Ask::ReadIndex, Got::ReadIndex(index) => index;
    release_records(up_to: LogIndex) -> (): Ask::ReleaseRecords(up_to), Got::Acknowledged => ();
    resolve_local_changes() -> Vec<String>: Ask::ResolveLocalChanges, Got::LocalChangesResolved(left) => left;
    roster() -> Roster: Ask::Roster, Got::Roster(roster) => roster;
    rotation(what: RotationRequest) -> RotationAnswer: Ask::Rotation(Box::new(what)), Got::Rotation(done) => done;
    scrub_status() -> keyraft_protocol::ScrubStatus: Ask::ScrubStatus, Got::ScrubStatus(status) => *status;
    selected_as_primary(term: u64) -> (): Ask::SelectedAsPrimary(term), Got::Acknowledged => ();
    store_applied(index: LogIndex) -> (): Ask::StoreApplied(index), Got::Acknowledged => ();
    sources(batch: SourceBatch) -> UnixMillis: Ask::Sources(batch), Got::SourcesStored { started } => started;
}

impl Context {
    pub async fn call_member<T>(&self, to: MemberId, call: Call<T>, limit: Duration) -> ApiResult<T> {
        let response = self.links.call(to, Channel::Calls, Request::Member(call.request), limit).await;
        self.read_answer(to, call.read, response)
    }

    /// The same for a member that refuses this one's connections. It only compares their histories.
    pub async fn call_refusing_member<T>(&self, to: MemberId, call: Call<T>) -> ApiResult<T> {
        let response =
            self.links.call(to, Channel::Comparison, Request::Member(call.request), limits::ATTEMPT).await;
        self.read_answer(to, call.read, response)
    }

    /// If the primary cannot be reached, there is no quorum until another one is elected.
    pub async fn call_primary<T>(&self, primary: MemberId, call: Call<T>, limit: Duration) -> ApiResult<T> {
        match self.links.call(primary, Channel::Calls, Request::Member(call.request), limit).await {
            Err(LinkError::Unreachable(reason)) => {
                let text =
                    format!("the primary {primary} does not answer, and no other was elected yet: {reason}");
                Err(ApiError::new(FailureKind::NoQuorum, text))
            }
            response => self.read_answer(primary, call.read, response),
        }
    }

    /// Asks a member for diagnostics. `own` answers for this one. None if it does not answer soon.
    pub async fn ask<T>(&self, member: MemberId, call: Call<T>, own: impl Fn() -> T) -> Option<T> {
        if member == self.me {
            return Some(own());
        }
        self.call_member(member, call, limits::HEALTH_REPORT_TIMEOUT).await.ok()
    }

    /// The same for all members at once.
    pub async fn ask_all<T>(
        &self,
        call: impl Fn() -> Call<T>,
        own: impl Fn() -> T,
    ) -> Vec<(MemberId, Option<T>)> {
        let members = self.members();
        let answers = join_all(members.iter().map(|member| self.ask(*member, call(), &own))).await;
        members.into_iter().zip(answers).collect()
    }

    fn read_answer<T>(
        &self,
        from: MemberId,
        read: fn(MemberAnswer) -> Option<T>,
        response: Result<Response, LinkError>,
    ) -> ApiResult<T> {
        let answer = match response.map_err(|error| link_failure(&self.named(from), &error))? {
            Response::Member(answer) => read(answer),
            Response::Failed(failure) => return Err(failure),
            _ => None,
        };
        answer.ok_or_else(|| unexpected_answer(self.named(from)))
    }
}
