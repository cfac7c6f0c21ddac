//! Observes the simulated members: the primary, the in-sync set, whether a new key is usable at each member,
//! and the state of each at the end. The events are the same as for real members.

use super::network::Network;
use super::simulation::Simulation;
use crate::environment::Socket;
use crate::history::{Event, Recorder, lock};
use crate::limits;
use crate::observations::{self, KeyEvent, Observed, ProbeQueue, RETRY_PAUSE, RecoveryCriteria};
use crate::op::WorkloadConfig;
use crate::workload::tenants::{TenantWorker, WORKERS};
use keyraft_core::domain::LogIndex;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// The observed state of the group.
#[derive(Debug, Default)]
pub struct GroupObserver {
    primary: Mutex<Option<usize>>,
}

impl GroupObserver {
    /// The index of the primary at the last observation.
    pub fn primary(&self) -> Option<usize> {
        *lock(&self.primary)
    }

    /// Observes one member regularly, as long as its machine exists.
    pub async fn watch(
        self: Arc<Self>,
        network: Network,
        recorder: Arc<Recorder>,
        index: usize,
        has_snapshot: impl Fn() -> bool,
    ) {
        loop {
            tokio::time::sleep(limits::OBSERVATION_INTERVAL).await;
            if let Ok(status) = Socket(&network, index, limits::OBSERVATION_TIMEOUT).status().await {
                let machine_of = |member| network.machine_of(member);
                if let Some(primary) = status.primary.and_then(machine_of) {
                    *lock(&self.primary) = Some(primary);
                }
                recorder.record(observations::status_event(index, &status, has_snapshot(), machine_of));
            }
        }
    }

    /// Uses each new key at one member just after its creation, sometimes a recent one, and each key just
    /// after its deletion.
    pub async fn probe_keys(
        network: Network,
        recorder: Arc<Recorder>,
        index: usize,
        mut key_events: mpsc::UnboundedReceiver<KeyEvent>,
    ) {
        let mut queue = ProbeQueue::default();
        loop {
            // A member that is back must have all existing keys, even if no new ones are created.
            let first = match tokio::time::timeout(limits::OBSERVATION_INTERVAL, key_events.recv()).await {
                Ok(None) => return,
                Ok(event) => event,
                Err(_) => None,
            };
            let more = std::iter::from_fn(|| key_events.try_recv().ok());
            let next = match first {
                Some(first) => queue.next(std::iter::once(first).chain(more)),
                None => queue.next(std::iter::empty()),
            };
            for cause in next {
                recorder
                    .record(Observed(&network, index, |index| network.member_at(index)).probe(cause).await);
            }
        }
    }
}

/// The highest applied index, if every member reports that all are in sync, no object is pending and there is
/// a primary, and if no connection between two members is about to be given up.
///
/// # Errors
/// Like [`Simulation::step`]. The inner error describes what is missing.
pub fn check_recovered(simulation: &mut Simulation) -> Result<Result<LogIndex, String>, String> {
    let count = simulation.machines.len();
    if !simulation.network.is_healed() {
        return Ok(Err("a message is lost, and its connection not given up yet".into()));
    }
    // Each member must have applied at least the index of the members that were checked before, because a
    // member may not know yet how far it is behind.
    let mut criteria = RecoveryCriteria { members: count, max_pending: 0, min_applied: LogIndex(0) };
    for index in (0..count).chain(0..count) {
        let network = simulation.network.clone();
        let reply = simulation.run_task(
            async move { Socket(&network, index, limits::OBSERVATION_TIMEOUT).status().await },
            limits::OBSERVATION_TIMEOUT * 2,
        )?;
        let status = match reply {
            Some(Ok(status)) => status,
            Some(Err(why)) => return Ok(Err(format!("member {index}: {why}"))),
            None => return Ok(Err(format!("member {index} does not answer"))),
        };
        let has_address =
            |address: &str| simulation.machines.iter().any(|machine| machine.address() == address);
        if let Some(row) = status.members.iter().find(|row| !has_address(&row.address)) {
            return Ok(Err(format!("member {index} lists {} at {}", row.member, row.address)));
        }
        match observations::check_recovered(index, &status, criteria) {
            Ok(applied) => criteria.min_applied = applied,
            Err(why) => return Ok(Err(why)),
        }
    }
    Ok(Ok(criteria.min_applied))
}

/// The applied index, if the group is healthy and all members have applied the same one.
fn check_equal_index(simulation: &mut Simulation) -> Result<Result<LogIndex, String>, String> {
    // In the last round, every member has applied the highest index at the end of the first one.
    let before = check_recovered(simulation)?;
    Ok(observations::check_unchanged(before, check_recovered(simulation)?))
}

/// At the end, every member lists and uses all keys, and the copies in its token are counted, while nothing
/// changes, because a member may still be executing requests that a client has given up. If the group does
/// not come to rest in time, it is observed as it is, and this is recorded.
pub fn record_final_state(
    simulation: &mut Simulation,
    recorder: &Recorder,
    tenants: Option<WorkloadConfig>,
) -> Result<(), String> {
    let began = simulation.now();
    loop {
        let is_last = simulation.now() >= began + limits::QUIESCENCE_TIMEOUT;
        let before = check_equal_index(simulation)?;
        if before.is_err() && !is_last {
            simulation.advance(RETRY_PAUSE)?;
            continue;
        }
        let events = Arc::new(Mutex::new(Vec::new()));
        let (network, members) = (simulation.network.clone(), simulation.machines.len());
        let record = |events: Arc<Mutex<Vec<Event>>>| move |event: Event| lock(&events).push(event);
        let record_key = record(events.clone());
        let task = async move {
            for index in 0..members {
                Observed(&network, index, |index| network.member_at(index))
                    .list_and_use_keys(&record_key, || true)
                    .await;
            }
        };
        // The checkers report what is missing after the timeout.
        simulation.run_task(task, limits::FINAL_OBSERVATION_TIMEOUT * 10)?;
        if let Some(config) = &tenants {
            let worker =
                TenantWorker::new(simulation.network.clone(), record(events.clone()), config, WORKERS);
            let task = worker.record_final_state(|| true);
            simulation.run_task(task, limits::FINAL_OBSERVATION_TIMEOUT * 10)?;
        }
        lock(&events).extend(simulation.machines.iter().map(|machine| Event::TokenKeys {
            member: machine.index,
            keys: machine.token.copies().into_iter().map(|key| key.0).collect(),
            strangers: machine.token.unknown_objects(),
        }));
        let change = observations::change_between(before, check_equal_index(simulation)?);
        if change.is_some() && !is_last {
            continue;
        }
        std::mem::take(&mut *lock(&events)).into_iter().for_each(|event| recorder.record(event));
        if change.is_some() {
            recorder
                .record(Event::Recovery { took: simulation.now().saturating_sub(began), failure: change });
        }
        return Ok(());
    }
}
