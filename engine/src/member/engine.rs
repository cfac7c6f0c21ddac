//! A running member.

use super::assembly::{Parts, assemble};
use super::compat::unsupported_level;
use super::unlock::unlock;
use super::{
    MemberConfig, Monitor, StartError, TokenProbe, check_member_name, check_same_epoch, data_dir,
    member_info, open_token, records, restarts, setup_attempt,
};
use crate::addresses::NoAddressHost;
use crate::admission::DomainStore;
use crate::admission::machine_secrets::SecretFiles;
use crate::blocking::run_in;
use crate::context::{Context, Tasks, unexpected_answer};
use crate::data_dir::{DataDirError, Identity};
use crate::discovery::{Discovery, ProcessPeers, SeedAddresses};
use crate::envelope::EnvelopeKeys;
use crate::formation::{Formation, Responder};
use crate::local_changes::LocalChanges;
use crate::raft::{Consensus, ConsensusError, LinkFailure, RaftTransport};
use crate::reconciler::Progress;
use crate::requests::{HttpServer, Service};
use crate::transport;
use crate::transport::{
    Directory, Handler, LinkError, Links, Peers, PortListener, TcpListeners, VirtualListeners, pki,
};
use futures::future::BoxFuture;
use keyraft_client::objects::SendRequest;
use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{MemberId, Release};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiResult, Channel, ClientRequest, Hello, MemberAnswer, MemberRequest, RaftCall, Request,
    Response,
};
use keyraft_state::State;
use keyraft_state::log::RaftLog;
use keyraft_state::store::Store;
use keyraft_token::Token;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tracing::{info, warn};

/// A member that runs in this process. Dropping it has the same effect as killing its process.
/// [`Engine::stop`] shuts it down properly.
pub struct Engine {
    service: Service,
    progress: Arc<Progress>,
    tasks: Tasks,
    config: MemberConfig,
}

impl SendRequest for Engine {
    fn send(&self, request: ClientRequest) -> impl Future<Output = ApiResult<Answer>> + Send {
        self.service.call(request)
    }
}

pub struct Environment {
    pub clock: MemberClock,
    /// Creates the connections to the other members.
    pub peers: CreatePeers,
}

/// Creates connections to the members in a directory, which prove these keys.
type CreatePeers = Box<dyn FnOnce(Arc<dyn Directory>, Option<Arc<EnvelopeKeys>>) -> Arc<dyn Peers> + Send>;

struct Listeners {
    listener: TcpListeners,
    virtual_listeners: VirtualListeners,
    socket: UnixListener,
    users: Vec<u32>,
    http_server: Option<Arc<dyn HttpServer>>,
}

impl Listeners {
    async fn open(config: &MemberConfig) -> Result<Self, StartError> {
        let failed = |source| StartError::Listen { address: config.listen.to_string(), source };
        transport::check_open_files().map_err(failed)?;
        let mut listener = TcpListeners::from(transport::bind_tcp(config.listen).await.map_err(failed)?);
        listener.raft_runtime = config.raft_runtime.clone();
        for port in &config.ports {
            let failed = |source| StartError::Listen { address: port.listen.to_string(), source };
            listener.ports.push(PortListener::open(port).await.map_err(failed)?);
        }
        let virtual_listeners = listener.virtual_listeners().map_err(failed)?;
        let shared = !config.socket_users.is_empty();
        if shared && let Some(finding) = transport::find_inaccessible_directory(&config.socket) {
            warn!(code = Event::SocketNotAccessible.code(), "{finding}");
        }
        let socket = transport::bind_unix(&config.socket, shared)
            .map_err(|source| StartError::Listen { address: config.socket.display().to_string(), source })?;
        Ok(Self {
            listener,
            virtual_listeners,
            socket,
            users: config.socket_users.clone(),
            http_server: config.http_server.clone(),
        })
    }

    fn serve(
        mut self,
        tasks: &mut Tasks,
        identity: &Identity,
        tls: transport::Identity,
        service: Service,
    ) -> VirtualListeners {
        self.listener.http = self.http_server.map(|server| service.serve_http_with(server));
        let handler: Arc<dyn Handler> = Arc::new(service);
        let hello = transport_hello(identity);
        tasks.spawn_graceful_at_once(|stop| {
            transport::serve_tcp(self.listener, tls, hello, handler.clone(), stop)
        });
        tasks.spawn_graceful_at_once(|stop| transport::serve_unix(self.socket, handler, self.users, stop));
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
                Ok(_) => Err(LinkFailure::Unreachable(unexpected_answer("it").message)),
                Err(LinkError::Deadline) => Err(LinkFailure::Deadline),
                Err(error) => Err(LinkFailure::Unreachable(error.to_string())),
            }
        })
    }
}

impl Engine {
    /// Starts the member of the configured data directory. Refuses a token that does not belong to this
    /// member. The error says what was found and what to do. Destroys nothing in the token.
    pub async fn start(
        config: MemberConfig,
        log: RaftLog,
        store: Arc<dyn Store>,
    ) -> Result<Self, StartError> {
        Self::start_after_check(config, None, None, None, log, store).await
    }

    /// Like [`Engine::start`], with peers, and with the token that [`examine`](super::examine) has left open. The
    /// member tells its group which of the `files` exist.
    pub fn start_after_check(
        config: MemberConfig,
        formation: Option<Formation>,
        token: Option<Token>,
        files: Option<SecretFiles>,
        log: RaftLog,
        store: Arc<dyn Store>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let identity = data_dir::load(&config.dir)?;
            let token = match token {
                Some(token) => token,
                None => open_token(&config).await?,
            };
            let started =
                Self::start_with_token(config, formation, identity, token.clone(), files, (log, store), None)
                    .await;
            if started.is_err() {
                token.close().await;
            }
            started
        })
    }

    /// Starts a member in a simulation: it has no listeners and reaches other members through `peers`.
    /// Callers reach it through [`Engine::handler`].
    ///
    /// # Errors
    /// Like [`Engine::start`].
    #[cfg(feature = "test-hooks")]
    pub fn start_simulated(
        config: MemberConfig,
        formation: Option<Formation>,
        environment: Environment,
        log: RaftLog,
        store: Arc<dyn Store>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let identity = data_dir::load(&config.dir)?;
            let token = open_token(&config).await?;
            Self::start_with_token(config, formation, identity, token, None, (log, store), Some(environment))
                .await
        })
    }

    async fn start_with_token(
        config: MemberConfig,
        formation: Option<Formation>,
        identity: Identity,
        token: Token,
        files: Option<SecretFiles>,
        (log, store): (RaftLog, Arc<dyn Store>),
        environment: Option<Environment>,
    ) -> Result<Self, StartError> {
        token.set_group(identity.group);
        let responder =
            formation.as_ref().map(|formation| Responder::new(formation.secret.clone())).transpose()?;
        let keys = Arc::new(unlock(&token, &identity).await?);
        let local_changes = LocalChanges::open(&config.dir, identity.group, identity.member, keys.clone())?;
        let domains = DomainStore::open(&config.dir, config.domain.clone(), &token).await?;
        let conflict = records::load_conflict(&config.dir, identity.epoch, identity.member)
            .map_err(DataDirError::from)?;
        data_dir::change_lease(&config.dir, crate::raft::promised_lease(config.timings.election_max)).await?;
        let listeners = if environment.is_some() { None } else { Some(Listeners::open(&config).await?) };
        let tls = transport_identity(&identity, Some(keys.clone()));
        let certificate = transport::own_certificate(&tls)?;
        let (peers, clock) = connect(&config, &identity, tls.clone(), environment)?;
        let (discovery, links): (_, Arc<dyn Peers>) = (peers.discovery.clone(), Arc::new(peers));
        let raft_links = Arc::new(PeerRaftTransport(links.clone()));
        let starting = Consensus::start(identity.member, log, store, raft_links, config.timings);
        let consensus =
            run_in(config.raft_runtime.as_ref(), starting).await.map_err(ConsensusError::from)??;
        consensus.set_conflict(conflict);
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
        let own_info = own_member_info(&config, &identity, &token).await?;
        let (me, group, epoch) = (identity.member, identity.group, identity.epoch);
        let progress = Arc::new(Progress::default());
        let timeouts = token.timeouts().for_others();
        let parts = Parts {
            cx: Arc::new(Context {
                me,
                group,
                epoch,
                clock,
                consensus,
                state,
                links,
                timeouts,
                formation,
                frees_space_until: Default::default(),
            }),
            responder,
            token,
            keys,
            progress: progress.clone(),
            local_changes: Arc::new(local_changes),
            discovery,
            domains,
            certificate,
            ports: listeners
                .iter()
                .flat_map(|all| &all.listener.ports)
                .map(PortListener::certificate)
                .collect(),
            state_at_start,
            key_file: files.as_ref().map(|files| files.recovery_key.clone()),
        };
        let mut tasks = Tasks::behind(parts.cx.clone().wait_for_gate(identity.level));
        let service = assemble(parts, &config, &identity, &mut tasks);
        if listeners.is_some() {
            tasks.spawn(
                service
                    .0
                    .diagnostics
                    .clone()
                    .look_for_former_members(tls.clone(), transport_hello(&identity)),
            );
        }
        let listeners =
            listeners.map(|listeners| listeners.serve(&mut tasks, &identity, tls, service.clone()));
        let host = config.address_host.clone().unwrap_or_else(|| Arc::new(NoAddressHost));
        tasks.spawn_graceful(|stop| service.0.addresses.clone().hold_addresses(host, listeners, stop));
        tasks.spawn_at_once(records::record_conflicts(service.0.cx.clone(), config.dir.clone(), conflict));
        tasks.spawn_at_once(service.0.admission.clone().announce_loop(own_info, files));
        info!(code = Event::MemberRunning.code(), member = %identity.member, group = %identity.group, "the member is running");
        Ok(Self { service, progress, tasks, config })
    }

    /// The request handler of this member, for callers that do not use its listeners.
    #[cfg(feature = "test-hooks")]
    pub fn handler(&self) -> Arc<dyn Handler> {
        Arc::new(self.service.clone())
    }

    /// Takes a snapshot now and removes the log entries before it.
    #[cfg(feature = "test-hooks")]
    pub async fn compact(&self) -> ApiResult<()> {
        let done = self.service.0.cx.consensus.compact().await;
        done.map_err(|error| crate::context::consensus_failure(&error))
    }

    pub fn member(&self) -> MemberId {
        self.service.0.cx.me
    }

    pub fn token(&self) -> Token {
        self.service.0.token.clone()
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
    pub async fn call(&self, request: ClientRequest) -> ApiResult<Answer> {
        self.service.call(request).await
    }

    /// Resolves with the reason when the member cannot continue and its process should exit.
    pub async fn failed(&self) -> FatalError {
        self.failed_with_probe(&|| Box::pin(async { None })).await
    }

    /// Like [`Engine::failed`], and also if only a new process can use the failed token.
    pub fn failed_with_probe<'a>(&'a self, probe: &'a TokenProbe) -> BoxFuture<'a, FatalError> {
        Box::pin(async move {
            let mut fatal = self.service.0.cx.consensus.fatal();
            let mut given_up = self.progress.given_up();
            let raft_stopped = async {
                let reason = fatal.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
                self.service.0.cx.consensus.wait_until_restart_has_space().await;
                reason.unwrap_or_else(|| "Raft has stopped".to_string())
            };
            let reason = tokio::select! {
                reason = raft_stopped => reason,
                unsupported = unsupported_level(&self.service.0.cx) => unsupported.to_string(),
                reason = restarts::wait_until_reopening_is_due(&self.progress, &self.config, probe) => {
                    return FatalError { reason, restart_helps: true };
                }
                Ok(reason) = given_up.wait_for(Option::is_some) => {
                    return FatalError { reason: reason.clone().unwrap_or_default(), restart_helps: true };
                }
            };
            FatalError { reason, restart_helps: false }
        })
    }

    /// Shuts the member down: it transfers leadership, stops accepting requests, leaves Raft and closes the
    /// token last. Acknowledged writes are already on disk.
    pub fn stop(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.service.0.primary.step_down_before_stop().await;
            let cx = &self.service.0.cx;
            self.tasks.stop(limits::ATTEMPT).await;
            // A proposal that waits for a quorum ends only when Raft is stopped.
            cx.consensus.shutdown().await;
            if !self.tasks.stop(limits::ATTEMPT).await {
                warn!(code = Event::TaskNotStopped.code(), "a background task did not stop in time");
            }
            cx.links.close();
            self.token().close().await;
            info!(code = Event::MemberStopped.code(), member = %cx.me, "the member has stopped");
        })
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
        Some(Environment { clock, peers }) => (peers(directory, tls.envelope_keys), clock),
        None => {
            let links = Links::new(tls, transport_hello(identity), directory);
            (Arc::new(links.with_raft_runtime(config.raft_runtime.clone())), MemberClock::default())
        }
    };
    Ok((ProcessPeers { links, discovery }, clock))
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
    Ok(member_info(
        config,
        pki::fingerprint(&identity.certificate)?,
        &keys,
        token.profile().at_level(identity.level),
    ))
}
