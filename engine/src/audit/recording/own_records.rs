//! What a member records without a request.

use super::member_principal;
use crate::audit::task::queue::RECORDS_LOST;
use crate::audit::{AuditLog, Class, Outcome, Record, share};
use keyraft_core::domain::{ObjectId, PartitionId};
use keyraft_core::limits;
use keyraft_protocol::AuditDetails;
use std::fmt::Display;

pub(crate) const MEMBER_START: &str = "member start";
pub(crate) const MEMBER_STOP: &str = "member stop";
pub(crate) const MEMBER_LIST: &str = "member list";

impl AuditLog {
    /// Records the start, and that the process before it could not write its records.
    pub fn audit_start(&self) {
        let text = format!("group {}, epoch {}", self.cx.group, self.cx.epoch);
        self.record_own(Record::new(MEMBER_START).with_detail(text).with("epoch", self.cx.epoch));
        if self.unwritten.exists() {
            self.record_own(Record { outcome: Outcome::Failed, ..Record::new(RECORDS_LOST) });
        }
    }

    /// Records each list of members from the first removal on. A removal's own record may be in a log that is gone.
    pub(crate) fn audit_member_list(&self) {
        let (members, next) = self
            .cx
            .state
            .read(|state| (Vec::from_iter(state.members().map(|(id, _)| id)), state.next_member_id()));
        if next.0 <= members.len() as u64 + 1 {
            return;
        }
        let details = AuditDetails::default().with_some("members", members).with("next_member", next);
        let record = Record::new(MEMBER_LIST).with_all(details).with("epoch", self.cx.epoch);
        let mut last = self.member_list.lock();
        if last.as_ref() != Some(&record)
            && self.enqueue_record(Class::Change, self.own(record.clone())).is_some()
        {
            *last = Some(record);
        }
    }

    /// Records what this member has done without a request, in a text and in named fields.
    pub fn audit_event(&self, action: &str, detail: impl Display, fields: &[(&str, &dyn Display)]) {
        let record = Record::new(action).with_detail(detail);
        self.record_own(fields.iter().fold(record, |record, (name, value)| record.with(name, value)));
    }

    /// Records that the time of deleted objects has ended.
    pub fn audit_expiry(&self, mut expired: Vec<(PartitionId, ObjectId)>) {
        expired.sort_unstable();
        let partitions = expired.chunk_by(|a, b| a.0 == b.0);
        for part in partitions.flat_map(|all| all.chunks(limits::OBJECTS_PER_PARTITION_CHANGE_MAX)) {
            let (partition, objects) =
                (self.shown_partition(part[0].0), part.iter().map(|(_, id)| *id).collect());
            let share = Some(super::uses::share_of(partition.as_deref()));
            self.record_own(Record { partition, objects, share, ..Record::new("key expire") });
        }
    }

    pub(crate) fn record_own(&self, record: Record) {
        self.enqueue_record(Class::Change, self.own(record));
        self.awaited.notify_one();
    }

    /// Adds what every record has.
    pub(crate) fn stamped(&self, mut record: Record) -> Record {
        let (group, member) = self.names.clone();
        (record.time_ms, record.group, record.member) = (self.cx.clock.unix().0, Some(group), member);
        let name = record.share.get_or_insert_with(|| share::GROUP.into());
        if record.signature_sha256.is_some() && *name == share::OTHER {
            *name = share::OVERFLOW.into();
        }
        record
    }

    pub(crate) fn own(&self, record: Record) -> Record {
        Record { who: member_principal(self.cx.me), ..record }
    }
}
