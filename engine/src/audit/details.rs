//! Completes a record with the names that this member knows, and with the result of its request.

use super::requests::{called_partition, partition_change};
use super::{AuditLog, Class, Record};
use crate::audit;
use keyraft_core::domain::{MemberId, PartitionId};
use keyraft_protocol::{Answer, ApiResult, ClientRequest};

impl AuditLog {
    /// Describes a request with the names that this member knows.
    pub(super) fn describe(&self, request: &ClientRequest, uses: bool) -> Option<(Class, Record)> {
        let (class, mut record) = audit::describe_request(request, uses)?;
        let partition = match (request, record.objects.first()) {
            (ClientRequest::KeyCopy(_), Some(exported)) => {
                self.cx.state.read(|state| state.placement(*exported).partition)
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

    pub(super) fn shown_partition(&self, partition: PartitionId) -> Option<String> {
        self.cx.state.read(|state| state.shown_partition(partition))
    }

    pub(super) fn record_result(
        &self,
        class: Class,
        mut record: Record,
        by: MemberId,
        result: &ApiResult<Answer>,
    ) {
        self.add_result(&mut record, by, result);
        self.enqueue_record(class, record);
    }

    pub(super) fn add_result(&self, record: &mut Record, by: MemberId, result: &ApiResult<Answer>) {
        match result {
            Ok(answer) => audit::add_answer(record, answer),
            Err(failure) => record.set_failure(failure),
        }
        record.executed_by = (by != self.cx.me).then(|| by.to_string());
        self.add_label(record);
        self.add_fingerprint(record);
    }

    pub(super) fn add_label(&self, record: &mut Record) {
        if let Some(entry) = record.objects.first().and_then(|object| self.index.entry(*object)) {
            record.set_label(&entry.label);
        }
    }
}
