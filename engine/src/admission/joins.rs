//! Admits new members. A member with the joining member's cloning domain checks the invitation and the domain, lets the
//! primary commit the new member, and sends it the SMK. That member is the primary itself if possible.
//! [`keyraft_custody::admission`] has the handshake. Here its steps are combined with the log, the token and the CA. A
//! member that cannot answer refers the joining one to a member that can.

use std::collections::{BTreeSet, HashMap};

use keyraft_core::domain::{InviteId, LeaveReason, MemberId, MemberInfo, ServingRole, TokenReport};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::admission::{
    DomainKey, ExpectHello, ExpectProof, GenerationSecrets, HandshakeError, Invitation, JoinerIdentity,
    MemberIdentity, Nonce, Proven, Secrets, verify_invite_proof,
};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Delivery, Dependencies, FailureKind, JoinAnswer, JoinKind, JoinRequest,
    ProvenJoin,
};
use keyraft_state::{Command, CommandResult, LockChange, Phase, Rejection, State, SyncState};
use parking_lot::Mutex;
use tracing::{info, warn};
use zeroize::Zeroizing;

use super::Admission;
use super::domain_store::derive;
use crate::blocking::spawn_blocking;
use crate::context::{calls, in_sync_domains, internal, rejection_failure, token_failure, unexpected};
use crate::keyring::{check_joining_token, find_dependencies, passes_by_value_implicitly};
use crate::telemetry::LogThrottle;
use crate::transport::{ConnectionId, pki, random_bytes};

/// A join between its two steps.
struct Pending {
    expect: ExpectProof,
    join: ProvenJoin,
    /// Empty for a member that keeps its certificate.
    signing_request: Vec<u8>,
}

/// Joins in progress, one per connection, at most `limits::JOINS_MAX`.
#[derive(Default)]
pub struct Joins {
    pending: Mutex<HashMap<ConnectionId, Pending>>,
    refused: LogThrottle<Refused>,
}

impl Joins {
    fn keep(&self, connection: ConnectionId, pending: Pending) -> ApiResult<()> {
        let mut all = self.pending.lock();
        if all.len() >= limits::JOINS_MAX && !all.contains_key(&connection) {
            return Err(ApiError::new(FailureKind::Busy, "too many members are joining at once: try again"));
        }
        all.insert(connection, pending);
        Ok(())
    }
}

fn no_step_of_a_join() -> ApiError {
    ApiError::new(FailureKind::BadRequest, "this request is no step of a join")
}

impl Admission {
    /// Executes one step of a new member's join.
    pub async fn join(&self, connection: ConnectionId, request: JoinRequest) -> ApiResult<JoinAnswer> {
        match request {
            JoinRequest::Open { invite: Some(invite), proof, info, signing_request, hello } => {
                if self.admitted_before(&info).is_none() {
                    self.verify_invite(invite, &hello, &proof)?;
                }
                if pki::request_fingerprint(&signing_request).ok() != Some(info.tls) {
                    let text = "the signing request is not for the TLS key in the member's record";
                    return Err(ApiError::new(FailureKind::Forbidden, text));
                }
                let join = ProvenJoin { kind: JoinKind::NewMember(invite), info };
                self.challenge(connection, join, &hello, signing_request).await
            }
            JoinRequest::Open { invite: None, .. } => Err(ApiError::new(
                FailureKind::Forbidden,
                "joining needs an invitation: 'keyraft invite' creates one",
            )),
            JoinRequest::Prove { proof, token } => {
                self.prove(connection, &proof, token.map(|token| *token)).await
            }
            JoinRequest::Greet | JoinRequest::WithSecret(_) => Err(no_step_of_a_join()),
        }
    }

    /// Executes one step for a member that requests the SMK for a new token.
    pub async fn rejoin_with_new_token(
        &self,
        connection: ConnectionId,
        from: MemberId,
        request: JoinRequest,
    ) -> ApiResult<JoinAnswer> {
        match request {
            JoinRequest::Open { info, hello, .. } => {
                let known = self.cx.state.read(|state| state.member(from).map(|row| row.info.tls));
                if known != Some(info.tls) {
                    return Err(ApiError::new(
                        FailureKind::Forbidden,
                        "the member's record names another TLS key than the group knows",
                    ));
                }
                let join = ProvenJoin { kind: JoinKind::NewToken(from), info };
                self.challenge(connection, join, &hello, Vec::new()).await
            }
            JoinRequest::Prove { proof, token } => {
                self.prove(connection, &proof, token.map(|token| *token)).await
            }
            JoinRequest::Greet | JoinRequest::WithSecret(_) => Err(no_step_of_a_join()),
        }
    }

    /// Refuses to send the keys to a new token of a member that still runs with its old one. In that case the
    /// request comes from someone with a copy of its data directory and the domain's secret.
    async fn check_silent(&self, member: MemberId) -> ApiResult<()> {
        let last_contact = || self.primary.last_reports().get(&member).map(|(at, _)| *at);
        let before = last_contact();
        tokio::time::sleep(limits::MEMBER_DEAD).await;
        if last_contact() == before {
            return Ok(());
        }
        let named = self.cx.named(member);
        if self.joins.refused.should_log(Refused::Token(member), self.cx.clock.now()) {
            warn!(
                code = Event::TokenNotProved.code(), %member,
                "a replacement token was refused the group's keys: {named} is running with its own. A copy \
                 of its data directory may be in use"
            );
        }
        let text = format!("{named} is still running with its token: stop it before you replace the token");
        Err(ApiError::new(FailureKind::Forbidden, text))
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
        self.cx.state.read(|state| state.members().find(|(_, row)| is_same(row)).map(|(member, _)| member))
    }

    fn verify_invite(&self, invite: InviteId, hello: &[u8], proof: &[u8]) -> ApiResult<()> {
        let now = self.cx.clock.unix();
        let known = self.cx.state.read(|s| s.invite(invite).map(|i| (i.expires, i.secret_hash)));
        let open = known.filter(|(expires, _)| *expires > now);
        if open.is_some_and(|(_, hash)| verify_invite_proof(&hash, hello, proof)) {
            return Ok(());
        }
        // Another member may not have applied the invitation yet.
        self.check_is_primary()?;
        if self.joins.refused.should_log(Refused::Invite(known.map(|_| invite)), self.cx.clock.now()) {
            warn!(code = Event::InvitationRefused.code(), %invite, "a join was refused: its invitation is unknown, used, expired, older than the removal of a member, or not proved");
        }
        Err(ApiError::new(FailureKind::Forbidden, Rejection::InviteInvalid))
    }

    async fn challenge(
        &self,
        connection: ConnectionId,
        join: ProvenJoin,
        hello: &[u8],
        signing_request: Vec<u8>,
    ) -> ApiResult<JoinAnswer> {
        self.check_delivers(&join)?;
        let info = &join.info;
        let is_locked = self.cx.state.read(State::is_locked);
        if is_locked {
            // An older release could not decode the challenge.
            let level = self.cx.state.read(|state| state.check_release(info.release));
            level.map_err(|error| rejection_failure(&Rejection::UnsupportedLevel(error)))?;
        }
        let joiner =
            JoinerIdentity { group: self.cx.group, transport_key: info.transport_key.clone(), tls: info.tls };
        let own_key = self.cx.state.read(|s| s.member(self.cx.me).map(|row| row.info.transport_key.clone()));
        let transport_key = own_key
            .ok_or_else(|| ApiError::new(FailureKind::NotInSync, "this member is not in the group"))?;
        let member = MemberIdentity { group: self.cx.group, member: self.cx.me, transport_key };
        let nonce = Nonce(random_bytes().map_err(internal)?);
        let domain = self.domain_key(info).await?;
        let step = ExpectHello::new(domain, member).and_then(|expect| expect.receive(hello, &joiner, nonce));
        let (expect, challenge) = step.map_err(|error| self.handshake_failure(&info.name, &error))?;
        self.joins.keep(connection, Pending { expect, join, signing_request })?;
        Ok(JoinAnswer::Challenge { challenge, is_locked })
    }

    /// The key of the domain that the joining member names. Without such a domain, any other lets the handshake fail.
    async fn domain_key(&self, joiner: &MemberInfo) -> ApiResult<DomainKey> {
        let (own, group) = (self.domains.list(), self.cx.group);
        let domain =
            joiner.domains.first().and_then(|id| own.get(&id.name)).unwrap_or(own.configured()).clone();
        derive(move || domain.key(group)).await
    }

    async fn prove(
        &self,
        connection: ConnectionId,
        proof: &[u8],
        token: Option<TokenReport>,
    ) -> ApiResult<JoinAnswer> {
        let pending = self.joins.pending.lock().remove(&connection);
        let Some(Pending { expect, join, signing_request }) = pending else {
            return Err(ApiError::new(
                FailureKind::BadRequest,
                "the join was not started on this connection",
            ));
        };
        let proven =
            expect.receive(proof).map_err(|error| self.handshake_failure(&join.info.name, &error))?;
        let member = match self.cx.consensus.current_leadership().leader {
            Some(primary) if primary != self.cx.me => self.commit_join_at(primary, join, token).await?,
            _ => self.commit_join(join, token).await?,
        };
        self.deliver(proven, member, &signing_request).await
    }

    /// Lets the primary commit a join, and waits until this member has applied it.
    async fn commit_join_at(
        &self,
        primary: MemberId,
        join: ProvenJoin,
        token: Option<TokenReport>,
    ) -> ApiResult<MemberId> {
        let call = calls::commit_join(join, token);
        let member = self.cx.call_primary(primary, call, limits::OVERALL).await?;
        self.quorum.wait_read_index_with_retry().await?;
        Ok(member)
    }

    /// Commits a join, at the primary. Repeating it returns the same member.
    pub async fn commit_join(&self, join: ProvenJoin, token: Option<TokenReport>) -> ApiResult<MemberId> {
        self.check_is_primary()?;
        if !self.cx.state.read(State::is_locked) {
            return self.commit_member(join).await;
        }
        let token =
            token.ok_or_else(|| ApiError::new(FailureKind::Busy, "the group was just locked: try again"))?;
        let checked = self.cx.state.read(|state| state.check_token(&join.info.name, &token));
        checked.map_err(|rejection| rejection_failure(&rejection))?;
        let member = self.commit_member(join).await?;
        // The member reports its locked SMKs when it runs, and has verified them.
        let token = TokenReport { held: BTreeSet::new(), own_slot: BTreeSet::new(), ..token };
        self.cx.propose_simple(Command::Lock(Box::new(LockChange::Report(member, token)))).await?;
        Ok(member)
    }

    async fn commit_member(&self, ProvenJoin { kind, info }: ProvenJoin) -> ApiResult<MemberId> {
        match kind {
            JoinKind::NewMember(invite) => match self.admitted_before(&info) {
                Some(member) => Ok(member),
                None => {
                    self.check_existing_keys(kind, &info).await?;
                    self.admit(invite, info).await
                }
            },
            JoinKind::NewToken(member) => {
                self.check_silent(member).await?;
                self.check_existing_keys(kind, &info).await?;
                let name = info.name.clone();
                // The content of its old token is lost, so it has to be readmitted to the in-sync set.
                let reason = LeaveReason::TokenFailed("its token was replaced".into());
                let leave = Command::LeaveInSync { member, reason };
                self.cx.propose(leave).await?;
                self.announce(member, *info).await?;
                // The operator has requested this at the member itself.
                self.cx.propose_simple(Command::RequestReadmission { member }).await?;
                info!(
                    code = Event::TokenReplaced.code(), %member, name,
                    "a member has a new token: sending it the SMK"
                );
                Ok(member)
            }
        }
    }

    async fn admit(&self, invite: InviteId, info: Box<MemberInfo>) -> ApiResult<MemberId> {
        let name = info.name.clone();
        let admit = Command::Admit { invite, at: self.cx.clock.unix(), info };
        match self.cx.propose(admit).await? {
            CommandResult::Admitted(member) => {
                info!(code = Event::MemberAdmitted.code(), %member, name, "admitted a member");
                self.cx.log_domain_warnings();
                Ok(member)
            }
            CommandResult::Rejected(rejection) => Err(rejection_failure(&rejection)),
            other => Err(unexpected(&other)),
        }
    }

    async fn deliver(&self, proven: Proven, member: MemberId, request: &[u8]) -> ApiResult<JoinAnswer> {
        let smks = self.keyring.generations_for(member).await?;
        let mut generations = Vec::with_capacity(smks.len());
        for (generation, self_blob) in smks {
            let recipient = &proven.joiner().transport_key;
            let wrapped = self.token.wrap_smk_for(generation, &self_blob, recipient).await;
            let wrapped_smk = wrapped.map_err(|e| token_failure(self.cx.me, &e))?;
            let envelope_key = self.keyring.envelope_key(generation)?;
            generations.push(GenerationSecrets { generation, wrapped_smk, envelope_key, self_blob });
        }
        let nonce = random_bytes().map_err(internal)?;
        let sealed = proven.seal(&Secrets { generations }, member, nonce).map_err(internal)?;
        let group = self.cx.state.read(|s| s.group().cloned()).ok_or_else(|| internal("no group"))?;
        let certificate = match request {
            [] => Vec::new(),
            request => self.access.certify(&group.authority, request, member)?,
        };
        let warnings = self.cx.domain_warnings();
        let dependencies = Some(self.dependencies());
        let delivery = Box::new(Delivery {
            group: group.id,
            epoch: group.epoch,
            label: group.label,
            member,
            certificate,
            roster: self.cx.roster(),
            warnings,
            sealed,
            dependencies,
        });
        // A member with a new token has no signing request, and has its places already.
        let notice = self.cx.state.read(|state| state.places().join_notice(&state.member(member)?.info.name));
        Ok(JoinAnswer::Admitted { delivery, notice: notice.filter(|_| !request.is_empty()) })
    }

    pub async fn invite(&self, life_seconds: u64, serving_role: ServingRole) -> ApiResult<Answer> {
        let secret = Zeroizing::new(random_bytes::<32>().map_err(internal)?);
        let id = InviteId(random_bytes().map_err(internal)?);
        let at = self.cx.clock.unix();
        let expires = keyraft_core::clock::UnixMillis(at.0.saturating_add(life_seconds.saturating_mul(1000)));
        let members = self.cx.state.read(|state| {
            let mut rows: Vec<_> = state.members().collect();
            rows.sort_by_key(|(id, row)| (*id != self.cx.me, row.sync_state != SyncState::InSync));
            // Not all members of a large group fit, so those with a further cloning domain come first.
            let mut domains = BTreeSet::new();
            let (first, rest): (Vec<_>, Vec<_>) = rows.into_iter().partition(|(_, row)| {
                let before = domains.len();
                domains.extend(row.info.domains.iter().cloned());
                domains.len() > before
            });
            let rows = first.into_iter().chain(rest).take(limits::INVITATION_ADDRESSES_MAX);
            rows.map(|(_, row)| (row.info.address.clone(), row.info.tls)).collect()
        });
        let invitation = Invitation { group: self.cx.group, members, id, secret };
        let command =
            Command::Invite { id, secret_hash: invitation.secret_hash(), at, expires, serving_role };
        self.cx.propose_simple(command).await?;
        let text = invitation.to_text().map_err(internal)?;
        Ok(Answer::Invitation(text.to_string()))
    }

    pub fn forget_join(&self, connection: ConnectionId) {
        self.joins.pending.lock().remove(&connection);
    }
}

/// A refusal that is logged at most once in a while, because the caller tries again and again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Refused {
    /// An invitation. None for all that the group does not know, because anybody can invent them.
    Invite(Option<InviteId>),
    Handshake,
    JoinSecret,
    /// A new token for a member that still runs with its old one.
    Token(MemberId),
}

impl Admission {
    pub fn log_wrong_join_secret(&self) {
        if self.joins.refused.should_log(Refused::JoinSecret, self.cx.clock.now()) {
            warn!(code = Event::JoinSecretRefused.code(), "a caller was refused: it has another join secret");
        }
    }

    fn handshake_failure(&self, name: &str, error: &HandshakeError) -> ApiError {
        if self.joins.refused.should_log(Refused::Handshake, self.cx.clock.now()) {
            warn!(
                code = Event::HandshakeRefused.code(), name, %error,
                "a join was refused during the handshake; no SMK was sent"
            );
        }
        ApiError::new(FailureKind::Forbidden, error)
    }

    /// Refers the joining member to those that have its domain, unless this member delivers the keys. If none has
    /// it, the handshake fails at the primary.
    fn check_delivers(&self, join: &ProvenJoin) -> ApiResult<()> {
        let mut in_sync = self.cx.state.read(in_sync_domains);
        if let JoinKind::NewToken(member) = join.kind {
            in_sync.0.remove(&member);
        }
        let sharing: Vec<MemberId> = in_sync.sharing(&join.info.domains).collect();
        let primary = self.cx.consensus.current_leadership().leader;
        if sharing.is_empty() || primary.is_none_or(|primary| sharing.contains(&primary)) {
            return self.check_is_primary();
        }
        if sharing.contains(&self.cx.me) {
            return Ok(());
        }
        let others: Vec<String> = sharing.into_iter().map(|member| self.cx.named(member)).collect();
        let text = format!("only {} can deliver the keys in this cloning domain", others.join(" or "));
        Err(ApiError::new(FailureKind::NotPrimary { primary }, text))
    }

    pub(super) fn check_is_primary(&self) -> ApiResult<()> {
        let leadership = self.cx.consensus.current_leadership();
        if leadership.leader == Some(self.cx.me) && leadership.ready {
            return Ok(());
        }
        let primary = leadership.leader.filter(|leader| *leader != self.cx.me);
        let at =
            primary.and_then(|p| self.cx.state.read(|s| s.member(p).map(|row| row.info.address.clone())));
        let text = match at {
            Some(address) => format!("{} is not the primary: ask {address}", self.cx.named(self.cx.me)),
            None => "the group has no primary now: try again".to_string(),
        };
        Err(ApiError::new(FailureKind::NotPrimary { primary }, text))
    }
}

// Whether a joining member's token supports the group's keys, and which keys only some members will have.

impl Admission {
    /// See [`check_joining_token`].
    pub(super) async fn check_existing_keys(&self, kind: JoinKind, joiner: &MemberInfo) -> ApiResult<()> {
        // After a start, the index of objects is complete only later than the state.
        self.quorum.wait_read_index().await?;
        let (pinned, keyring) = (self.cx.consensus.pin_applied(), self.keyring.clone());
        let (index, joiner) = (self.index.clone(), joiner.clone());
        let check = spawn_blocking(move || {
            let state = &pinned.state;
            let mut kept = keyring.kept_keys(state.deleted().kept_after(None))?;
            if let JoinKind::NewToken(member) = kind
                && let Some(old) = state.member(member)
            {
                kept.retain(|(_, entry)| entry.unsupported_by(&old.info.profile).is_none());
            }
            let needed = state.objects().filter(|(_, row)| match kind {
                JoinKind::NewMember(_) => row.class.is_resident() && !matches!(row.phase, Phase::Deleting(_)),
                JoinKind::NewToken(member) => row.is_held_by(member),
            });
            let keys = needed.filter_map(|(object, _)| Some((object, index.entry(object)?))).chain(kept);
            let (partial_keys, needs_option) =
                (state.options().partial_keys, passes_by_value_implicitly(state));
            check_joining_token(&joiner.name, &joiner.profile, keys, partial_keys, needs_option)
        });
        check.await.map_err(internal)?
    }

    /// What depends on some of the members after an admission.
    pub(super) fn dependencies(&self) -> Dependencies {
        self.cx.state.read(|state| find_dependencies(state, &self.index.catalog(), true, &Default::default()))
    }
}
