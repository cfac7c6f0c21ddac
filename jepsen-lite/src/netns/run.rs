//! A run with real members: the group, its clients, its faults, and the history.

use super::cluster::{Cluster, FaultRequirements};
use super::faults::FaultInjector;
use super::leaks::search_files;
use super::nemesis::Nemesis;
use super::probes::GroupObserver;
use super::recorder::Recorder;
use super::tenant_sockets::TenantSockets;
use crate::edn::Value;
use crate::history::{Event, Function, History, parse};
use crate::isolation::Mode;
use crate::nemesis::Fault;
use crate::nemesis::ceremonies::CeremonyOperator;
use crate::observations::{self, KeyEvent};
use crate::tenants::{TenantWorker, WORKERS};
use crate::workload::{WorkloadConfig, mark};
use crate::{limits, report};
use futures::executor::block_on;
use keyraft_core::clock::Clock;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The tested program.
    pub keyraft: PathBuf,
    /// The tested module.
    pub module: PathBuf,
    /// True if members have network namespaces. Otherwise they are normal local processes.
    pub networks: bool,
    /// The library that simulates faults of a token, if necessary.
    pub shim: Option<PathBuf>,
    /// The clients and their operations, the number of members, and the seed of the whole run.
    pub config: WorkloadConfig,
    /// The faults.
    pub faults: Vec<Fault>,
    /// The duration.
    pub time: Duration,
    /// The behaviour of members without a quorum.
    pub mode: Mode,
    /// The directory for the members' logs.
    pub out: PathBuf,
    /// The command that repeats the run.
    pub command: String,
}

/// A run of at least this length must have taken a snapshot.
const SNAPSHOT_TIME_MIN: Duration = Duration::from_secs(600);
/// Minimum number of answers per second. With fewer, the run proves too little.
const ANSWERS_A_SECOND: u64 = 10;
/// Minimum percentage of answered operations.
const ANSWERED_PERCENT: i64 = 40;
/// Keys that wait for their use at a hanging member.
const KEY_EVENTS_MAX: usize = 256;

/// Executes a run. `report_progress` receives messages about its progress. `stop` ends it early with an
/// error.
///
/// # Errors
/// The group could not be created, or the run was stopped. All started processes are ended in any case.
pub fn run(
    options: &Options,
    stop: &AtomicBool,
    report_progress: &mut dyn FnMut(&str),
) -> Result<History, String> {
    let requires = |kind: fn(Fault) -> bool| options.faults.iter().any(|fault| kind(*fault));
    let requirements = FaultRequirements {
        networks: options.networks,
        disks: requires(Fault::affects_disk),
        shim: requires(Fault::needs_shim).then(|| options.shim.clone()).flatten(),
        clocks: options.faults.contains(&Fault::Clock),
        ceremonies: options.faults.contains(&Fault::Ceremony),
    };
    let mut cluster =
        Cluster::prepare(&options.keyraft, options.config.members, requirements, options.config.seed)?;
    cluster.form(stop, &mut *report_progress).inspect_err(|_| cluster.keep_logs(&options.out))?;
    if options.mode == Mode::Fence {
        cluster.run_keyraft(0, &["option", "set", "isolated_service", "fence"], stop)?;
    }
    if options.config.workload.has_tenants() {
        block_on(tenant_worker(options, &cluster, drop).create_tenants())
            .inspect_err(|_| cluster.keep_logs(&options.out))?;
    }
    let observer = GroupObserver::new(&cluster)?;
    let recorder = Recorder::new();
    recorder.record(Event::nemesis(Function::Group, describe_group(options)));
    let end = AtomicBool::new(false);
    let outcome = std::thread::scope(|scope| {
        let mut key_events = Vec::new();
        for index in 0..options.config.members {
            let (send, receive) = sync_channel(KEY_EVENTS_MAX);
            key_events.push(send);
            let (observer, recorder, end) = (&observer, &recorder, &end);
            let (socket, snapshot) = (cluster.socket(index), cluster.snapshot(index));
            scope.spawn(move || observer.watch(index, socket, snapshot, recorder, end));
            let socket = cluster.socket(index);
            scope.spawn(move || observer.probe_keys(index, socket, &receive, recorder));
        }
        let outcome =
            run_workload(options, &mut cluster, &observer, &recorder, key_events, stop, report_progress);
        end.store(true, Ordering::Relaxed);
        outcome
    });
    let outcome = outcome.and_then(|()| {
        record_final_state(options, &mut cluster, &observer, &recorder, stop, &mut *report_progress)
    });
    cluster.keep_logs(&options.out);
    if let Err(why) = outcome {
        // Keeps the history up to this point for an analysis.
        report::save_history(&options.out, &recorder.history())?;
        return Err(format!("{why}; the history until then is in {}", options.out.display()));
    }
    Ok(recorder.history())
}

fn tenant_worker<R: Fn(Event)>(
    options: &Options,
    cluster: &Cluster,
    record: R,
) -> TenantWorker<TenantSockets<R>> {
    let sockets: Vec<PathBuf> = (0..cluster.count()).map(|index| cluster.socket(index)).collect();
    TenantWorker::new(TenantSockets::new(&sockets, record), &options.config, WORKERS)
}

/// The observations after the clients have ended.
fn record_final_state(
    options: &Options,
    cluster: &mut Cluster,
    observer: &GroupObserver,
    recorder: &Recorder,
    stop: &AtomicBool,
    report_progress: &mut dyn FnMut(&str),
) -> Result<(), String> {
    report_progress("every member lists its keys and proves that it can use them");
    observer.record_final_state(cluster, recorder, stop);
    if options.config.workload.has_tenants() {
        let worker = tenant_worker(options, cluster, |event| recorder.record(event));
        let end = Clock.now() + limits::FINAL_OBSERVATION_TIMEOUT;
        block_on(worker.record_final_state(|| Clock.now() < end && !stop.load(Ordering::Relaxed)));
    }
    // There was no fault since all members were last in sync.
    for (member, why) in cluster.take_exit_reasons() {
        recorder.record(observations::exit_event(member, why, false));
    }
    if stop.load(Ordering::Relaxed) {
        return Err("stopped".into());
    }
    if options.networks {
        report_progress("searching for keys in clear");
        recorder
            .record(Event::nemesis(Function::InClear, search_plaintext_keys(cluster, options.config.seed)?));
    }
    Ok(())
}

/// Ends all members, and searches their files and their traffic for plaintext keys.
fn search_plaintext_keys(cluster: &mut Cluster, seed: u64) -> Result<Value, String> {
    (0..cluster.count()).for_each(|index| cluster.kill(index));
    let traffic = cluster.stop_network()?;
    let files = search_files(&cluster.path(""), mark(seed))?;
    let number = |number: u64| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let paths = files.leaks.iter().map(|path| path.display().to_string());
    let leaks = paths.chain(traffic.leaks.iter().cloned()).map(Value::Text).collect();
    Ok(Value::map([
        ("disk-bytes", number(files.bytes)),
        ("wire-bytes", number(traffic.bytes)),
        ("leaks", Value::List(leaks)),
    ]))
}

fn describe_group(options: &Options) -> Value {
    let number = |number: u64| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let forces_election = options.faults.iter().any(|fault| fault.forces_election());
    let snapshot = options.time >= SNAPSHOT_TIME_MIN || options.faults.contains(&Fault::Snapshot);
    let functions = options.config.workload.functions();
    let demands = Value::map([
        ("answered", number(options.time.as_secs() * ANSWERS_A_SECOND)),
        ("ok-percent", Value::Int(ANSWERED_PERCENT)),
        ("primaries", Value::Int(if forces_election { 2 } else { 1 })),
        ("snapshot", Value::Bool(snapshot)),
        // Traffic can only be searched with network namespaces.
        ("in-clear", Value::Bool(options.networks)),
        ("each-call", Value::Bool(true)),
        ("tenants", Value::Bool(options.config.workload.has_tenants())),
        ("values", Value::Bool(options.config.workload.has_values())),
        ("functions", Value::List(functions.iter().map(|one| Value::keyword(one.name())).collect())),
    ]);
    Value::map([
        ("mode", Value::keyword(options.mode.name())),
        ("members", number(options.config.members as u64)),
        ("clients", number(options.config.clients as u64)),
        ("seed", number(options.config.seed)),
        ("workload", Value::keyword(options.config.workload.name())),
        ("faults", Value::List(options.faults.iter().map(|fault| Value::keyword(fault.name())).collect())),
        ("demands", demands),
        ("command", Value::Text(options.command.clone())),
    ])
}

/// The process of the clients, which is killed when this is dropped.
struct ClientProcess(Child);

impl Drop for ClientProcess {
    fn drop(&mut self) {
        // There is nothing else to do if this fails.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_clients(
    options: &Options,
    cluster: &Cluster,
    base: u64,
) -> Result<(ClientProcess, ChildStdout), String> {
    let own = std::env::current_exe().map_err(|error| format!("this program's path: {error}"))?;
    let mut command = Command::new(own);
    command.arg("clients").arg("--module").arg(&options.module);
    for index in 0..options.config.members {
        command.arg("--socket").arg(cluster.socket(index));
    }
    command.arg("--workload").arg(options.config.workload.name());
    for (name, number) in [
        ("--clients", options.config.clients as u64),
        ("--labels", options.config.labels as u64),
        ("--members", options.config.members as u64),
        ("--seed", options.config.seed),
        ("--base", base),
    ] {
        command.arg(name).arg(number.to_string());
    }
    command.env("KEYRAFT_CONFIG", cluster.path("client.toml")).env_remove("KEYRAFT_DEBUG");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    let mut child = command.spawn().map_err(|error| format!("the clients' process: {error}"))?;
    let out = child.stdout.take().ok_or("the clients' process has no output")?;
    Ok((ClientProcess(child), out))
}

fn run_workload(
    options: &Options,
    cluster: &mut Cluster,
    observer: &GroupObserver,
    recorder: &Recorder,
    key_events: Vec<SyncSender<KeyEvent>>,
    stop: &AtomicBool,
    report_progress: &mut dyn FnMut(&str),
) -> Result<(), String> {
    let end = Clock.now() + limits::COMMAND_TIMEOUT;
    let wait = |_: &mut Cluster| {
        std::thread::sleep(limits::OBSERVATION_INTERVAL);
        Clock.now() < end && !stop.load(Ordering::Relaxed)
    };
    let is_locked = options.faults.contains(&Fault::Ceremony);
    let operator =
        is_locked.then(|| CeremonyOperator::start(cluster, options.config.seed, wait)).transpose()?;
    let (mut clients, out) = start_clients(options, cluster, recorder.start_ns)?;
    std::thread::scope(|scope| {
        let reader = scope.spawn(move || read_client_events(out, recorder, &key_events));
        let injector = FaultInjector { cluster, observer, operator, stop };
        let mut nemesis = Nemesis::new(injector, recorder, &options.faults, options.config.clients);
        let nemesis_result = nemesis.run(options.config.seed, options.time, report_progress);
        report_progress("the clients end");
        let exited_early = reader.is_finished();
        // The end of its standard input tells it to exit. Its calls have a timeout.
        drop(clients.0.stdin.take());
        let deadline = Clock.now() + limits::LAST_ANSWER_TIMEOUT;
        while !reader.is_finished() && Clock.now() < deadline && !stop.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(20));
        }
        let is_hanging = !reader.is_finished();
        let status = if is_hanging { None } else { clients.0.wait().ok() };
        drop(clients);
        let reader_result =
            reader.join().map_err(|_| "the reader of the clients' events panicked".to_string())?;
        nemesis_result?;
        reader_result?;
        if is_hanging {
            return Err("the clients' last calls did not end in time".into());
        }
        if exited_early || !status.is_some_and(|status| status.success()) {
            return Err(format!("the clients' process exited by itself or with a failure: {status:?}"));
        }
        // Waits until the last changes are finalized.
        nemesis.wait_recovered(0).map(|_| ())
    })
}

/// Reads the events of the clients until there are no more.
fn read_client_events(
    out: ChildStdout,
    recorder: &Recorder,
    key_events: &[SyncSender<KeyEvent>],
) -> Result<(), String> {
    for line in BufReader::new(out).lines() {
        let line = line.map_err(|error| format!("the clients' events: {error}"))?;
        let events = parse(&line).map_err(|error| format!("the clients' events: {error}"))?.events;
        for event in events {
            for (send, one) in key_events.iter().zip(KeyEvent::of(&event).into_iter().cycle()) {
                // If the queue of a hanging member is full, the key is skipped.
                let _ = send.try_send(one);
            }
            recorder.record(event);
        }
    }
    Ok(())
}
