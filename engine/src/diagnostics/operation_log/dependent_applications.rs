//! The connected applications that could use no other member, for `status`.

use super::OperationLog;
use crate::context::calls;
use crate::transport::{Caller, ConnectionId};
use keyraft_core::domain::Principal;
use keyraft_protocol::{Answer, ClientRequest, Dependence, DependentApplication, Request};
use std::collections::{BTreeMap, BTreeSet};

/// An entry ends with its connection.
#[derive(Default)]
pub(super) struct DependentConnections {
    configured: BTreeMap<ConnectionId, DependentApplication>,
    /// The processes that made their last call while the group had one member. Only a call tells them of others.
    idle: BTreeMap<ConnectionId, (u64, Principal)>,
}

impl DependentConnections {
    pub fn remove(&mut self, connection: ConnectionId) {
        self.configured.remove(&connection);
        self.idle.remove(&connection);
    }
}

/// What a request shows about its sender. Only the sender knows whether its single address is a member's own.
fn dependence(caller: &Caller, request: &Request) -> Option<(Principal, Dependence)> {
    let Request::Client(request) = request else { return None };
    let has_no_choice =
        matches!(request, ClientRequest::Slot(call) if !call.ranked && !call.is_to_member_slot());
    match (caller, request) {
        (Caller::Local { uid, .. }, _) if has_no_choice => {
            Some((Principal::of_user(*uid), Dependence::OneSocket))
        }
        (Caller::Application(name), ClientRequest::FixedMember) => {
            Some((Principal::of_application(name), Dependence::FixedList))
        }
        _ => None,
    }
}

impl OperationLog {
    pub fn record_dependence(&self, connection: ConnectionId, caller: &Caller, request: &Request) {
        if let Some((client, why)) = dependence(caller, request) {
            let application = DependentApplication { client, member: self.cx.me, why };
            self.dependent_applications.lock().configured.insert(connection, application);
        } else if let (Caller::Application(name), Request::Client(ClientRequest::Slot(call))) =
            (caller, request)
            && !call.ranked
            && !call.is_to_member_slot()
        {
            let is_alone = self.is_only_member();
            let idle = &mut self.dependent_applications.lock().idle;
            if is_alone {
                idle.entry(connection).or_insert_with(|| (call.process, Principal::of_application(name)));
            } else {
                idle.retain(|_, (process, _)| *process != call.process);
            }
        }
    }

    fn is_only_member(&self) -> bool {
        self.cx.state.read(|state| state.members().nth(1).is_none())
    }

    /// Those that are connected to this member.
    pub fn dependents(&self) -> Vec<DependentApplication> {
        let has_grown = !self.is_only_member();
        let all: BTreeSet<_> = {
            let connections = self.dependent_applications.lock();
            let idle =
                connections.idle.values().filter(|_| has_grown).map(|(_, client)| DependentApplication {
                    client: client.clone(),
                    member: self.cx.me,
                    why: Dependence::FixedList,
                });
            connections.configured.values().cloned().chain(idle).collect()
        };
        all.into_iter().collect()
    }

    /// A member that does not answer is left out: `status` shows it by its health report.
    pub async fn dependents_of_all_members(&self) -> Answer {
        let answers = self.cx.ask_all(calls::dependents, || self.dependents()).await;
        let mut all: Vec<_> = answers.into_iter().filter_map(|(_, rows)| rows).flatten().collect();
        all.sort();
        Answer::DependentApplications(all)
    }

    pub fn forget_dependence(&self, connection: ConnectionId) {
        self.dependent_applications.lock().remove(connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_protocol::{SlotCall, SlotRequest};

    #[test]
    fn single_address_counts_only_for_sockets() {
        let why = |caller: &Caller, ranked, to_member_slot| {
            let slot = if to_member_slot { keyraft_protocol::SlotName::Member } else { Default::default() };
            let call = SlotCall { ranked, slot, ..SlotCall::new(SlotRequest::Info) };
            dependence(caller, &Request::Client(ClientRequest::Slot(Box::new(call)))).map(|(_, why)| why)
        };
        let (local, web) = (
            Caller::Local { uid: 33, pid: None, is_operator: false },
            Caller::Application("web".parse().expect("a name")),
        );
        assert_eq!(why(&local, false, false), Some(Dependence::OneSocket));
        assert_eq!([why(&local, true, false), why(&local, false, true)], [None, None]);
        assert_eq!([why(&web, true, false), why(&web, false, false)], [None, None]);
    }
}
