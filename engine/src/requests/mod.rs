//! Executes requests: creates, uses and deletes keys, and answers questions about the group. Any member
//! accepts any request, and forwards those that only the primary or another in-sync member can execute.

#[path = "../diagnostics/activity.rs"]
mod activity; // recent activity and missing objects, for the dashboard
#[path = "../addresses/task.rs"]
mod address_task; // requests and grants leases for virtual addresses
#[path = "../diagnostics/status.rs"]
mod admin; // requests of operators
#[path = "../admission/joins.rs"]
mod admission; // admits new members
#[path = "../audit/recording.rs"]
mod audit; // records requests in the audit log
#[path = "../audit/task.rs"]
mod audit_task; // writes the audit log, and exchanges its head
#[path = "authorization.rs"]
mod authorization; // what each kind of client may do
#[path = "../backup/open_backups.rs"]
mod backup; // sends backups
#[path = "../quotas/call_rates.rs"]
mod call_rates; // the calls per second of each client (pure)
#[path = "../diagnostics/operation_log/callers.rs"]
mod callers; // counts the processes that members serve
#[path = "../access/certificates.rs"]
mod certificates; // rotates the CA, and renews certificates
#[path = "../objects/replication.rs"]
mod create; // creates objects
#[path = "../objects/delete.rs"]
mod delete; // deletes objects, and waits until a change is finalized
#[path = "../diagnostics/operation_log/dependent_applications.rs"]
mod dependent_applications; // applications that could use no other member
#[path = "../diagnostics/health.rs"]
mod diagnostics; // the status of all members, and recent operations
#[path = "../distribution/service_mode.rs"]
mod distributor; // sends uses of keys where the service mode wants them
#[path = "../admission/domain_store.rs"]
mod domain_store; // stores this member's cloning domains
#[path = "../admission/domain_changes.rs"]
mod domains; // changes cloning domains, and warns about them
#[path = "../primary/evict.rs"]
mod evict; // removes members whose data was rolled back
#[path = "../keyring/exclusions.rs"]
pub mod exclusions; // the members that do not get a new key (pure)
#[path = "../context/failpoints.rs"]
mod failpoints; // stops this process between two steps, for tests
#[path = "../context/failures.rs"]
mod failures; // errors for the caller
#[path = "../objects/fallback.rs"]
mod fallback; // the result of a request that is tried at several members (pure)
#[path = "../member/feature_level.rs"]
pub mod feature_level; // follows the group's feature level
#[path = "../primary/in_sync_set.rs"]
mod in_sync_set; // finalizes changes, and updates the in-sync set (pure)
#[path = "../discovery/introductions.rs"]
mod introductions; // introduces this process to the other members
#[path = "../own_slot/key_adoption.rs"]
mod key_adoption; // takes the keys of this member's token into the group
#[path = "../key_copy.rs"]
mod key_copy; // copies between groups
#[path = "../audit/key_values.rs"]
mod key_values; // withholds and records the values of keys in answers
#[path = "../diagnostics/leader_monitor.rs"]
mod leader_monitor; // metrics and log messages about the primary
#[path = "../primary/leader_transfer.rs"]
mod leader_transfer; // transfers the leadership to the best candidate
#[path = "../primary/lease.rs"]
pub mod lease; // the rules for leases (pure)
#[path = "../serving/lease_task.rs"]
mod lease_task; // requests and grants leases
#[path = "../own_slot/resolution.rs"]
mod local_changes; // `synchronize` for a member's own slot
#[path = "../access/management.rs"]
mod management; // host configurations, applications and operators
#[path = "../primary/member_reports.rs"]
pub mod member_reports; // what the primary knows about the members
#[path = "../primary/node_health.rs"]
mod node_health; // this member's fitness to lead
#[path = "../diagnostics/operation_log/mod.rs"]
mod operation_log; // records the requests of clients
#[path = "operator_calls.rs"]
mod operator_calls; // calls of operators to the virtual slot
#[path = "../discovery/peer_rosters.rs"]
mod peer_rosters; // recognizes members that joined while this one was away
#[path = "../primary/task.rs"]
mod primary; // the tasks of the primary
#[path = "../discovery/processes.rs"]
mod processes; // accepts one process of each member, and refuses copies
#[path = "../quotas/mod.rs"]
mod quotas; // enforces the quotas of clients
#[path = "../quorum.rs"]
mod read; // lists and reads objects
#[path = "../primary/rejoin.rs"]
mod rejoin; // decides when members are readmitted to the in-sync set (pure)
#[path = "../distribution/relay.rs"]
mod relay; // one attempt of a relayed call
#[path = "../rotation/mod.rs"]
mod rotation; // replaces the SMK and the envelope key
#[path = "clients.rs"]
mod routing; // sends a request to a member that can execute it
#[path = "../distribution/session_pickup.rs"]
mod session_pickup; // copies the source table to the other members
#[path = "../objects/mod.rs"]
mod slot; // requests to the virtual slot
#[path = "../serving/standby.rs"]
mod standby; // the tasks of a standby member
#[path = "../own_slot/synchronize.rs"]
mod synchronize; // compares the replicated state with all tokens
#[path = "../access/topology.rs"]
mod topology; // what applications fetch

pub use address_task::{Addresses, hold_addresses};
pub use admission::Joins;
pub use audit::AuditLog;
pub use audit_task::write_audit_log;
pub use backup::OpenBackups;
pub use certificates::authority_context;
pub use distributor::Distributor;
pub use domain_store::{DomainStore, DomainStoreError};
pub use evict::evict_rolled_back_members;
pub use failures::{consensus_failure, token_failure};
pub use feature_level::store_feature_level;
pub use introductions::introduce_process;
pub use leader_monitor::monitor_leader;
pub use lease_task::FencingState;
pub use node_health::NodeHealth;
pub use operation_log::OperationLog;
pub(crate) use peer_rosters::roster_of;
pub use peer_rosters::{PeerRosters, update_peer_rosters};
pub use primary::run_primary;
pub use quotas::ClientLimiter;
pub use rotation::run_rotation;
pub use session_pickup::maintain_process_tables;
pub use slot::Logins;
pub use standby::run_standby;

use crate::envelope::EnvelopeKeys;
use crate::leadership::{CandidateTable, LeaderHistory};
use crate::local_changes::LocalChanges;
use crate::raft::{AppliedState, Consensus};
use crate::reconciler::{ObjectIndex, Progress, Reporter};
use crate::transport::pki::CertSubject;
use crate::transport::{Caller, ConnectionId, Handler, Peers, is_operator};
use crate::virtual_slot::sealed::DecryptedSessionObjects;
use authorization::{authorize_application, local_user, without_operator_data};
use futures::future::BoxFuture;
use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{ClusterEpoch, FeatureLevel, Generation, GroupId, LogIndex, MemberId, Principal};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ClientRequest, Comparison, FailureKind, MemberAnswer, MemberRequest, Report, Request,
    Response, Roster, TokenHealth,
};
use keyraft_state::{State, SyncState};
use keyraft_token::Token;
use member_reports::{LastReport, MemberReports};
use parking_lot::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tracing::info;

/// The state that a member's request handlers and background tasks share. Each part that belongs to one role has
/// its own type.
pub struct Core {
    /// This member.
    pub me: MemberId,
    /// Its group.
    pub group: GroupId,
    /// Its group's cluster epoch.
    pub epoch: ClusterEpoch,
    /// The Raft node.
    pub consensus: Consensus,
    /// The replicated state.
    pub state: Arc<AppliedState>,
    /// Connections to other members.
    pub links: Arc<dyn Peers>,
    /// The processes and addresses of the members.
    pub discovery: Arc<crate::discovery::Discovery>,
    /// Its TLS key and certificate.
    pub certificate: Arc<keyraft_client::tls::OwnCertificate>,
    /// The clock.
    pub clock: MemberClock,
    /// This member's copies of the keys.
    pub local: LocalObjects,
    /// Whether this member may use its keys.
    pub readiness: Readiness,
    /// What this member needs while it is the primary.
    pub primary: PrimaryState,
    /// What this member needs to distribute calls.
    pub distributor: Distributor,
    /// What this member needs to admit others.
    pub admission: Admission,
    /// The changes to this member's own slot.
    pub local_changes: Arc<LocalChanges>,
    /// These changes are made one at a time.
    pub local_changes_lock: tokio::sync::Mutex<()>,
    /// The backups that are being read.
    pub backups: Arc<OpenBackups>,
    /// Its virtual addresses, and the leases that it has granted for them.
    pub addresses: Addresses,
    /// Logins in progress.
    pub logins: Logins,
    /// The call rates of clients.
    pub client_limiter: ClientLimiter,
    /// This member's fitness to lead.
    pub node_health: NodeHealth,
    /// Metrics and the history of operations.
    pub telemetry: OperationLog,
    /// Its audit log.
    pub audit: AuditLog,
    /// Its socket, if other users may use it.
    pub shared_socket: Option<std::path::PathBuf>,
}

/// A member's token, and what is known about its content.
pub struct LocalObjects {
    /// The token.
    pub token: Token,
    /// Encrypts and decrypts envelopes.
    pub keys: Arc<EnvelopeKeys>,
    /// The index of objects.
    pub index: Arc<ObjectIndex>,
    /// The progress of the reconciler.
    pub progress: Arc<Progress>,
    /// Requests a full comparison from the reconciler.
    pub comparisons: mpsc::Sender<oneshot::Sender<Comparison>>,
    /// The latest report of the reconciler, to be sent to the primary.
    pub latest_report: watch::Sender<Option<Report>>,
    /// Recently decrypted session objects of applications.
    pub session_objects: Mutex<DecryptedSessionObjects>,
    /// Limits the log lines about records that may be forged.
    pub altered_records: crate::telemetry::LogThrottle<String>,
}

/// Whether a member may use its keys.
pub struct Readiness {
    /// When this member started, which is the start of the isolation grace period.
    pub started: std::time::Instant,
    /// True once a quorum has confirmed the state since this start.
    pub confirmed: watch::Sender<bool>,
    /// The confirmed index.
    pub confirmed_to: OnceLock<LogIndex>,
    /// Its lease, in a group with fencing.
    pub fencing: FencingState,
    /// Since when this member has had no contact with a primary.
    pub silent_since: Mutex<Option<std::time::Instant>>,
    /// True while this standby member serves, because no active one does.
    pub standby_serves: AtomicBool,
    /// In active-passive mode: the other member that was last heard to serve.
    pub serving_member: Mutex<Option<MemberId>>,
}

impl Readiness {
    /// The state of a member that starts now.
    pub fn new(now: std::time::Instant) -> Self {
        Self {
            started: now,
            confirmed: watch::Sender::new(false),
            confirmed_to: OnceLock::new(),
            fencing: FencingState::default(),
            silent_since: Mutex::default(),
            standby_serves: AtomicBool::new(false),
            serving_member: Mutex::default(),
        }
    }
}

/// What a member needs while it is the primary, and to select the next one.
#[derive(Default)]
pub struct PrimaryState {
    /// The reports of the members.
    pub reports: Mutex<MemberReports>,
    /// The members' reports about their fitness to lead.
    pub candidates: Mutex<CandidateTable>,
    /// The candidates for primary, best first, as last published by the primary.
    pub ranking: Mutex<Vec<MemberId>>,
    /// The history of leaders that this member has seen.
    pub leaders: Mutex<LeaderHistory>,
    /// Notified when the primary's task may have something to do.
    pub work_available: Notify,
    /// Held while a change of the voters is chosen and made, so that a member that is being removed gets no vote.
    pub voter_change: tokio::sync::Mutex<()>,
    /// The unused ids of this primary's block.
    pub ids: tokio::sync::Mutex<std::ops::Range<u64>>,
}

/// What a member needs to admit others.
pub struct Admission {
    /// Its cloning domains.
    pub domains: DomainStore,
    /// Joins in progress.
    pub joins: Joins,
    /// The members when this one was admitted.
    pub admitted_with: Roster,
    /// The member lists of other members, to recognize members that joined while this one was away.
    pub peer_rosters: PeerRosters,
}

/// Handles the requests of members, clients and joining members.
#[derive(Clone)]
pub struct Service(pub Arc<Core>);

impl Service {
    /// Executes a client's request, here or at another member.
    pub async fn call(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let client = local_user(rustix::process::geteuid().as_raw());
        self.0.execute_and_record(client, request).await
    }

    async fn respond(self, connection: ConnectionId, caller: Caller, mut request: Request) -> Response {
        if let Err(failure) = self.0.limit_call_rate(&caller, &mut request).await {
            return Response::Failed(failure);
        }
        let response = match (caller, request) {
            (Caller::Member(from), Request::Process(request)) => {
                self.0.handle_process_request(connection, from, request).await.map(Response::Member)
            }
            (_, Request::Member(_) | Request::Join(_)) if self.0.check_not_copy().is_err() => {
                Err(ApiError::new(FailureKind::NotInSync, "this process is a copy of a member"))
            }
            // A recovering member may only ask for its readmission. The transport enforces this.
            (Caller::Member(from) | Caller::Recovering(from), Request::Member(request)) => {
                self.0.note_older_process(from);
                self.0.handle_member_request(connection, from, request).await.map(Response::Member)
            }
            (Caller::Application(name), Request::Client(request)) => {
                match authorize_application(&name, request) {
                    Ok(request) => {
                        let client = Principal::of_application(&name);
                        self.0.record_certificate_login(connection, &request);
                        let response = self.0.execute_and_record(client, request).await;
                        let response = response.map(|answer| self.0.with_topology_hint(answer));
                        response.map(|answer| Response::Client(without_operator_data(answer)))
                    }
                    Err(failure) => Err(failure),
                }
            }
            (Caller::Local { uid, .. }, Request::Client(request)) => {
                match self.0.authorize_local_audited(uid, request) {
                    Ok(request) => {
                        let response = self.0.execute_and_record(local_user(uid), request).await;
                        let visible =
                            |answer| if is_operator(uid) { answer } else { without_operator_data(answer) };
                        response.map(|answer| Response::Client(visible(answer)))
                    }
                    Err(failure) => Err(failure),
                }
            }
            (Caller::Operator(operator), Request::Client(request)) => {
                self.0.execute_for_operator(&operator, request).await.map(Response::Client)
            }
            (_, Request::Join(request)) => {
                let step = |request| self.0.join(connection, request);
                self.0.admit_audited("member join", request, step).await.map(Response::Join)
            }
            _ => Err(ApiError::new(FailureKind::Forbidden, "this connection may not send this request")),
        };
        response.unwrap_or_else(Response::Failed)
    }
}

impl Handler for Service {
    fn handle(
        &self,
        connection: ConnectionId,
        caller: Caller,
        request: Request,
    ) -> BoxFuture<'static, Response> {
        Box::pin(self.clone().respond(connection, caller, request))
    }

    fn try_handle_inline(&self, caller: &Caller, request: Request) -> Result<Response, Box<Request>> {
        let (uid, mut call) = match (caller, request) {
            // A call under which a member was lost takes the path that logs it.
            (Caller::Local { uid, .. }, Request::Client(ClientRequest::Slot(call)))
                if call.members_lost == 0 && self.0.check_not_copy().is_ok() =>
            {
                (*uid, call)
            }
            (_, request) => return Err(Box::new(request)),
        };
        call.who = local_user(uid);
        // A call with a quota may have to wait.
        if self.0.call_quota(&call.who).is_some() {
            return Err(Box::new(Request::Client(ClientRequest::Slot(call))));
        }
        let running = self.0.start_operation(operation_log::slot_call_info(&call));
        match self.0.try_audited_inline(&call) {
            Some(answer) => {
                self.0.finish_operation(running, call.who, self.0.me, &answer);
                Ok(answer.map_or_else(Response::Failed, Response::Client))
            }
            None => Err(Box::new(Request::Client(ClientRequest::Slot(call)))),
        }
    }

    fn is_hung(&self) -> bool {
        self.0.local.token.is_hung()
    }

    fn record_forbidden(&self, caller: &Caller, request: &Request, failure: &ApiError) {
        if let (Caller::Application(name), Request::Client(request)) = (caller, request) {
            self.0.record_forbidden(Principal::of_application(name), request, failure);
        }
    }

    fn closed(&self, connection: ConnectionId) {
        self.0.audit.certificate_logins.lock().remove(&connection);
        self.0.admission.joins.forget(connection);
        self.0.telemetry.dependent_applications.lock().remove(connection);
    }

    fn observe(&self, connection: ConnectionId, caller: &Caller, level: FeatureLevel, request: &Request) {
        self.0.record_dependence(connection, caller, level, request);
    }

    fn admits(&self, bearer: &CertSubject) -> bool {
        self.0.is_listed(bearer)
    }

    fn confirm_lists(&self) -> BoxFuture<'_, bool> {
        let confirmation = tokio::time::timeout(limits::NEW_CLIENT_WAIT, self.0.wait_read_index());
        Box::pin(async { matches!(confirmation.await, Ok(Ok(_))) })
    }

    fn connection_quota(&self, caller: &Caller) -> Option<usize> {
        self.0.connection_quota(caller)
    }

    fn expects_joiners(&self) -> bool {
        let now = self.0.clock.unix();
        // A member that was admitted and has not started may have missed the answer, so it asks again.
        let has_unstarted_member =
            |state: &State| state.members().any(|(_, row)| row.sync_state == SyncState::OutOfSync(None));
        self.0.state.read(|state| state.has_open_invite(now) || has_unstarted_member(state))
    }

    fn oldest_proof(&self, member: MemberId) -> Generation {
        self.0.state.read(|state| state.oldest_proof_between(self.0.me, member))
    }

    fn feature_level(&self) -> FeatureLevel {
        self.0.feature_level()
    }

    fn removed(&self, member: MemberId) -> Option<String> {
        self.0.removed(member)
    }
}

impl Reporter for Core {
    fn report(&self, report: Report) {
        self.local.latest_report.send_replace(Some(report));
    }
}

impl Core {
    /// True if this member is the leader and has finished its predecessor's changes.
    fn leads(&self) -> bool {
        let leadership = self.consensus.current_leadership();
        leadership.is_me && leadership.ready
    }

    async fn handle_member_request(
        &self,
        connection: ConnectionId,
        from: MemberId,
        request: MemberRequest,
    ) -> Result<MemberAnswer, ApiError> {
        // This member may not have applied the sender's join yet. Until it has, it only accepts Raft messages
        // from the sender, which could also have been removed.
        let is_unknown = self.state.read(|state| state.group().is_some() && state.member(from).is_none());
        if is_unknown && !matches!(request, MemberRequest::Raft { .. }) {
            let text = format!("{} does not know {from} yet", self.named(self.me));
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        match request {
            MemberRequest::Raft { call, body } => {
                let body =
                    self.consensus.handle(from, call, body).await.map_err(|e| consensus_failure(&e))?;
                Ok(MemberAnswer::Raft(body))
            }
            MemberRequest::Report(report) => {
                self.record_report(from, report);
                Ok(MemberAnswer::Ranked(self.primary.ranking.lock().clone()))
            }
            MemberRequest::SelectedAsPrimary(term) => {
                self.node_health.note_chosen(term);
                self.report(self.local.progress.report());
                Ok(MemberAnswer::Acknowledged)
            }
            MemberRequest::ReadIndex => {
                let index = self.consensus.read_index().await.map_err(|e| consensus_failure(&e))?;
                Ok(MemberAnswer::ReadIndex(index))
            }
            MemberRequest::Forward(request) => {
                let result = self.execute_forwarded(from, *request).await;
                let answer = self.wait_for_deletions(result).await?;
                Ok(MemberAnswer::Forwarded(Box::new(answer)))
            }
            MemberRequest::Announce(info) => {
                self.announce(from, *info).await?;
                Ok(MemberAnswer::Acknowledged)
            }
            MemberRequest::RejoinWithNewToken(request) => {
                let step = |request| self.rejoin_with_new_token(connection, from, request);
                let answer = self.admit_audited("member new-token", *request, step).await?;
                Ok(MemberAnswer::RejoinWithNewToken(Box::new(answer)))
            }
            MemberRequest::CommitJoin(join) => self.commit_join(join).await.map(MemberAnswer::JoinCommitted),
            MemberRequest::Lease { applied, fenced_since } => {
                self.grant(from, applied, fenced_since).await?;
                Ok(MemberAnswer::Acknowledged)
            }
            MemberRequest::AddressLeases(request) => {
                self.grant_addresses(from, request).await.map(MemberAnswer::AddressLeases)
            }
            MemberRequest::Rotation(request) => {
                self.answer_rotation_request(from, *request).await.map(MemberAnswer::Rotation)
            }
            MemberRequest::Failures => {
                let reconcile_failures = self.own_reconcile_failures().into_iter();
                Ok(MemberAnswer::Failures(
                    reconcile_failures.map(|(id, (why, tries))| (id, why, tries)).collect(),
                ))
            }
            MemberRequest::ServiceState => Ok(MemberAnswer::ServiceState(self.service_state())),
            MemberRequest::Relay(call) => {
                Ok(MemberAnswer::Forwarded(Box::new(self.execute_relayed(*call).await?)))
            }
            MemberRequest::Delegate(call) => {
                Ok(MemberAnswer::Forwarded(Box::new(self.execute_delegated(&call).await?)))
            }
            MemberRequest::Sources(batch) => self.store_sources(&batch),
            MemberRequest::AuditHead(request) => {
                self.answer_head_request(from, request).await.map(MemberAnswer::AuditHead)
            }
            MemberRequest::Activity => Ok(MemberAnswer::Activity(Box::new(self.own_activity()))),
            MemberRequest::DependentApplications => {
                Ok(MemberAnswer::DependentApplications(self.dependents()))
            }
            MemberRequest::Callers => Ok(MemberAnswer::Callers(self.own_callers())),
            MemberRequest::Compare(index) => Ok(MemberAnswer::Compared(self.compare_here(index).await?)),
            MemberRequest::ResolveLocalChanges => {
                Ok(MemberAnswer::LocalChangesResolved(self.resolve_local_changes().await))
            }
            MemberRequest::Roster => Ok(MemberAnswer::Roster(self.roster())),
            MemberRequest::HealthReport => Ok(MemberAnswer::HealthReport(Box::new(self.health_report()))),
            MemberRequest::Operations { client, last } => {
                Ok(MemberAnswer::Operations(self.operations(client.as_deref(), last)))
            }
        }
    }

    /// This member's current report.
    pub(super) fn own_report(&self) -> Report {
        let fitness = self.node_health.fitness(self.clock.now());
        Report { fitness, ..self.local.progress.report() }
    }

    /// Stores this member's own report, as its primary.
    pub(super) fn record_own_report(&self) {
        self.record_report(self.me, self.own_report());
    }

    /// Stores a member's report, and wakes the primary's task if the report may change anything.
    pub fn record_report(&self, from: MemberId, report: Report) {
        let now = self.clock.now();
        self.primary.candidates.lock().note(from, report.fitness.clone(), now);
        let new = LastReport::new(report, now);
        let mut reports = self.primary.reports.lock();
        let is_changed = reports.latest.get(&from).is_none_or(|old| {
            old.has_ended
                || old.objects != new.objects
                || old.token != new.token
                || old.reached != new.reached
        });
        let failed = |report: &LastReport| matches!(report.token, TokenHealth::Failed(_));
        let has_recovered = !failed(&new) && reports.latest.get(&from).is_some_and(failed);
        reports.latest.insert(from, new);
        drop(reports);
        if has_recovered {
            info!(code = Event::TokenRecovered.code(), member = %from, "a member's token works again");
        }
        if is_changed {
            self.primary.work_available.notify_one();
        }
    }

    /// True after a start until a quorum has confirmed this member's state, but not longer than the isolation
    /// grace period, unless this process may be a copy.
    pub(super) fn awaiting_quorum(&self) -> bool {
        !*self.readiness.confirmed.borrow() && (self.is_new() || self.discovery.own.read().awaits_verdict())
    }

    /// True after a start until this member has compared its token with the confirmed state, but not longer
    /// than the isolation grace period. It has all its keys, but a key counts only after it was checked.
    pub(super) fn is_starting(&self) -> bool {
        let is_compared = |to: &LogIndex| self.local.progress.reached() >= *to;
        self.is_new() && !self.readiness.confirmed_to.get().is_some_and(is_compared)
    }

    fn is_new(&self) -> bool {
        self.clock.now().saturating_duration_since(self.readiness.started) < limits::ISOLATION_GRACE
    }

    /// Checks whether this member may use keys now.
    pub fn check_may_use_keys(&self) -> Result<(), ApiError> {
        self.check_not_copy()?;
        self.check_token_works()?;
        self.check_lease()?;
        self.check_not_evicted()?;
        if self.awaiting_quorum() {
            let grace = limits::ISOLATION_GRACE.as_secs();
            let me = self.named(self.me);
            let text = format!("{me} has just started and waits up to {grace} s to hear from a quorum");
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        let row = self.state.read(|state| {
            let row = state.member(self.me)?;
            Some((row.sync_state == SyncState::InSync, self.current_role(state, self.me, row)))
        });
        match row {
            // The last of the checks, which `check_may_answer` leaves out.
            Some((true, serving_role)) => self.check_standby(serving_role),
            _ => Err(ApiError::new(
                FailureKind::NotInSync,
                format!("{} is not in sync yet", self.named(self.me)),
            )),
        }
    }

    /// A member's id, with its name if it is in the member list, for messages.
    pub fn named(&self, member: MemberId) -> String {
        let name = self.state.read(|state| state.member(member).map(|row| row.info.name.clone()));
        name.map_or_else(|| member.to_string(), |name| format!("{member} ('{name}')"))
    }
}
