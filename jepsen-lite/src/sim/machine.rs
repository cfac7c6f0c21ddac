//! A simulated machine of a member: the parts that survive its processes (data directory, disk, token,
//! clocks), and the process that runs the real member code, which a supervisor restarts if it exits by
//! itself.

use super::addresses::Segment;
use super::application::PIN;
use super::host::Host;
use super::http_port;
use super::leaks::PlaintextSearch;
use super::network::Network;
use super::peers::{Links, Listener, SimJoinConnector, address, moved_address, serve};
use super::shared::{MachineIndex, lock};
use keyraft_core::clock::{MemberClock, Skew};
use keyraft_core::limits::{
    ELECTION_MAX, ELECTION_MIN, RAFT_HEARTBEAT, RESTART_MAX, RESTART_MIN, RESTART_PAUSE_RESET,
};
use keyraft_custody::admission::{Domain, Invitation, JoinSecret};
use keyraft_engine::formation::Formation;
use keyraft_engine::member::{
    Engine, Environment, Found, InitGroup, MemberConfig, data_dir, find_group, init, join_through,
    rejoin_through,
};
use keyraft_engine::raft::Timings;
use keyraft_engine::raft::model_disk::ModelDisk;
use keyraft_engine::transport::{Peers, pki};
use keyraft_token::{ModelToken, ModuleSource, Pin, SlotChoice, TokenConfig, initialize};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// The prefix of the reason if a process has panicked, which is never excused.
pub const PANICKED: &str = "it panicked";
/// The reason of a process that was asked to end.
const SHUT_DOWN: &str = "it was shut down";
/// Duration of a sync on a healthy disk.
pub const SYNC: Duration = Duration::from_millis(1);
/// The file that shows that the disk may have the remains of a creation, which the next attempt deletes.
const CREATING: &str = "creating";
const SO_PIN: &str = "so-pin-5678";
const SECRET: &[u8] = b"a secret of the simulation, long enough";

/// A command for a running member.
pub enum MemberCommand {
    /// Take a snapshot, and purge the log.
    Snapshot,
    /// Shut down properly, as after SIGTERM.
    ShutDown,
    /// Run a task, as the HTTP port would.
    AtHttpPort(crate::life::HttpTask),
}

/// The machine of a member.
pub struct Machine {
    /// Its index in the network.
    pub index: MachineIndex,
    /// Its token.
    pub token: Arc<ModelToken>,
    /// Its disk.
    pub disk: ModelDisk,
    /// The error of its clocks.
    pub skew: &'static Skew,
    /// Its process.
    pub host: Host,
    /// The configuration of its next process.
    pub config: MemberConfig,
    /// The peers of its next process.
    pub formation: Option<Formation>,
    /// With this, a process that finds no member gets one from its peers, like `setup --serve`.
    pub new_group: Option<InitGroup>,
    network: Network,
    segment: Segment,
    commands: Option<mpsc::UnboundedSender<MemberCommand>>,
    /// The reason, if the process has exited by itself.
    exit_reason: Arc<Mutex<Option<String>>>,
    /// True if it should be running.
    should_run: bool,
    started: Duration,
    restart_delay: Duration,
    restart_at: Option<Duration>,
    /// How often this machine was a new member: a removed member joins as another one.
    incarnations: usize,
    /// How often it has changed its address.
    moves: usize,
    root: PathBuf,
    search: Arc<PlaintextSearch>,
}

/// What a machine had at one moment.
pub struct SavedMachine {
    dir: PathBuf,
    disk: ModelDisk,
    token: Arc<ModelToken>,
}

/// All members share it, so that its slow key derivations are not repeated at each start.
static DOMAIN: std::sync::LazyLock<Result<Domain, String>> = std::sync::LazyLock::new(|| {
    Domain::new("jepsen", SECRET.to_vec().into()).map_err(|error| error.to_string())
});

fn config(index: MachineIndex, dir: PathBuf, token: &Arc<ModelToken>) -> Result<MemberConfig, String> {
    Ok(MemberConfig {
        name: format!("m{index}"),
        listen: ([127, 0, 0, 1], 7400).into(),
        advertise: address(index),
        socket: dir.join("sock"),
        dir,
        socket_users: Vec::new(),
        token: TokenConfig {
            source: ModuleSource::Model(token.clone()),
            slot: SlotChoice::Only,
            pin: Some(Pin::new(PIN.into())),
            residency: None,
            fips: None,
            settings: Default::default(),
        },
        domain: DOMAIN.clone()?,
        timings: Timings {
            heartbeat: RAFT_HEARTBEAT,
            election_min: ELECTION_MIN,
            election_max: ELECTION_MAX,
        },
        ports: Vec::new(),
        http_server: None,
        raft_runtime: None,
        monitored_interfaces: Vec::new(),
        address_host: None,
        key_fetcher: None,
        deployment: None,
    })
}

/// A new token with a label and a PIN.
pub(super) fn token(number: usize) -> Result<Arc<ModelToken>, String> {
    let token = ModelToken::new(u8::try_from(number % 256).unwrap_or(0));
    let source = ModuleSource::Model(token.clone());
    let (so_pin, pin) = (Pin::new(SO_PIN.into()), Pin::new(PIN.into()));
    initialize(&source, &format!("token-{number}"), &so_pin, &pin).map_err(|error| error.to_string())?;
    Ok(token)
}

/// A new disk. All writes are searched for plaintext keys.
fn disk(index: MachineIndex, search: &Arc<PlaintextSearch>) -> ModelDisk {
    let (disk, search) = (ModelDisk::default(), search.clone());
    disk.set_sync_time(SYNC);
    disk.set_write_observer(Arc::new(move |bytes| search.check_write(index, bytes)));
    disk
}

impl Machine {
    /// A machine with an empty disk and an empty token.
    ///
    /// # Errors
    /// The token cannot be initialised.
    pub fn new(
        index: MachineIndex,
        root: &Path,
        network: &Network,
        segment: &Segment,
        search: &Arc<PlaintextSearch>,
    ) -> Result<Self, String> {
        let token = token(index)?;
        network.set_address(index, address(index));
        Ok(Self {
            index,
            config: config(index, root.join(format!("m{index}-0")), &token)?,
            token,
            disk: disk(index, search),
            skew: Box::leak(Box::default()),
            host: Host::default(),
            formation: None,
            new_group: None,
            network: network.clone(),
            segment: segment.clone(),
            commands: None,
            exit_reason: Arc::default(),
            should_run: false,
            started: Duration::ZERO,
            restart_delay: RESTART_MIN,
            restart_at: None,
            incarnations: 1,
            moves: 0,
            root: root.into(),
            search: search.clone(),
        })
    }

    /// Replaces disk and token by new ones.
    pub fn reset(&mut self, machines: usize) -> Result<(), String> {
        // A new data directory is used. The old one is not deleted.
        self.token = token(self.index + machines * self.incarnations)?;
        let residency = self.config.token.residency;
        self.config = config(
            self.index,
            self.root.join(format!("m{}-{}", self.index, self.incarnations)),
            &self.token,
        )?;
        self.config.token.residency = residency;
        self.config.advertise = self.address();
        self.disk = disk(self.index, &self.search);
        self.incarnations += 1;
        Ok(())
    }

    /// Kills the process, and replaces only the token by a new one.
    pub fn replace_token(&mut self, machines: usize) -> Result<(), String> {
        self.kill();
        self.token = token(self.index + machines * self.incarnations)?;
        self.config.token.source = ModuleSource::Model(self.token.clone());
        self.incarnations += 1;
        Ok(())
    }

    /// Its address.
    pub fn address(&self) -> String {
        moved_address(self.index, self.moves)
    }

    /// Kills the process, and gives the machine and its configuration a new address.
    pub fn change_address(&mut self) {
        self.kill();
        self.moves += 1;
        self.config.advertise = self.address();
        self.network.set_address(self.index, self.address());
    }

    /// Another machine with a copy of the data directory, the disk and the token. If `keeps_address`, its
    /// configuration still advertises this machine.
    ///
    /// # Errors
    /// The files cannot be copied.
    pub fn copy(&self, index: MachineIndex, keeps_address: bool) -> Result<Self, String> {
        let mut copy = Self::new(index, &self.root, &self.network, &self.segment, &self.search)?;
        (copy.token, copy.disk) = (self.token.copy(), self.disk.copy());
        copy.config = MemberConfig {
            name: self.config.name.clone(),
            ..config(index, copy.config.dir.clone(), &copy.token)?
        };
        copy.config.token.residency = self.config.token.residency;
        if keeps_address {
            copy.config.advertise = self.address();
        }
        copy_files(&self.config.dir, &copy.config.dir)
            .map_err(|error| format!("copying a member: {error}"))?;
        Ok(copy)
    }

    /// Takes a snapshot, with its files in `dir`.
    pub fn save(&self, dir: PathBuf) -> std::io::Result<SavedMachine> {
        copy_files(&self.config.dir, &dir)?;
        Ok(SavedMachine { dir, disk: self.disk.copy(), token: self.token.copy() })
    }

    /// Kills the process, and returns to a snapshot.
    pub fn roll_back(&mut self, saved: &SavedMachine, with_token: bool) -> std::io::Result<()> {
        self.kill();
        self.disk = saved.disk.copy();
        self.disk.set_sync_time(SYNC);
        if with_token {
            self.token = saved.token.copy();
            self.config.token.source = ModuleSource::Model(self.token.clone());
        }
        copy_files(&saved.dir, &self.config.dir)
    }

    /// A task that creates a group with this machine as its first member.
    pub fn init_task(&self, group: InitGroup) -> impl Future<Output = Result<(), String>> + Send + 'static {
        let (config, disk) = (self.config.clone(), self.disk.clone());
        async move {
            let log = disk.log().map_err(|error| error.to_string())?;
            let result = init(&config, group, log, disk.store()).await;
            result.map(|_| ()).map_err(|error| error.to_string())
        }
    }

    /// A task that joins a group with an invitation.
    pub fn join_task(&self, invitation: String) -> impl Future<Output = Result<(), String>> + Send + 'static {
        let (config, network, index) = (self.config.clone(), self.network.clone(), self.index);
        async move {
            let invitation = Invitation::parse(&invitation).map_err(|error| error.to_string())?;
            let connector = SimJoinConnector { network, machine: index };
            let result = join_through(&config, invitation, &connector).await;
            result.map(|_| ()).map_err(|error| error.to_string())
        }
    }

    /// Makes the first `count` machines its peers, with the join secret of this number.
    pub fn set_peers(&mut self, count: usize, secret: Option<u32>) {
        self.formation = secret.map(|number| Formation {
            peers: (0..count).map(address).collect(),
            secret: JoinSecret::new(format!("{number:032}").as_bytes()).expect("is long enough"),
            rejoin: true,
            only_join: false,
            joins_any_group: false,
            creation_request: None,
            operators: Vec::new(),
        });
    }

    /// A task that joins the group of its peers, or creates [`Machine::new_group`].
    pub fn form_task(&self) -> impl Future<Output = Result<(), String>> + Send + 'static {
        let (config, formation, group) =
            (self.config.clone(), self.formation.clone(), self.new_group.clone());
        let network = SimJoinConnector { network: self.network.clone(), machine: self.index };
        let create = self.init_task(group.clone().unwrap_or_default());
        async move {
            let found = find_group(&config, &formation.ok_or("it has no peers")?, group, &network).await;
            match found.map_err(|error| error.to_string())? {
                Found::Joined => Ok(()),
                Found::MustCreate(_) => {
                    std::fs::write(config.dir.join(CREATING), "").map_err(|error| error.to_string())?;
                    create.await
                }
            }
        }
    }

    /// A task that gives a new token the group's keys.
    pub fn recover_task(&self) -> impl Future<Output = Result<(), String>> + Send + 'static {
        let (config, disk) = (self.config.clone(), self.disk.clone());
        let (network, index) = (self.network.clone(), self.index);
        async move {
            let (subject, log) = (subject(&config)?, disk.log().map_err(|error| error.to_string())?);
            let result = rejoin_through(&config, log, disk.store(), |_, directory| {
                Arc::new(Links::new(&network, index, subject, directory))
            })
            .await;
            result.map(drop).map_err(|error| error.to_string())
        }
    }

    /// Runs a task on the machine instead of its member.
    pub fn run(&mut self, task: impl Future<Output = ()> + Send + 'static) -> Result<(), String> {
        self.token.reboot();
        self.host.start(task)
    }

    /// Starts the member's process, which is restarted whenever it exits by itself.
    pub fn start(&mut self, now: Duration) -> Result<(), String> {
        self.should_run = true;
        self.restart_delay = RESTART_MIN;
        self.start_process(now)
    }

    /// Like [`Machine::start`], at a later time.
    pub fn start_at(&mut self, time: Duration) {
        (self.should_run, self.restart_at) = (true, Some(time));
    }

    fn start_process(&mut self, now: Duration) -> Result<(), String> {
        let must_form = self.new_group.is_some() && data_dir::check_vacant(&self.config.dir).is_ok();
        if must_form && std::fs::remove_file(self.config.dir.join(CREATING)).is_ok() {
            self.disk = disk(self.index, &self.search);
        }
        let (forming, formation) = (must_form.then(|| self.form_task()), self.formation.clone());
        self.restart_at = None;
        self.started = now;
        self.token.reboot();
        let (sender, commands) = mpsc::unbounded_channel();
        self.commands = Some(sender);
        let (mut config, disk, skew) = (self.config.clone(), self.disk.clone(), self.skew);
        config.address_host = Some(self.segment.kernel(self.index, MemberClock::skewed(skew)));
        let (network, index, exit_reason) = (self.network.clone(), self.index, Arc::default());
        self.exit_reason = Arc::clone(&exit_reason);
        self.host.start(async move {
            let process = tokio::spawn(async move {
                if let Some(forming) = forming {
                    // The program forms its group in one process, and serves in the next.
                    return forming.await.err().unwrap_or(SHUT_DOWN.into());
                }
                run_member(config, formation, disk, skew, network, index, commands).await
            });
            let result = process.await;
            *lock(&exit_reason) = Some(result.unwrap_or_else(|error| format!("{PANICKED}: {error}")));
        })
    }

    /// Kills the process without restarting it.
    pub fn kill(&mut self) {
        self.should_run = false;
        self.stop_process();
    }

    /// Lets the member shut down properly, without restarting it.
    pub fn shut_down(&mut self) {
        self.should_run = false;
        self.send_command(MemberCommand::ShutDown);
    }

    /// True while the member's process exists.
    pub fn is_running(&self) -> bool {
        self.commands.is_some()
    }

    fn stop_process(&mut self) {
        self.restart_at = None;
        self.commands = None;
        self.host.kill();
        self.network.disconnect(self.index);
        self.disk.kill();
        self.token.reboot();
    }

    /// Stops or continues the process.
    pub fn pause(&mut self, paused: bool) {
        self.host.pause(paused);
        self.network.pause(self.index, paused);
    }

    /// Restarts a process immediately that is waiting for its restart.
    pub fn restart_now(&mut self, now: Duration) {
        self.restart_at = self.restart_at.map(|_| now);
        self.restart_delay = RESTART_MIN;
    }

    /// Sends a command to the member.
    pub fn send_command(&self, command: MemberCommand) {
        if let Some(commands) = &self.commands {
            // A member that is about to exit does not receive commands.
            let _ = commands.send(command);
        }
    }

    /// The supervisor: returns the reason if the process has exited by itself, and restarts it when it is
    /// time.
    pub fn supervise(&mut self, now: Duration) -> Result<Option<String>, String> {
        let exit_reason = lock(&self.exit_reason).take();
        if exit_reason.is_some() {
            self.stop_process();
            if now.saturating_sub(self.started) >= RESTART_PAUSE_RESET {
                self.restart_delay = RESTART_MIN;
            }
            self.restart_at = self.should_run.then_some(now + self.restart_delay);
            self.restart_delay = (self.restart_delay * 2).min(RESTART_MAX);
        }
        if self.restart_at.is_some_and(|time| time <= now) {
            self.start_process(now)?;
        }
        Ok(exit_reason.filter(|reason| reason != SHUT_DOWN))
    }
}

/// Replaces a directory by one with the files of another.
fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    data_dir::prepare(to).map_err(std::io::Error::other)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            std::fs::copy(entry.path(), to.join(entry.file_name()))?;
        } else {
            copy_files(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

pub(super) fn subject(config: &MemberConfig) -> Result<pki::MemberSubject, String> {
    Ok(certificate(config)?.1)
}

fn certificate(config: &MemberConfig) -> Result<(Vec<u8>, pki::MemberSubject), String> {
    let certificate = data_dir::load(&config.dir).map_err(|error| error.to_string())?.certificate;
    let subject = pki::member_subject(&certificate).map_err(|error| error.to_string())?;
    Ok((certificate, subject))
}

/// Runs one process of the member.
async fn run_member(
    config: MemberConfig,
    formation: Option<Formation>,
    disk: ModelDisk,
    skew: &'static Skew,
    network: Network,
    index: MachineIndex,
    mut commands: mpsc::UnboundedReceiver<MemberCommand>,
) -> String {
    let (certificate, subject) = match certificate(&config) {
        Ok(own) => own,
        Err(why) => return why,
    };
    let (own_network, (keys_sender, mut keys)) = (network.clone(), tokio::sync::oneshot::channel());
    let peers = move |directory, keys: Option<_>| {
        let _ = keys_sender.send(keys.clone());
        Arc::new(Links::new(&own_network, index, subject, directory).proving(keys)) as Arc<dyn Peers>
    };
    let environment = Environment { clock: MemberClock::skewed(skew), peers: Box::new(peers) };
    let log = match disk.log() {
        Ok(log) => log,
        Err(error) => return format!("it cannot read its log: {error}"),
    };
    let engine = match Engine::start_simulated(config, formation, environment, log, disk.store()).await {
        Ok(engine) => engine,
        Err(error) => return format!("it cannot start: {error}"),
    };
    let requests = network.listen(index, subject.member);
    network.present(index, &certificate);
    let listener = Listener::new(keys.try_recv().ok().flatten().expect("a running member has envelope keys"));
    tokio::spawn(serve(network, engine.handler(), listener, requests));
    let sessions = Arc::<keyraft_openbao::Sessions>::default();
    loop {
        tokio::select! {
            fault = engine.failed() => return fault.reason,
            Some(command) = commands.recv() => match command {
                // If Raft has stopped, the member exits by itself.
                MemberCommand::Snapshot => drop(engine.compact().await),
                MemberCommand::AtHttpPort(task) => {
                    tokio::spawn(task(http_port::connect(engine.service(), sessions.clone())));
                }
                MemberCommand::ShutDown => break,
            },
        }
    }
    engine.stop().await;
    SHUT_DOWN.into()
}
