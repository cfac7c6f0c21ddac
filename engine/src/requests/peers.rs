//! Requests of the holders of the join secret. Their changes are those of an operator, and are recorded as such.

use super::Service;
use crate::context::{in_sync_domains, truncated};
use crate::formation::differing_setting;
use crate::transport::ConnectionId;
use keyraft_core::domain::{Certification, Name, OperatorRole};
use keyraft_core::events::Event;
use keyraft_policy::Caller;
use keyraft_protocol::typed::{self, TypedRequest};
use keyraft_protocol::{
    ApiError, ApiResult, Applicant, Change, FailureKind, Guarded, JoinAnswer, JoinRequest, PeerAnswer,
    PeerRequest, SecretBytes,
};
use keyraft_state::SyncState;

/// Long enough for the tests of a slow token, and short enough that those of failed joins do not fill the list.
const INVITATION_LIFE_SECONDS: u64 = 300;

impl Service {
    pub(super) async fn answer_peer(
        &self,
        connection: ConnectionId,
        step: JoinRequest,
    ) -> ApiResult<JoinAnswer> {
        let Some(responder) = &self.0.responder else {
            return Err(ApiError::new(FailureKind::Forbidden, "it has a group, but no join secret"));
        };
        let execute = |request| async {
            self.execute_for_peer(request).await.unwrap_or_else(|failure| {
                failure.approval.map_or(PeerAnswer::Later(failure.message), PeerAnswer::NeedsApproval)
            })
        };
        responder.respond(connection, step, execute).await.inspect_err(|failure| {
            if failure.kind == FailureKind::Forbidden {
                self.0.admission.log_wrong_join_secret();
            }
        })
    }

    async fn execute_for_peer(&self, request: PeerRequest) -> ApiResult<PeerAnswer> {
        let cx = &self.0.cx;
        if !matches!(request, PeerRequest::Group) {
            self.0.quorum.wait_confirmed_index().await.map_err(|failure| {
                ApiError::new(failure.kind, format!("it reaches no quorum ({})", failure.message))
            })?;
        }
        match request {
            PeerRequest::Group => Ok(PeerAnswer::Group(cx.peer_group())),
            PeerRequest::Invite(applicant) => self.invite_peer(applicant).await,
            // A member of another epoch may have the last copy of a key, so a person decides about it.
            PeerRequest::IsRemoved(group, epoch, member) => Ok(PeerAnswer::IsRemoved(
                (group, epoch) == (cx.group, cx.epoch) && self.0.diagnostics.removed(member).is_some(),
            )),
            PeerRequest::Enroll(name, signing_request, role) => {
                self.enroll_operator(name, signing_request, role).await
            }
        }
    }

    async fn invite_peer(&self, applicant: Applicant) -> ApiResult<PeerAnswer> {
        let (cx, mut role) = (&self.0.cx, applicant.serving_role);
        let state = cx.state.read(Clone::clone);
        if let Some(difference) = applicant.expects.and_then(|expected| differing_setting(&state, &expected))
        {
            return Ok(PeerAnswer::Refused(format!(
                "{difference}. Give this member the settings of the group"
            )));
        }
        if !cx.leads() {
            let primary = cx.consensus.current_leadership().leader.and_then(|primary| state.member(primary));
            let primary = primary.map(|row| PeerAnswer::AskPrimary(row.info.address.clone()));
            return Ok(primary.unwrap_or_else(|| PeerAnswer::Later("it has no primary".into())));
        }
        let namesake = state.members().find(|(_, row)| {
            let is_applicant = row.info.tls == applicant.tls && row.sync_state == SyncState::OutOfSync(None);
            row.info.name == applicant.name && !is_applicant
        });
        if let Some((member, row)) = namesake {
            let named = cx.named(member);
            if !applicant.replaces_namesake {
                return Ok(PeerAnswer::Later(format!(
                    "{named} has this name. If its disk is lost, run 'keyraft member leave {member}' there, or set \
                     'rejoin' here"
                )));
            }
            if in_sync_domains(&state).sharing(&[applicant.domain]).all(|other| other == member) {
                let why = "no other member in sync has this machine's cloning domain: compare its name and its secret";
                return Ok(PeerAnswer::Later(why.into()));
            }
            self.0.audit.check_may_record()?;
            if !state.approvals().rules().active.is_empty() {
                self.execute(typed::check_removal(member)).await?;
            }
            self.0.primary.remove_dead_member(member).await?;
            self.0.audit.audit_event(
                "member remove",
                format!("{named}: replaced by a holder of the join secret"),
                &[("member", &member)],
            );
            tracing::warn!(
                code = Event::NamesakeReplaced.code(), %member,
                "removed {named}, which does not answer: an empty member with its name takes its place"
            );
            role = row.serving_role;
        }
        let invitation = self.execute(typed::invite(INVITATION_LIFE_SECONDS, role)).await?;
        self.0.audit.audit_event(
            "join secret",
            format!("invited '{}'", truncated(&applicant.name)),
            &[("name", &applicant.name)],
        );
        Ok(PeerAnswer::Invited(SecretBytes(invitation.into_bytes().into()), role))
    }

    async fn enroll_operator(
        &self,
        name: Name,
        signing_request: Vec<u8>,
        role: Option<OperatorRole>,
    ) -> ApiResult<PeerAnswer> {
        let cx = &self.0.cx;
        if !cx.formation.as_ref().is_some_and(|formation| formation.operators.contains(&name)) {
            return Ok(PeerAnswer::Refused(format!("its formation.operators does not list '{name}'")));
        }
        let purpose = match cx.state.read(|state| state.operator_role(&name)) {
            Ok(present) if role.as_ref().is_some_and(|role| *role != present) => {
                return Ok(PeerAnswer::Refused(format!(
                    "'{name}' exists, and has {present}: run 'keyraft operator remove {name}' first"
                )));
            }
            Ok(_) => Certification::ReplaceOperator,
            Err(_) => Certification::AddOperator(role.unwrap_or(OperatorRole::of_group(false))),
        };
        let id = Change { request: cx.own_request()?, watermark: 0 };
        let (certificate, topology) =
            self.execute(typed::certify(id, name.clone(), signing_request, purpose)).await?;
        self.0.audit.audit_event(
            "join secret",
            format!("enrolled the operator {name}"),
            &[("operator", &name)],
        );
        Ok(PeerAnswer::Enrolled(certificate, topology))
    }

    async fn execute<T>(&self, typed: TypedRequest<T>) -> ApiResult<T> {
        let (caller, mut request) = (Caller::Program(rustix::process::geteuid().as_raw()), typed.request);
        let peer = self.admit(&caller, &mut request)?.for_join_secret();
        // A peer asks twice a second, which must fill neither log.
        if let Some(Guarded::Action(action, _)) = request.guarded()
            && let Some(id) = self.0.cx.state.read(|state| state.awaited_approval(peer.who(), &action))
        {
            return Err(ApiError::needs_approval(id));
        }
        self.0.execute_and_record(peer, request).await.and_then(typed.read)
    }
}
