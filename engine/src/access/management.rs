//! Requests about host configurations, applications and operators.

use super::{Access, partition_rows};
use crate::context::{rejection_failure, unexpected};
use crate::transport::pki;
use crate::transport::pki::{OperatorSubject, PkiError};
use crate::virtual_slot::key_lock;
use keyraft_core::domain::{
    ApplicationName, Certification, Fingerprint, GroupId, KeyIssuer, ManagementChange, Name, ObjectId,
    PartitionChange, Principal,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Change, ClientRow, Consistency, FailureKind, GroupSettings,
    ManagementRequest, NamedMember,
};
use keyraft_state::{Command, CommandResult, RequestContext, RequestState, State};
use std::collections::BTreeMap;
use tracing::info;

/// [`pki::sign_application`] or [`pki::sign_operator`].
type Sign = fn(&[u8], &[u8], &[u8], &Name, GroupId) -> Result<Vec<u8>, PkiError>;

impl Access {
    pub fn is_listed_operator(&self, operator: &OperatorSubject) -> bool {
        self.cx.state.read(|state| state.accepts_operator(&operator.name, operator.tls))
    }

    pub async fn execute_management(
        &self,
        request: ManagementRequest,
        once: Option<RequestContext>,
        issuer: Option<KeyIssuer>,
    ) -> ApiResult<Answer> {
        match request {
            ManagementRequest::Change { id, change } => {
                self.propose_management_change(id, change, issuer).await
            }
            ManagementRequest::Certify { id, name, signing_request, purpose } => {
                let (sign, holder): (Sign, _) = match purpose {
                    Certification::AddClient { .. } | Certification::ReplaceClient { .. } => {
                        (pki::sign_application, "a client")
                    }
                    Certification::ReplaceOperator | Certification::AddOperator(_) => {
                        (pki::sign_operator, "an operator")
                    }
                };
                let (tls, certified) = self.certify_caller(sign, &name, &signing_request)?;
                self.propose_management_change(
                    id,
                    ManagementChange::Certify(name.clone(), tls, purpose),
                    issuer,
                )
                .await?;
                info!(code = Event::ClientCertified.code(), %name, "{holder} has a certificate");
                Ok(certified)
            }
            ManagementRequest::Enroll(id, enrollment) => Box::pin(self.enroll(id, enrollment, issuer)).await,
            ManagementRequest::ClientDetails => {
                self.quorum.wait_read_index_with_retry().await?;
                Ok(Answer::ClientDetails(self.client_details()))
            }
            ManagementRequest::ClientRecords { from, count, consistency } => {
                self.client_records(from, count, consistency).await
            }
            ManagementRequest::Settings => {
                self.quorum.wait_read_index_with_retry().await?;
                Ok(Answer::Settings(Box::new(self.cx.state.read(|state| settings(self.cx.group, state)))))
            }
            ManagementRequest::AddOperator { name, signing_request, is_read_only } => {
                let (tls, certified) = self.certify_caller(pki::sign_operator, &name, &signing_request)?;
                self.cx
                    .propose_simple(Command::AddOperator { name: name.clone(), tls, is_read_only }.once(once))
                    .await?;
                let holder = if is_read_only { "a read-only operator" } else { "an operator" };
                info!(code = Event::ClientCertified.code(), %name, "{holder} has a certificate");
                Ok(certified)
            }
            ManagementRequest::Places => Ok(Answer::Places(Box::new(self.cx.state.read(State::places)))),
            ManagementRequest::Partitions => {
                self.quorum.catch_up(limits::FIND_WAIT).await;
                Ok(Answer::Partitions(self.cx.state.read(|state| partition_rows(self.cx.group, state))))
            }
            ManagementRequest::OperatorRoles => {
                self.quorum.wait_read_index_with_retry().await?;
                Ok(Answer::OperatorRoles(self.cx.state.read(|state| {
                    let names = state.access().operators().map(|(name, _)| name);
                    names.filter_map(|name| Some((name.clone(), state.operator_role(name).ok()?))).collect()
                })))
            }
            ManagementRequest::Retired => {
                self.quorum.wait_read_index_with_retry().await?;
                Ok(Answer::Retired(self.cx.state.read(State::retired)))
            }
            ManagementRequest::Quotas => self.quotas.list_quotas().await,
            ManagementRequest::Operators | ManagementRequest::ReadOnlyOperators => {
                let all = matches!(request, ManagementRequest::Operators);
                self.quorum.wait_read_index_with_retry().await?;
                Ok(Answer::Operators(self.cx.state.read(|state| {
                    let listed = state
                        .access()
                        .operators()
                        .filter(|(name, _)| all || state.is_read_only_operator(name));
                    listed.map(|(name, tls)| (name.clone(), tls)).collect()
                })))
            }
        }
    }

    /// Signs an application's certificate, and adds the application to the list.
    pub async fn add_client(
        &self,
        name: ApplicationName,
        signing_request: &[u8],
        host_config: Option<Name>,
        id: Option<RequestContext>,
        issuer: Option<KeyIssuer>,
    ) -> ApiResult<Answer> {
        let (tls, certified) = self.certify_caller(pki::sign_application, &name, signing_request)?;
        self.cx
            .propose_simple(Command::AddClient { name: name.clone(), tls, host_config }.issued_by(issuer, id))
            .await?;
        info!(code = Event::ClientCertified.code(), %name, "a client has a certificate");
        Ok(certified)
    }

    /// The applications that have a certificate, read at the read index.
    pub async fn clients(&self) -> ApiResult<Answer> {
        self.quorum.wait_read_index_with_retry().await?;
        Ok(Answer::Clients(self.client_rows()))
    }

    /// The applications in this member's state.
    pub fn client_rows(&self) -> Vec<ClientRow> {
        self.cx.state.read(|state| {
            let rows = state.applications().all().map(|(name, tls)| ClientRow {
                name: name.clone(),
                tls,
                host_config: state.access().binding(name).cloned(),
                login: state.access().login_method(&Principal::of_application(name)),
            });
            rows.collect()
        })
    }

    pub fn client_details(&self) -> BTreeMap<ApplicationName, keyraft_core::domain::ClientDetails> {
        self.cx.state.read(|state| {
            state.clients().details().map(|(name, details)| (name.clone(), details.clone())).collect()
        })
    }

    async fn client_records(
        &self,
        from: Option<Name>,
        count: u16,
        consistency: Consistency,
    ) -> ApiResult<Answer> {
        if consistency == Consistency::Linearizable {
            self.quorum.wait_read_index_with_retry().await?;
        }
        let count = count.min(limits::CLIENT_RECORDS_PAGE_MAX).into();
        Ok(Answer::ClientRecords(
            self.cx.state.read(|state| state.client_records(from.as_ref()).take(count).collect()),
        ))
    }

    async fn propose_management_change(
        &self,
        id: Change,
        change: ManagementChange,
        issuer: Option<KeyIssuer>,
    ) -> ApiResult<Answer> {
        let request = self.keyring.request_context(id.request, id.watermark, &change)?;
        if let ManagementChange::Partition(from, PartitionChange::Move(objects, to)) = &change
            && from != to
        {
            self.check_moved_keys(from, objects, to).await?;
            if let Ok(from) = self.cx.state.read(|state| state.partitions().named(from).map(|(id, _)| id)) {
                Box::pin(self.keyring.retire_labels(keyraft_state::Author::operator(from), objects)).await?;
            }
        }
        if let ManagementChange::Partition(_, PartitionChange::Purge(objects)) = &change {
            self.cx.check_no_conflicts()?;
            // Until then, a member may still encrypt with them. The operator decides anew once that is over.
            let deletion = |state: &State| {
                objects.iter().filter_map(|id| state.deleted().kept(*id)?.awaits_finality).max()
            };
            if let Some(deletion) = self.cx.state.read(deletion) {
                self.primary.wait_for_finality(deletion, "nothing was purged, because the deletion").await?;
            }
        }
        self.propose_in_context(request, change, issuer).await
    }

    /// The log checks all else about a move, but cannot see whether a key is locked.
    async fn check_moved_keys(&self, from: &Name, objects: &[ObjectId], to: &Name) -> ApiResult<()> {
        self.quorum.wait_read_index().await?;
        if !self.cx.state.read(State::is_locked) {
            return Ok(());
        }
        let ids = self
            .cx
            .state
            .read(|state| [from, to].map(|name| state.partitions().named(name).ok().map(|(id, _)| id)));
        let [Some(from), Some(to)] = ids else { return Ok(()) };
        let objects = objects.iter().take(limits::OBJECTS_PER_PARTITION_CHANGE_MAX);
        objects.filter_map(|object| self.cx.active_content(from, *object)).try_for_each(|name| {
            let content = self.keyring.content(name)?;
            self.cx.state.read(|state| key_lock::check_partition(state, to, &content))
        })
    }

    pub(super) async fn propose_in_context(
        &self,
        request: RequestContext,
        change: ManagementChange,
        issuer: Option<KeyIssuer>,
    ) -> ApiResult<Answer> {
        // A revoked grant or key, a move and a protection hold at every member that serves, once they are answered.
        let waits = matches!(
            change,
            ManagementChange::Partition(..)
                | ManagementChange::Certify(..)
                | ManagementChange::HttpLogin(..)
                | ManagementChange::RevokeOldKeys(_)
                | ManagementChange::ResumeClients(_)
                | ManagementChange::SetApprovalRule(..)
                | ManagementChange::Client(..)
                | ManagementChange::SetLogin { .. }
        );
        // A quorum confirms an operator for each request anyway. After a timeout here, an operator that has replaced its
        // own key would have no certificate, and no key with which to ask again.
        let waits = waits && !matches!(change, ManagementChange::Certify(.., Certification::ReplaceOperator));
        let command = Command::Manage { request, change: Box::new(change) }.issued_by(issuer, None);
        match self.cx.propose(command).await? {
            CommandResult::Request(RequestState::Applied) if waits => {
                let index = self.cx.state.read(|state| state.access().changed());
                self.primary.wait_until_reached(index).await.map(|()| Answer::Done)
            }
            CommandResult::Request(RequestState::Applied) => Ok(Answer::Done),
            CommandResult::Request(RequestState::Rejected(rejection))
            | CommandResult::Rejected(rejection) => {
                let rejected = Err(rejection_failure(&rejection));
                if waits { self.primary.wait_until_final(rejected).await } else { rejected }
            }
            other => Err(unexpected(&other)),
        }
    }

    /// The key in a signing request, and the answer with its certificate.
    fn certify_caller(&self, sign: Sign, name: &Name, request: &[u8]) -> ApiResult<(Fingerprint, Answer)> {
        let bad_request = |error: PkiError| ApiError::new(FailureKind::BadRequest, error);
        let tls = pki::request_fingerprint(request).map_err(bad_request)?;
        let authority = self.authority()?;
        let key = self.authority_key(&authority)?;
        let certificate =
            sign(&authority.certificate, &key, request, name, self.cx.group).map_err(bad_request)?;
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
