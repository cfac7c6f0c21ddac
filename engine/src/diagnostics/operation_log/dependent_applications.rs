//! The connected applications that could use no other member, for `status`.

use super::OperationLog;
use crate::context::calls;
use crate::transport::{Caller, ConnectionId};
use keyraft_core::domain::{Feature, Principal};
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
fn dependence(caller: &Caller, reports_servers: bool, request: &Request) -> Option<(Principal, Dependence)> {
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
        (Caller::Application(name), _) if has_no_choice && !reports_servers => {
            Some((Principal::of_application(name), Dependence::OlderRelease))
        }
        _ => None,
    }
}

impl OperationLog {
    pub fn record_dependence(
        &self,
        connection: ConnectionId,
        caller: &Caller,
        reports_servers: bool,
        request: &Request,
    ) {
        if let Some((client, why)) = dependence(caller, reports_servers, request) {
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
        let mut all: BTreeSet<_> = {
            let connections = self.dependent_applications.lock();
            let idle =
                connections.idle.values().filter(|_| has_grown).map(|(_, client)| DependentApplication {
                    client: client.clone(),
                    member: self.cx.me,
                    why: Dependence::FixedList,
                });
            connections.configured.values().cloned().chain(idle).collect()
        };
        // Older releases follow host configurations too.
        let is_bound = |client: &Principal| {
            client
                .application()
                .is_some_and(|name| self.cx.state.read(|state| state.access().binding(&name).is_some()))
        };
        all.retain(|application| {
            application.why != Dependence::OlderRelease || !is_bound(&application.client)
        });
        all.into_iter().collect()
    }

    /// A member that does not answer is left out: `status` shows it by its health report.
    pub async fn dependents_of_all_members(&self) -> Answer {
        if !self.cx.supports(Feature::Dependencies) {
            return Answer::DependentApplications(self.dependents());
        }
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
    use keyraft_core::domain::FeatureLevel;
    use keyraft_protocol::{SlotCall, SlotRequest};

    #[test]
    fn single_address_counts_only_for_sockets_and_older_releases() {
        let why = |caller: &Caller, level, ranked, to_member_slot| {
            let slot = if to_member_slot { keyraft_protocol::SlotName::Member } else { Default::default() };
            let call = SlotCall { ranked, slot, ..SlotCall::new(SlotRequest::Info) };
            dependence(
                caller,
                FeatureLevel(level).supports(Feature::Dependencies),
                &Request::Client(ClientRequest::Slot(Box::new(call))),
            )
            .map(|(_, why)| why)
        };
        let (local, web) = (
            Caller::Local { uid: 33, pid: None, is_operator: false },
            Caller::Application("web".parse().expect("a name")),
        );
        assert_eq!(why(&local, 2, false, false), Some(Dependence::OneSocket));
        assert_eq!(why(&web, 2, false, false), Some(Dependence::OlderRelease));
        assert_eq!([why(&local, 3, true, false), why(&local, 3, false, true)], [None, None]);
        assert_eq!([why(&web, 2, true, false), why(&web, 3, false, false)], [None, None]);
    }
}
