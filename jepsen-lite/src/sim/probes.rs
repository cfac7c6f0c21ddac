//! Observes the simulated members: the primary, the in-sync set, whether a new key is usable at each member,
//! and the state of each at the end. The events are the same as for real members.

use super::network::Network;
use super::recorder::Recorder;
use super::shared::lock;
use super::simulation::{Simulation, send_operator_request};
use super::tenant_sockets::TenantSockets;
use super::tokens;
use crate::history::{Event, Function};
use crate::limits;
use crate::nemesis::events;
use crate::observations::{self, KeyEvent, KeyUseResult, ProbeQueue, RecoveryCriteria, objects_at};
use crate::tenants::{TenantWorker, WORKERS};
use crate::workload::WorkloadConfig;
use keyraft_client::objects::{ObjectClient, SendRequest};
use keyraft_core::domain::LogIndex;
use keyraft_protocol::{Answer, ApiError, ClientRequest, GroupStatus, ObjectRow, typed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// Pause between two attempts at the end.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The observed state of the group.
#[derive(Debug, Default)]
pub struct GroupObserver {
    primary: Mutex<Option<usize>>,
}

async fn status(network: &Network, index: usize, limit: Duration) -> Result<GroupStatus, ApiError> {
    let status = typed::status();
    (status.read)(send_operator_request(network.clone(), index, status.request, limit).await?)
}

/// Requests of an operator at one member, each with this limit.
struct Operator {
    network: Network,
    index: usize,
    limit: Duration,
}

impl SendRequest for Operator {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        send_operator_request(self.network.clone(), self.index, request, self.limit).await
    }
}

/// The objects of the group, as one member has them.
fn objects(network: &Network, index: usize, limit: Duration) -> Result<ObjectClient<Operator>, String> {
    let member = network.member_at(index).ok_or("no member is reachable")?;
    Ok(objects_at(Operator { network: network.clone(), index, limit }, member))
}

async fn use_key(network: &Network, index: usize, object: i64, limit: Duration) -> KeyUseResult {
    match objects(network, index, limit) {
        Ok(objects) => KeyUseResult::of(&objects, object).await,
        Err(why) => KeyUseResult::NoAnswer(why),
    }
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
        disk: SnapshotCheck,
    ) {
        loop {
            tokio::time::sleep(limits::OBSERVATION_INTERVAL).await;
            if let Ok(status) = status(&network, index, limits::OBSERVATION_TIMEOUT).await {
                let machine_of = |member| network.machine_of(member);
                if let Some(primary) = status.primary.and_then(machine_of) {
                    *lock(&self.primary) = Some(primary);
                }
                recorder.record(observations::status_event(index, &status, disk(), machine_of));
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
            for (function, object) in next {
                probe_key(&network, &recorder, index, function, object).await;
            }
        }
    }
}

async fn probe_key(network: &Network, recorder: &Recorder, index: usize, function: Function, object: i64) {
    let before = is_in_sync(network, index).await;
    let used = use_key(network, index, object, limits::OBSERVATION_TIMEOUT).await;
    let after = is_in_sync(network, index).await;
    recorder.record(observations::probe_event(function, index, object, (before, &used, after)));
}

/// Returns whether a machine has written a snapshot since the beginning of the run.
pub type SnapshotCheck = Box<dyn Fn() -> bool + Send>;

async fn is_in_sync(network: &Network, index: usize) -> bool {
    let Some(member) = network.member_at(index) else { return false };
    let status = status(network, index, limits::OBSERVATION_TIMEOUT).await;
    status.is_ok_and(|status| observations::is_in_sync(&status, member))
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
            async move { status(&network, index, limits::OBSERVATION_TIMEOUT).await },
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
///
/// # Errors
/// Like [`check_recovered`].
fn check_equal_index(simulation: &mut Simulation) -> Result<Result<LogIndex, String>, String> {
    // In the last round, every member has applied the highest index at the end of the first one.
    let before = check_recovered(simulation)?;
    Ok(observations::check_unchanged(before, check_recovered(simulation)?))
}

/// At the end, every member lists and uses all keys, and the copies in its token are counted, while nothing
/// changes, because a member may still be executing requests that a client has given up. If the group does
/// not come to rest in time, it is observed as it is, and this is recorded.
///
/// # Errors
/// Like [`Simulation::step`].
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
        let task = list_and_use_keys(simulation.network.clone(), simulation.machines.len(), events.clone());
        // The checkers report what is missing after the timeout.
        simulation.run_task(task, limits::FINAL_OBSERVATION_TIMEOUT * 10)?;
        if let Some(config) = &tenants {
            let events = events.clone();
            let sockets = TenantSockets(simulation.network.clone(), move |event| lock(&events).push(event));
            let task = TenantWorker::new(sockets, config, WORKERS).record_final_state(|| true);
            simulation.run_task(task, limits::FINAL_OBSERVATION_TIMEOUT * 10)?;
        }
        let token_events = tokens::token_keys(&simulation.machines);
        let change = observations::change_between(before, check_equal_index(simulation)?);
        if change.is_some() && !is_last {
            continue;
        }
        std::mem::take(&mut *lock(&events))
            .into_iter()
            .chain(token_events)
            .for_each(|event| recorder.record(event));
        if change.is_some() {
            recorder.record(events::recovery_result(simulation.now().saturating_sub(began), change));
        }
        return Ok(());
    }
}

/// The list of keys of every member, and a use of each key, which are added to `events`. A member that does
/// not answer has no entry, which the checkers report.
async fn list_and_use_keys(network: Network, members: usize, events: Arc<Mutex<Vec<Event>>>) {
    for index in 0..members {
        let Some(rows) = retry(|| list(&network, index)).await else { continue };
        lock(&events).push(observations::list_event(index, &rows));
        for row in &rows {
            let object = i64::try_from(row.object.0).unwrap_or(i64::MAX);
            let output = retry(|| async {
                use_key(&network, index, object, limits::OBSERVATION_TIMEOUT * 5).await.into_output()
            });
            // If a key cannot be used, there is no output, which the checker reports.
            let Some(output) = output.await else { continue };
            lock(&events).push(observations::output_event(index, object, &output));
        }
    }
}

async fn list(network: &Network, index: usize) -> Result<Vec<ObjectRow>, String> {
    let objects = objects(network, index, limits::OBSERVATION_TIMEOUT * 5)?;
    observations::list_keys(&objects).await
}

/// Retries until [`limits::FINAL_OBSERVATION_TIMEOUT`] has passed.
async fn retry<T, F: Future<Output = Result<T, String>>>(mut request: impl FnMut() -> F) -> Option<T> {
    let end = tokio::time::Instant::now() + limits::FINAL_OBSERVATION_TIMEOUT;
    loop {
        match request().await {
            Ok(answer) => return Some(answer),
            Err(_) if tokio::time::Instant::now() >= end => return None,
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
