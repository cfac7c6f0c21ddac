//! The simulated machines of lives, scripts and scenarios. A command for a running member is the program's own code, with a
//! simulated socket. One for a stopped member calls the engine as the program does, with the simulated disk.

use super::ceremonies::recovery_key;
use super::host::Host;
use super::leaks::PlaintextSearch;
use super::machine::{Machine, MemberCommand, SavedMachine, subject};
use super::peers::{Links, SimJoinConnector, machine_at};
use super::simulation::{Simulation, send_as, send_operator_request};
use crate::life::coverage::{self, Coverage};
use crate::life::{Action, MACHINES, Site, block_on};
use crate::limits::COMMAND_TIMEOUT;
use crate::rng::Rng;
use crate::workload::mark;
use clap::Parser;
use futures::FutureExt;
use futures::future::{BoxFuture, LocalBoxFuture, join_all};
use keyraft_client::operator_folder::CERTIFICATE;
use keyraft_core::domain::{Fingerprint, Name, Release, Residency};
use keyraft_engine::audit::{self, Record};
use keyraft_engine::member::{InitGroup, RecoveryPlan, VerifiedBackup, data_dir, wait_until_peers_are_empty};
use keyraft_engine::transport::{Caller, JoinConnector, JoinTarget, pki};
use keyraft_node::cli::Cli;
use keyraft_node::command::Command;
use keyraft_node::command::backup::{BackupCommand, compare_backups};
use keyraft_node::command::ceremony::{CeremonyCommand, answer_ceremony};
use keyraft_node::command::diagnose::status::status_view;
use keyraft_node::encoding::from_pem;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::{MemberClient, Requests};
use keyraft_node::output::CommandOutput;
use keyraft_protocol::{ApiError, FailureKind};
use keyraft_token::RecoveryKey;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const RUNTIME: &str = "the system creates runtimes";
const FILES: &str = "the simulation's directory is writable";

/// The result of a command for a stopped member: its warnings.
type Offline = Result<Vec<String>, Box<dyn Error + Send + Sync>>;

pub struct SimulatedSite {
    pub simulation: Simulation,
    search: Arc<PlaintextSearch>,
    isolated: BTreeSet<usize>,
    /// The links that are cut besides those of isolated machines.
    cut_links: BTreeSet<(usize, usize)>,
    dir: PathBuf,
    snapshots: BTreeMap<(usize, String), SavedMachine>,
    /// When machines are to be killed.
    kills: BTreeMap<usize, Duration>,
}

/// Connects only to machines whose members run.
struct RunningMembers(SimJoinConnector, Vec<usize>);

impl JoinConnector for RunningMembers {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        key: Fingerprint,
    ) -> BoxFuture<'a, Result<Box<dyn JoinTarget>, ApiError>> {
        match machine_at(address).is_some_and(|machine| self.1.contains(&machine)) {
            true => self.0.connect(address, key),
            false => async { Err(ApiError::new(FailureKind::Stopping, "connection refused")) }.boxed(),
        }
    }
}

fn new_group(label: &str, locked: bool, accepted_tokens: impl IntoIterator<Item = String>) -> InitGroup {
    InitGroup {
        label: label.into(),
        recovery_key: recovery_key().ok().map(|key| key.public().to_vec()),
        locked,
        accepted_tokens: accepted_tokens.into_iter().collect(),
        ..InitGroup::default()
    }
}

fn read_key(files: &[PathBuf]) -> RecoveryKey {
    let (_, der) = from_pem(&std::fs::read(&files[0]).expect(FILES)).expect("the life has written a key");
    RecoveryKey::from_der(&der).expect("the life has written a key")
}

/// The caller that the certificate in an operator's folder proves.
fn operator_in(folder: &Path) -> Caller {
    let file = std::fs::read(folder.join(CERTIFICATE)).expect("the operator was added");
    let subject = from_pem(&file).and_then(|(_, certificate)| pki::cert_subject(&certificate).ok());
    let caller = subject.and_then(|subject| match subject {
        pki::CertSubject::Operator(operator) => Some(Caller::Operator(operator.name, operator.tls)),
        _ => None,
    });
    caller.expect("the certificate is an operator's")
}

fn refused(why: impl std::fmt::Display) -> CommandError {
    CommandError::new(Exit::Refused, why, "")
}

impl SimulatedSite {
    /// Empty machines, within [`super::parts::in_simulation`].
    pub fn new(seed: u64, dir: &Path) -> Result<Self, String> {
        Self::with_machines(MACHINES, seed, dir)
    }

    pub fn with_machines(count: usize, seed: u64, dir: &Path) -> Result<Self, String> {
        let search = Arc::new(PlaintextSearch::new(mark(seed)));
        let simulation = Simulation::new(count, dir, &mut Rng::new(seed), &search)?;
        let (isolated, cut_links, snapshots, kills) = Default::default();
        let site = Self { simulation, search, isolated, cut_links, dir: dir.into(), snapshots, kills };
        std::fs::create_dir(site.dir()).map_err(|error| error.to_string())?;
        Ok(site)
    }

    /// Adds an empty machine.
    pub fn add_machine(&mut self) -> usize {
        let Simulation { machines, network, segment, .. } = &mut self.simulation;
        machines
            .push(Machine::new(machines.len(), &self.dir, network, segment, &self.search).expect(RUNTIME));
        machines.len() - 1
    }

    /// Cuts the links between two sets of machines. Applications are at [`super::parts::OUTSIDE`].
    pub fn cut(&mut self, one: &[usize], other: &[usize]) {
        self.cut_links.extend(one.iter().flat_map(|a| other.iter().flat_map(|b| [(*a, *b), (*b, *a)])));
        self.update_links();
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        (self.isolated, self.cut_links) = Default::default();
        self.update_links();
    }

    fn update_links(&self) {
        let others = |one: usize| (0..self.simulation.machines.len()).filter(move |other| *other != one);
        let links = self
            .isolated
            .iter()
            .flat_map(|&one| others(one).flat_map(move |other| [(one, other), (other, one)]));
        self.simulation.network.set_cut_links(&links.chain(self.cut_links.iter().copied()).collect());
    }

    /// Gives the machine's next member this name.
    pub fn set_name(&mut self, machine: usize, name: &str) {
        self.simulation.machines[machine].config.name = name.into();
    }

    /// Runs any command on a machine, also one that no life draws. With `--operator`, it uses a connection to this machine's
    /// member that the operator has kept open, because the simulation has no TLS.
    pub fn execute(&mut self, machine: usize, cli: &Cli) -> Result<CommandOutput, CommandError> {
        let root = Caller::Local { uid: 0, pid: None, is_operator: true };
        let connection = self.connection(machine, cli.global.operator.as_deref().map_or(root, operator_in));
        self.execute_through(machine, &connection, cli)
    }

    fn connection(&self, machine: usize, caller: Caller) -> MemberClient {
        let network = self.simulation.network.clone();
        MemberClient::new(move |request, limit| {
            send_as(caller.clone(), network.clone(), machine, request, limit)
        })
    }

    fn execute_through(
        &mut self,
        machine: usize,
        member: &MemberClient,
        cli: &Cli,
    ) -> Result<CommandOutput, CommandError> {
        if let Some(task) = self.offline_task(machine, &cli.command) {
            return self.run_offline(machine, task).map(|json| CommandOutput::new("", json));
        }
        let client = Requests::new(member, cli.global.deadline());
        match &cli.command {
            Command::Ceremony(CeremonyCommand::Answer(options)) => {
                block_on(self, answer_ceremony(options, true))
            }
            Command::Backup(BackupCommand::List { options, compare: Some(other), current_recovery_key }) => {
                compare_backups(options, other, current_recovery_key)
            }
            command => block_on(self, command.execute(client, &cli.global)),
        }
    }

    /// None for a command that needs no stopped member.
    fn offline_task(&self, index: usize, command: &Command) -> Option<BoxFuture<'static, Offline>> {
        let machine = &self.simulation.machines[index];
        let (config, disk, network) =
            (machine.config.clone(), machine.disk.clone(), self.simulation.network.clone());
        let plain = |result: Result<(), String>| -> Offline { Ok(result.map(|()| Vec::new())?) };
        Some(match command {
            Command::Init(_) if machine.formation.is_some() => machine.form_task().map(plain).boxed(),
            Command::Init(options) => {
                let mut group =
                    new_group(&options.label, options.lock.locked, options.lock.accept_token.clone());
                group.recovery_key.take_if(|_| options.recovery_key.is_none());
                machine.init_task(group).map(plain).boxed()
            }
            Command::Join(options) => machine
                .join_task(std::fs::read_to_string(&options.invitation).expect(FILES))
                .map(plain)
                .boxed(),
            Command::Recover(_) => machine.recover_task().map(plain).boxed(),
            Command::ForceQuorum(_) => Box::pin(async move {
                let subject = subject(&config)?;
                let plan =
                    RecoveryPlan::examine_through(&config, disk.log()?, disk.store(), |_, _, directory| {
                        Arc::new(Links::new(&network, index, subject, directory))
                    });
                let plan = plan.await?;
                Ok(plan.force_new_cluster(&config).await?.warnings)
            }),
            Command::ForceRestore(options) => {
                let running =
                    self.simulation.machines.iter().filter(|one| one.is_running()).map(|one| one.index);
                let others = RunningMembers(SimJoinConnector { network, machine: index }, running.collect());
                let key = read_key(&options.recovery_key);
                let (accepted, discards) = (options.accept_token.clone(), options.discard_other_members);
                Box::pin(async move {
                    let log = disk.log()?;
                    let plan = RecoveryPlan::examine_restore_through(
                        &config,
                        key,
                        discards,
                        log,
                        disk.store(),
                        &others,
                    )
                    .await?;
                    Ok(plan.accepting(accepted.as_slice()).force_new_cluster(&config).await?.warnings)
                })
            }
            Command::Backup(BackupCommand::Restore { options, keys: None, .. }) => {
                let key = read_key(&options.recovery_key);
                let (file, accepted) = (options.file.clone(), options.accept_token.clone());
                let (unconfirmed, formation) = (options.accept_unconfirmed, machine.formation.clone());
                Box::pin(async move {
                    let backup = VerifiedBackup::open(std::fs::File::open(file)?, key)?
                        .accepting_unconfirmed(unconfirmed)?;
                    data_dir::prepare(&config.dir)?;
                    // With peers, it stands for `setup --peers --restore`.
                    if let Some(formation) = formation {
                        let peers = SimJoinConnector { network, machine: index };
                        wait_until_peers_are_empty(&config, &formation, backup.summary(), &peers).await?;
                    }
                    let log = disk.log()?;
                    backup.accepting(accepted.as_slice()).restore(&config, log, disk.store()).await?;
                    Ok(Vec::new())
                })
            }
            _ => return None,
        })
    }

    fn run_offline(
        &mut self,
        index: usize,
        task: BoxFuture<'static, Offline>,
    ) -> Result<Value, CommandError> {
        let (sender, result) = futures::channel::oneshot::channel();
        self.kills.remove(&index);
        self.simulation.machines[index].run(task.map(|done| drop(sender.send(done)))).expect(RUNTIME);
        let result = block_on(self, async { tokio::time::timeout(COMMAND_TIMEOUT, result).await });
        let machine = &mut self.simulation.machines[index];
        machine.kill();
        let warnings = result.map_err(refused)?.expect("the command does not panic").map_err(refused)?;
        let member = data_dir::load(&machine.config.dir).map_err(refused)?.member;
        Ok(json!({"member": member.to_string(), "warnings": warnings}))
    }
}

impl Site for SimulatedSite {
    fn is_simulated(&self) -> bool {
        true
    }

    fn dir(&self) -> PathBuf {
        self.dir.join("operator")
    }

    fn name(&self, machine: usize) -> String {
        self.simulation.machines[machine].config.name.clone()
    }

    fn uid(&self) -> u32 {
        0
    }

    fn now(&self) -> Duration {
        self.simulation.now()
    }

    fn socket(&self, machine: usize) -> MemberClient {
        let network = self.simulation.network.clone();
        MemberClient::new(move |request, limit| {
            assert!(!matches!(coverage::of_request(&request), Coverage::Missing(_)), "{request:?} is drawn");
            send_operator_request(network.clone(), machine, request, limit)
        })
    }

    fn application_connection(&self, machine: usize, name: &Name) -> Option<MemberClient> {
        Some(self.connection(machine, Caller::Application(name.clone())))
    }

    fn spawn_at_http_port(&self, machine: usize, task: crate::life::HttpTask) {
        self.simulation.machines[machine].send_command(MemberCommand::AtHttpPort(task));
    }

    fn run(&mut self, mut task: LocalBoxFuture<'_, ()>) {
        let mut host = Host::default();
        host.start(async {}).expect(RUNTIME);
        let mut is_done = false;
        while !is_done {
            is_done = host.step_task(&mut task);
            self.simulation.step().expect(RUNTIME);
            let now = self.now();
            for (machine, _) in self.kills.extract_if(.., |_, time| *time <= now) {
                self.simulation.machines[machine].kill();
            }
        }
    }

    fn command(&mut self, machine: usize, arguments: &[String]) -> Result<Value, CommandError> {
        // `lock` looks for a recovery key beside the configuration.
        let config = self.dir.join("keyraft.toml").display().to_string();
        let words = ["keyraft", "--json", "--config", &config]
            .into_iter()
            .chain(arguments.iter().map(String::as_str));
        let cli = Cli::try_parse_from(words).expect("the steps use valid command lines");
        let socket = self.socket(machine);
        Ok(self.execute_through(machine, &socket, &cli)?.json)
    }

    fn statuses(&mut self, machines: &[usize], limit: Duration) -> Vec<Option<Value>> {
        let sockets = Vec::from_iter(machines.iter().map(|machine| self.socket(*machine)));
        let views = join_all(sockets.iter().map(|socket| status_view(Requests::new(socket, limit))));
        block_on(self, views).into_iter().map(|view| Some(view.ok()?.json)).collect()
    }

    fn act(&mut self, index: usize, action: Action<'_>) {
        let now = self.now();
        let machine = &mut self.simulation.machines[index];
        match action {
            Action::Install(newest_level) => {
                let version = [0, newest_level.0, 0];
                machine.host.release = Some(Release { version, newest_level, ..Release::BUILT });
            }
            Action::SetPeers(secret) => {
                machine.set_peers(MACHINES, secret);
                machine.new_group = None;
            }
            Action::ExpectGroup { peers, is_locked } => {
                machine.set_peers(peers, Some(0));
                let accepted = (0..peers).filter(|_| is_locked).map(|peer| self.name(peer));
                self.simulation.machines[index].new_group = Some(new_group("keyraft", is_locked, accepted));
            }
            Action::UseSessionKeys => machine.config.token.residency = Some(Residency::Session),
            Action::Start => machine.start(now).expect(RUNTIME),
            Action::Stop => {
                machine.shut_down();
                let has_ended = |simulation: &Simulation| !simulation.machines[index].is_running();
                self.simulation.advance_until("it has ended", has_ended).expect("a member ends at SIGTERM");
                self.act(index, Action::Kill);
            }
            Action::Kill => {
                machine.kill();
                self.kills.remove(&index);
            }
            Action::KillAfter(delay) => drop(self.kills.insert(index, now + delay)),
            Action::CutPower => {
                machine.kill();
                machine.disk.cut_power();
            }
            Action::Isolate(is_isolated) => {
                self.isolated.remove(&index);
                self.isolated.extend(is_isolated.then_some(index));
                self.update_links();
            }
            Action::Compact => machine.send_command(MemberCommand::Snapshot),
            Action::Save(name) => {
                let saved = machine.save(self.dir.join(format!("snapshot-{name}-m{index}"))).expect(FILES);
                self.snapshots.insert((index, name.into()), saved);
            }
            Action::RollBack { snapshot, with_token } => {
                machine.roll_back(&self.snapshots[&(index, snapshot.to_string())], with_token).expect(FILES);
            }
            Action::LoseToken => machine.replace_token(MACHINES).expect("a new token is initialized"),
            Action::Erase => machine.reset(MACHINES).expect("a new token is initialized"),
        }
    }

    fn stored_contents(&self, machine: usize) -> Vec<keyraft_core::domain::ContentKey> {
        self.simulation.machines[machine].disk.stored_contents()
    }

    fn audit_log(&self, machine: usize) -> Vec<Record> {
        let dir = audit::directory(&self.simulation.machines[machine].config.dir);
        let lines = dir.exists().then(|| audit::read_log(&dir, 0).expect(FILES));
        lines.into_iter().flatten().filter_map(|line| line.expect(FILES).record).collect()
    }

    fn take_exits(&mut self) -> Vec<(usize, String)> {
        self.simulation.exits.drain(..).collect()
    }
}
