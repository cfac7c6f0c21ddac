//! A bounded table of the processes of clients. A client's name is proven, but it can invent any number of
//! processes. So a full table drops an entry of the client that has the most.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use keyraft_core::domain::{MemberId, Principal};
use keyraft_core::limits;
use keyraft_protocol::SeenProcesses;

/// A value for each process `P` of each client `C`, with the time of its last use.
pub(crate) struct ProcessTable<C, P, V> {
    clients: BTreeMap<C, Processes<P, V>>,
    len: usize,
    capacity: usize,
    life: Duration,
}

struct Processes<P, V> {
    entries: BTreeMap<P, (Instant, V)>,
    by_use: BTreeSet<(Instant, P)>,
}

impl<P: Ord, V> Processes<P, V> {
    fn remove_least_recent(&mut self) -> Option<V> {
        let (_, process) = self.by_use.pop_first()?;
        self.entries.remove(&process).map(|(_, value)| value)
    }
}

impl<C: Ord + Clone, P: Ord + Copy, V> ProcessTable<C, P, V> {
    /// An empty table whose entries end `life` after their last use.
    pub fn new(capacity: usize, life: Duration) -> Self {
        Self { clients: BTreeMap::new(), len: 0, capacity, life }
    }

    /// The last use and the value of an entry, unless it has ended.
    pub fn get(&self, client: &C, process: P, now: Instant) -> Option<&(Instant, V)> {
        self.clients.get(client)?.entries.get(&process).filter(|(used, _)| now < *used + self.life)
    }

    /// Stores an entry. Returns the value that it replaces, or that was dropped because the table is full.
    pub fn insert(&mut self, client: &C, process: P, used: Instant, value: V) -> Option<V> {
        let processes = match self.clients.get_mut(client) {
            Some(processes) => processes,
            None => {
                let empty = Processes { entries: BTreeMap::new(), by_use: BTreeSet::new() };
                self.clients.entry(client.clone()).or_insert(empty)
            }
        };
        let replaced = processes.entries.insert(process, (used, value));
        if let Some((before, _)) = &replaced {
            processes.by_use.remove(&(*before, process));
        }
        processes.by_use.insert((used, process));
        match replaced {
            Some((_, value)) => Some(value),
            None if self.len < self.capacity => {
                self.len += 1;
                None
            }
            None => {
                self.clients.values_mut().max_by_key(|client| client.entries.len())?.remove_least_recent()
            }
        }
    }

    /// Removes the entries that have ended, and returns their values.
    pub fn expire(&mut self, now: Instant) -> Vec<V> {
        let mut ended = Vec::new();
        self.clients.retain(|_, processes| {
            while processes.by_use.first().is_some_and(|(used, _)| now >= *used + self.life) {
                ended.extend(processes.remove_least_recent());
            }
            !processes.entries.is_empty()
        });
        self.len -= ended.len();
        ended
    }

    /// The last use of each process of each client.
    pub fn uses(&self) -> impl Iterator<Item = (&C, &BTreeSet<(Instant, P)>)> {
        self.clients.iter().map(|(client, processes)| (client, &processes.by_use))
    }
}

// Counts the processes for which members use keys, for `status`.

/// Reports have whole milliseconds.
const CALLER_RESOLUTION: Duration = Duration::from_millis(1);

/// The processes for which one member has used keys recently.
pub struct CallerTable(ProcessTable<Principal, u64, ()>);

impl Default for CallerTable {
    fn default() -> Self {
        Self(ProcessTable::new(limits::CALLERS_MAX, limits::CALLER_LIFE))
    }
}

impl CallerTable {
    pub fn record(&mut self, client: &Principal, process: u64, now: Instant) {
        // Every use calls this under one lock, and a lookup is much shorter than an update.
        if self.0.get(client, process, now).is_none_or(|(used, ())| now >= *used + CALLER_RESOLUTION) {
            self.0.insert(client, process, now, ());
        }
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
