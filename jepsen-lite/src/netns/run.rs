//! A run with real members: the group, its clients, its faults, and the history.

use super::client_process::Job;
use super::cluster::{Cluster, FaultRequirements};
use super::faults::FaultInjector;
use super::leaks::search_files;
use super::member_client::{MemberSockets, monotonic_time};
use super::nemesis::Nemesis;
use super::probes::GroupObserver;
use crate::history::{Demands, Event, Group, History, Process, Recorder};
use crate::nemesis::Fault;
use crate::nemesis::ceremonies::CeremonyOperator;
use crate::observations::KeyEvent;
use crate::op::WorkloadConfig;
use crate::workload::mark;
use crate::workload::tenants::{TenantWorker, WORKERS};
use crate::{limits, report};
use futures::executor::block_on;
use keyraft_core::clock::Clock;
use std::collections::BTreeMap;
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
    /// True if members without a quorum do not serve.
    pub is_fenced: bool,
    /// The directory for the members' logs.
    pub out: PathBuf,
    /// The command that repeats the run.
    pub command: String,
}

/// A run of at least this length must have taken a snapshot.
const SNAPSHOT_TIME_MIN: Duration = Duration::from_secs(600);
/// Minimum number of answers per second. With fewer, the run proves too little.
const ANSWERS_A_SECOND: usize = 10;
/// Minimum percentage of answered operations.
const ANSWERED_PERCENT: usize = 40;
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
    if options.is_fenced {
        cluster.run_keyraft(0, &["option", "set", "isolated_service", "fence"], stop)?;
    }
    if options.config.workload.has_tenants() {
        block_on(tenant_worker(options, &cluster, drop).create_tenants())
            .inspect_err(|_| cluster.keep_logs(&options.out))?;
    }
    let observer = GroupObserver::new(&cluster)?;
    let recorder = Recorder::new(monotonic_time);
    recorder.record(describe_group(options));
    let end = AtomicBool::new(false);
    let outcome = std::thread::scope(|scope| {
        let mut key_events = Vec::new();
        for index in 0..options.config.members {
            let (send, receive) = sync_channel(KEY_EVENTS_MAX);
            key_events.push(send);
            let (observer, recorder, end) = (&observer, &recorder, &end);
            let (socket, snapshot) = (cluster.socket(index), cluster.snapshot(index));
            scope.spawn(move || observer.watch(index, socket, snapshot, recorder, end));
            let sockets = MemberSockets::new(&cluster.sockets());
            scope.spawn(move || observer.probe_keys(index, &sockets, &receive, recorder));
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
) -> TenantWorker<MemberSockets, R> {
    TenantWorker::new(MemberSockets::new(&cluster.sockets()), record, &options.config, WORKERS)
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
        recorder.record(Event::Exit { member, why, excused: false });
    }
    if stop.load(Ordering::Relaxed) {
        return Err("stopped".into());
    }
    if options.networks {
        report_progress("searching for keys in clear");
        recorder.record(search_plaintext_keys(cluster, options.config.seed)?);
    }
    Ok(())
}

/// Ends all members, and searches their files and their traffic for plaintext keys.
fn search_plaintext_keys(cluster: &mut Cluster, seed: u64) -> Result<Event, String> {
    (0..cluster.count()).for_each(|index| cluster.kill(index));
    let traffic = cluster.stop_network()?;
    let files = search_files(&cluster.path(""), mark(seed))?;
    let leaks =
        files.leaks.iter().map(|path| path.display().to_string()).chain(traffic.leaks.iter().cloned());
    Ok(Event::InClear { disk: files.bytes as usize, wire: traffic.bytes as usize, leaks: leaks.collect() })
}

fn describe_group(options: &Options) -> Event {
    let demands = Demands {
        answered: options.time.as_secs() as usize * ANSWERS_A_SECOND,
        answered_percent: ANSWERED_PERCENT,
        primaries: if options.faults.iter().any(|fault| fault.forces_election()) { 2 } else { 1 },
        snapshot: options.time >= SNAPSHOT_TIME_MIN || options.faults.contains(&Fault::Snapshot),
        everything: true,
        // Traffic can only be searched with network namespaces.
        in_clear: options.networks,
        ..Demands::default()
    };
    let Options { config, is_fenced, faults, command, .. } = options.clone();
    Event::Group(Group { config, is_fenced, faults, demands, command })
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
    base: Duration,
) -> Result<(ClientProcess, ChildStdout), String> {
    let own = std::env::current_exe().map_err(|error| format!("this program's path: {error}"))?;
    let mut command = Command::new(own);
    let job =
        Job { module: options.module.clone(), sockets: cluster.sockets(), config: options.config, base };
    command.arg("clients").arg(serde_json::to_string(&job).map_err(|error| error.to_string())?);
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
    let (mut clients, out) = start_clients(options, cluster, recorder.start)?;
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
    let mut calls = BTreeMap::new();
    for line in BufReader::new(out).lines() {
        let event = line.and_then(|line| Ok(serde_json::from_str::<(u64, Event)>(&line)?));
        let (time, event) = event.map_err(|error| format!("the clients' events: {error}"))?;
        match &event {
            Event::Call(process @ Process::Client(_), call) => drop(calls.insert(*process, call.clone())),
            Event::End(process, ending) => {
                let cause = calls.remove(process).and_then(|call| KeyEvent::of(&call, ending));
                for (send, cause) in key_events.iter().zip(cause.into_iter().cycle()) {
                    // If the queue of a hanging member is full, the key is skipped.
                    let _ = send.try_send(cause);
                }
            }
            _ => {}
        }
        recorder.record_at(time, event);
    }
    Ok(())
}
