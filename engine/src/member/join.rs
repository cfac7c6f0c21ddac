//! How a member joins a group, and how a member with a new token receives the group's keys again.

use std::path::Path;
use std::sync::Arc;

use futures::TryFutureExt;
use futures::future::BoxFuture;
use keyraft_core::domain::{Feature, GroupId, MemberId, TokenCapabilities};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::admission::{
    ExpectChallenge, ExpectDelivery, Invitation, JoinerHello, JoinerIdentity, Nonce, Secrets, invite_proof,
};
use keyraft_protocol::{
    Channel, Delivery, Dependencies, FailureKind, JoinAnswer, JoinRequest, MemberAnswer, MemberRequest,
    Request, Response,
};
use keyraft_state::log::RaftLog;
use keyraft_state::store::Store;
use keyraft_token::Token;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::data_dir::{self, Identity, LockedGeneration};
use super::engine::{transport_hello, transport_identity};
use super::{MemberConfig, StartError, member_info, open_token, random, setup_attempt};
use crate::ceremony::examine_token;
use crate::context::{roster_of, unexpected_answer};
use crate::discovery::SeedAddresses;
use crate::transport::{Directory, JoinConnector, Links, Peers, Pinned, pki};
use crate::{blocking, raft};

/// A joining member does not know the group's level yet. It announces what needs a higher one when it starts.
fn capabilities_for_any_group(token: &Token) -> TokenCapabilities {
    token.profile().at_level(Feature::Base.level())
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinReport {
    /// The group.
    pub group: GroupId,
    pub member: MemberId,
    /// What depends on some of the members from now on.
    pub dependencies: Dependencies,
    /// True if the group is locked: the running member gets the locked SMK only in a ceremony.
    pub needs_ceremony: bool,
}

/// A handshake whose delivery is not decrypted yet.
struct Admitted {
    handshake: ExpectDelivery,
    delivery: Delivery,
    is_locked: bool,
}

/// Joins a group with an invitation. Identity and keys are on disk and in the token when this returns.
/// `serve` does the rest.
pub async fn join(config: &MemberConfig, invitation: Invitation) -> Result<JoinReport, StartError> {
    join_through(config, invitation, &Pinned).await
}

/// [`join`] over other connections to the invitation's addresses.
///
/// # Errors
/// Like [`join`].
pub fn join_through<'a>(
    config: &'a MemberConfig,
    invitation: Invitation,
    connector: &'a dyn JoinConnector,
) -> BoxFuture<'a, Result<JoinReport, StartError>> {
    Box::pin(async move {
        data_dir::check_vacant(&config.dir)?;
        data_dir::prepare(&config.dir)?;
        let tls_key = reuse_or_create_tls_key(config)?;
        let token = open_token(config).await?;
        let joined = join_with(config, &invitation, connector, &token, tls_key).await;
        token.close().await;
        save_identity(config, joined?)
    })
}

/// Checks that an interrupted `join` has made this directory a member of the `invited` group.
pub fn confirm_join(dir: &Path, invited: GroupId) -> Result<(), StartError> {
    let joined = data_dir::load(dir)?.group;
    if joined != invited {
        return Err(StartError::JoinedOtherGroup { dir: dir.into(), joined, invited });
    }
    Ok(())
}

/// The TLS key of an earlier attempt in this data directory, or a new one, which is stored. If the earlier
/// attempt was admitted without learning it, the group recognizes the member by this key.
pub(super) fn reuse_or_create_tls_key(config: &MemberConfig) -> Result<Zeroizing<Vec<u8>>, StartError> {
    let mut attempt = setup_attempt::load(&config.dir)?.unwrap_or_default();
    if let Some(key) = attempt.tls_key {
        return Ok(key);
    }
    let key = pki::new_tls_key()?;
    attempt.tls_key = Some(key.clone());
    setup_attempt::save(&config.dir, &attempt)?;
    Ok(key)
}

fn save_identity(
    config: &MemberConfig,
    (identity, report): (Identity, JoinReport),
) -> Result<JoinReport, StartError> {
    data_dir::save(&config.dir, &identity)?;
    Ok(report)
}

async fn join_with(
    config: &MemberConfig,
    invitation: &Invitation,
    connector: &dyn JoinConnector,
    token: &Token,
    tls_key: Zeroizing<Vec<u8>>,
) -> Result<(Identity, JoinReport), StartError> {
    token.set_group(invitation.group);
    let keys = token.prove_member_keys().await?;
    token.prove_join().await?;
    let signing_request = pki::signing_request(&tls_key)?;
    let tls = pki::key_fingerprint(&tls_key)?;
    let mut attempts = JoinAttempts::new(invitation.members.len());
    for (address, key) in invitation.members.iter().cycle() {
        let joiner =
            JoinerIdentity { group: invitation.group, transport_key: keys.transport_key.clone(), tls };
        let (handshake, hello) = begin_handshake(config, joiner).await?;
        let open_request = JoinRequest::Open {
            invite: Some(invitation.id),
            proof: invite_proof(&invitation.secret, &hello).to_vec(),
            info: Box::new(member_info(config, tls, &keys, capabilities_for_any_group(token))),
            signing_request: signing_request.clone(),
            hello,
        };
        let admitted = async {
            let client = connector.connect(address, *key).await?;
            run_handshake(token, handshake, open_request, |request| {
                client.call(request, limits::OVERALL).err_into()
            })
            .await
        };
        match admitted.await {
            Ok(admitted) => return install_secrets(token, admitted, tls_key).await,
            Err(error @ StartError::Token(_)) => return Err(error),
            // Another member may be the primary. A refusal by the primary is final.
            Err(error @ (StartError::Group(_) | StartError::Handshake(_))) if !is_temporary(&error) => {
                return Err(error);
            }
            Err(error) => {
                if !attempts.continue_after(address, &error).await {
                    break;
                }
            }
        }
    }
    Err(attempts.into_error())
}

/// Gives a member with a new (or cleared) token the group's keys again, authenticated by the member's own TLS
/// identity. The member must not be running. Its store has the current addresses of the others.
pub async fn rejoin_with_new_token(
    config: &MemberConfig,
    log: RaftLog,
    store: Arc<dyn Store>,
) -> Result<JoinReport, StartError> {
    rejoin_through(config, log, store, |old, directory| {
        // The new token cannot decrypt the envelope keys yet.
        Arc::new(Links::new(transport_identity(old, None), transport_hello(old), directory))
    })
    .await
}

/// [`rejoin_with_new_token`] over other connections to the members.
pub async fn rejoin_through(
    config: &MemberConfig,
    mut log: RaftLog,
    store: Arc<dyn Store>,
    peers: impl FnOnce(&Identity, Arc<dyn Directory>) -> Arc<dyn Peers>,
) -> Result<JoinReport, StartError> {
    let mut old = data_dir::load(&config.dir)?;
    let state = raft::read_surviving_log(&mut log, &store).await?.state;
    if state.member(old.member).is_some() {
        old.roster = roster_of(&state);
    }
    if old.roster.0.iter().all(|row| row.member == old.member) {
        return Err(StartError::NoOtherMember(old.member));
    }
    let token = open_token(config).await?;
    let links = peers(&old, Arc::new(SeedAddresses(old.roster.clone())));
    let recovered = request_secrets(config, &old, &token, &*links, state.is_locked()).await;
    token.close().await;
    save_identity(config, recovered?)
}

fn request_secrets<'a>(
    config: &'a MemberConfig,
    old: &'a Identity,
    token: &'a Token,
    links: &'a dyn Peers,
    is_locked: bool,
) -> BoxFuture<'a, Result<(Identity, JoinReport), StartError>> {
    Box::pin(async move {
        token.set_group(old.group);
        let keys = token.prove_member_keys().await?;
        token.prove_join().await?;
        let tls = pki::fingerprint(&old.certificate)?;
        let others: Vec<_> = old.roster.0.iter().filter(|row| row.member != old.member).collect();
        let mut attempts = JoinAttempts::new(others.len());
        for row in others.into_iter().cycle() {
            let admitted = async {
                let joiner =
                    JoinerIdentity { group: old.group, transport_key: keys.transport_key.clone(), tls };
                let (handshake, hello) = begin_handshake(config, joiner).await?;
                let info = Box::new(member_info(config, tls, &keys, capabilities_for_any_group(token)));
                let open_request = JoinRequest::Open {
                    invite: None,
                    proof: Vec::new(),
                    info,
                    signing_request: Vec::new(),
                    hello,
                };
                run_handshake(token, handshake, open_request, |request| {
                    send_join_request(links, row.member, request)
                })
                .await
            };
            match admitted.await {
                Ok(admitted) => {
                    let Identity { level, certificate, tls_key, .. } = old.clone();
                    let (new, report) = install_secrets(token, admitted, tls_key).await?;
                    return Ok((Identity { level, certificate, ..new }, report));
                }
                // A token that is not accepted must not look like an unreachable group.
                Err(StartError::Group(failure)) if is_locked && failure.kind == FailureKind::Refused => {
                    return Err(failure.into());
                }
                Err(error) => {
                    if !attempts.continue_after(&row.address, &error).await {
                        break;
                    }
                }
            }
        }
        Err(attempts.into_error())
    })
}

async fn send_join_request(
    links: &dyn Peers,
    to: MemberId,
    request: JoinRequest,
) -> Result<JoinAnswer, StartError> {
    let request = Request::Member(MemberRequest::RejoinWithNewToken(Box::new(request)));
    match links.call(to, Channel::Calls, request, limits::OVERALL).await {
        Ok(Response::Member(MemberAnswer::RejoinWithNewToken(answer))) => Ok(*answer),
        Ok(Response::Failed(failure)) => Err(failure.into()),
        Ok(_) => Err(unexpected_answer("the member").into()),
        Err(error) => Err(StartError::NoMemberReachable(error.to_string())),
    }
}

async fn begin_handshake(
    config: &MemberConfig,
    joiner: JoinerIdentity,
) -> Result<(ExpectChallenge, Vec<u8>), StartError> {
    let (domain, group) = (config.domain.clone(), joiner.group);
    let key =
        blocking::spawn_blocking(move || domain.key(group)).await.expect("key derivation does not panic");
    Ok(JoinerHello::begin(key, joiner, Nonce(random()?))?)
}

async fn run_handshake<F: Future<Output = Result<JoinAnswer, StartError>>>(
    token: &Token,
    handshake: ExpectChallenge,
    open_request: JoinRequest,
    send: impl Fn(JoinRequest) -> F,
) -> Result<Admitted, StartError> {
    let JoinAnswer::Challenge { challenge, is_locked } = send(open_request).await? else {
        return Err(unexpected_answer("the member").into());
    };
    let (handshake, proof) = handshake.receive(&challenge)?;
    let token = if is_locked { Some(Box::new(examine_token(token).await?)) } else { None };
    let JoinAnswer::Admitted { delivery, notice } = send(JoinRequest::Prove { proof, token }).await? else {
        return Err(unexpected_answer("the member").into());
    };
    if let Some(notice) = notice {
        tracing::warn!(code = Event::VacantPlaces.code(), "{notice}");
    }
    Ok(Admitted { handshake, delivery: *delivery, is_locked })
}

/// Decrypts the delivery, imports the SMKs into the token, and encrypts the envelope keys to the token.
async fn install_secrets(
    token: &Token,
    Admitted { handshake, delivery, is_locked }: Admitted,
    tls_key: Zeroizing<Vec<u8>>,
) -> Result<(Identity, JoinReport), StartError> {
    let Secrets { generations } = handshake.open(&delivery.sealed, delivery.group, delivery.member)?;
    let unlock_key = token.get_or_create_member_keys().await?.unlock_key;
    let mut locked_generations = Vec::with_capacity(generations.len());
    for secrets in generations {
        token.import_smk(secrets.generation, &secrets.wrapped_smk, &secrets.self_blob).await?;
        locked_generations.push(LockedGeneration {
            generation: secrets.generation,
            self_blob: secrets.self_blob,
            locked_envelope_key: secrets.envelope_key.encrypt_to(token, &unlock_key)?,
        });
    }
    let dependencies = delivery.dependencies.unwrap_or_default();
    for warning in &delivery.warnings {
        tracing::warn!(code = Event::DomainsDoNotOverlap.code(), "{warning}");
    }
    let identity = Identity {
        level: Feature::Base.level(),
        group: delivery.group,
        epoch: delivery.epoch,
        member: delivery.member,
        certificate: delivery.certificate,
        tls_key,
        roster: delivery.roster,
        generations: locked_generations,
    };
    let (group, member) = (identity.group, identity.member);
    Ok((identity, JoinReport { group, member, dependencies, needs_ceremony: is_locked }))
}

// Asks the members in turn for admission, and again while the group elects a primary.

/// The failed attempts of the current round, in which each member is asked once.
pub(super) struct JoinAttempts {
    members: usize,
    deadline: Instant,
    reasons: Vec<String>,
    worth_repeating: bool,
    /// A refusal is final, although the other members keep referring to the primary.
    refused: bool,
}

impl JoinAttempts {
    pub(super) fn new(members: usize) -> Self {
        let deadline = Instant::now() + limits::OVERALL;
        Self { members, deadline, reasons: Vec::new(), worth_repeating: false, refused: false }
    }

    /// Records a failure. Returns true when the next member should be asked. Repeating is safe, because the
    /// group recognizes a member that it has admitted.
    pub(super) async fn continue_after(&mut self, address: &str, error: &StartError) -> bool {
        let reason = error.to_string();
        self.reasons.push(if reason.contains(address) { reason } else { format!("{address}: {reason}") });
        self.worth_repeating |= is_temporary(error);
        self.refused |= match error {
            StartError::Group(failure) => {
                matches!(failure.kind, FailureKind::Forbidden | FailureKind::Refused)
            }
            other => matches!(other, StartError::Handshake(_)),
        };
        if self.reasons.len() < self.members {
            return true;
        }
        if self.refused || !std::mem::take(&mut self.worth_repeating) || Instant::now() >= self.deadline {
            return false;
        }
        self.reasons.clear();
        tokio::time::sleep(limits::ELECTION_MAX).await;
        true
    }

    /// The error with the reasons of the last round.
    pub(super) fn into_error(self) -> StartError {
        StartError::NoMemberReachable(self.reasons.join("; "))
    }
}

/// True if a member answered, but the group could not execute the request at that moment.
pub(super) fn is_temporary(error: &StartError) -> bool {
    use FailureKind::{Busy, Deadline, MemberLost, NoQuorum, NotInSync, NotPrimary, Stopping};
    let StartError::Group(failure) = error else { return false };
    matches!(failure.kind, NotPrimary { .. } | NoQuorum | NotInSync | MemberLost | Deadline | Busy | Stopping)
}

#[cfg(test)]
mod tests {
    use keyraft_protocol::ApiError;

    use super::*;

    fn failure(kind: FailureKind) -> StartError {
        StartError::Group(ApiError::new(kind, "the reason"))
    }

    #[tokio::test(start_paused = true)]
    async fn group_without_a_quorum_is_asked_until_the_deadline() {
        let (begun, mut attempts) = (Instant::now(), JoinAttempts::new(2));
        while attempts.continue_after("a:1", &failure(FailureKind::NoQuorum)).await {}
        assert!((limits::OVERALL..2 * limits::OVERALL).contains(&begun.elapsed()));
        assert_eq!(attempts.into_error().to_string().matches("the reason").count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn members_that_refuse_are_asked_once() {
        for second in [FailureKind::Forbidden, FailureKind::NotPrimary { primary: None }] {
            let mut attempts = JoinAttempts::new(2);
            assert!(attempts.continue_after("a:1", &failure(FailureKind::Forbidden)).await);
            assert!(!attempts.continue_after("b:1", &failure(second)).await);
        }
    }
}
