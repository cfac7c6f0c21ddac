//! Simulates one seed: the group, its clients, its faults, and the history. Needs a separate process, which
//! does nothing else.

use super::access::{Access, ClientConfig};
use super::application::PIN;
use super::clients::Clients;
use super::faults::FaultInjector;
use super::leaks::PlaintextSearch;
use super::probes::{self, GroupObserver};
use super::recorder::Recorder;
use super::simulation::Simulation;
use super::tenant_sockets::TenantSockets;
use super::{ceremonies, entropy, fault_schedule, host_configs};
use crate::checker::Analysis;
use crate::checker::coverage::{commits_under, values_written_under};
use crate::edn::Value;
use crate::history::{Event, Function, History, OperationOutcome};
use crate::isolation::Mode;
use crate::limits;
use crate::nemesis::Fault;
use crate::nemesis::ceremonies::CeremonyOperator;
use crate::observations::KeyEvent;
use crate::rng::Rng;
use crate::tenants::{RecordedCall, TenantWorker, WORKERS};
use crate::values::ValueCall;
use crate::workload::{WorkloadConfig, is_imported, mark};
use keyraft_core::domain::{
    Distribution, GroupOption, IsolatedService, Options as GroupOptions, ServiceMode, ServingRole,
};
use keyraft_engine::member::InitGroup;
use keyraft_protocol::{ClientRequest, SecretBytes, typed};
use std::collections::BTreeMap;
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
    /// The behaviour of members without a quorum.
    pub mode: Mode,
    /// Which members use keys.
    pub service_mode: ServiceMode,
    /// How applications reach the group.
    pub access: Access,
    /// The command that repeats the run.
    pub command: String,
}

/// Minimum number of answers per second of simulated time. With fewer, the run proves too little.
const ANSWERS_A_SECOND: u64 = 2;
/// Minimum percentage of answered operations.
const ANSWERED_PERCENT: i64 = 20;
/// Interval in which the new group is checked.
const FORM_PAUSE: Duration = Duration::from_millis(50);
/// The name of imports in the counters. There must be some in all seeds together.
pub const BY_VALUE: &str = "create-by-value";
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
        let worker = TenantWorker::new(TenantSockets(simulation.network.clone(), drop), config, WORKERS);
        simulation.complete("preparing the workload", worker.create_tenants())?;
    }
    let faults = fault_schedule::select_faults(&options.faults, &mut rng);
    let recorder = Arc::new(Recorder::new());
    recorder.record(Event::nemesis(Function::Group, describe_group(options, &faults)));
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
            host_configs::keep_changing(operator, (&network, members), &recorder, rng, is_running).await;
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
        let snapshots = Box::new(move || disk.checkpoints() > before);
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
    let isolated_service = match options.mode {
        Mode::Serve => IsolatedService::Serve,
        Mode::Fence => IsolatedService::Fence,
    };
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

fn describe_group(options: &Options, faults: &[Fault]) -> Value {
    let number = |number: u64| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let functions = options.config.workload.functions();
    // Changes under each fault, and answers to all kinds of calls, are required of all seeds together.
    let demands = Value::map([
        ("answered", number(options.time.as_secs() * ANSWERS_A_SECOND)),
        ("ok-percent", Value::Int(ANSWERED_PERCENT)),
        ("primaries", Value::Int(1)),
        ("snapshot", Value::Bool(false)),
        ("addresses", number(options.access.addresses().into())),
        ("host-config", Value::Bool(options.access == Access::HostConfig)),
        ("in-clear", Value::Bool(true)),
        ("tenants", Value::Bool(options.config.workload.has_tenants())),
        ("values", Value::Bool(options.config.workload.has_values())),
        ("functions", Value::List(functions.iter().map(|one| Value::keyword(one.name())).collect())),
    ]);
    Value::map([
        ("mode", Value::keyword(options.mode.name())),
        ("service-mode", Value::keyword(options.service_mode.name())),
        ("access", Value::keyword(options.access.name())),
        ("tokens", Value::Bool(true)),
        ("members", number(options.config.members as u64)),
        ("clients", number(options.config.clients as u64)),
        ("seed", number(options.config.seed)),
        ("workload", Value::keyword(options.config.workload.name())),
        ("faults", Value::List(Vec::new())),
        ("drawn", Value::List(faults.iter().map(|fault| Value::keyword(fault.name())).collect())),
        ("demands", demands),
        ("command", Value::Text(options.command.clone())),
    ])
}

/// The number of acknowledged changes under each fault that left a quorum.
///
/// # Errors
/// The history is inconsistent.
pub fn commits_by_fault(history: &History) -> Result<BTreeMap<&'static str, u64>, String> {
    let analysis = Analysis::of(history).map_err(|error| error.to_string())?;
    let counts = Fault::ALL.iter().filter_map(|fault| {
        let commits = commits_under(&analysis, fault.name())?;
        Some((fault.name(), u64::try_from(commits).unwrap_or(0)))
    });
    Ok(counts.collect())
}

/// The name in the counters of the puts and deletes during a fault. There must be some in all seeds together.
pub fn value_write_under(fault: Fault) -> String {
    format!("value write under {}", fault.name())
}

/// The number of answered calls by function.
///
/// # Errors
/// The history is inconsistent.
pub fn answered_calls(history: &History) -> Result<BTreeMap<String, u64>, String> {
    let analysis = Analysis::of(history).map_err(|error| error.to_string())?;
    let mut calls = BTreeMap::new();
    for operation in analysis.operations.iter().filter(|operation| operation.outcome == OperationOutcome::Ok)
    {
        *calls.entry(operation.function.name().to_string()).or_default() += 1;
        if operation.function == Function::Create && operation.arguments.text().is_some_and(is_imported) {
            *calls.entry(BY_VALUE.to_string()).or_default() += 1;
        }
    }
    let in_tenants = analysis.tenant_calls.iter().filter_map(RecordedCall::coverage_name);
    for name in in_tenants.chain(analysis.value_calls.iter().filter_map(ValueCall::coverage_name)) {
        *calls.entry(name).or_default() += 1;
    }
    for fault in Fault::ALL.iter().filter(|_| analysis.has_values()) {
        calls.insert(value_write_under(*fault), values_written_under(&analysis, fault.name()) as u64);
    }
    for step in
        analysis.nemesis_values(&Function::Ceremony).iter().filter_map(|(_, value)| value.get("step")?.text())
    {
        *calls.entry(format!("ceremony {step}")).or_default() += 1;
    }
    Ok(calls)
}
