//! Requests about host configurations, applications and operators, and the requests of operators on other machines.

use super::delete::{rejection_failure, unexpected};
use super::{Core, consensus_failure};
use crate::transport::pki::{self, OperatorSubject, PkiError};
use keyraft_core::domain::{ApplicationName, Fingerprint, GroupId, ManagementChange, Name, Principal};
use keyraft_core::events::Event;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, ClientRow, FailureKind, GroupSettings, ManagementRequest,
    NamedMember,
};
use keyraft_state::{Command, CommandResult, RequestState, State};
use tracing::info;

/// [`pki::sign_application`] or [`pki::sign_operator`].
type Sign = fn(&[u8], &[u8], &[u8], &Name, GroupId) -> Result<Vec<u8>, PkiError>;

impl Core {
    /// Executes a request of an operator with a certificate. This member may have missed the operator's removal,
    /// so the list is checked at the read index. Diagnostics are the exception: they must work without a quorum.
    pub(super) async fn execute_for_operator(
        &self,
        operator: &OperatorSubject,
        mut request: ClientRequest,
    ) -> Result<Answer, ApiError> {
        use ClientRequest::{
            Activity, Addresses, Callers, Check, Copies, CoverageGaps, DependentApplications, Explain,
            HealthReports, Status, Topology,
        };
        // The operator's folder may still list this member, whose diagnostics would say that all others are down.
        if self.removed(self.me).is_some() {
            let text = format!("{} was removed from the group: run 'keyraft operator refresh'", self.me);
            return Err(ApiError::new(FailureKind::NotInSync, text));
        }
        let reads_places = matches!(&request, ClientRequest::Management(what) if matches!(**what, ManagementRequest::Places));
        if !reads_places
            && !matches!(
                request,
                Status
                    | HealthReports
                    | Activity
                    | CoverageGaps
                    | Copies
                    | Callers
                    | Addresses
                    | DependentApplications
                    | Check
                    | Explain { .. }
                    | Topology { .. }
            )
        {
            // One attempt, because the operator's client can continue at a member that has a quorum. Nothing was
            // executed, also after a timeout.
            self.wait_read_index().await.map_err(|failure| {
                let text = format!("no quorum confirms the operator '{}': {failure}", operator.name);
                ApiError::new(FailureKind::NotPrimary { primary: None }, text)
            })?;
        }
        if !self.is_listed_operator(operator) {
            let text = format!("the operator '{}' was removed with 'keyraft operator remove'", operator.name);
            return Err(ApiError::new(FailureKind::Forbidden, text));
        }
        // An operator can invite a member, so a domain of its own choice would give it the SMK.
        if matches!(request, ClientRequest::ChangeDomain(_)) {
            let text =
                "cloning domains are changed on the member's machine: run this there, without --operator";
            info!(code = Event::ConnectionRefused.code(), operator = %operator.name, "{text}");
            return Err(ApiError::new(FailureKind::Forbidden, text));
        }
        let who = Principal(format!("operator:{}", operator.name));
        if let ClientRequest::Slot(call) = &mut request {
            call.who = who.clone();
        }
        self.execute_and_record(who, request).await.map(|answer| self.with_topology_hint(answer))
    }

    pub(super) fn is_listed_operator(&self, operator: &OperatorSubject) -> bool {
        self.state.read(|state| state.access().has_operator(&operator.name, operator.tls))
    }

    pub(super) async fn execute_management(&self, request: ManagementRequest) -> Result<Answer, ApiError> {
        match request {
            ManagementRequest::Change { id, change } => self.propose_management_change(id, change).await,
            ManagementRequest::Settings => {
                self.wait_read_index_with_retry().await?;
                Ok(Answer::Settings(Box::new(self.state.read(|state| settings(self.group, state)))))
            }
            ManagementRequest::AddOperator { name, signing_request } => {
                let (tls, certified) = self.certify_caller(pki::sign_operator, &name, &signing_request)?;
                self.propose_simple(Command::AddOperator { name: name.clone(), tls }).await?;
                info!(code = Event::ClientCertified.code(), %name, "an operator has a certificate");
                Ok(certified)
            }
            ManagementRequest::Places => Ok(Answer::Places(Box::new(self.state.read(State::places)))),
            ManagementRequest::Quotas => self.list_quotas().await,
            ManagementRequest::Operators => {
                self.wait_read_index_with_retry().await?;
                Ok(Answer::Operators(self.state.read(|state| {
                    state.access().operators().map(|(name, tls)| (name.clone(), tls)).collect()
                })))
            }
        }
    }

    /// Signs an application's certificate, and adds the application to the list.
    pub(super) async fn add_client(
        &self,
        name: ApplicationName,
        signing_request: &[u8],
        host_config: Option<Name>,
    ) -> Result<Answer, ApiError> {
        let (tls, certified) = self.certify_caller(pki::sign_application, &name, signing_request)?;
        let command = match host_config {
            Some(host_config) => Command::AddBoundClient { name: name.clone(), tls, host_config },
            None => Command::AddClient { name: name.clone(), tls },
        };
        self.propose_simple(command).await?;
        info!(code = Event::ClientCertified.code(), %name, "a client has a certificate");
        Ok(certified)
    }

    /// The applications that have a certificate, read at the read index.
    pub(super) async fn clients(&self) -> Result<Answer, ApiError> {
        self.wait_read_index_with_retry().await?;
        Ok(Answer::Clients(self.state.read(|state| {
            let rows = state.applications().all().map(|(name, tls)| ClientRow {
                name: name.clone(),
                tls,
                host_config: state.access().binding(name).cloned(),
                login: state.access().login_method(&Principal::of_application(name)),
            });
            rows.collect()
        })))
    }

    async fn propose_management_change(
        &self,
        id: Change,
        change: ManagementChange,
    ) -> Result<Answer, ApiError> {
        let request = self.context(id.request, id.watermark, &change)?;
        let command = Command::Manage { request, change: Box::new(change) };
        match self.consensus.propose(command).await.map_err(|e| consensus_failure(&e))?.1 {
            CommandResult::Request(RequestState::Applied) => Ok(Answer::Done),
            CommandResult::Request(RequestState::Rejected(rejection))
            | CommandResult::Rejected(rejection) => Err(rejection_failure(&rejection)),
            other => Err(unexpected(&other)),
        }
    }

    /// The key in a signing request, and the answer with its certificate.
    fn certify_caller(
        &self,
        sign: Sign,
        name: &Name,
        request: &[u8],
    ) -> Result<(Fingerprint, Answer), ApiError> {
        let bad_request = |error: PkiError| ApiError::new(FailureKind::BadRequest, error);
        let tls = pki::request_fingerprint(request).map_err(bad_request)?;
        let authority = self.authority()?;
        let key = self.authority_key(&authority)?;
        let certificate =
            sign(&authority.certificate, &key, request, name, self.group).map_err(bad_request)?;
        Ok((tls, Answer::Certified { certificate, topology: Box::new(self.current_topology(None, None)?) }))
    }
}

fn settings(group: GroupId, state: &State) -> GroupSettings {
    let members = state.members().map(|(id, row)| {
        (
            id,
            NamedMember { name: row.info.name.clone(), address: row.info.address.clone(), tls: row.info.tls },
        )
    });
    let access = state.access();
    GroupSettings {
        group,
        options: state.options(),
        members: members.collect(),
        host_configs: access.host_configs().map(|(name, config)| (name.clone(), config.clone())).collect(),
        bindings: access.bindings().map(|(client, name)| (client.clone(), name.clone())).collect(),
    }
}
