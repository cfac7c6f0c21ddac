//! Who is behind a local command. The kernel's login uid survives sudo and su. `SUDO_USER` is only what the command
//! says, but it also exists where nothing sets a login uid.

use super::record::bounded;
use super::{AuditLog, Record};
use crate::transport::ConnectionId;
use keyraft_core::bounded_read;
use keyraft_core::limits::TEXT_MAX_BYTES;
use keyraft_policy::Caller;
use keyraft_protocol::{AuditRequest, ClientRequest, Request};

impl AuditLog {
    /// Remembers what a command claims, for as long as this connection is open.
    pub fn note_sudo_user(&self, connection: ConnectionId, caller: &Caller, request: &Request) {
        if let Request::Client(ClientRequest::Audit(AuditRequest::SudoUser(name))) = request
            && matches!(caller, Caller::Local { is_operator: true, .. })
        {
            self.sudo_users.lock().extend(bounded(name).map(|name| (connection, (caller.clone(), name))));
        }
    }

    pub(super) fn add_person(&self, caller: &Caller, record: &mut Record) {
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
