//! Admits new members: the primary checks the invitation and the cloning domain, commits the new member, and
//! sends it the SMK. [`crate::admission`] implements the handshake. Here its steps are combined with the log,
//! the token and the CA.

use super::{Core, consensus_failure, token_failure};
use crate::admission::{
    DomainKey, ExpectHello, ExpectProof, GenerationSecrets, HandshakeError, JoinerIdentity, MemberIdentity,
    Nonce, Proven, Secrets, verify_invite_proof,
};
use crate::blocking;
use crate::telemetry::LogThrottle;
use crate::transport::{ConnectionId, pki, random_bytes};
use keyraft_core::domain::{Generation, InviteId, LeaveReason, MemberId, MemberInfo};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, Delivery, FailureKind, JoinAnswer, JoinRequest};
use keyraft_state::{Authority, Command, CommandResult, Rejection, SyncState};
use parking_lot::Mutex;
use std::collections::HashMap;
use tracing::{info, warn};
use zeroize::Zeroizing;

/// A join between its two steps.
struct Pending {
    expect: ExpectProof,
    kind: JoinKind,
}

/// The kind of a join.
enum JoinKind {
    /// A new member with an invitation, or one that was already admitted without having received the answer.
    NewMember { invite: InviteId, info: Box<MemberInfo>, signing_request: Vec<u8> },
    /// An existing member with a new token.
    NewToken { member: MemberId, info: Box<MemberInfo> },
}

/// Joins in progress, one per connection, at most `limits::JOINS_MAX`.
#[derive(Default)]
pub struct Joins {
    pending: Mutex<HashMap<ConnectionId, Pending>>,
    domain: Mutex<Option<DomainKey>>,
    refused: LogThrottle<Refused>,
}

/// A refusal that is logged at most once in a while, because the caller tries again and again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Refused {
    /// An invitation. None for all that the group does not know, because anybody can invent them.
    Invite(Option<InviteId>),
    /// A failed handshake.
    Handshake,
    /// A new token for a member that still runs with its old one.
    Token(MemberId),
}

impl Joins {
    /// Discards the join of a closed connection.
    pub fn forget(&self, connection: ConnectionId) {
        self.pending.lock().remove(&connection);
    }

    fn keep(&self, connection: ConnectionId, pending: Pending) -> Result<(), ApiError> {
        let mut all = self.pending.lock();
        if all.len() >= limits::JOINS_MAX && !all.contains_key(&connection) {
            return Err(ApiError::new(FailureKind::Busy, "too many members are joining at once: try again"));
        }
        all.insert(connection, pending);
        Ok(())
    }
}

impl Core {
    /// Executes one step of a new member's join.
    pub(super) async fn join(
        &self,
        connection: ConnectionId,
        request: JoinRequest,
    ) -> Result<JoinAnswer, ApiError> {
        self.check_is_primary()?;
        match request {
            JoinRequest::Open { invite: Some(invite), proof, info, signing_request, hello } => {
                if self.admitted_before(&info).is_none() {
                    self.verify_invite(invite, &hello, &proof)?;
                }
                if pki::request_fingerprint(&signing_request).ok() != Some(info.tls) {
                    let text = "the signing request is not for the TLS key in the member's record";
                    return Err(ApiError::new(FailureKind::Forbidden, text));
                }
                let kind = JoinKind::NewMember { invite, info: info.clone(), signing_request };
                self.challenge(connection, &info, &hello, kind).await
            }
            JoinRequest::Open { invite: None, .. } => Err(ApiError::new(
                FailureKind::Forbidden,
                "joining needs an invitation: 'keyraft invite' creates one",
            )),
            JoinRequest::Prove { proof } => self.prove(connection, &proof).await,
        }
    }

    /// Executes one step for a member that requests the SMK for a new token.
    pub(super) async fn rejoin_with_new_token(
        &self,
        connection: ConnectionId,
        from: MemberId,
        request: JoinRequest,
    ) -> Result<JoinAnswer, ApiError> {
        self.check_is_primary()?;
        match request {
            JoinRequest::Open { info, hello, .. } => {
                let known = self.state.read(|state| state.member(from).map(|row| row.info.tls));
                if known != Some(info.tls) {
                    return Err(ApiError::new(
                        FailureKind::Forbidden,
                        "the member's record names another TLS key than the group knows",
                    ));
                }
                self.check_silent(from).await?;
                let kind = JoinKind::NewToken { member: from, info: info.clone() };
                self.challenge(connection, &info, &hello, kind).await
            }
            JoinRequest::Prove { proof } => self.prove(connection, &proof).await,
        }
    }

    /// Refuses to send the keys to a new token of a member that still runs with its old one. In that case the
    /// request comes from someone with a copy of its data directory and the domain's secret.
    async fn check_silent(&self, member: MemberId) -> Result<(), ApiError> {
        let last_contact = || self.primary.reports.lock().latest.get(&member).map(|report| report.at);
        let before = last_contact();
        tokio::time::sleep(limits::MEMBER_DEAD).await;
        if last_contact() == before {
            return Ok(());
        }
        let named = self.named(member);
        if self.admission.joins.refused.should_log(Refused::Token(member), self.clock.now()) {
            warn!(
                code = Event::TokenNotProved.code(), %member,
                "a replacement token was refused the group's keys: {named} is running with its own. A copy \
                 of its data directory may be in use"
            );
        }
        let text = format!("{named} is still running with its token: stop it before you replace the token");
        Err(ApiError::new(FailureKind::Forbidden, text))
    }

    fn check_is_primary(&self) -> Result<(), ApiError> {
        let leadership = self.consensus.current_leadership();
        if leadership.leader == Some(self.me) && leadership.ready {
            return Ok(());
        }
        let primary = leadership.leader.filter(|leader| *leader != self.me);
        let at = primary.and_then(|p| self.state.read(|s| s.member(p).map(|row| row.info.address.clone())));
        let text = match at {
            Some(address) => format!("{} is not the primary: ask {address}", self.named(self.me)),
            None => "the group has no primary now: try again".to_string(),
        };
        Err(ApiError::new(FailureKind::NotPrimary { primary }, text))
    }

    /// The member that was admitted with this member record by an earlier attempt whose answer was lost. It
    /// is recognized by its keys: the certificate request is signed with the TLS key, and the SMK is only
    /// sent to the transport key. A member that was ever in sync has received the answer. It is not
    /// readmitted this way, because its disk may have acknowledged entries.
    fn admitted_before(&self, info: &MemberInfo) -> Option<MemberId> {
        let is_same = |row: &keyraft_state::Member| {
            row.sync_state == SyncState::OutOfSync(None)
                && row.info.tls == info.tls
                && row.info.transport_key == info.transport_key
        };
        self.state.read(|state| state.members().find(|(_, row)| is_same(row)).map(|(member, _)| member))
    }

    fn verify_invite(&self, invite: InviteId, hello: &[u8], proof: &[u8]) -> Result<(), ApiError> {
        let now = self.clock.unix();
        let known = self.state.read(|s| s.invite(invite).map(|i| (i.expires, i.secret_hash)));
        let open = known.filter(|(expires, _)| *expires > now);
        if open.is_some_and(|(_, hash)| verify_invite_proof(&hash, hello, proof)) {
            return Ok(());
        }
        if self.admission.joins.refused.should_log(Refused::Invite(known.map(|_| invite)), self.clock.now()) {
            warn!(code = Event::InvitationRefused.code(), %invite, "a join was refused: its invitation is unknown, used, expired, older than the removal of a member, or not proved");
        }
        Err(ApiError::new(FailureKind::Forbidden, Rejection::InviteInvalid))
    }

    async fn challenge(
        &self,
        connection: ConnectionId,
        info: &MemberInfo,
        hello: &[u8],
        kind: JoinKind,
    ) -> Result<JoinAnswer, ApiError> {
        let joiner =
            JoinerIdentity { group: self.group, transport_key: info.transport_key.clone(), tls: info.tls };
        let own_key = self.state.read(|s| s.member(self.me).map(|row| row.info.transport_key.clone()));
        let transport_key = own_key
            .ok_or_else(|| ApiError::new(FailureKind::NotInSync, "this member is not in the group"))?;
        let member = MemberIdentity { group: self.group, member: self.me, transport_key };
        let nonce = Nonce(random_bytes().map_err(|e| ApiError::new(FailureKind::Internal, e))?);
        let domain = self.domain_key().await;
        let step = ExpectHello::new(domain, member).and_then(|expect| expect.receive(hello, &joiner, nonce));
        let (expect, challenge) = step.map_err(|error| self.handshake_failure(&info.name, &error))?;
        self.admission.joins.keep(connection, Pending { expect, kind })?;
        Ok(JoinAnswer::Challenge { challenge })
    }

    fn handshake_failure(&self, name: &str, error: &HandshakeError) -> ApiError {
        if self.admission.joins.refused.should_log(Refused::Handshake, self.clock.now()) {
            warn!(
                code = Event::HandshakeRefused.code(), name, %error,
                "a join was refused during the handshake; no SMK was sent"
            );
        }
        ApiError::new(FailureKind::Forbidden, error)
    }

    /// The key derived from the domain's secret, computed once.
    async fn domain_key(&self) -> DomainKey {
        if let Some(key) = self.admission.joins.domain.lock().clone() {
            return key;
        }
        let (domain, group) = (self.admission.domain.clone(), self.group);
        let key =
            blocking::spawn_blocking(move || domain.key(group)).await.expect("key derivation does not panic");
        self.admission.joins.domain.lock().insert(key).clone()
    }

    async fn prove(&self, connection: ConnectionId, proof: &[u8]) -> Result<JoinAnswer, ApiError> {
        let pending = self.admission.joins.pending.lock().remove(&connection);
        let Some(Pending { expect, kind }) = pending else {
            return Err(ApiError::new(
                FailureKind::BadRequest,
                "the join was not started on this connection",
            ));
        };
        let name = match &kind {
            JoinKind::NewMember { info, .. } | JoinKind::NewToken { info, .. } => info.name.clone(),
        };
        let proven = expect.receive(proof).map_err(|error| self.handshake_failure(&name, &error))?;
        match kind {
            JoinKind::NewMember { invite, info, signing_request } => {
                let member = match self.admitted_before(&info) {
                    Some(member) => member,
                    None => self.admit(invite, info).await?,
                };
                self.deliver(proven, member, &signing_request).await
            }
            JoinKind::NewToken { member, info } => {
                // The content of its old token is lost, so it has to be readmitted to the in-sync set.
                let reason = LeaveReason::TokenFailed("its token was replaced".into());
                let leave = Command::LeaveInSync { member, reason };
                self.consensus.propose(leave).await.map_err(|e| consensus_failure(&e))?;
                self.announce(member, *info).await?;
                // The operator has requested this at the member itself.
                self.propose_simple(Command::RequestReadmission { member }).await?;
                info!(
                    code = Event::TokenReplaced.code(), %member, name,
                    "a member has a new token: sending it the SMK"
                );
                self.deliver(proven, member, &[]).await
            }
        }
    }

    async fn admit(&self, invite: InviteId, info: Box<MemberInfo>) -> Result<MemberId, ApiError> {
        let name = info.name.clone();
        let admit = Command::Admit { invite, at: self.clock.unix(), info };
        match self.consensus.propose(admit).await.map_err(|e| consensus_failure(&e))?.1 {
            CommandResult::Admitted(member) => {
                info!(code = Event::MemberAdmitted.code(), %member, name, "admitted a member");
                Ok(member)
            }
            CommandResult::Rejected(rejection) => Err(super::delete::rejection_failure(&rejection)),
            other => Err(super::delete::unexpected(&other)),
        }
    }

    async fn deliver(
        &self,
        proven: Proven,
        member: MemberId,
        request: &[u8],
    ) -> Result<JoinAnswer, ApiError> {
        let internal = |e: &dyn std::fmt::Display| ApiError::new(FailureKind::Internal, e);
        let smks = self.generations_for(member).await?;
        let mut generations = Vec::with_capacity(smks.len());
        for (generation, self_blob) in smks {
            let recipient = &proven.joiner().transport_key;
            let wrapped = self.local.token.wrap_smk_for(generation, &self_blob, recipient).await;
            let wrapped_smk = wrapped.map_err(|e| token_failure(self.me, &e))?;
            let envelope_key = self.envelope_key(generation)?;
            generations.push(GenerationSecrets { generation, wrapped_smk, envelope_key, self_blob });
        }
        let nonce = random_bytes().map_err(|e| internal(&e))?;
        let sealed = proven.seal(&Secrets { generations }, member, nonce).map_err(|e| internal(&e))?;
        let group = self.state.read(|s| s.group().cloned()).ok_or_else(|| internal(&"no group"))?;
        let certificate = match request {
            [] => Vec::new(),
            request => self.certify(&group.authority, request, member)?,
        };
        Ok(JoinAnswer::Admitted(Box::new(Delivery {
            group: group.id,
            epoch: group.epoch,
            label: group.label,
            member,
            certificate,
            authority: group.authority.certificate,
            roster: self.roster(),
            sealed,
        })))
    }

    /// Signs a new member's certificate with the group's CA.
    fn certify(&self, authority: &Authority, request: &[u8], member: MemberId) -> Result<Vec<u8>, ApiError> {
        let authority_key = self.authority_key(authority)?;
        pki::sign(&authority.certificate, &authority_key, request, member, self.group)
            .map_err(|e| ApiError::new(FailureKind::BadRequest, e))
    }

    pub(super) fn authority_key(&self, authority: &Authority) -> Result<Zeroizing<Vec<u8>>, ApiError> {
        let internal = |e: &dyn std::fmt::Display| ApiError::new(FailureKind::Internal, e);
        let key = self.local.keys.get(Generation(1)).ok_or_else(|| internal(&"no envelope key of g1"))?;
        let context = authority_context(self.group);
        crate::envelope::open_bytes(&key, &context, &authority.sealed_key).map_err(|e| internal(&e))
    }

    /// Updates this member's data in the member list. Returns true if they are up to date.
    pub async fn announce_self(&self, info: &MemberInfo) -> bool {
        let known = self.state.read(|state| state.member(self.me).map(|row| row.info == *info));
        match known {
            Some(true) => return true,
            Some(false) => {}
            None => return false,
        }
        let leader = self.consensus.current_leadership().leader;
        let result = match leader {
            Some(leader) if leader == self.me => self.announce(self.me, info.clone()).await,
            Some(leader) => {
                let request = keyraft_protocol::MemberRequest::Announce(Box::new(info.clone()));
                self.call_member(leader, request, limits::ATTEMPT).await.map(|_| ())
            }
            None => return false,
        };
        if let Err(failure) = result {
            tracing::debug!(%failure, "the primary did not record this member's new details; trying again");
        }
        false
    }

    /// Stores a member's reported data if they differ from the member list.
    pub(super) async fn announce(&self, member: MemberId, info: MemberInfo) -> Result<(), ApiError> {
        let known = self.state.read(|state| state.member(member).map(|row| row.info.clone()));
        match known {
            None => Err(super::delete::rejection_failure(&Rejection::NoSuchMember(member))),
            Some(known) if known.tls != info.tls => Err(ApiError::new(
                FailureKind::Forbidden,
                "a member's TLS key cannot change: let it join as a new one",
            )),
            Some(known) if known == info => Ok(()),
            Some(_) => {
                let command = Command::Announce { member, info: Box::new(info) };
                self.propose_simple(command).await.map(|_| ())
            }
        }
    }
}

/// The context in which the CA's private key is encrypted.
pub fn authority_context(group: keyraft_core::domain::GroupId) -> Vec<u8> {
    [b"keyraft authority key ".as_slice(), &group.0].concat()
}
