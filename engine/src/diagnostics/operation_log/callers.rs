//! Which member serves how many processes of each client, for `status`.

use super::OperationLog;
use crate::context::calls;
use crate::telemetry::count_processes;
use keyraft_protocol::{Answer, Callers, ClientProcesses, SeenProcesses, SlotCall};
use std::collections::BTreeMap;

impl OperationLog {
    /// Records that this member has executed a call.
    pub fn record_caller(&self, call: &SlotCall) {
        if call.is_use_by_application() {
            let now = self.cx.clock.now();
            self.callers.lock().record(&call.who, call.process, now);
        }
    }

    /// The processes that this member has served recently.
    pub fn own_callers(&self) -> Vec<SeenProcesses> {
        self.callers.lock().report(self.cx.clock.now())
    }

    /// Asks all members, and adds up their answers.
    pub async fn callers(&self) -> Answer {
        let reports = self.cx.ask_all(calls::callers, || self.own_callers()).await;
        let counts = count_processes(reports.into_iter().filter_map(|(member, seen)| Some((member, seen?))));
        let access = self.cx.state.read(|state| state.access().clone());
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

    pub fn expire_callers(&self) {
        self.callers.lock().expire(self.cx.clock.now());
    }
}
