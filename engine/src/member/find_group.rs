//! How a machine gets its group from its peers. [`crate::formation`] has the rules.

use super::join::{join_through, reuse_or_create_tls_key};
use super::{InitGroup, MemberConfig, StartError, data_dir};
use crate::context::internal;
use crate::formation::{Decision, EmptyPeer, Formation, Intent, Responder, ask, decide};
use crate::pauses::Pauses;
use crate::transport::{PeerNetwork, pki};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use keyraft_core::domain::{ClusterEpoch, ServingRole};
use keyraft_core::events::Event;
use keyraft_custody::admission::Invitation;
use keyraft_protocol::{
    ApiError, Applicant, BackupSummary, ExpectedGroup, FailureKind, PeerAnswer, PeerRequest,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between two rounds of questions.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause after a failed join. Each leaves an invitation open.
const JOIN_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A single refusal is not final, because the replacement of another member revokes all invitations.
const REFUSALS_MAX: u32 = 4;
/// How soon a changed reason for waiting is logged, and how soon the same one.
const LOG_PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

const NOT_REQUESTED: &str = "no peer has a group. If they have lost it, restore a backup. To create a new, empty \
                             group, run 'keyraft setup --create-now' on this machine";

/// How the search has ended.
#[derive(Debug)]
pub enum Found {
    /// The data directory has a member now.
    Joined,
    /// No peer has a group, and the caller must create this one.
    MustCreate(InitGroup),
}

/// Asks the peers until this machine has joined their group, or has to create it. Without `group`, it takes no part in
/// the creation of one.
pub fn find_group<'a>(
    config: &'a MemberConfig,
    formation: &'a Formation,
    group: Option<InitGroup>,
    network: &'a dyn PeerNetwork,
) -> BoxFuture<'a, Result<Found, StartError>> {
    search(config, formation, group, false, network)
}

/// The same for a machine that has a backup, which prevents a new group. True if it has to restore that backup, and false
/// if it has joined.
pub async fn join_unless_peers_are_empty(
    config: &MemberConfig,
    formation: &Formation,
    group: InitGroup,
    network: &dyn PeerNetwork,
) -> Result<bool, StartError> {
    Ok(matches!(search(config, formation, Some(group), true, network).await?, Found::MustCreate(_)))
}

fn search<'a>(
    config: &'a MemberConfig,
    formation: &'a Formation,
    group: Option<InitGroup>,
    has_backup: bool,
    network: &'a dyn PeerNetwork,
) -> BoxFuture<'a, Result<Found, StartError>> {
    Box::pin(async move {
        data_dir::check_vacant(&config.dir)?;
        data_dir::prepare(&config.dir)?;
        let mut applicant = Applicant {
            name: config.name.clone(),
            tls: pki::key_fingerprint(&reuse_or_create_tls_key(config)?)?,
            domain: config.domain.id(),
            replaces_namesake: formation.rejoin,
            serving_role: ServingRole::Active,
            expects: group.as_ref().map(|group| ExpectedGroup {
                label: group.label.clone(),
                recovery_key: group.recovery_key.clone(),
                is_locked: group.locked,
            }),
        };
        // A machine that remembers a group does not call itself empty.
        let is_blank = group.is_some() && !data_dir::removed::exists(&config.dir)?;
        // A peer that only joins expects no new group, which prevents one, but allows a restore.
        let expects = applicant.expects.clone().filter(|_| is_blank && !formation.only_join && !has_backup);
        applicant.expects.take_if(|_| formation.joins_any_group);
        let otherwise = if is_blank && has_backup { Intent::JoinOrRestore } else { Intent::Wait };
        let intent = expects.as_ref().map_or(otherwise, Intent::Create);
        let (address, peers) = (config.advertise.clone(), formation.peers.clone());
        let answer = PeerAnswer::Empty { address, peers, expects: expects.clone() };
        let empty = Arc::new(EmptyPeer(Responder::new(formation.secret.clone())?, answer));
        let (mut pauses, mut refusals) = (Pauses::new(ROUND_PAUSE, JOIN_PAUSE_MAX), 0);
        loop {
            let request = PeerRequest::Invite(applicant.clone());
            // The port closes before the join begins, so this machine never says that it is empty while it joins.
            let invited = tokio::select! {
                invited = ask_until_decided(&config.advertise, formation, &request, intent, network) => invited?,
                source = network.listen(config.listen, empty.clone()), if is_blank => {
                    return Err(StartError::Listen { address: config.listen.to_string(), source });
                }
            };
            let Some((invitation, role)) = invited else {
                return Ok(Found::MustCreate(group.expect("only a new machine creates a group")));
            };
            applicant.serving_role = role;
            match join_through(config, invitation, network).await {
                Ok(_) => return Ok(Found::Joined),
                Err(error @ StartError::NoMemberReachable(_)) => log_wait(&error),
                Err(error @ (StartError::Group(_) | StartError::Handshake(_))) if refusals < REFUSALS_MAX => {
                    refusals += 1;
                    log_wait(&error);
                }
                Err(error) => return Err(error),
            }
            sleep(pauses.next_pause()).await;
        }
    })
}

/// Asks the peers until this machine may restore this backup for them. An error if one of them has a group.
pub async fn wait_until_peers_are_empty(
    config: &MemberConfig,
    formation: &Formation,
    backup: BackupSummary,
    network: &dyn PeerNetwork,
) -> Result<(), StartError> {
    // Any answer shows whether a peer has a group. Unlike an application, this question changes nothing there.
    let request = PeerRequest::IsRemoved(backup.group, ClusterEpoch(0), backup.member);
    ask_until_decided(&config.advertise, formation, &request, Intent::Restore, network).await.map(drop)
}

/// An invitation, or None if this machine has to create or restore the group.
async fn ask_until_decided(
    own: &str,
    formation: &Formation,
    request: &PeerRequest,
    intent: Intent<'_>,
    network: &dyn PeerNetwork,
) -> Result<Option<(Invitation, ServingRole)>, StartError> {
    let (mut primary, mut logged) = (None, (Instant::now(), String::new()));
    loop {
        // The primary may be a member that this list does not have yet.
        let mut others = formation.peers.clone();
        others.extend(primary.take());
        others.remove(own);
        let ask = |peer: String| async move { (ask(network, &formation.secret, &peer, request).await, peer) };
        let (mut pending, mut answers) =
            (others.into_iter().map(ask).collect::<FuturesUnordered<_>>(), BTreeMap::new());
        while let Some((answer, peer)) = pending.next().await {
            match &answer {
                Ok(PeerAnswer::AskPrimary(address)) => primary = Some(address.clone()),
                Ok(PeerAnswer::Invited(..)) => pending.clear(),
                _ => {}
            }
            answers.insert(peer, answer);
        }
        let decision = match decide(own, &formation.peers, intent, &answers) {
            Decision::Create
                if matches!(intent, Intent::Create(_))
                    && formation.creation_request.as_ref().is_some_and(|file| !file.exists()) =>
            {
                Decision::Wait(NOT_REQUESTED.into())
            }
            decision => decision,
        };
        match decision {
            Decision::Create => return Ok(None),
            Decision::Join(text, role) => {
                return Ok(Some((
                    Invitation::parse(&String::from_utf8_lossy(&text.0)).map_err(internal)?,
                    role,
                )));
            }
            Decision::Refused(why) => return Err(ApiError::new(FailureKind::Forbidden, why).into()),
            Decision::Wait(why) => {
                if logged.0.elapsed() >= if why == logged.1 { LOG_PAUSES.1 } else { LOG_PAUSES.0 } {
                    log_wait(&why);
                    logged = (Instant::now(), why);
                }
            }
        }
        sleep(ROUND_PAUSE).await;
    }
}

fn log_wait(why: &dyn std::fmt::Display) {
    tracing::warn!(code = Event::WaitingForPeers.code(), "this machine waits for its peers: {why}");
}

/// Asks each peer once whether this member was removed. None if no peer with a quorum answers.
pub fn is_removed<'a>(
    identity: &'a data_dir::Identity,
    formation: &'a Formation,
    network: &'a dyn PeerNetwork,
) -> BoxFuture<'a, Option<bool>> {
    Box::pin(async move {
        let request = PeerRequest::IsRemoved(identity.group, identity.epoch, identity.member);
        let mut pending: FuturesUnordered<_> =
            formation.peers.iter().map(|peer| ask(network, &formation.secret, peer, &request)).collect();
        loop {
            if let Ok(PeerAnswer::IsRemoved(is_removed)) = pending.next().await? {
                return Some(is_removed);
            }
        }
    })
}
