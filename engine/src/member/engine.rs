//! A running member.

use super::data_dir::{self, Identity};
use super::{
    MemberConfig, Monitor, StartError, TokenProbe, check_member_name, check_same_epoch, member_info,
    open_token, setup_attempt, token_reopening,
};
use crate::addresses::NoAddressHost;
use crate::api::{
    Addresses, Admission, ClientLimiter, Core, Distributor, DomainStore, Joins, LocalObjects, Logins,
    NodeHealth, OperationLog, PeerRosters, PrimaryState, Readiness, Service, evict_rolled_back_members,
    hold_addresses, maintain_process_tables, monitor_leader, run_primary, run_rotation, run_standby,
    store_feature_level, update_peer_rosters,
};
use crate::api::{AuditLog, introduce_process, write_audit_log};
use crate::discovery::{Discovery, ProcessPeers, SeedAddresses};
use crate::envelope::{EnvelopeKey, EnvelopeKeys};
use crate::local_changes::LocalChanges;
use crate::raft::{Consensus, LinkFailure, RaftTransport};
use crate::reconciler::{Reconciler, Replica, watch_token};
use crate::transport;
use crate::transport::{
    Directory, Handler, KmipListener, LinkError, Links, Peers, TcpListeners, VirtualListeners, pki,
};
use futures::future::BoxFuture;
use keyraft_client::objects::SendRequest;
use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{MemberId, Release};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, Channel, ClientRequest, Comparison, Hello, MemberAnswer, MemberRequest, RaftCall,
    Request, Response,
};
use keyraft_state::State;
use keyraft_state::raft::TypeConfig;
use keyraft_state::store::Store;
use keyraft_token::{SmkPresence, Token};
use openraft::storage::RaftLogStorage;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

/// A member that runs in this process. Dropping it has the same effect as killing its process.
/// [`Engine::stop`] shuts it down properly.
pub struct Engine {
    service: Service,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
    config: MemberConfig,
}

impl SendRequest for Engine {
    /// The future is boxed, because its type is too deep for the compiler in other programs.
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        let answer: BoxFuture<'_, _> = Box::pin(self.call(request));
        answer
    }
}

/// The environment of a member.
pub struct Environment {
    /// Its clocks.
    pub clock: MemberClock,
    /// Creates the connections to the other members.
    pub peers: CreatePeers,
}

/// Creates connections to the members in a directory.
type CreatePeers = Box<dyn FnOnce(Arc<dyn Directory>) -> Arc<dyn Peers> + Send>;

/// The listeners of a member.
struct Listeners {
    listener: TcpListeners,
    virtual_listeners: VirtualListeners,
    socket: UnixListener,
    users: Vec<u32>,
}

impl Listeners {
    async fn open(config: &MemberConfig) -> Result<Self, StartError> {
        let failed = |source| StartError::Listen { address: config.listen.to_string(), source };
        let mut listener = TcpListeners::from(transport::bind_tcp(config.listen).await.map_err(failed)?);
        if let Some(kmip) = &config.kmip {
            let failed = |source| StartError::Listen { address: kmip.listen.to_string(), source };
            listener.kmip = Some(KmipListener::open(kmip).await.map_err(failed)?);
        }
        let virtual_listeners = listener.virtual_listeners().map_err(failed)?;
        let shared = !config.socket_users.is_empty();
        if shared && let Some(finding) = transport::find_inaccessible_directory(&config.socket) {
            warn!(code = Event::SocketNotAccessible.code(), "{finding}");
        }
        let socket = transport::bind_unix(&config.socket, shared)
            .map_err(|source| StartError::Listen { address: config.socket.display().to_string(), source })?;
        Ok(Self { listener, virtual_listeners, socket, users: config.socket_users.clone() })
    }

    fn serve(
        self,
        tasks: &mut JoinSet<()>,
        identity: &Identity,
        tls: transport::Identity,
        handler: Arc<dyn Handler>,
        stopped: &watch::Receiver<bool>,
    ) -> VirtualListeners {
        let hello = transport_hello(identity);
        tasks.spawn(transport::serve_tcp(self.listener, tls, hello, handler.clone(), stopped.clone()));
        tasks.spawn(transport::serve_unix(self.socket, handler, self.users, stopped.clone()));
        self.virtual_listeners
    }
}

/// Why a member cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FatalError {
    /// A message for the operator.
    pub reason: String,
    /// True if restarting the process helps: the token's library hangs in this process, or the token has
    /// to be opened anew.
    pub restart_helps: bool,
}

/// Sends Raft's calls over the connections between members.
struct PeerRaftTransport(Arc<dyn Peers>);

impl RaftTransport for PeerRaftTransport {
    fn call(
        &self,
        to: MemberId,
        channel: Channel,
        call: RaftCall,
        body: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, LinkFailure>> {
        Box::pin(async move {
            let request = Request::Member(MemberRequest::Raft { call, body });
            match self.0.call(to, channel, request, deadline).await {
                Ok(Response::Member(MemberAnswer::Raft(body))) => Ok(body),
                Ok(Response::Failed(failure)) => Err(LinkFailure::Unreachable(failure.message)),
                Ok(_) => Err(LinkFailure::Unreachable("it sent an unexpected answer".into())),
                Err(LinkError::Deadline) => Err(LinkFailure::Deadline),
                Err(error) => Err(LinkFailure::Unreachable(error.to_string())),
            }
        })
    }
}

impl Engine {
    /// Starts the member of the configured data directory. Refuses a token that does not belong to this
    /// member. The error says what was found and what to do. Destroys nothing in the token.
    pub async fn start<L: RaftLogStorage<TypeConfig>>(
        config: MemberConfig,
        log: L,
        store: Arc<dyn Store>,
    ) -> Result<Self, StartError> {
        Self::start_after_check(config, None, log, store).await
    }

    /// Like [`Engine::start`], with the token that [`examine`](super::examine) has left open.
    pub async fn start_after_check<L: RaftLogStorage<TypeConfig>>(
        config: MemberConfig,
        token: Option<Token>,
        log: L,
        store: Arc<dyn Store>,
    ) -> Result<Self, StartError> {
        let identity = data_dir::load(&config.dir)?;
        let token = match token {
            Some(token) => token,
            None => open_token(&config).await?,
        };
        let started = Self::start_with_token(config, identity, token.clone(), (log, store), None).await;
        if started.is_err() {
            token.close().await;
        }
        started
    }

    /// Starts a member in a simulation: it has no listeners and reaches other members through `peers`.
    /// Callers reach it through [`Engine::handler`].
    ///
    /// # Errors
    /// Like [`Engine::start`].
    #[cfg(feature = "test-hooks")]
    pub async fn start_simulated<L: RaftLogStorage<TypeConfig>>(
        config: MemberConfig,
        environment: Environment,
        log: L,
        store: Arc<dyn Store>,
    ) -> Result<Self, StartError> {
        let identity = data_dir::load(&config.dir)?;
        let token = open_token(&config).await?;
        Self::start_with_token(config, identity, token, (log, store), Some(environment)).await
    }

    async fn start_with_token<L: RaftLogStorage<TypeConfig>>(
        config: MemberConfig,
        identity: Identity,
        token: Token,
        (log, store): (L, Arc<dyn Store>),
        environment: Option<Environment>,
    ) -> Result<Self, StartError> {
        token.set_group(identity.group);
        let keys = Arc::new(unlock(&token, &identity).await?);
        let local_changes = LocalChanges::open(&config.dir, identity.group, identity.member, keys.clone())?;
        let domains = DomainStore::open(&config.dir, config.domain.clone(), &token).await?;
        let listeners = if environment.is_some() { None } else { Some(Listeners::open(&config).await?) };
        let tls = transport_identity(&identity, Some(keys.clone()));
        let certificate = transport::own_certificate(&tls)?;
        let (peers, clock) = connect(&config, &identity, tls.clone(), environment)?;
        let (discovery, links): (_, Arc<dyn Peers>) = (peers.discovery.clone(), Arc::new(peers));
        let raft_links = Arc::new(PeerRaftTransport(links.clone()));
        let consensus = Consensus::start(identity.member, log, store, raft_links, config.timings).await?;
        let state = consensus.state().clone();
        let state_at_start = state.read(State::clone);
        let checked = check_same_epoch(&identity, &state_at_start)
            .and_then(|()| check_member_name(&config, identity.member, &state_at_start));
        // Token, identity and store belong together, so there is no interrupted `recover` that the same
        // command would have to finish.
        let checked = checked.and_then(|()| Ok(setup_attempt::remove(&config.dir)?));
        if let Err(error) = checked.and_then(|()| log_forced_recovery(&config, &identity)) {
            consensus.shutdown().await;
            return Err(error);
        }
        discovery.directory.follow(state.clone());
        let listed = discovery.directory.listed(identity.member).map(|(address, _)| address);

        let (stop, stopped) = watch::channel(false);
        let (comparisons, comparison_requests) = mpsc::channel(limits::COMPARISONS_MAX);
        let local = LocalObjects {
            token,
            keys,
            index: Arc::default(),
            progress: Arc::default(),
            comparisons,
            latest_report: watch::Sender::new(None),
            session_objects: Mutex::default(),
            altered_records: Default::default(),
        };
        let admission = Admission {
            domains,
            joins: Joins::default(),
            admitted_with: identity.roster.clone(),
            peer_rosters: PeerRosters::default(),
        };
        let (dir, interfaces) = (config.dir.clone(), config.monitored_interfaces.clone());
        let core = Arc::new_cyclic(|core| Core {
            me: identity.member,
            group: identity.group,
            epoch: identity.epoch,
            consensus,
            state,
            links,
            discovery,
            certificate,
            clock,
            local,
            readiness: Readiness::new(clock.now()),
            primary: PrimaryState::default(),
            distributor: Distributor::new(core.clone()),
            admission,
            local_changes: Arc::new(local_changes),
            local_changes_lock: tokio::sync::Mutex::new(()),
            backups: Arc::default(),
            addresses: Addresses::default(),
            logins: Logins::default(),
            client_limiter: ClientLimiter::default(),
            node_health: NodeHealth::new(dir, interfaces, clock.now()),
            telemetry: OperationLog::new(clock.unix()),
            audit: AuditLog::new(&config.dir),
            shared_socket: (!config.socket_users.is_empty()).then(|| config.socket.clone()),
        });
        core.audit_event("member start", format!("group {}, epoch {}", core.group, core.epoch));
        let service = Service(core.clone());
        let own_info = own_member_info(&config, &identity, &core.local.token).await?;
        let mut tasks = JoinSet::new();
        let virtual_listeners = listeners.map(|listeners| {
            listeners.serve(&mut tasks, &identity, tls, Arc::new(service.clone()), &stopped)
        });
        let address_host = config.address_host.clone().unwrap_or_else(|| Arc::new(NoAddressHost));
        tasks.spawn(hold_addresses(core.clone(), address_host, virtual_listeners, stopped.clone()));
        tasks.spawn(reconciler(&core, state_at_start, comparison_requests).run(stopped.clone()));
        tasks.spawn(watch_token(
            core.local.token.clone(),
            core.local.progress.clone(),
            core.local.comparisons.clone(),
            clock,
            stopped.clone(),
        ));
        tasks.spawn(run_primary(core.clone(), stopped.clone()));
        tasks.spawn(run_rotation(core.clone(), config.dir.clone(), stopped.clone()));
        tasks.spawn(store_feature_level(
            core.clone(),
            config.dir.clone(),
            identity.feature_level,
            stopped.clone(),
        ));
        spawn_group_tasks(&mut tasks, &core, listed, &stopped);
        tasks.spawn(announce(core, own_info, stopped));
        info!(code = Event::MemberRunning.code(), member = %identity.member, group = %identity.group, "the member is running");
        Ok(Self { service, stop, tasks, config })
    }

    /// The request handler of this member, for callers that do not use its listeners.
    #[cfg(feature = "test-hooks")]
    pub fn handler(&self) -> Arc<dyn Handler> {
        Arc::new(self.service.clone())
    }

    /// Takes a snapshot now and removes the log entries before it.
    #[cfg(feature = "test-hooks")]
    pub async fn compact(&self) -> Result<(), ApiError> {
        let done = self.service.0.consensus.compact().await;
        done.map_err(|error| crate::api::consensus_failure(&error))
    }

    /// This member's id.
    pub fn member(&self) -> MemberId {
        self.service.0.me
    }

    /// Its token.
    pub fn token(&self) -> Token {
        self.service.0.local.token.clone()
    }

    /// Status and metrics of this member, for monitoring.
    pub fn monitor(&self) -> Monitor {
        Monitor::new(&self.service.0)
    }

    /// Executes requests in this process, for as long as the member runs.
    pub fn service(&self) -> Service {
        self.service.clone()
    }

    /// Executes a client's request, like the local socket does.
    pub async fn call(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        self.service.call(request).await
    }

    /// Resolves with the reason when the member cannot continue and its process should exit.
    pub async fn failed(&self) -> FatalError {
        self.failed_with_probe(&|| Box::pin(async { None })).await
    }

    /// Like [`Engine::failed`], and also if only a new process can use the failed token.
    pub async fn failed_with_probe(&self, probe: &TokenProbe) -> FatalError {
        let mut fatal = self.service.0.consensus.fatal();
        let mut given_up = self.service.0.local.progress.given_up();
        let reason = tokio::select! {
            fatal = fatal.wait_for(Option::is_some) => match fatal {
                Ok(reason) => reason.clone().unwrap_or_default(),
                Err(_) => "Raft has stopped".to_string(),
            },
            unsupported = self.service.0.unsupported_level() => unsupported.to_string(),
            reason = token_reopening::wait_until_needed(&self.service.0.local.progress, &self.config, probe) => {
                return FatalError { reason, restart_helps: true };
            }
            Ok(reason) = given_up.wait_for(Option::is_some) => {
                return FatalError { reason: reason.clone().unwrap_or_default(), restart_helps: true };
            }
        };
        FatalError { reason, restart_helps: false }
    }

    /// Shuts the member down: it transfers leadership, stops accepting requests, leaves Raft and closes the
    /// token last. Acknowledged writes are already on disk.
    pub async fn stop(mut self) {
        self.service.0.step_down_before_stop().await;
        self.stop.send_replace(true);
        let core = self.service.0;
        let mut stopped = tokio::time::timeout(limits::ATTEMPT, wait_for_tasks(&mut self.tasks)).await;
        // A proposal that waits for a quorum ends only when Raft is stopped.
        core.consensus.shutdown().await;
        if stopped.is_err() {
            stopped = tokio::time::timeout(limits::ATTEMPT, wait_for_tasks(&mut self.tasks)).await;
        }
        if stopped.is_err() {
            warn!(code = Event::TaskNotStopped.code(), "a background task did not stop in time");
        }
        core.links.close();
        core.local.token.clone().close().await;
        info!(code = Event::MemberStopped.code(), member = %core.me, "the member has stopped");
    }
}

/// The connections to the other members, and the clock of the environment.
fn connect(
    config: &MemberConfig,
    identity: &Identity,
    tls: transport::Identity,
    environment: Option<Environment>,
) -> Result<(ProcessPeers, MemberClock), StartError> {
    let process = (u64::from_be_bytes(super::random()?), config.advertise.clone(), config.listen);
    let discovery = Discovery::open(&config.dir, process, SeedAddresses(identity.roster.clone()));
    let discovery = Arc::new(discovery.map_err(super::DataDirError::from)?);
    let directory = Arc::new(discovery.directory.clone());
    let (links, clock): (Arc<dyn Peers>, _) = match environment {
        Some(Environment { clock, peers }) => (peers(directory), clock),
        None => (Arc::new(Links::new(tls, transport_hello(identity), directory)), MemberClock::default()),
    };
    Ok((ProcessPeers { links, discovery }, clock))
}

/// Starts the tasks that follow the other members. `listed` is this member's address in the member list.
fn spawn_group_tasks(
    tasks: &mut JoinSet<()>,
    core: &Arc<Core>,
    listed: Option<String>,
    stopped: &watch::Receiver<bool>,
) {
    tasks.spawn(evict_rolled_back_members(core.clone(), stopped.clone()));
    tasks.spawn(maintain_process_tables(core.clone(), stopped.clone()));
    tasks.spawn(write_audit_log(core.clone(), stopped.clone()));
    tasks.spawn(run_standby(core.clone(), stopped.clone()));
    tasks.spawn(update_peer_rosters(core.clone(), stopped.clone()));
    tasks.spawn(monitor_leader(core.clone(), stopped.clone()));
    tasks.spawn(introduce_process(core.clone(), listed, stopped.clone()));
}

/// Logs once that this member's cluster was started by `force-quorum`.
fn log_forced_recovery(config: &MemberConfig, identity: &Identity) -> Result<(), StartError> {
    if let Some(notice) = data_dir::force_notice(&config.dir)? {
        let (member, epoch) = (identity.member, identity.epoch);
        tracing::error!(
            code = Event::EpochForced.code(), %member, %epoch,
            "this epoch was started by {notice}"
        );
        data_dir::clear_force_notice(&config.dir)?;
    }
    Ok(())
}

async fn wait_for_tasks(tasks: &mut JoinSet<()>) {
    while let Some(result) = tasks.join_next().await {
        if let Err(error) = result {
            debug!(%error, "a background task failed while the member was stopping");
        }
    }
}

fn reconciler(
    core: &Arc<Core>,
    state_at_start: State,
    comparisons: mpsc::Receiver<oneshot::Sender<Comparison>>,
) -> Reconciler {
    let replica = Replica {
        me: core.me,
        group: core.group,
        state: core.state.clone(),
        token: core.local.token.clone(),
        keys: core.local.keys.clone(),
        local_changes: core.local_changes.clone(),
        index: core.local.index.clone(),
    };
    Reconciler {
        replica: Arc::new(replica),
        state_at_start: Some(state_at_start),
        progress: core.local.progress.clone(),
        confirmed: core.readiness.confirmed.subscribe(),
        comparisons,
        metrics: core.telemetry.metrics.clone(),
        reporter: core.clone(),
        clock: core.clock,
    }
}

/// Decrypts the envelope keys, and checks that the token holds the SMKs that belong to them.
pub(super) async fn unlock(token: &Token, identity: &Identity) -> Result<EnvelopeKeys, StartError> {
    let keys = EnvelopeKeys::default();
    for row in &identity.generations {
        let generation = row.generation;
        match token.has_smk(generation, &row.self_blob).await? {
            SmkPresence::Present => {}
            SmkPresence::Absent => return Err(StartError::SmkAbsent { generation, group: identity.group }),
            SmkPresence::Foreign => return Err(StartError::SmkForeign { generation }),
        }
        let decrypted = token.decrypt(&row.locked_envelope_key).await;
        let decrypted = decrypted.map_err(|error| StartError::of_decryption(error, StartError::Locked))?;
        let key: [u8; 32] = decrypted.as_slice().try_into().map_err(|_| {
            let path = std::path::PathBuf::from("identity");
            let source = keyraft_core::codec::CodecError::Decode("an envelope key has a wrong length".into());
            StartError::DataDir(super::DataDirError::Damaged { path, source })
        })?;
        keys.insert(generation, EnvelopeKey::from_bytes(key));
    }
    Ok(keys)
}

/// The hello that a member sends to the others.
pub(super) fn transport_hello(identity: &Identity) -> Hello {
    Hello {
        release: Release::current(),
        group: Some(identity.group),
        epoch: identity.epoch,
        member: Some(identity.member),
        channel: Channel::Calls,
    }
}

/// How a member authenticates to others. `envelope_keys` is absent while its token is closed or new.
pub(super) fn transport_identity(
    identity: &Identity,
    envelope_keys: Option<Arc<EnvelopeKeys>>,
) -> transport::Identity {
    transport::Identity {
        certificate: identity.certificate.clone(),
        key: identity.tls_key.clone(),
        renewed: transport::Renewed::default(),
        envelope_keys,
    }
}

pub(super) async fn own_member_info(
    config: &MemberConfig,
    identity: &Identity,
    token: &Token,
) -> Result<keyraft_core::domain::MemberInfo, StartError> {
    let keys = token.get_or_create_member_keys().await?;
    Ok(member_info(config, pki::fingerprint(&identity.certificate)?, &keys, token, identity.feature_level))
}

/// Reports this member's current data to the primary: its address or its token's capabilities may have changed
/// since its last start, and its cloning domains and the group's level can change at any time.
async fn announce(
    core: Arc<Core>,
    mut info: keyraft_core::domain::MemberInfo,
    mut stop: watch::Receiver<bool>,
) {
    let mut domains = core.admission.domains.subscribe();
    let (advertised, mut reached) = (info.address.clone(), core.discovery.reached.subscribe());
    let mut warned_of = None;
    while !*stop.borrow() {
        reached.mark_unchanged();
        let listed =
            core.discovery.directory.listed(core.me).map_or(advertised.clone(), |(address, _)| address);
        info.address = core.discovery.own.read().address_to_announce(&listed).into();
        if info.address != advertised && info.address != listed && warned_of.as_ref() != Some(&info.address) {
            warned_of = Some(info.address.clone());
            warn!(
                code = Event::AdvertisedAddressUnused.code(), %advertised, address = %info.address,
                "the others reach this member only at another address: correct member.advertise"
            );
        }
        info.domains = domains.borrow_and_update().ids();
        // While the log is applied after a start, the state has a lower level than the identity file.
        let level = core.feature_level().max(info.profile.feature_level());
        info.profile = core.local.token.profile().at_level(level);
        // A state that no quorum has confirmed may lack the entry of a `recover`, which has replaced the data.
        let is_confirmed = *core.readiness.confirmed.borrow();
        let is_announced = core.announce_self(&info).await && is_confirmed;
        tokio::select! {
            () = tokio::time::sleep(limits::MEMBER_HEARTBEAT), if !is_announced => {}
            Ok(()) = domains.changed() => {}
            Ok(()) = reached.changed() => {}
            _ = core.level_above(level) => {}
            _ = stop.changed() => {}
        }
    }
}
