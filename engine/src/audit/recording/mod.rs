//! Records requests in the audit log, and refuses them if that is impossible and the group wants it so.

pub(crate) mod callers; // records without an executed request
pub(crate) mod carried; // records that travel in the entries of their changes
pub(crate) mod fingerprints; // the fingerprints of the keys in records
mod late_results; // the results that a crash has lost
mod logins; // logins at the HTTP port
pub(crate) mod origins; // which records show that a key came into the group, or left it
pub(crate) mod reads; // which reads of values are recorded, and which are counted (pure)
pub(crate) mod requests; // what is recorded about each request (pure)
mod result_sync; // whether an answer waits for its record (pure)
pub(crate) mod uses; // which uses are recorded, and which keys have signed
mod values; // what is recorded about changes of values and leases (pure)

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cryptoki_sys::CKR_TOKEN_NOT_PRESENT;
use keyraft_core::domain::{AuditFull, Fingerprint, GroupOption, MemberId, ObjectId, PartitionId, Principal};
use keyraft_policy::{Admitted, Caller, ValueRequest};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ApprovalCall, AuditDetails, ClientRequest, FailureKind, JoinAnswer,
    JoinRequest, KeyRef, SlotCall, ValueAnswer,
};
use tokio::sync::OwnedSemaphorePermit;

use super::{AuditLog, Class, Record, share};
use crate::audit;
use crate::telemetry::step_ended;
use carried::DeferredRecord;
use fingerprints::UnknownKey;
use reads::Reader;
use requests::{
    attempted_use, called_partition, partition_change, requested_value, slot_request, value_answer,
};
use result_sync::ResultSync;
use uses::{Signing, share_of};

/// What is remembered of a request until its result is there.
#[must_use]
pub struct AuditedRequest {
    pub(super) description: Option<(Class, Record)>,
    /// Its first record, if it has not waited for that.
    pub deferred: Option<Arc<DeferredRecord>>,
    values: Option<ValueRequest>,
    requested: Option<(String, Option<u32>)>,
    /// Keeps room in the queue for the results of a transaction.
    room: Option<[OwnedSemaphorePermit; 2]>,
    is_approved: bool,
    partition: PartitionId,
    attempted: Option<(&'static str, Option<ObjectId>)>,
    pub(super) signing: Option<Signing>,
    unknown_key: Option<UnknownKey>,
}

impl AuditLog {
    /// Records that a client requests a change. An error if the request must not be executed.
    pub async fn begin_request(
        &self,
        client: &Admitted<'_>,
        request: &mut ClientRequest,
    ) -> ApiResult<AuditedRequest> {
        let (partition, call) = (called_partition(request), slot_request(request));
        let is_recorded = call.is_some_and(|call| self.records_use(partition, call));
        let signing = call.and_then(|call| Signing::of(partition, call, is_recorded));
        let fingerprint =
            call.filter(|_| is_recorded).map_or(Ok(None), |call| self.session_fingerprint(call));
        let mut description = self.describe(request, is_recorded);
        let (mut room, mut deferred) = (None, None);
        if let Some((class, record)) = &mut description {
            record.who.clone_from(&client.who().0);
            record.fingerprint = fingerprint.clone().unwrap_or_default();
            // An application's login names the person, so its uses need not ask the kernel again.
            if *class == Class::Change || !matches!(request, ClientRequest::Slot(_)) {
                self.add_person(client.caller(), record);
            }
            // An operator can always let the group continue. The records wait in the queue.
            let is_exempt = matches!(request, ClientRequest::SetOption(GroupOption::AuditFull(_)));
            if !is_exempt {
                self.check_may_record()?;
            }
            if *class == Class::Change {
                let until = self.cx.clock.now() + request.time_left();
                step_ended("receive");
                if record.parts.len() > 1 {
                    let taken = self.room.take(record.share.clone(), record.parts.len());
                    room = Some(self.cx.run_until(until, Box::pin(taken)).await?);
                }
                let position = self.enqueue_intent(record);
                deferred = self.defer(request, record, position);
                if deferred.is_none() {
                    self.wait_for_intent(position, record, is_exempt).await?;
                }
                step_ended("audit-request");
                request.set_time_left(until.saturating_duration_since(self.cx.clock.now()));
            }
        }
        Ok(AuditedRequest {
            description,
            deferred,
            values: ValueRequest::of(client.caller(), request),
            requested: requested_value(request),
            room,
            is_approved: false,
            partition,
            signing,
            unknown_key: fingerprint.err(),
            attempted: attempted_use(request),
        })
    }

    /// Records the result that member `by` has given, and returns what the client may have of it.
    pub async fn finish_request(
        &self,
        client: &Admitted<'_>,
        audited: AuditedRequest,
        by: MemberId,
        mut result: ApiResult<Answer>,
    ) -> ApiResult<Answer> {
        let AuditedRequest {
            description,
            deferred,
            values,
            requested,
            room,
            is_approved,
            partition,
            attempted,
            signing,
            unknown_key,
        } = audited;
        unknown_key.inspect(|key| key.withhold(&mut result));
        let who = client.who();
        let lacks_grant = result
            .as_ref()
            .is_err_and(|failure| failure.kind == FailureKind::Pkcs11 { code: CKR_TOKEN_NOT_PRESENT });
        if let Some((action, object)) = attempted.filter(|_| lacks_grant)
            && !matches!(description, Some((Class::Change, _)))
        {
            // Not once for each partition, because a client can name any number.
            if self.forbidden.should_log_for(who, action.into(), self.cx.clock.now()) {
                let brief = || Record {
                    who: who.0.clone(),
                    partition: self.shown_partition(partition),
                    objects: Vec::from_iter(object),
                    share: Some(share::OTHER.into()),
                    ..Record::new(action)
                };
                self.record_result(
                    Class::Use,
                    description.map_or_else(brief, |(_, record)| record),
                    by,
                    &result,
                );
            }
        } else if let Some((class, mut record)) = description {
            self.add_result(&mut record, by, &result);
            self.add_secret_fingerprint(class, &mut record).await;
            let position = self.enqueue_record(class, record);
            if let Some((deferred, position)) = deferred.as_ref().zip(position) {
                deferred.position.store(position, Ordering::SeqCst);
            }
            let is_strict = is_approved || self.stops_without_audit();
            let is_carried = deferred.as_ref().map(|it| it.is_carried.load(Ordering::SeqCst));
            match ResultSync::of(class, is_strict, is_carried, &result) {
                ResultSync::BeforeAnswer => {
                    // The result is returned in any case, because the change has happened.
                    self.wait_until_synced(position).await;
                    step_ended("audit-result");
                }
                ResultSync::SoonAfterAnswer => self.answered.notify_one(),
                ResultSync::WithNextBatch => {}
            }
        }
        drop((room, deferred));
        let mut answer = self.release_signature(signing, result)?;
        if let Some(values) = value_answer(&answer) {
            self.record_read(client, partition, requested.unwrap_or_default(), by, values).await?;
        } else if let Some(values) = values {
            self.release_values(client, partition, values, by, &mut answer).await?;
        }
        Ok(answer)
    }

    /// Records or counts the contents in an answer about values. An error if the caller must not get them.
    async fn record_read(
        &self,
        client: &Admitted<'_>,
        partition: PartitionId,
        (name, version): (String, Option<u32>),
        by: MemberId,
        answer: &ValueAnswer,
    ) -> ApiResult<()> {
        let contents = answer.contents(&name);
        if contents.is_empty() {
            return Ok(());
        }
        self.check_may_record()?;
        let (login_uid, sudo_user) = self.person(client.caller());
        let (who, partition) = (client.who().0.clone(), self.shown_partition(partition));
        // A program that reads a value does not wait for the disk, unless the group stops rather than lose a record.
        let waits = self.stops_without_audit();
        let enqueue = |mut record: Record| {
            if let Some(version) = version {
                record = record.with_detail(format!("version {version}")).with("version", version);
            }
            record.executed_by = (by != self.cx.me).then(|| by.to_string());
            self.enqueue_record(if waits { Class::Change } else { Class::Use }, record)
        };
        let (reader, is_strict) =
            (Reader { who, login_uid, sudo_user, partition }, waits || version.is_some());
        let position = self.value_reads.lock().note(&reader, &contents, is_strict, enqueue);
        if self.value_reads.lock().is_full() {
            self.record_repeated_reads();
        }
        if waits && !self.wait_until_synced(position).await && self.stops_without_audit() {
            return Err(self.not_written());
        }
        Ok(())
    }

    /// Ends the period in which repeated reads of values are counted.
    pub(super) fn record_repeated_reads(&self) {
        let reads = std::mem::take(&mut *self.value_reads.lock());
        reads.into_records().into_iter().for_each(|record| _ = self.enqueue_record(Class::Use, record));
    }

    /// Takes the values that a caller does not get out of its answer, and records the others.
    async fn release_values(
        &self,
        client: &Admitted<'_>,
        partition: PartitionId,
        request: ValueRequest,
        by: MemberId,
        answer: &mut Answer,
    ) -> ApiResult<()> {
        let enqueue = |class: Class, keys: &[KeyRef], failure: Option<&ApiError>| {
            let mut record = Record { who: client.who().0.clone(), ..audit::describe_values(keys) };
            record.partition = self.shown_partition(partition);
            record.share = Some(share_of(record.partition.as_deref()));
            self.add_person(client.caller(), &mut record);
            self.add_fingerprint(&mut record);
            if let Some(failure) = failure {
                record.set_failure(failure);
            }
            record.executed_by = (by != self.cx.me).then(|| by.to_string());
            self.add_label(&mut record);
            self.enqueue_record(class, record)
        };
        let certificate = self.cx.state.read(|state| client.caller().certificate(state));
        let released = request.withhold(answer, certificate, keyraft_kmip::add_digest);
        let keys = released
            .inspect_err(|failure| _ = enqueue(Class::Use, request.key().as_slice(), Some(failure)))?;
        if keys.is_empty() {
            return Ok(());
        }
        let mut recorded = self.check_may_record();
        if recorded.is_ok() {
            // A TLS server reads a session object in each handshake, which must not wait for the disk.
            let waits = keys.iter().any(|key| matches!(key, KeyRef::Object(_)));
            // Only callers that wait cannot fill the part of the queue that is reserved for changes.
            let position = enqueue(if waits { Class::Change } else { Class::Use }, &keys, None);
            if waits && !self.wait_until_synced(position).await && self.stops_without_audit() {
                recorded = Err(self.not_written());
            }
        }
        recorded.or_else(|failure| request.without_record(answer, failure))
    }

    /// Tries to `execute` a call on this thread, with the record of the use.
    pub fn try_audited_inline(
        &self,
        call: &SlotCall,
        execute: impl FnOnce() -> Option<ApiResult<Answer>>,
    ) -> Option<ApiResult<Answer>> {
        let is_recorded = self.records_use(call.partition(), &call.request);
        // Only the other path can wait for a token to compute a fingerprint.
        if is_recorded && (self.check_may_record().is_err() || self.needs_token_for(&call.request)) {
            return None;
        }
        let fingerprint = if is_recorded { self.session_fingerprint(&call.request).ok()? } else { None };
        let result = execute()?;
        if is_recorded && let Some((class, mut record)) = audit::describe_call(call, true) {
            (record.who, record.partition) = (call.who.0.clone(), self.shown_partition(call.partition()));
            record.share = Some(share_of(record.partition.as_deref()));
            self.record_result(class, Record { fingerprint, ..record }, self.cx.me, &result);
        }
        Some(self.release_signature(Signing::of(call.partition(), &call.request, is_recorded), result))
    }

    /// Executes a request for another member, which has recorded it with its caller. A change is recorded here too,
    /// so that it is known without that member's disk.
    pub async fn execute_forwarded<F: Future<Output = ApiResult<Answer>>>(
        &self,
        from: MemberId,
        request: ClientRequest,
        execute: impl FnOnce(ClientRequest) -> F,
    ) -> ApiResult<Answer> {
        let mut description = self.describe(&request, false);
        if let (Some((_, record)), ClientRequest::Slot(call)) = (&mut description, &request) {
            record.add_detail(format!("for {}", call.who));
            record.set("principal", &call.who);
        }
        description.iter_mut().for_each(|(_, record)| self.add_approver(&request, record));
        let result = execute(request).await;
        if let Some((class, record)) = description {
            self.record_result(class, Record { who: member_principal(from), ..record }, self.cx.me, &result);
        }
        result
    }

    /// Executes a step of a handshake, and records whether it ended with the delivery of the group's keys. The first
    /// step is not recorded, because anybody can send it.
    pub async fn admit_audited<F: Future<Output = ApiResult<JoinAnswer>>>(
        &self,
        action: &str,
        request: JoinRequest,
        step: impl FnOnce(JoinRequest) -> F,
    ) -> ApiResult<JoinAnswer> {
        self.check_may_record()?;
        let is_proof = matches!(request, JoinRequest::Prove { .. });
        let result = step(request).await;
        let mut record = Record { who: "unknown".into(), ..Record::new(action) };
        match &result {
            Ok(JoinAnswer::Admitted { delivery, .. }) => {
                record.who = member_principal(delivery.member);
                record.add_detail(self.cx.named(delivery.member));
                record.set("member", delivery.member);
            }
            Err(failure) if is_proof && failure.kind == FailureKind::Forbidden => {
                record.set_failure(failure);
                record.share = Some(share::OTHER.into());
            }
            _ => return result,
        }
        self.wait_until_synced(self.enqueue_record(Class::Change, record)).await;
        self.check_may_record().and(result)
    }

    fn stops_without_audit(&self) -> bool {
        self.cx.state.read(|state| state.options().audit_full == AuditFull::Stop)
    }

    /// The error sends the caller to another member.
    pub fn check_may_record(&self) -> ApiResult<()> {
        self.check_open()?;
        let finding = self.stops_without_audit().then(|| self.audit_finding()).flatten();
        finding.map_or(Ok(()), |finding| Err(ApiError::new(FailureKind::NotInSync, finding)))
    }

    pub(super) fn check_open(&self) -> ApiResult<()> {
        if self.status.read().is_closed {
            return Err(ApiError::new(
                FailureKind::Stopping,
                format!("{} is shutting down", self.cx.named(self.cx.me)),
            ));
        }
        Ok(())
    }

    async fn wait_for_intent(
        &self,
        position: Option<u64>,
        record: &Record,
        is_exempt: bool,
    ) -> ApiResult<()> {
        if self.wait_until_synced(position).await || is_exempt || !self.stops_without_audit() {
            return Ok(());
        }
        let failure = self.not_written();
        self.record_result(Class::Change, record.clone(), self.cx.me, &Err(failure.clone()));
        Err(failure)
    }
}

pub(super) fn member_principal(member: MemberId) -> String {
    Caller::Member(member).principal().0
}

// Completes a record with the names that this member knows, with the approvals of its request, and with the result.

impl AuditLog {
    /// Describes a request with the names that this member knows.
    pub(crate) fn describe(&self, request: &ClientRequest, uses: bool) -> Option<(Class, Record)> {
        let (class, mut record) = audit::describe_request(request, uses)?;
        let partition = match (request, record.objects.first()) {
            (ClientRequest::KeyCopy(_), Some(exported)) => {
                self.cx.state.read(|state| state.partitions().placement(*exported).partition)
            }
            _ => called_partition(request),
        };
        record.partition = record.partition.or_else(|| self.shown_partition(partition));
        record.share = self.share_of_request(request);
        if partition_change(request).is_some() {
            let entries = record.objects.iter().filter_map(|object| self.index.entry(*object));
            let mut labels: Vec<_> = entries.map(|entry| format!("'{}'", entry.label)).collect();
            labels.dedup();
            if labels.len() > 1 {
                record.add_detail(format!("labels {}", labels.join(" ")));
                record.set("labels", labels.join(" "));
            }
        }
        Some((class, record))
    }

    pub(crate) fn shown_partition(&self, partition: PartitionId) -> Option<String> {
        self.cx.state.read(|state| state.partitions().shown(partition))
    }

    pub(crate) fn record_result(
        &self,
        class: Class,
        mut record: Record,
        by: MemberId,
        result: &ApiResult<Answer>,
    ) {
        self.add_result(&mut record, by, result);
        self.enqueue_record(class, record);
    }

    pub(crate) fn add_result(&self, record: &mut Record, by: MemberId, result: &ApiResult<Answer>) {
        match result {
            Ok(answer) => {
                audit::add_answer(record, answer);
                self.add_origin(record, answer);
            }
            Err(failure) => record.set_failure(failure),
        }
        record.executed_by = (by != self.cx.me).then(|| by.to_string());
        self.add_label(record);
        self.add_fingerprint(record);
    }

    pub(crate) fn add_label(&self, record: &mut Record) {
        if let Some(entry) = record.objects.first().and_then(|object| self.index.entry(*object)) {
            record.set_label(&entry.label);
        }
    }

    /// The result of a request that needs approval is on disk before its answer, even if its key's uses are not recorded.
    pub fn add_approval(
        &self,
        client: &Admitted<'_>,
        request: &ClientRequest,
        audited: &mut AuditedRequest,
        approval: AuditDetails,
    ) {
        if approval.0.is_empty() {
            return;
        }
        let described = audited.description.take().or_else(|| self.describe(request, true));
        let mut record = described.map_or_else(|| Record::new("approval check"), |(_, record)| record);
        record.who.clone_from(&client.who().0);
        self.add_person(client.caller(), &mut record);
        audited.description = Some((Class::Change, record.with_all(approval)));
        audited.is_approved = true;
        audited.signing =
            slot_request(request).and_then(|call| Signing::of(called_partition(request), call, true));
    }

    /// The caller of a forwarded approval is a member, so its record names the operator as well.
    pub(crate) fn add_approver(&self, request: &ClientRequest, record: &mut Record) {
        let ClientRequest::Approval(call) = request else { return };
        let operator = match &**call {
            ApprovalCall::Approve(_, approval) => self.cx.state.read(|state| {
                let key = Fingerprint::of(&approval.public_key);
                state
                    .access()
                    .operators()
                    .find(|(_, tls)| *tls == key)
                    .map(|(name, _)| Principal::of_operator(name))
            }),
            ApprovalCall::Cancel(_, who) => Some(who.clone()),
            _ => None,
        };
        if let Some(operator) = operator {
            record.add_detail(format!("for {operator}"));
            record.set("principal", operator);
        }
    }
}
