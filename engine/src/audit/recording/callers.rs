//! Records what callers do besides the requests that are executed: forbidden requests, logins by certificate, and
//! messages.
//!
//! It also finds out who is behind a local command. The kernel's login uid survives sudo and su. `SUDO_USER` is only
//! what the command says, but it also exists where nothing sets a login uid.

use super::uses::share_of;
use crate::audit::chain::record::bounded;
use crate::audit::{AuditLog, Class, Record, share};
use crate::transport::ConnectionId;
use keyraft_core::bounded_read;
use keyraft_core::domain::{PartitionId, Principal};
use keyraft_core::limits::{self, TEXT_MAX_BYTES};
use keyraft_policy::Caller;
use keyraft_protocol::{ApiError, ApiResult, AuditRequest, ClientRequest, Request};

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
            self.enqueue_record(
                Class::Change,
                Record { who: call.who.0.clone(), partition, share, ..record },
            );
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
        // All processes outside of the member's PID namespace have the id 0.
        let Caller::Local { pid: Some(pid @ 1..), .. } = caller else { return };
        record.login_uid = bounded_read::text(format!("/proc/{pid}/loginuid"), TEXT_MAX_BYTES)
            .ok()
            .and_then(|text| parse_login_uid(&text));
        record.sudo_user =
            self.sudo_users.lock().values().find(|(of, _)| of == caller).map(|(_, name)| name.clone());
    }
}

/// None for a process that descends from no login.
fn parse_login_uid(text: &str) -> Option<u32> {
    text.trim().parse().ok().filter(|uid| *uid != u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_without_a_login_has_no_login_uid() {
        assert_eq!(["1000", "0", "4294967295", ""].map(parse_login_uid), [Some(1000), Some(0), None, None]);
    }
}
