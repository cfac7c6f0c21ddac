//! The store of a stopped member as the source of a new epoch: whether it may be that, and what would be lost.

use super::{KeySource, StateSource, begin_epoch};
use crate::context::roster_of;
use crate::discovery::SeedAddresses;
use crate::member::backup::{envelope_key, other_key};
use crate::member::data_dir::{self, Identity};
use crate::member::engine::{transport_hello, transport_identity};
use crate::member::unlock::unlock;
use crate::member::{MemberConfig, StartError, open_token};
use crate::raft;
use crate::raft::SurvivingLog;
use crate::transport::{Directory, JoinConnector, Links, Peers, Pinned};
use futures::future::join_all;
use keyraft_core::domain::{
    CloningKey, ClusterEpoch, GroupId, MemberId, Place, Release, Replication, WrapAlgorithm,
};
use keyraft_core::limits;
use keyraft_custody::envelope;
use keyraft_protocol::{Channel, Hello, MemberRequest, Request, Roster, RosterRow};
use keyraft_state::log::RaftLog;
use keyraft_state::store::Store;
use keyraft_state::{Phase, State, SyncState};
use keyraft_token::RecoveryKey;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Missing keys that `force-quorum` lists by name.
const FORCED_NAMED_MAX: usize = 100;

/// What the survivor has, what is lost, and reasons not to continue. The operator reads this before
/// confirming.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryCheck {
    pub group: GroupId,
    /// The survivor.
    pub member: MemberId,
    /// The current cluster epoch.
    pub epoch: ClusterEpoch,
    /// The new cluster epoch.
    pub next: ClusterEpoch,
    /// Keys and other objects that remain.
    pub objects: usize,
    /// The members that are removed: id, name, address, and whether one answers at that address.
    pub lost: Vec<(MemberId, String, String, bool)>,
    /// What is or may be lost, and what else to know, one sentence each.
    pub warnings: Vec<String>,
}

/// The survivor's store, and the result of the check.
pub struct RecoveryPlan {
    surviving_log: SurvivingLog,
    keys: KeySource,
    check: RecoveryCheck,
    log: RaftLog,
    store: Arc<dyn Store>,
}

impl RecoveryPlan {
    /// Reads the store of a member that is not running, and asks the other members whether they are alive.
    /// Changes nothing. Refused if the members that answer form a quorum.
    pub async fn examine(
        config: &MemberConfig,
        log: RaftLog,
        store: Arc<dyn Store>,
    ) -> Result<Self, StartError> {
        Self::examine_through(config, log, store, links).await
    }

    /// [`Self::examine`] over other connections to the members.
    pub async fn examine_through(
        config: &MemberConfig,
        mut log: RaftLog,
        store: Arc<dyn Store>,
        peers: impl FnOnce(&Identity, ClusterEpoch, Arc<dyn Directory>) -> Arc<dyn Peers>,
    ) -> Result<Self, StartError> {
        let (identity, surviving_log, epoch) = read_survivor(config, &mut log, &store).await?;
        let (me, state) = (identity.member, &surviving_log.state);
        let others: Vec<RosterRow> = roster_of(state).0.into_iter().filter(|row| row.member != me).collect();
        // The two epochs differ because this procedure was interrupted before: it is safe to finish it.
        let same_epoch = identity.epoch == epoch;
        if same_epoch && surviving_log.voters == BTreeSet::from([me]) {
            return Err(StartError::OnlyVoter(me));
        }
        let links = peers(&identity, epoch, Arc::new(SeedAddresses(Roster(others.clone()))));
        let reachable = reachable_members(&*links, &others).await;
        let reachable_voters =
            surviving_log.voters.iter().filter(|m| **m == me || reachable.contains(m)).count();
        if same_epoch && reachable_voters * 2 > surviving_log.voters.len() {
            return Err(StartError::QuorumReachable(reachable.into_iter().collect()));
        }
        if state.replication() == Replication::Cloning
            && state.token_lacks_clones(Some(cloning_key(config, &identity).await?))
        {
            return Err(StartError::KeysNotCloned(me));
        }
        if state.is_locked() && lacks_locked_smk(config, &identity, state).await? {
            return Err(StartError::NoLockedSmk(me));
        }
        let mut check = check_recovery(&identity, &surviving_log, epoch, &reachable);
        check.warnings.extend(missing_generations(&identity, state));
        let unsupported = unsupported_keys(config, &identity, &surviving_log, &*store).await;
        check.warnings.extend(unsupported.unwrap_or_else(|error| {
            Some(format!("the token of {me} may not support all keys, and cannot be asked: {error}"))
        }));
        Ok(Self { surviving_log, keys: KeySource::OwnToken(Box::new(identity)), check, log, store })
    }

    /// Like [`Self::examine`] for a group that has lost all of its tokens, so it needs none. Refused while another
    /// member is running, because that one may still have a token with the keys, unless the operator gives up the others.
    pub async fn examine_restore(
        config: &MemberConfig,
        recovery: RecoveryKey,
        discard_others: bool,
        log: RaftLog,
        store: Arc<dyn Store>,
    ) -> Result<Self, StartError> {
        Self::examine_restore_through(config, recovery, discard_others, log, store, &Pinned).await
    }

    /// [`Self::examine_restore`] over other connections to the members.
    pub async fn examine_restore_through(
        config: &MemberConfig,
        recovery: RecoveryKey,
        discard_others: bool,
        mut log: RaftLog,
        store: Arc<dyn Store>,
        connector: &dyn JoinConnector,
    ) -> Result<Self, StartError> {
        let (identity, surviving_log, epoch) = read_survivor(config, &mut log, &store).await?;
        let complete = surviving_log.state.complete_recovery_keys();
        if !complete.iter().any(|key| key == recovery.public()) {
            return Err(other_key(complete));
        }
        for smk in surviving_log.state.smks() {
            envelope_key(smk, &recovery)?;
        }
        let running = running_members(&surviving_log.state, identity.member, connector).await;
        if !running.is_empty() && !discard_others {
            return Err(StartError::OtherMembersRunning(running));
        }
        let running = running.into_iter().map(|(member, _)| member).collect();
        let check = check_recovery(&identity, &surviving_log, epoch, &running);
        let keys = KeySource::RecoveryKey { key: Arc::new(recovery), accepted: Vec::new() };
        Ok(Self { surviving_log, keys, check, log, store })
    }

    /// Accepts the new token of the member with one of these names for a locked group, even if it has ways out.
    #[must_use]
    pub fn accepting(mut self, names: &[String]) -> Self {
        if let KeySource::RecoveryKey { accepted, .. } = &mut self.keys {
            *accepted = names.to_vec();
        }
        self
    }

    /// What the operator should read before confirming.
    pub fn check(&self) -> &RecoveryCheck {
        &self.check
    }

    /// Begins the new epoch. If it is interrupted at any point, repeating it finishes it.
    pub async fn force_new_cluster(self, config: &MemberConfig) -> Result<RecoveryCheck, StartError> {
        let Self { surviving_log, keys, check, log, store } = self;
        let notice = match keys {
            KeySource::OwnToken(_) => format!("'keyraft force-quorum': {check}"),
            KeySource::RecoveryKey { .. } => format!("'keyraft force-restore --recovery-key': {check}"),
        };
        let state = StateSource { member: check.member, log: surviving_log, backup: None, notice };
        begin_epoch(config, state, keys, log, store).await?;
        Ok(check)
    }
}

/// The epoch is that of the store. The identity has the next one after an interruption.
async fn read_survivor(
    config: &MemberConfig,
    log: &mut RaftLog,
    store: &Arc<dyn Store>,
) -> Result<(Identity, SurvivingLog, ClusterEpoch), StartError> {
    let identity = data_dir::load(&config.dir)?;
    let surviving_log = raft::read_surviving_log(log, store).await?;
    let state = &surviving_log.state;
    state.check_release(Release::current())?;
    let group = state.group().filter(|_| state.member(identity.member).is_some());
    let epoch = group.ok_or(StartError::NotInGroup)?.epoch;
    Ok((identity, surviving_log, epoch))
}

/// A warning for each generation of the state that the survivor's token never received, because it is too new.
fn missing_generations(identity: &Identity, state: &State) -> Vec<String> {
    let me = identity.member;
    let missing = state.smks().map(|smk| smk.generation).filter(|generation| {
        identity.generations.iter().all(|row| row.generation != *generation)
            && !state.rotation().copies.contains_key(&(me, *generation))
    });
    missing
        .map(|generation| {
            let objects = state.contents().filter(|content| content.generation == generation).count();
            format!(
                "{me} lacks generation {generation} of the SMK, so {objects} objects cannot be used, and logins and \
                 changes may fail. Continue with another member, or with 'keyraft force-restore --recovery-key'"
            )
        })
        .collect()
}

/// A warning about the keys that the survivor has joined without. Only their envelopes show their types, so the token is
/// opened if another member's supports more.
async fn unsupported_keys(
    config: &MemberConfig,
    identity: &Identity,
    log: &SurvivingLog,
    store: &dyn Store,
) -> Result<Option<String>, StartError> {
    let (me, state) = (identity.member, &log.state);
    let own = &state.member(me).ok_or(StartError::NotInGroup)?.info.profile;
    if state.members().map(|(_, row)| &row.info.profile).all(|other| {
        other.supported_key_types.is_subset(&own.supported_key_types)
            && other.supported_in_memory.iter().all(|key| own.supports(*key, true).is_ok())
            && (own.exact_lengths || !other.exact_lengths)
    }) {
        return Ok(None);
    }
    let token = open_token(config).await?;
    token.set_group(identity.group);
    let keys = unlock(&token, identity).await;
    token.close().await;
    let (keys, in_log) =
        (keys?, log.contents.iter().map(|(name, sealed)| (*name, sealed)).collect::<BTreeMap<_, _>>());
    let needed = state.objects().filter(|(_, row)| row.phase == Phase::Active && row.is_held_by(me));
    let kept =
        state.deleted().kept_after(None).map(|row| (row.content, " (deleted: see 'keyraft key purge')"));
    let unsupported = needed.map(|(_, row)| (row.content, "")).chain(kept).filter_map(|(name, note)| {
        let sealed = in_log.get(&name).copied().cloned().or_else(|| store.content(name).ok()?)?;
        let content = envelope::open(&keys.get(name.generation)?, identity.group, name, &sealed).ok()?;
        let by_value = content.wrapped.as_ref()?.algorithm == WrapAlgorithm::InEnvelope;
        own.supports(content.record.algorithm?, by_value).is_err().then(|| format!("{}{note}", name.object))
    });
    Ok(unsupported_warning(me, &unsupported.collect::<Vec<_>>()))
}

fn unsupported_warning(me: MemberId, objects: &[String]) -> Option<String> {
    let count = objects.len();
    let ids = objects[..count.min(FORCED_NAMED_MAX)].join(", ");
    (count > 0).then(|| {
        format!(
            "the token of {me} does not support {count} of the keys. They cannot be used until a member \
             joins whose token supports them: {ids}"
        )
    })
}

/// The cloning key of the survivor's token. Its state may still show that of a token that was replaced.
async fn cloning_key(config: &MemberConfig, identity: &Identity) -> Result<CloningKey, StartError> {
    let token = open_token(config).await?;
    token.set_group(identity.group);
    let key = match unlock(&token, identity).await {
        Ok(_) => token.get_or_create_cloning_key().await.map_err(StartError::from),
        Err(error) => Err(error),
    };
    token.close().await;
    key
}

/// Asks the survivor's token, because its state may be older or newer.
async fn lacks_locked_smk(
    config: &MemberConfig,
    identity: &Identity,
    state: &State,
) -> Result<bool, StartError> {
    let token = open_token(config).await?;
    token.set_group(identity.group);
    let verified =
        join_all(Vec::from_iter(state.locked_smks().map(|smk| token.verify_locked_smk(smk)))).await;
    let held = token.locked_smks();
    token.close().await;
    verified.into_iter().try_for_each(|result| result.map(drop))?;
    Ok(state.needs_locked_smk(|smk| !held.contains(&smk)))
}

/// Connections that only show who answers.
fn links(identity: &Identity, epoch: ClusterEpoch, directory: Arc<dyn Directory>) -> Arc<dyn Peers> {
    // Members that would refuse this release as too old are alive too.
    let release = Release::current().claiming_all_levels();
    let hello = Hello { epoch, release, ..transport_hello(identity) };
    // Only whether someone answers matters, so the token stays closed.
    Arc::new(Links::new(transport_identity(identity, None), hello, directory))
}

/// The other members that answer as members of this group.
async fn reachable_members(links: &dyn Peers, others: &[RosterRow]) -> BTreeSet<MemberId> {
    let members: Vec<MemberId> = others.iter().map(|row| row.member).collect();
    // A slow name server must not make a running member look lost.
    join_all(members.iter().map(|member| links.wait_for_lookup(*member))).await;
    let replies = members.into_iter().map(|member| {
        let reply =
            links.call(member, Channel::Calls, Request::Member(MemberRequest::Failures), limits::ATTEMPT);
        async move { reply.await.is_ok().then_some(member) }
    });
    let reachable = join_all(replies).await.into_iter().flatten().collect();
    links.close();
    reachable
}

/// The other members that answer with their TLS keys.
async fn running_members(
    state: &State,
    me: MemberId,
    connector: &dyn JoinConnector,
) -> Vec<(MemberId, String)> {
    let others = state.members().filter(|(id, _)| *id != me);
    let attempts = others.map(|(id, row)| async move {
        let address = &row.info.address;
        let is_running =
            tokio::time::timeout(limits::ATTEMPT, connector.is_running(address, row.info.tls)).await;
        matches!(is_running, Ok(true)).then(|| (id, address.clone()))
    });
    join_all(attempts).await.into_iter().flatten().collect()
}

fn check_recovery(
    identity: &Identity,
    surviving_log: &SurvivingLog,
    epoch: ClusterEpoch,
    reachable: &BTreeSet<MemberId>,
) -> RecoveryCheck {
    let (me, state) = (identity.member, &surviving_log.state);
    let lost: Vec<(MemberId, String, String, bool)> = state
        .members()
        .filter(|(id, _)| *id != me)
        .map(|(id, row)| (id, row.info.name.clone(), row.info.address.clone(), reachable.contains(&id)))
        .collect();
    let mut warnings = vec![
        "changes that only the removed members have are lost: keys created, changed or deleted, and PINs \
         set, while this member was away. Keys that were deleted during that time exist again"
            .to_string(),
    ];
    match state.member(me).map(|row| &row.sync_state) {
        Some(SyncState::InSync) => {}
        _ => warnings.push(format!(
            "{me} was not in sync, so it may lack keys that applications already use. Before you continue, \
             look for a member that was in sync"
        )),
    }
    if surviving_log.uncertain > 0 {
        warnings.push(format!(
            "the last {} entries of its log may never have been committed. They are kept and count as \
             committed",
            surviving_log.uncertain
        ));
    }
    if state.is_locked() {
        warnings.push(
            "the lost tokens keep the locked SMK: replace it with 'keyraft ceremony request --rotate'".into(),
        );
    }
    let pending = state.pending().count();
    if pending > 0 {
        warnings.push(format!("{pending} changes were in progress. This member finishes them"));
    }
    let unsupported: Vec<String> = state
        .objects()
        .filter(|(_, row)| row.phase == Phase::Active && row.excluded.contains_key(&me))
        .map(|(id, _)| id.to_string())
        .collect();
    warnings.extend(unsupported_warning(me, &unsupported));
    let places = state.places();
    for (id, name, ..) in &lost {
        let left = places.of(*id);
        if !left.is_empty() {
            warnings.push(format!(
                "the places of {id} go to a member that joins as '{name}': {}",
                Place::list(&left)
            ));
        }
    }
    for (id, name, address, _) in lost.iter().filter(|(.., is_running)| *is_running) {
        warnings.push(format!(
            "{id} ('{name}') answers at {address}: shut it down permanently first, or applications continue \
             to use it"
        ));
    }
    RecoveryCheck {
        group: identity.group,
        member: me,
        epoch,
        next: ClusterEpoch(epoch.0 + 1),
        objects: state.active_count(),
        lost,
        warnings,
    }
}

impl std::fmt::Display for RecoveryCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { group, member, epoch, next, objects, lost, warnings } = self;
        writeln!(
            f,
            "{member} becomes the only member of group {group}. The cluster epoch changes from {epoch} to \
             {next}."
        )?;
        writeln!(
            f,
            "{objects} objects are kept. These members are removed, and can only join again as new members:"
        )?;
        for (id, name, address, is_running) in lost {
            let status = if *is_running { " (still running)" } else { "" };
            writeln!(f, "  {id} ('{name}') at {address}{status}")?;
        }
        warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))
    }
}
