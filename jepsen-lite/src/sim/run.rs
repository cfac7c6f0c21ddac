//! Simulates one seed: the group, its clients, its faults, and the history. Needs a separate process, which
//! does nothing else.

use super::access::{Access, ClientConfig};
use super::application::PIN;
use super::clients::Clients;
use super::faults::FaultInjector;
use super::leaks::PlaintextSearch;
use super::probes::{self, GroupObserver};
use super::simulation::Simulation;
use super::{access, ceremonies, entropy, faults};
use crate::history::{Demands, Event, Group, History, Recorder};
use crate::limits;
use crate::nemesis::Fault;
use crate::nemesis::ceremonies::CeremonyOperator;
use crate::observations::KeyEvent;
use crate::op::WorkloadConfig;
use crate::rng::Rng;
use crate::workload::mark;
use crate::workload::tenants::{TenantWorker, WORKERS};
use keyraft_core::domain::{
    Distribution, GroupOption, IsolatedService, Options as GroupOptions, Residency, ServiceMode, ServingRole,
};
use keyraft_engine::member::InitGroup;
use keyraft_protocol::{ClientRequest, SecretBytes, typed};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The options of a simulation.
#[derive(Clone, Debug)]
pub struct Options {
    /// The clients and their operations, the number of members, and the seed of the whole run.
    pub config: WorkloadConfig,
    /// The faults among which the seed selects.
    pub faults: Vec<Fault>,
    /// The duration in simulated time.
    pub time: Duration,
    /// True if members without a quorum do not serve.
    pub is_fenced: bool,
    /// True if members keep their keys as session objects.
    pub has_session_keys: bool,
    /// Which members use keys.
    pub service_mode: ServiceMode,
    /// How applications reach the group.
    pub access: Access,
    /// The command that repeats the run.
    pub command: String,
}

/// Minimum number of answers per second of simulated time. With fewer, the run proves too little.
const ANSWERS_A_SECOND: usize = 2;
/// Minimum percentage of answered operations.
const ANSWERED_PERCENT: usize = 20;
/// Interval in which the new group is checked.
const FORM_PAUSE: Duration = Duration::from_millis(50);
/// The group's label.
const LABEL: &str = "jepsen";

/// Runs the simulation. Everything in this process is simulated from then on, so this can be called only
/// once.
///
/// # Errors
/// The group could not be created, or the simulation itself fails.
pub fn simulate(options: &Options) -> Result<(History, Duration), String> {
    in_simulation(options.config.seed, |dir| run(options, dir))
}

/// Executes a function with simulated time and random numbers, and a directory for the members' files.
pub fn in_simulation<T: Send>(
    seed: u64,
    run: impl FnOnce(&Path) -> Result<T, String> + Send,
) -> Result<T, String> {
    // Its name must not use the seed's random numbers.
    let dir = tempfile::Builder::new().prefix("ks").tempdir().map_err(|error| error.to_string())?;
    entropy::begin(seed);
    // A thread that has not cached any random numbers.
    std::thread::scope(|scope| {
        let run = scope.spawn(|| {
            keyraft_core::simulation::begin(entropy::elapsed);
            run(dir.path())
        });
        run.join().map_err(|_| "the simulation panicked".to_string())?
    })
}

fn run(options: &Options, dir: &Path) -> Result<(History, Duration), String> {
    let mut rng = Rng::new(options.config.seed);
    let search = Arc::new(PlaintextSearch::new(mark(options.config.seed)));
    let mut simulation = Simulation::new(options.config.members, dir, &mut rng, &search)?;
    for machine in &mut simulation.machines {
        machine.config.token.residency = options.has_session_keys.then_some(Residency::Session);
    }
    let operator = if options.faults.contains(&Fault::Ceremony) {
        let recovery_key = Some(ceremonies::recovery_key()?.public().to_vec());
        form_with(&mut simulation, InitGroup { recovery_key, ..new_group(group_options(options)) })?;
        let end = simulation.now() + limits::COMMAND_TIMEOUT;
        let wait =
            |simulation: &mut Simulation| simulation.advance(FORM_PAUSE).is_ok() && simulation.now() < end;
        Some(CeremonyOperator::start(&mut simulation, options.config.seed, wait)?)
    } else {
        form(&mut simulation, group_options(options))?;
        None
    };
    let client_config = ClientConfig::set_up(&mut simulation, options.access)?;
    let tenants = Some(options.config).filter(|config| config.workload.has_tenants());
    if let Some(config) = &tenants {
        let worker = TenantWorker::new(simulation.network.clone(), drop, config, WORKERS);
        simulation.complete("preparing the workload", worker.create_tenants())?;
    }
    let faults = faults::select_faults(&options.faults, &mut rng);
    let recorder = Arc::new(Recorder::new(entropy::elapsed));
    recorder.record(describe_group(options, &faults));
    simulation.recorder = Some(recorder.clone());
    let observer = Arc::new(GroupObserver::default());
    let key_events = observe_members(&mut simulation, &observer, &recorder);
    let clients = Arc::new(Clients::new(options.config, client_config, recorder.clone(), key_events));
    for index in 0..options.config.clients {
        simulation.client_host.spawn(clients.clone().run_client(index));
    }
    for index in 0..clients.tenant_workers() {
        simulation.client_host.spawn(clients.clone().run_tenant_worker(simulation.network.clone(), index));
    }
    for index in 0..clients.value_workers() {
        simulation.client_host.spawn(clients.clone().run_value_worker(index));
    }
    if options.access == Access::HostConfig {
        let operator =
            ClientConfig::local(&simulation).client(Duration::from_millis(limits::CALL_TIMEOUT_MS));
        let (network, recorder, clients) = (simulation.network.clone(), recorder.clone(), clients.clone());
        let (members, rng) = (options.config.members, Rng::new(rng.below(u64::MAX)));
        simulation.client_host.spawn(async move {
            let is_running = || clients.are_running();
            access::keep_changing(operator, (&network, members), &recorder, rng, is_running).await;
        });
    }
    let until = simulation.now() + options.time;
    let rng = Rng::new(rng.below(u64::MAX));
    let mut injector = FaultInjector::new(&mut simulation, &observer, &recorder, &faults, rng, operator);
    let recovered = injector.run(until)?;
    clients.stop();
    let deadline = injector.simulation.now() + limits::LAST_ANSWER_TIMEOUT;
    while !clients.have_ended() && injector.simulation.now() < deadline {
        injector.simulation.step()?;
    }
    if !clients.have_ended() {
        return Err("the clients' last calls did not end in time".into());
    }
    // Waits until the last changes are finalized.
    if recovered && injector.wait_recovered()? {
        if options.service_mode == ServiceMode::ActivePassive {
            // Keys are compared by using them, which a passive member refuses.
            let balanced = ClientRequest::SetOption(GroupOption::ServiceMode(ServiceMode::Balanced));
            injector.simulation.command("letting all members serve", typed::change(balanced))?;
        }
        probes::record_final_state(injector.simulation, &recorder, tenants)?;
    }
    let elapsed = simulation.now();
    recorder.record(search.finish(dir)?);
    Ok((recorder.history(), elapsed))
}

/// Starts the observation of all members. Returns where each expects the events about keys.
fn observe_members(
    simulation: &mut Simulation,
    observer: &Arc<GroupObserver>,
    recorder: &Arc<Recorder>,
) -> Vec<mpsc::UnboundedSender<KeyEvent>> {
    let mut key_events = Vec::new();
    for index in 0..simulation.machines.len() {
        let (send, receive) = mpsc::unbounded_channel();
        key_events.push(send);
        let (network, disk) = (simulation.network.clone(), simulation.machines[index].disk.clone());
        let before = disk.checkpoints();
        let snapshots = move || disk.checkpoints() > before;
        simulation.client_host.spawn(observer.clone().watch(
            network.clone(),
            recorder.clone(),
            index,
            snapshots,
        ));
        simulation.client_host.spawn(GroupObserver::probe_keys(network, recorder.clone(), index, receive));
    }
    key_events
}

/// The seed selects among the options that only concern the service mode `distributed`.
fn group_options(options: &Options) -> GroupOptions {
    let isolated_service = if options.is_fenced { IsolatedService::Fence } else { IsolatedService::Serve };
    let mut group =
        GroupOptions { isolated_service, service_mode: options.service_mode, ..GroupOptions::default() };
    if options.service_mode == ServiceMode::Distributed {
        (group.distribution, group.session_pickup) = match options.config.seed % 4 {
            0 => (Distribution::Source, false),
            1 => (Distribution::Source, true),
            2 => (Distribution::FewestConnections, false),
            _ => (Distribution::RoundRobin, false),
        };
    }
    group
}

/// The first member creates the group, the others join one by one, and all are in sync.
pub(super) fn form(simulation: &mut Simulation, options: GroupOptions) -> Result<(), String> {
    form_with(simulation, new_group(options))
}

fn new_group(options: GroupOptions) -> InitGroup {
    InitGroup {
        label: LABEL.into(),
        options,
        user_pin: Some(SecretBytes(PIN.as_bytes().to_vec().into())),
        ..InitGroup::default()
    }
}

/// Forms a group with other PINs or another replication.
pub fn form_with(simulation: &mut Simulation, group: InitGroup) -> Result<(), String> {
    let timeout_error = || "it takes too long".to_string();
    let init = simulation.machines[0].init_task(group);
    simulation
        .run_task_on(0, init, limits::COMMAND_TIMEOUT)?
        .ok_or_else(timeout_error)?
        .map_err(|error| format!("creating the group: {error}"))?;
    simulation.start_member(0)?;
    for index in 1..simulation.machines.len() {
        let invitation = invitation(simulation)?;
        let join = simulation.machines[index].join_task(invitation);
        simulation
            .run_task_on(index, join, limits::COMMAND_TIMEOUT)?
            .ok_or_else(timeout_error)?
            .map_err(|error| format!("member {index} joins: {error}"))?;
        simulation.start_member(index)?;
    }
    wait_healthy(simulation)
}

/// Waits until every member reports that all are in sync.
pub fn wait_healthy(simulation: &mut Simulation) -> Result<(), String> {
    let end = simulation.now() + limits::RECOVERY_TIMEOUT;
    loop {
        match probes::check_recovered(simulation)? {
            Ok(_) => return Ok(()),
            Err(why) if simulation.now() >= end => return Err(format!("the group has not recovered: {why}")),
            Err(_) => simulation.advance(FORM_PAUSE)?,
        }
    }
}

fn invitation(simulation: &mut Simulation) -> Result<String, String> {
    let end = simulation.now() + limits::COMMAND_TIMEOUT;
    loop {
        let invite = typed::invite(600, ServingRole::Active);
        match simulation.operator_request(0, invite.request, limits::OBSERVATION_TIMEOUT)? {
            Ok(answer) => return (invite.read)(answer).map_err(|failure| failure.message),
            Err(why) if simulation.now() >= end => return Err(format!("inviting: {why:?}")),
            Err(_) => simulation.advance(FORM_PAUSE)?,
        }
    }
}

fn describe_group(options: &Options, faults: &[Fault]) -> Event {
    let demands = Demands {
        answered: options.time.as_secs() as usize * ANSWERS_A_SECOND,
        answered_percent: ANSWERED_PERCENT,
        primaries: 1,
        snapshot: false,
        everything: false,
        tokens: true,
        in_clear: true,
        addresses: options.access.addresses() > 0,
        host_config: options.access == Access::HostConfig,
    };
    let Options { config, is_fenced, command, .. } = options.clone();
    Event::Group(Group { config, is_fenced, faults: faults.into(), demands, command })
}
