//! Completes a record with the names that this member knows, with the approvals of its request, and with the result.

use super::requests::{called_partition, partition_change, slot_request};
use super::uses::Signing;
use crate::audit;
use crate::audit::{AuditLog, AuditedRequest, Class, Record};
use keyraft_core::domain::{Fingerprint, MemberId, PartitionId, Principal};
use keyraft_policy::Admitted;
use keyraft_protocol::{Answer, ApiResult, ApprovalCall, AuditDetails, ClientRequest};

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
            Ok(answer) => audit::add_answer(record, answer),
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
