//! Adds approvals to the records of the requests that they concern.

use super::requests::{called_partition, slot_request};
use super::uses::Signing;
use super::{AuditLog, AuditedRequest, Class, Record};
use keyraft_core::domain::{Fingerprint, Principal};
use keyraft_policy::Admitted;
use keyraft_protocol::{ApprovalCall, AuditDetails, ClientRequest};

impl AuditLog {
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
    pub(super) fn add_approver(&self, request: &ClientRequest, record: &mut Record) {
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
