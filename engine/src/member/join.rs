//! How a member joins a group, and how a member with a new token receives the group's keys again.

use super::data_dir::{self, Identity, LockedGeneration};
use super::engine::{transport_hello, transport_identity};
use super::join_attempts::{JoinAttempts, is_temporary};
use super::{MemberConfig, StartError, member_info, open_token, random, setup_attempt};
use crate::admission::{
    ExpectDelivery, Invitation, JoinerHello, JoinerIdentity, Nonce, Secrets, invite_proof,
};
use crate::context::roster_of;
use crate::discovery::SeedAddresses;
use crate::transport::{JoinConnector, Links, Peers, Pinned, pki};
use crate::{blocking, raft};
use keyraft_core::domain::{ClusterEpoch, FeatureLevel, Fingerprint, GroupId, MemberId, Release};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Channel, Delivery, FailureKind, JoinAnswer, JoinRequest, MemberAnswer, MemberRequest, Request, Response,
};
use keyraft_state::raft::LogStorage;
use keyraft_state::store::Store;
use keyraft_token::{MemberKeys, Token};
use std::sync::Arc;
use zeroize::Zeroizing;

/// A joining member does not know the group's level yet. It announces its newer key types when it starts.
const JOIN_LEVEL: FeatureLevel = Release::BUILT.oldest_level;

/// The result of a join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinReport {
    /// The group.
    pub group: GroupId,
    /// This member.
    pub member: MemberId,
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
pub async fn join_through(
    config: &MemberConfig,
    invitation: Invitation,
    connector: &dyn JoinConnector,
) -> Result<JoinReport, StartError> {
    data_dir::check_vacant(&config.dir)?;
    data_dir::prepare(&config.dir)?;
    let tls_key = reuse_or_create_tls_key(config)?;
    let token = open_token(config).await?;
    let joined = join_with(config, &invitation, connector, &token, tls_key).await;
    token.close().await;
    save_identity(config, &joined?)
}

/// The TLS key of an earlier attempt in this data directory, or a new one, which is stored. If the earlier
/// attempt was admitted without learning it, the group recognizes the member by this key.
fn reuse_or_create_tls_key(config: &MemberConfig) -> Result<Zeroizing<Vec<u8>>, StartError> {
    let mut attempt = setup_attempt::load(&config.dir)?.unwrap_or_default();
    if let Some(key) = attempt.tls_key {
        return Ok(key);
    }
    let key = pki::new_tls_key()?;
    attempt.tls_key = Some(key.clone());
    setup_attempt::save(&config.dir, &attempt)?;
    Ok(key)
}

fn save_identity(config: &MemberConfig, identity: &Identity) -> Result<JoinReport, StartError> {
    data_dir::save(&config.dir, identity)?;
    Ok(JoinReport { group: identity.group, member: identity.member })
}

async fn join_with(
    config: &MemberConfig,
    invitation: &Invitation,
    connector: &dyn JoinConnector,
    token: &Token,
    tls_key: Zeroizing<Vec<u8>>,
) -> Result<Identity, StartError> {
    token.set_group(invitation.group);
    let keys = token.get_or_create_member_keys().await?;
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
            info: Box::new(member_info(config, tls, &keys, token, JOIN_LEVEL)),
            signing_request: signing_request.clone(),
            hello,
        };
        let admitted = async {
            let client = connector.connect(address, *key).await?;
            let challenge = into_challenge(client.call(open_request, limits::OVERALL).await?)?;
            let (handshake, proof) = handshake.receive(&challenge)?;
            let delivery = into_delivery(client.call(JoinRequest::Prove { proof }, limits::OVERALL).await?)?;
            Ok::<_, StartError>((handshake, delivery))
        };
        match admitted.await {
            Ok((handshake, delivery)) => {
                return install_secrets(token, handshake, delivery, Some(tls_key), None).await;
            }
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
pub async fn rejoin_with_new_token<L: LogStorage>(
    config: &MemberConfig,
    mut log: L,
    store: Arc<dyn Store>,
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
    let recovered = request_secrets(config, &old, &token).await;
    token.close().await;
    save_identity(config, &recovered?)
}

async fn request_secrets(
    config: &MemberConfig,
    old: &Identity,
    token: &Token,
) -> Result<Identity, StartError> {
    token.set_group(old.group);
    let keys = token.get_or_create_member_keys().await?;
    let tls = pki::fingerprint(&old.certificate)?;
    let links = recovery_links(old);
    let others: Vec<_> = old.roster.0.iter().filter(|row| row.member != old.member).collect();
    let mut attempts = JoinAttempts::new(others.len());
    for row in others.into_iter().cycle() {
        match request_secrets_from(config, old, token, &keys, tls, &links, row.member).await {
            Ok((expect, delivery)) => {
                return install_secrets(token, expect, delivery, None, Some(old)).await;
            }
            Err(error) => {
                if !attempts.continue_after(&row.address, &error).await {
                    break;
                }
            }
        }
    }
    Err(attempts.into_error())
}

fn recovery_links(old: &Identity) -> Arc<Links> {
    // The new token cannot decrypt the envelope keys yet.
    let identity = transport_identity(old, None);
    Arc::new(Links::new(identity, transport_hello(old), Arc::new(SeedAddresses(old.roster.clone()))))
}

async fn request_secrets_from(
    config: &MemberConfig,
    old: &Identity,
    token: &Token,
    keys: &MemberKeys,
    tls: Fingerprint,
    links: &Links,
    to: MemberId,
) -> Result<(ExpectDelivery, Delivery), StartError> {
    let joiner = JoinerIdentity { group: old.group, transport_key: keys.transport_key.clone(), tls };
    let (handshake, hello) = begin_handshake(config, joiner).await?;
    let info = Box::new(member_info(config, tls, keys, token, JOIN_LEVEL));
    let open_request =
        JoinRequest::Open { invite: None, proof: Vec::new(), info, signing_request: Vec::new(), hello };
    let challenge = into_challenge(send_join_request(links, to, open_request).await?)?;
    let (handshake, proof) = handshake.receive(&challenge)?;
    let delivery = into_delivery(send_join_request(links, to, JoinRequest::Prove { proof }).await?)?;
    Ok((handshake, delivery))
}

async fn send_join_request(
    links: &Links,
    to: MemberId,
    request: JoinRequest,
) -> Result<JoinAnswer, StartError> {
    let request = Request::Member(MemberRequest::RejoinWithNewToken(Box::new(request)));
    match links.call(to, Channel::Calls, request, limits::OVERALL).await {
        Ok(Response::Member(MemberAnswer::RejoinWithNewToken(answer))) => Ok(*answer),
        Ok(Response::Failed(failure)) => Err(failure.into()),
        Ok(_) => Err(unexpected_answer().into()),
        Err(error) => Err(StartError::NoMemberReachable(error.to_string())),
    }
}

async fn begin_handshake(
    config: &MemberConfig,
    joiner: JoinerIdentity,
) -> Result<(crate::admission::ExpectChallenge, Vec<u8>), StartError> {
    let (domain, group) = (config.domain.clone(), joiner.group);
    let key =
        blocking::spawn_blocking(move || domain.key(group)).await.expect("key derivation does not panic");
    Ok(JoinerHello::begin(key, joiner, Nonce(random()?))?)
}

fn into_challenge(answer: JoinAnswer) -> Result<Vec<u8>, StartError> {
    match answer {
        JoinAnswer::Challenge { challenge } => Ok(challenge),
        JoinAnswer::Admitted(_) | JoinAnswer::AdmittedWithNotice { .. } => Err(unexpected_answer().into()),
    }
}

fn into_delivery(answer: JoinAnswer) -> Result<Delivery, StartError> {
    match answer {
        JoinAnswer::Admitted(delivery) => Ok(*delivery),
        JoinAnswer::AdmittedWithNotice { delivery, notice } => {
            tracing::warn!(code = Event::VacantPlaces.code(), "{notice}");
            Ok(*delivery)
        }
        JoinAnswer::Challenge { .. } => Err(unexpected_answer().into()),
    }
}

fn unexpected_answer() -> keyraft_protocol::ApiError {
    keyraft_protocol::ApiError::new(FailureKind::Internal, "the member sent an unexpected answer")
}

/// Decrypts the delivery, imports the SMKs into the token, and encrypts the envelope keys to the token.
async fn install_secrets(
    token: &Token,
    handshake: ExpectDelivery,
    delivery: Delivery,
    tls_key: Option<Zeroizing<Vec<u8>>>,
    old: Option<&Identity>,
) -> Result<Identity, StartError> {
    let Secrets { generations } = handshake.open(&delivery.sealed, delivery.group, delivery.member)?;
    let mut locked_generations = Vec::with_capacity(generations.len());
    for secrets in generations {
        token.import_smk(secrets.generation, &secrets.wrapped_smk, &secrets.self_blob).await?;
        locked_generations.push(LockedGeneration {
            generation: secrets.generation,
            self_blob: secrets.self_blob,
            locked_envelope_key: token.encrypt_to_self(secrets.envelope_key.expose()).await?,
        });
    }
    for warning in &delivery.warnings {
        tracing::warn!(code = Event::DomainsDoNotOverlap.code(), "{warning}");
    }
    let epoch: ClusterEpoch = delivery.epoch;
    let (certificate, tls_key) = match (old, tls_key) {
        (Some(old), _) => (old.certificate.clone(), old.tls_key.clone()),
        (None, Some(key)) => (delivery.certificate, key),
        (None, None) => return Err(unexpected_answer().into()),
    };
    Ok(Identity {
        feature_level: old.map_or(Release::current().oldest_level, |old| old.feature_level),
        group: delivery.group,
        epoch,
        member: delivery.member,
        certificate,
        tls_key,
        roster: delivery.roster,
        generations: locked_generations,
    })
}
