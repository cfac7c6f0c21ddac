//! A new cluster epoch: the group continues with one member, and without the agreement of the others.
//!
//! Raft cannot replace a lost majority, so an operator has to. The group keeps its id, its objects and its clients. A new
//! id would mean encrypting every envelope again, and a new certificate for every application, at the moment when time
//! matters most. What changes is the epoch, which every hello names: members of different epochs refuse each other, so
//! those that were believed lost can neither outvote the new group nor mix their history into it.
//!
//! [`begin_epoch`] does this for every command. They differ only in where the state and the keys come from:
//!
//! | command | state | keys |
//! | --- | --- | --- |
//! | `force-quorum` | the member's store | its own token |
//! | `force-restore` | the member's store | the recovery key |
//! | `backup restore`, `setup --restore` | a [backup](super::backup) | the recovery key |
//!
//! # The state
//!
//! A store gives the state after its whole log. The survivor cannot know whether the last entries were committed, and
//! keeping one that was not does less harm than dropping one that was acknowledged. [`RecoveryPlan`] first tells the
//! operator what may be lost, and refuses while the old group could still go on.
//!
//! # The keys
//!
//! The recovery key puts the SMKs into a new token, and opens the CA, which certifies a new TLS key. The member imports
//! the objects when it starts, like any member whose token lacks them. Such a group may have forgotten revocations, so
//! it begins with its clients suspended.
//!
//! # Interruptions
//!
//! The file `identity` says that a directory has a member, and of which epoch. So the order of the writes depends on the
//! source of the state:
//!
//! - A survivor gets its identity first. That locks the old members out, so one epoch never has two primaries. A member
//!   whose identity is ahead of its store does not start, and repeating the command finishes the change.
//! - A restored member gets its identity last. An interrupted restore leaves no member, and begins again.
//!
//! # The earlier epoch
//!
//! Applications may remember the ids of lost objects and partitions, so new ids begin after a random gap. Two
//! restores of one backup give their members the same ids, which does no harm, because members are recognized by
//! their keys. A restored group calls the addresses of its old members, to notice those that still run. The verdict
//! of such a member does not change, because the caller cannot prove its claim.

mod new_token; // the keys, from the recovery key
mod survivor; // the state, from a member's store

use super::data_dir::{self, Identity};
use super::{MemberConfig, StartError, VerifiedBackup, open_token, random};
use crate::blocking::spawn_blocking;
use crate::local_changes::{LocalChangeList, LocalChanges};
use crate::raft::{ConsensusError, SurvivingLog};
use crate::transport::pki;
use futures::future::BoxFuture;
use keyraft_core::domain::{
    ClusterEpoch, Generation, MemberId, MemberInfo, ObjectId, Release, WrapAlgorithm,
};
use keyraft_core::events::Event;
use keyraft_custody::backup::BackupError;
use keyraft_protocol::{BackupSummary, Roster, RosterRow};
use keyraft_state::log::RaftLog;
use keyraft_state::store::Store;
use keyraft_token::{RecoveryKey, Token};
use new_token::RestoredMember;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
pub use survivor::{RecoveryCheck, RecoveryPlan};

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The backup. The new member has the id of the member that created it.
    pub backup: BackupSummary,
    pub epoch: ClusterEpoch,
    /// The keys that the new token does not support, with the reason. The group keeps them for other members.
    pub unsupported: BTreeMap<ObjectId, String>,
    /// The kept deleted keys that the token does not support.
    pub unsupported_kept: Vec<ObjectId>,
}

/// The group as it was, and the member that continues it.
struct StateSource {
    member: MemberId,
    log: SurvivingLog,
    /// Has the envelopes if the store is empty.
    backup: Option<VerifiedBackup>,
    /// Names the command for the log of the next start.
    notice: String,
}

enum KeySource {
    /// The member's token has them, and opens this identity.
    OwnToken(Box<Identity>),
    /// `accepted` names the members whose tokens a locked group accepts despite their ways out.
    RecoveryKey { key: Arc<RecoveryKey>, accepted: Vec<String> },
}

struct NewEpoch {
    epoch: ClusterEpoch,
    /// The keys of a backup that the token does not support, each with the reason.
    unsupported: BTreeMap<ObjectId, String>,
    unsupported_kept: Vec<ObjectId>,
}

impl VerifiedBackup {
    /// Creates a member from this backup, in a vacant data directory with an empty store.
    pub async fn restore(
        self,
        config: &MemberConfig,
        log: RaftLog,
        store: Arc<dyn Store>,
    ) -> Result<RestoreReport, StartError> {
        self.check_confirmed()?;
        data_dir::check_vacant(&config.dir)?;
        let backup = self.summary();
        let keys = KeySource::RecoveryKey { key: self.recovery_key(), accepted: self.accepted.clone() };
        let state = StateSource {
            member: backup.member,
            log: SurvivingLog::of_backup(self.reader.checkpoint().clone()),
            notice: format!("'keyraft backup restore', with a backup of log index {}", backup.index),
            backup: Some(self),
        };
        let NewEpoch { epoch, unsupported, unsupported_kept } =
            begin_epoch(config, state, keys, log, store).await?;
        Ok(RestoreReport { backup, epoch, unsupported, unsupported_kept })
    }
}

fn begin_epoch(
    config: &MemberConfig,
    mut source: StateSource,
    keys: KeySource,
    mut log: RaftLog,
    store: Arc<dyn Store>,
) -> BoxFuture<'_, Result<NewEpoch, StartError>> {
    Box::pin(async move {
        let (member, dir) = (source.member, &config.dir);
        let (mut identity, mut info) = match keys {
            KeySource::OwnToken(identity) => {
                (*identity, source.log.state.member(member).ok_or(StartError::NotInGroup)?.info.clone())
            }
            KeySource::RecoveryKey { key, accepted } => {
                let token = open_token(config).await?;
                let restored = restore_token(config, &token, &mut source, &key, &accepted).await;
                token.close().await;
                restored?
            }
        };
        let StateSource { log: mut old, backup, notice, .. } = source;
        identity.epoch = ClusterEpoch(old.state.group().ok_or(StartError::NotInGroup)?.epoch.0 + 1);
        // An interrupted `recover` may have given the member a certificate that the member list does not have.
        info.tls = pki::fingerprint(&identity.certificate)?;
        info.release = Release::current();
        identity.roster = Roster(vec![RosterRow { member, address: info.address.clone(), tls: info.tls }]);
        let save_identity =
            || data_dir::save_force_notice(dir, &notice).and_then(|()| data_dir::save(dir, &identity));

        let mut new =
            NewEpoch { epoch: identity.epoch, unsupported: BTreeMap::new(), unsupported_kept: Vec::new() };
        let Some(mut backup) = backup else {
            save_identity()?;
            old.force_new_cluster(member, info, &mut log, &store).await?;
            return Ok(new);
        };
        for (object, reason) in store_objects(&mut backup, &*store, &info)? {
            match old.state.deleted().kept(object) {
                Some(_) => new.unsupported_kept.push(object),
                None => drop(new.unsupported.insert(object, reason)),
            }
        }
        old.state.count_as_backed_up(backup.summary().created);
        old.state.reset_exclusions(member, &new.unsupported);
        old.force_new_cluster(member, info, &mut log, &store).await?;
        // The member that created the backup had the same id, and so the same handles in its own slot.
        let skipped = u32::from_be_bytes(random()?);
        let own_slot = LocalChanges::open(dir, identity.group, member, Arc::default())?;
        let empty = own_slot.list();
        own_slot.save(&empty, LocalChangeList::new(identity.group, member).skipping_ids(skipped))?;
        save_identity()?;
        Ok(new)
    })
}

/// Puts the group's SMKs into the token, and records that in the state. Returns the member as it is with this token.
async fn restore_token(
    config: &MemberConfig,
    token: &Token,
    StateSource { member, log, backup, .. }: &mut StateSource,
    recovery: &Arc<RecoveryKey>,
    accepted: &[String],
) -> Result<(Identity, MemberInfo), StartError> {
    let (member, state) = (*member, &log.state);
    let group = state.group().ok_or(StartError::NotInGroup)?;
    token.set_group(group.id);
    let own_smks = token.stored_smks();
    // The member would destroy what a backup lacks when it starts, and those may be the last copies.
    if let Some(backup) = backup
        && (own_smks.iter().any(|generation| !backup.keys.contains_key(generation))
            || token.locked_smks().iter().any(|smk| !state.lock().smks.contains_key(smk))
            || token.imported_objects().iter().any(|object| state.object(*object).is_none()))
    {
        return Err(StartError::TokenHasOtherKeys);
    }
    let restored = RestoredMember { member, group, state, recovery: recovery.clone(), accepted };
    let (identity, info, report) = restored.replace_identity(config, token).await?;
    if let Some(backup) = backup {
        check_stored_keys(backup, token, &own_smks).await?;
    }
    prepare_restored(log, recovery).await;
    if let Some(report) = report {
        log.state.record_restored_token(member, report);
    }
    Ok((identity, info))
}

/// Lets the new epoch suspend its clients, and keep its approval rules. Until the approvers have new folders, only the
/// recovery key can approve. With one that cannot sign, the rules would lock everybody out for good.
async fn prepare_restored(log: &mut SurvivingLog, recovery: &Arc<RecoveryKey>) {
    log.mark_as_restored();
    if log.state.approvals().rules().active.is_empty() {
        return;
    }
    let key = recovery.clone();
    if let Ok(Err(why)) = spawn_blocking(move || key.sign(b"keyraft restore")).await {
        tracing::warn!(
            code = Event::CheckWarning.code(),
            "the approval rules are suspended, because the recovery key could approve nothing: {why}"
        );
        log.state.suspend_approval_rules();
    }
}

/// Refuses a token from another history of the group, in which an id of the backup means another key. Comparing
/// needs the backup's SMKs, so those that are not among the token's `own` are removed again.
async fn check_stored_keys(
    backup: &mut VerifiedBackup,
    token: &Token,
    own: &[Generation],
) -> Result<(), StartError> {
    let (stored, mut contents) = (BTreeSet::from_iter(token.imported_objects()), Vec::new());
    if !stored.is_empty() {
        backup.reader.read_objects::<BackupError>(&backup.keys, |name, _, content| {
            contents.extend(stored.contains(&name.object).then(|| (name, content.clone())));
            Ok(())
        })?;
    }
    for (name, content) in contents {
        if token.stores_other_key(name, content).await? {
            for generation in backup.keys.keys().filter(|generation| !own.contains(generation)) {
                token.retire_smk(*generation).await?;
            }
            return Err(StartError::TokenHasOtherKeys);
        }
    }
    Ok(())
}

/// Copies the envelopes to the store. Returns the keys that the member's token does not support.
fn store_objects(
    backup: &mut VerifiedBackup,
    store: &dyn Store,
    info: &MemberInfo,
) -> Result<BTreeMap<ObjectId, String>, StartError> {
    let mut unsupported = BTreeMap::new();
    backup.reader.read_objects::<StartError>(&backup.keys, |name, envelope, content| {
        let by_value = content.wrapped.as_ref().is_none_or(|key| key.algorithm == WrapAlgorithm::InEnvelope);
        if let Some(algorithm) = content.record.algorithm.filter(|_| content.record.class.is_resident())
            && let Err(reason) = info.profile.supports(algorithm, by_value)
        {
            unsupported.insert(name.object, reason.for_existing_key());
        }
        Ok(store.put_contents(&[(name, envelope)]).map_err(ConsensusError::from)?)
    })?;
    Ok(unsupported)
}
