//! The records besides those of executed requests: of what callers do, and of what a member does by itself.

use std::fmt::Display;
use std::sync::atomic::Ordering;

use keyraft_core::bounded_read;
use keyraft_core::domain::{ObjectId, PartitionId, Principal};
use keyraft_core::limits::{self, TEXT_MAX_BYTES};
use keyraft_policy::Caller;
use keyraft_protocol::{ApiError, ApiResult, AuditDetails, AuditRequest, ClientRequest, Request};

use super::member_principal;
use super::uses::share_of;
use crate::audit::chain::record::bounded;
use crate::audit::task::queue::RECORDS_LOST;
use crate::audit::{AuditLog, Class, Outcome, Record, share};
use crate::transport::ConnectionId;

// Records what callers do besides the requests that are executed: forbidden requests, logins by certificate, and
// messages.
//
// It also finds out who is behind a local command. The kernel's login uid survives sudo and su. `SUDO_USER` is only
// what the command says, but it also exists where nothing sets a login uid.

impl AuditLog {
    /// Records a change that a user of the socket may not request. `status` tries reads that it can do without.
    pub fn record_forbidden_change(&self, caller: &Caller, request: &ClientRequest, failure: &ApiError) {
        if let Some((_, mut record)) = self.describe(request, false) {
            // Any local user can send these, so they have to be small.
            record.objects = record.objects.iter().copied().take(limits::OBJECTS_PER_REQUEST_MAX).collect();
            self.add_person(caller, &mut record);
            self.record_refusal(caller.principal(), record, failure);
        }
    }

    /// Records a request that a certificate does not permit. No quota limits these requests, so repetitions
    /// are left out, or they could fill the log.
    pub fn record_forbidden(&self, who: Principal, request: &ClientRequest, failure: &ApiError) {
        let description = self.describe(request, true);
        let record = description.map_or_else(|| Record::new("operator request"), |(_, record)| record);
        if self.forbidden.should_log_for(&who, record.action.clone(), self.cx.clock.now()) {
            self.record_refusal(who, record, failure);
        }
    }

    /// Like a use, and in a share of its own, so that these records cannot displace those of real changes.
    fn record_refusal(&self, who: Principal, mut record: Record, failure: &ApiError) {
        (record.who, record.share) = (who.0, Some(share::OTHER.into()));
        // One record stands for a whole transaction.
        record.parts = Vec::new();
        record.set_failure(failure);
        self.add_label(&mut record);
        self.enqueue_record(Class::Use, record);
    }

    /// Records the first call of a connection that is logged in by its certificate. Its ticket proves nothing, so
    /// the client can make one itself and never send a login.
    pub fn record_certificate_login(&self, connection: ConnectionId, request: &ClientRequest) {
        if let ClientRequest::Slot(call) = request
            && let Some(ticket) = call.ticket.as_ref().filter(|ticket| ticket.pin.is_none())
            && self.cx.logs_in_by_certificate(&call.who, ticket.role)
            && self.certificate_logins.lock().insert(connection)
        {
            let record =
                Record::new("login").with_detail(ticket.role).with_detail("by the connection's certificate");
            let record = record.with("role", ticket.role).with("login", "certificate");
            let partition = self.shown_partition(call.partition());
            let share = self.share_of_request(request);
            let record = Record { who: call.who.0.clone(), partition, share, ..record };
            let position = self.enqueue_record(Class::Change, record);
            self.last_login.fetch_max(position.unwrap_or(0), Ordering::SeqCst);
        }
    }

    /// Records the message of KMIP's Log. The record is all that the client asks for, so it has to be on disk.
    pub async fn record_message(&self, who: Principal, partition: PartitionId, text: &str) -> ApiResult<()> {
        let record = Record::new("client message").with_detail(text).with("message", text);
        let partition = self.shown_partition(partition);
        let record = Record { who: who.0, share: Some(share_of(partition.as_deref())), partition, ..record };
        let is_written = self.wait_until_synced(self.enqueue_record(Class::Change, record)).await;
        if is_written { Ok(()) } else { Err(self.not_written()) }
    }

    pub fn forget_login(&self, connection: ConnectionId) {
        self.certificate_logins.lock().remove(&connection);
        self.sudo_users.lock().remove(&connection);
    }

    /// Remembers what a command claims, for as long as this connection is open.
    pub fn note_sudo_user(&self, connection: ConnectionId, caller: &Caller, request: &Request) {
        if let Request::Client(ClientRequest::Audit(AuditRequest::SudoUser(name))) = request
            && matches!(caller, Caller::Local { is_operator: true, .. })
        {
            self.sudo_users.lock().extend(bounded(name).map(|name| (connection, (caller.clone(), name))));
        }
    }

    pub(crate) fn add_person(&self, caller: &Caller, record: &mut Record) {
        (record.login_uid, record.sudo_user) = self.person(caller);
    }

    /// The login uid of a local caller, and the user that it claims to be behind sudo.
    pub(super) fn person(&self, caller: &Caller) -> (Option<u32>, Option<String>) {
        // All processes outside of the member's PID namespace have the id 0.
        let Caller::Local { pid: Some(pid @ 1..), .. } = caller else { return (None, None) };
        let login_uid = bounded_read::text(format!("/proc/{pid}/loginuid"), TEXT_MAX_BYTES)
            .ok()
            .and_then(|text| parse_login_uid(&text));
        (
            login_uid,
            self.sudo_users.lock().values().find(|(of, _)| of == caller).map(|(_, name)| name.clone()),
        )
    }
}

/// None for a process that descends from no login.
fn parse_login_uid(text: &str) -> Option<u32> {
    text.trim().parse().ok().filter(|uid| *uid != u32::MAX)
}

// What a member records without a request.

pub(crate) const MEMBER_START: &str = "member start";
pub(crate) const MEMBER_STOP: &str = "member stop";
/// No signature follows it without a record [`MEMBER_STAY`] or [`MEMBER_START`].
pub(crate) const MEMBER_LEAVE: &str = "member leave";
pub(crate) const MEMBER_STAY: &str = "member stay";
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

    /// Records that the time of deleted objects or of values has ended.
    pub fn audit_expiry(&self, action: &'static str, mut expired: Vec<(PartitionId, ObjectId)>) {
        expired.sort_unstable();
        let partitions = expired.chunk_by(|a, b| a.0 == b.0);
        for part in partitions.flat_map(|all| all.chunks(limits::OBJECTS_PER_PARTITION_CHANGE_MAX)) {
            let (partition, objects) =
                (self.shown_partition(part[0].0), part.iter().map(|(_, id)| *id).collect());
            let share = Some(super::uses::share_of(partition.as_deref()));
            self.record_own(Record { partition, objects, share, ..Record::new(action) });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_without_a_login_has_no_login_uid() {
        assert_eq!(["1000", "0", "4294967295", ""].map(parse_login_uid), [Some(1000), Some(0), None, None]);
    }
}
