//! Checks who may send a request, and hands it to its feature. Any member accepts any request, and forwards those that
//! only the primary or another in-sync member can execute.
//!
//! The transport has proved who calls. For a client's request, the policy then says whether that kind of caller may
//! send it, and the quotas may delay it. `clients` records it in the audit log, holds it back if it needs approval, and
//! executes it at the right member. The rules of partitions surround it at every member that it passes. The requests of
//! other members go straight to their features (`members`).
//!
//! A member may have missed the removal of an operator, so an operator with a certificate is looked up at the read
//! index. Diagnostics are the exception, because they must work without a quorum.
//!
//! The use of a key that waits for nothing but the token is answered on the connection's own thread. It needs the same
//! permit as on the other path.
//!
//! The [`Dispatcher`] knows all features, has no state of its own, and no feature knows it.

mod clients; // requests of applications and operators
mod http; // requests at the HTTP port
mod members; // requests of other members
mod peers; // requests of the holders of the join secret

pub use http::HttpServer;

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use keyraft_core::domain::{
    ClientCertificate, ClientChange, ClientId, FeatureLevel, Generation, ManagementChange, MemberId, Name,
    PartitionId, Principal, RequestId,
};
use keyraft_core::limits::{self, NEW_CLIENT_WAIT};
use keyraft_policy::{Admitted, admit, suspension_error};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Change, ClientRequest, ConflictRequest, FailureKind, JoinRequest,
    ManagementRequest, MemberAnswer, MemberRequest, OtherEpoch, Request, Response,
};
use keyraft_state::{State, SyncState};
use keyraft_token::Token;
use tokio::time::timeout;
use tracing::debug;

use crate::access::Access;
use crate::access_tokens::AccessTokens;
use crate::addresses::Addresses;
use crate::admission::Admission;
use crate::approvals::Approvals;
use crate::audit::AuditLog;
use crate::backup::{Backups, backup_begun_by, backup_read_by};
use crate::ceremony::Ceremonies;
use crate::context::{Context, internal};
use crate::diagnostics::Diagnostics;
use crate::diagnostics::operation_log::{OperationLog, slot_call_info};
use crate::discovery::Processes;
use crate::distribution::Distributor;
use crate::formation::Responder;
use crate::key_copy::KeyCopies;
use crate::key_restore::KeyRestores;
use crate::logins::Logins;
use crate::objects::Objects;
use crate::own_slot::OwnSlot;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::quotas::Quotas;
use crate::rotation::Rotation;
use crate::router::Router;
use crate::scrub::Scrubber;
use crate::serving::Serving;
use crate::transport::pki::{ApplicationSubject, CertSubject};
use crate::transport::{Caller, ConnectionId, Handler, random_bytes};

/// Handles the requests of members, clients and joining members.
#[derive(Clone)]
pub struct Service(pub(crate) Arc<Dispatcher>);

impl Service {
    /// Executes a client's request, here or at another member. Unboxed, the future would be compiled again, with all
    /// handlers, in every crate that awaits it.
    pub fn call(&self, mut request: ClientRequest) -> BoxFuture<'_, ApiResult<Answer>> {
        Box::pin(async move {
            let caller = Caller::Program(rustix::process::geteuid().as_raw());
            self.0.execute_and_record(self.admit(&caller, &mut request)?, request).await
        })
    }

    /// The logins at the HTTP port.
    pub fn access_tokens(&self) -> &Arc<AccessTokens> {
        &self.0.access_tokens
    }

    fn admit<'a>(&self, caller: &'a Caller, request: &mut ClientRequest) -> ApiResult<Admitted<'a>> {
        self.0.cx.state.read(|state| admit(state, caller, request))
    }

    /// The large futures are boxed, because each Raft message would otherwise copy the largest one.
    async fn respond(
        &self,
        connection: ConnectionId,
        caller: Caller,
        mut request: Request,
    ) -> ApiResult<Response> {
        self.0.quotas.limit_call_rate(&caller, &mut request).await?;
        if matches!(request, Request::Join(_)) {
            self.0.cx.check_upgraded()?;
        }
        match (caller, request) {
            (Caller::Member(from), Request::Process(request)) => {
                self.0.handle_process_request(connection, from, request).await.map(Response::Member)
            }
            (_, Request::Member(_) | Request::Join(_)) if self.0.processes.check_not_copy().is_err() => {
                Err(ApiError::new(FailureKind::NotInSync, "this process is a copy of a member"))
            }
            (_, Request::Join(_)) if self.0.cx.check_own_history().is_err() => {
                Err(ApiError::new(FailureKind::NotInSync, "this member's history conflicts with the group's"))
            }
            (
                caller,
                Request::Member(MemberRequest::Conflict(ConflictRequest::Compare { position, origin })),
            ) => {
                let answer =
                    self.0.diagnostics.compare_history(position, origin, caller != Caller::Unproven)?;
                Ok(Response::Member(MemberAnswer::Conflict(answer)))
            }
            // A recovering member may only ask for its readmission. The transport enforces this.
            (Caller::Member(from) | Caller::Recovering(from), Request::Member(request)) => {
                self.0.handle_member_request(connection, from, request).await.map(Response::Member)
            }
            (caller @ (Caller::Application(_) | Caller::Kmip(_)), Request::Client(mut request)) => {
                let client = self.admit(&caller, &mut request)?;
                self.0.audit.record_certificate_login(connection, &request);
                let answer = self.0.execute_and_record(client, request).boxed().await?;
                Ok(Response::Client(self.0.access.with_topology_hint(answer)))
            }
            (caller @ Caller::Local { .. }, Request::Client(mut request)) => {
                let client = self.admit(&caller, &mut request).inspect_err(|refusal| {
                    self.0.audit.record_forbidden_change(&caller, &request, refusal);
                })?;
                self.0.execute_and_record(client, request).boxed().await.map(Response::Client)
            }
            (Caller::Operator(name, tls), Request::Client(request)) => {
                self.0.execute_for_operator(name, tls, request).boxed().await.map(Response::Client)
            }
            (_, Request::Join(step @ (JoinRequest::Greet | JoinRequest::WithSecret(_)))) => {
                Box::pin(self.answer_peer(connection, step)).await.map(Response::Join)
            }
            (_, Request::Join(request)) => {
                let step = |request| self.0.admission.join(connection, request);
                self.0.audit.admit_audited("member join", request, step).boxed().await.map(Response::Join)
            }
            _ => Err(ApiError::new(FailureKind::Forbidden, "this connection may not send this request")),
        }
    }

    /// `remote` is the connection of an application with a certificate.
    fn execute_inline(
        &self,
        caller: &Caller,
        remote: Option<ConnectionId>,
        request: &mut ClientRequest,
    ) -> Option<ApiResult<Answer>> {
        matches!(request, ClientRequest::Slot(call) if call.request.values().is_none()).then_some(())?;
        let client = self.admit(caller, request).ok()?;
        let ClientRequest::Slot(call) = request else { return None };
        // A call under which a member was lost takes the path that logs it. One with a quota may have to wait.
        if call.members_lost > 0
            || self.0.processes.check_not_copy().is_err()
            || self.0.cx.awaits_upgrade()
            || self.0.quotas.has_call_quota(call)
        {
            return None;
        }
        remote.inspect(|connection| self.0.audit.record_certificate_login(*connection, request));
        let ClientRequest::Slot(call) = request else { return None };
        let running = self.0.operation_log.start_operation(slot_call_info(call));
        let execute = || self.0.objects.try_slot_call_inline(caller, call);
        let result = self.0.audit.try_audited_inline(call, execute)?;
        self.0.operation_log.finish_operation(running, client.into_who(), self.0.cx.me, &result);
        Some(result)
    }
}

impl Handler for Service {
    fn handle(
        &self,
        connection: ConnectionId,
        caller: Caller,
        request: Request,
    ) -> BoxFuture<'static, Response> {
        let service = self.clone();
        Box::pin(async move {
            let read = backup_read_by(&request);
            let response = service.respond(connection, caller, request).await;
            if let Some(backup) =
                response.as_ref().ok().and_then(|response| read.or(backup_begun_by(response)))
            {
                service.0.backups.note_reader(backup, connection);
            }
            response.unwrap_or_else(Response::Failed)
        })
    }

    /// Answers a use of a key that waits for nothing but the token. It needs the same permit as on the other path.
    fn try_handle_inline(
        &self,
        connection: ConnectionId,
        caller: &Caller,
        request: Request,
    ) -> Result<Response, Box<Request>> {
        let remote = match caller {
            Caller::Local { .. } => None,
            Caller::Application(_) => Some(connection),
            _ => return Err(Box::new(request)),
        };
        let Request::Client(mut request) = request else { return Err(Box::new(request)) };
        let Some(result) = self.execute_inline(caller, remote, &mut request) else {
            return Err(Box::new(Request::Client(request)));
        };
        Ok(match result {
            Ok(answer) if remote.is_some() => Response::Client(self.0.access.with_topology_hint(answer)),
            result => result.map_or_else(Response::Failed, Response::Client),
        })
    }

    fn prepare_next_use(&self) {
        self.0.token.prepare_next_use();
    }

    fn is_hung(&self) -> bool {
        self.0.token.is_hung()
    }

    fn record_forbidden(&self, caller: &Caller, request: &Request, failure: &ApiError) {
        if let (Caller::Application(_), Request::Client(request)) = (caller, request) {
            self.0.audit.record_forbidden(caller.principal(), request, failure);
        }
    }

    fn opened(&self, connection: ConnectionId, caller: &Caller, is_command: bool) {
        self.0.operation_log.record_connection(connection, caller, is_command);
    }

    fn uses_http(&self, connection: ConnectionId) {
        self.0.operation_log.record_http(connection);
    }

    fn closed(&self, connection: ConnectionId) {
        self.0.audit.forget_login(connection);
        self.0.admission.forget_join(connection);
        self.0.responder.iter().for_each(|responder| responder.forget(connection));
        self.0.operation_log.forget_connection(connection);
        self.0.objects.streams.disconnect(connection);
        self.0.backups.disconnect(connection);
        self.0.diagnostics.forget_comparison(connection);
    }

    fn observe(&self, connection: ConnectionId, caller: &Caller, request: &Request) {
        self.0.operation_log.record_dependence(connection, caller, request);
        self.0.objects.streams.record_connection(connection, request);
        self.0.audit.note_sudo_user(connection, caller, request);
    }

    fn admits(&self, bearer: &CertSubject) -> bool {
        self.0.access.is_listed(bearer)
    }

    fn suspension(&self, subject: &CertSubject) -> Option<ApiError> {
        self.0.cx.state.read(|state| match subject {
            CertSubject::Application(ApplicationSubject { name, tls, .. }) => {
                state.is_suspended_key(name, *tls).then(|| suspension_error(&Principal::of_application(name)))
            }
            CertSubject::Operator(named) => {
                let is_listed = state.access().has_operator(&named.name, named.tls);
                (is_listed && state.is_suspended_operator(&named.name))
                    .then(|| keyraft_policy::suspended_operator_error(&named.name))
            }
            CertSubject::Member(_) => None,
        })
    }

    fn note_later_epoch(&self, origin: String) {
        self.0.diagnostics.note_other_epoch(OtherEpoch::Later(origin));
    }

    fn recognize_client(&self, presented: ClientCertificate) -> BoxFuture<'_, Option<ApplicationSubject>> {
        Box::pin(self.0.recognize_client(presented))
    }

    fn confirm_lists(&self) -> BoxFuture<'_, bool> {
        let confirmation = tokio::time::timeout(limits::NEW_CLIENT_WAIT, self.0.quorum.wait_read_index());
        Box::pin(async { matches!(confirmation.await, Ok(Ok(_))) })
    }

    fn kmip_settings<'a>(&'a self, caller: &'a Caller) -> BoxFuture<'a, Option<keyraft_kmip::Settings>> {
        Box::pin(async move {
            let name = caller.application()?;
            self.0.quorum.catch_up(limits::FIND_WAIT).await.then(|| {
                self.0
                    .cx
                    .state
                    .read(|state| keyraft_kmip::Settings { keys: state.clients().key_defaults(name) })
            })
        })
    }

    fn record_message<'a>(
        &'a self,
        by: &Caller,
        at: PartitionId,
        text: &'a str,
    ) -> BoxFuture<'a, ApiResult<()>> {
        Box::pin(self.0.audit.record_message(by.principal(), at, text))
    }

    fn connection_quota(&self, caller: &Caller) -> Option<usize> {
        self.0.quotas.connection_quota(caller)
    }

    fn expects_joiners(&self) -> bool {
        let now = self.0.cx.clock.unix();
        // A member that was admitted and has not started may have missed the answer, so it asks again.
        let has_unstarted_member =
            |state: &State| state.members().any(|(_, row)| row.sync_state == SyncState::OutOfSync(None));
        self.0.responder.is_some()
            || self.0.cx.state.read(|state| state.has_open_invite(now) || has_unstarted_member(state))
    }

    fn oldest_proof(&self, member: MemberId) -> Generation {
        self.0.cx.state.read(|state| state.oldest_proof_between(self.0.cx.me, member))
    }

    fn group_level(&self) -> FeatureLevel {
        self.0.cx.feature_level()
    }

    fn removed(&self, member: MemberId) -> Option<String> {
        self.0.diagnostics.removed(member)
    }
}

/// The features of a member. It has no state of its own, and no feature knows it.
pub(crate) struct Dispatcher {
    pub(crate) cx: Arc<Context>,
    pub(crate) token: Token,
    pub(crate) quorum: Arc<Quorum>,
    pub(crate) processes: Arc<Processes>,
    pub(crate) audit: Arc<AuditLog>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) primary: Arc<Primary>,
    pub(crate) serving: Arc<Serving>,
    pub(crate) router: Arc<Router>,
    pub(crate) approvals: Arc<Approvals>,
    pub(crate) access: Arc<Access>,
    pub(crate) access_tokens: Arc<AccessTokens>,
    pub(crate) rotation: Arc<Rotation>,
    pub(crate) logins: Arc<Logins>,
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) backups: Arc<Backups>,
    pub ceremonies: Arc<Ceremonies>,
    pub(crate) operation_log: Arc<OperationLog>,
    pub(crate) diagnostics: Arc<Diagnostics>,
    pub(crate) objects: Arc<Objects>,
    pub(crate) distributor: Arc<Distributor>,
    pub(crate) own_slot: Arc<OwnSlot>,
    pub(crate) key_copies: Arc<KeyCopies>,
    pub(crate) key_restores: Arc<KeyRestores>,
    pub(crate) scrubber: Arc<Scrubber>,
    pub(crate) responder: Option<Responder>,
}

// Finds the client that connects to the KMIP port, and records its first connection with a key.

impl Dispatcher {
    async fn recognize_client(&self, certificate: ClientCertificate) -> Option<ApplicationSubject> {
        let tls = certificate.tls;
        let find = || self.cx.state.read(|state| state.client_with_key(tls).cloned());
        let accepts =
            |name: &Name| self.cx.state.read(|state| state.accepts_client(name, tls, self.cx.clock.unix()));
        let mut found = find();
        if !found.as_ref().is_some_and(accepts) {
            // It may have been added a moment ago.
            let _ = timeout(NEW_CLIENT_WAIT, self.quorum.wait_read_index()).await;
            found = find();
        }
        let name = found?;
        if accepts(&name) && self.cx.state.read(|state| state.is_first_connection(&name, tls)) {
            // A client is served without a quorum too. Its next connection then tries again.
            let result = timeout(NEW_CLIENT_WAIT, self.record_connection(name.clone(), certificate)).await;
            debug!(%name, ?result, "recording the certificate of a KMIP client");
        }
        Some(ApplicationSubject { group: self.cx.group, name, tls })
    }

    async fn record_connection(&self, name: Name, certificate: ClientCertificate) -> ApiResult<()> {
        let nonce = u64::from_be_bytes(random_bytes().map_err(internal)?);
        let client = ClientId { born: self.cx.state.read(State::applied), nonce };
        let id = Change { request: RequestId { client, sequence: 1 }, watermark: 1 };
        let change = ManagementChange::Client(name, ClientChange::Connected(certificate));
        let request = ClientRequest::Management(ManagementRequest::Change { id, change }.into());
        let here = |request| self.execute_locally(request).boxed();
        self.router.at_primary(request, NEW_CLIENT_WAIT, here).await.map(drop)
    }
}
