//! Which member serves how many processes of each client, for `status`.

use super::Core;
use crate::distribution::count_processes;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, Callers, ClientProcesses, MemberAnswer, MemberRequest, SeenProcesses, SlotCall,
};
use std::collections::BTreeMap;

impl Core {
    /// Records that this member has executed a call.
    pub(super) fn record_caller(&self, call: &SlotCall) {
        if call.is_use_by_application() {
            let now = self.clock.now();
            self.telemetry.callers.lock().record(&call.who, call.process, now);
        }
    }

    /// The processes that this member has served recently.
    pub(super) fn own_callers(&self) -> Vec<SeenProcesses> {
        self.telemetry.callers.lock().report(self.clock.now())
    }

    /// Asks all members, and adds up their answers.
    pub(super) async fn callers(&self) -> Answer {
        let members: Vec<MemberId> = self.state.read(|state| state.members().map(|(id, _)| id).collect());
        let reports = futures::future::join_all(members.iter().map(|member| self.callers_of(*member))).await;
        let counts = count_processes(members.into_iter().zip(reports));
        let access = self.state.read(|state| state.access().clone());
        let (mut clients, mut host_configs) = (Vec::new(), BTreeMap::new());
        for (client, processes) in counts {
            let application = client.application();
            let host_config = application.and_then(|name| access.binding(&name).cloned());
            if let Some(name) = &host_config
                && let Some(config) = access.host_config(name)
            {
                host_configs.entry(name.clone()).or_insert_with(|| config.clone());
            }
            clients.push(ClientProcesses { client, processes: processes.into_iter().collect(), host_config });
        }
        Answer::Callers(Callers { clients, host_configs: host_configs.into_iter().collect() })
    }

    /// Empty if the member does not answer, which `status` shows by its health report.
    async fn callers_of(&self, member: MemberId) -> Vec<SeenProcesses> {
        if member == self.me {
            return self.own_callers();
        }
        match self.call_member(member, MemberRequest::Callers, limits::HEALTH_REPORT_TIMEOUT).await {
            Ok(MemberAnswer::Callers(seen)) => seen,
            _ => Vec::new(),
        }
    }
}
