//! Counts the processes for which members use keys, for `status`.

use super::process_table::ProcessTable;
use keyraft_core::domain::{MemberId, Principal};
use keyraft_core::limits;
use keyraft_protocol::SeenProcesses;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// The processes for which one member has used keys recently.
pub struct CallerTable(ProcessTable<Principal, u64, ()>);

impl Default for CallerTable {
    fn default() -> Self {
        Self(ProcessTable::new(limits::CALLERS_MAX, limits::CALLER_LIFE))
    }
}

impl CallerTable {
    pub fn record(&mut self, client: &Principal, process: u64, now: Instant) {
        self.0.insert(client, process, now, ());
    }

    /// Removes the processes that have been idle for too long.
    pub fn expire(&mut self, now: Instant) {
        self.0.expire(now);
    }

    /// All processes.
    pub fn report(&self, now: Instant) -> Vec<SeenProcesses> {
        let idle_ms =
            |used| u32::try_from(now.saturating_duration_since(used).as_millis()).unwrap_or(u32::MAX);
        let row = |(client, uses): (&Principal, &BTreeSet<(Instant, u64)>)| SeenProcesses {
            client: client.clone(),
            processes: uses.iter().map(|(used, process)| (*process, idle_ms(*used))).collect(),
        };
        self.0.uses().map(row).collect()
    }
}

/// Adds up the reports of the members. A process counts once, at the member that has seen it last.
pub fn count_processes(
    reports: impl IntoIterator<Item = (MemberId, Vec<SeenProcesses>)>,
) -> BTreeMap<Principal, BTreeMap<MemberId, u32>> {
    let mut last_calls: BTreeMap<Principal, BTreeMap<u64, (u32, MemberId)>> = BTreeMap::new();
    for (member, report) in reports {
        for seen in report {
            let of_client = last_calls.entry(seen.client).or_default();
            for (process, idle_ms) in seen.processes {
                let last = of_client.entry(process).or_insert((idle_ms, member));
                *last = (idle_ms, member).min(*last);
            }
        }
    }
    let count = |processes: BTreeMap<u64, (u32, MemberId)>| {
        let mut counts = BTreeMap::new();
        for (_, member) in processes.into_values() {
            *counts.entry(member).or_default() += 1;
        }
        counts
    };
    last_calls.into_iter().map(|(client, processes)| (client, count(processes))).collect()
}
