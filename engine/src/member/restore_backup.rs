//! `backup restore`: creates the first member of a new cluster epoch from a backup file and the offline
//! recovery key. It differs from `force-restore` in where the state comes from.

use super::restore::{RestoredMember, envelope_key, prepare_restored};
use super::{Identity, MemberConfig, StartError, data_dir, open_token};
use crate::local_changes::{LocalChangeList, LocalChanges};
use crate::raft::{ConsensusError, SurvivingLog};
use keyraft_core::domain::{
    ClusterEpoch, Generation, MemberInfo, ObjectId, Release, TokenReport, WrapAlgorithm,
};
use keyraft_custody::backup::{BackupError, BackupReader, Header, check_signature};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_protocol::{BackupSummary, Roster, RosterRow};
use keyraft_state::raft::LogStorage;
use keyraft_state::store::Store;
use keyraft_token::{RecoveryKey, Token, TokenError};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Seek, SeekFrom};
use std::sync::Arc;

/// A backup file that was read to its end, and in which the recovery key decrypts every object.
pub struct VerifiedBackup {
    pub(super) reader: BackupReader<BufReader<File>>,
    pub(super) keys: BTreeMap<Generation, EnvelopeKey>,
    pub(super) recovery: Arc<RecoveryKey>,
    /// The recovery key of the running group that gets objects of it.
    pub(super) current: Arc<RecoveryKey>,
    accepted: Vec<String>,
    may_be_unconfirmed: bool,
}

/// What was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The backup. The new member has the id of the member that created it.
    pub backup: BackupSummary,
    /// The new cluster epoch.
    pub epoch: ClusterEpoch,
    /// The keys that the new token does not support, with the reason. The group keeps them for other members.
    pub unsupported: BTreeMap<ObjectId, String>,
    /// The kept deleted keys that the token does not support.
    pub unsupported_kept: Vec<ObjectId>,
}

impl VerifiedBackup {
    /// Verifies a file. Changes nothing and needs no token. Blocks.
    pub fn open(file: File, recovery: impl Into<Arc<RecoveryKey>>) -> Result<Self, StartError> {
        let (mut file, recovery): (_, Arc<RecoveryKey>) = (BufReader::new(file), recovery.into());
        let start = file.stream_position().map_err(BackupError::Io)?;
        let header = check_signature(&mut file)?;
        file.seek(SeekFrom::Start(start)).map_err(BackupError::Io)?;
        Header::read(&mut file)?;
        let own = header.file_keys.iter().find(|(key, _)| key == recovery.public());
        let (_, encrypted) = own.ok_or_else(|| StartError::OtherRecoveryKey(header.recovery_keys()))?;
        let file_key = match recovery.decrypt(encrypted) {
            Err(TokenError::BadInput(_)) => None,
            decrypted => EnvelopeKey::from_decrypted(decrypted?).ok(),
        };
        let mut reader = BackupReader::open(file, header, file_key.ok_or(BackupError::Altered)?)?;
        reader.checkpoint().state.check_release(Release::current())?;
        let mut keys = BTreeMap::new();
        for smk in reader.checkpoint().state.smks() {
            keys.insert(smk.generation, envelope_key(smk, &recovery)?);
        }
        reader.read_objects::<BackupError>(&keys, |_, _, _| Ok(()))?;
        Ok(Self {
            reader,
            keys,
            current: recovery.clone(),
            recovery,
            accepted: Vec::new(),
            may_be_unconfirmed: false,
        })
    }

    /// Accepts the token of the member with one of these names for a locked group, even if it has ways out.
    #[must_use]
    pub fn accepting(self, names: &[String]) -> Self {
        Self { accepted: names.to_vec(), ..self }
    }

    /// Says whether a whole group may be restored from it even if no quorum has confirmed it. An error if it may not.
    pub fn accepting_unconfirmed(mut self, is_accepted: bool) -> Result<Self, StartError> {
        self.may_be_unconfirmed = is_accepted;
        self.check_confirmed().map(|()| self)
    }

    fn check_confirmed(&self) -> Result<(), StartError> {
        let is_refused = self.header().is_unconfirmed && !self.may_be_unconfirmed;
        if is_refused { Err(BackupError::Unconfirmed.into()) } else { Ok(()) }
    }

    /// Names a recovery key of the running group, if that group no longer has the one that has opened the backup.
    pub fn set_current_key(&mut self, key: RecoveryKey) {
        self.current = key.into();
    }

    /// The key that has opened it. Reading it again would ask for its PIN or shares again.
    pub fn recovery_key(&self) -> Arc<RecoveryKey> {
        self.recovery.clone()
    }

    /// Its recovery keys and its origin.
    pub fn header(&self) -> &Header {
        self.reader.header()
    }

    /// What it contains.
    pub fn summary(&self) -> BackupSummary {
        self.reader.summary()
    }

    /// Imports the SMKs into the configured token, and fills an empty store. The keys themselves are imported
    /// when the member starts. The identity is written last, so an interrupted restore leaves no member.
    pub async fn restore<L: LogStorage>(
        mut self,
        config: &MemberConfig,
        mut log: L,
        store: Arc<dyn Store>,
    ) -> Result<RestoreReport, StartError> {
        self.check_confirmed()?;
        data_dir::check_vacant(&config.dir)?;
        let backup = self.summary();
        let member = backup.member;
        let (mut identity, info, report) = self.new_identity(config).await?;
        let epoch = ClusterEpoch(identity.epoch.0 + 1);
        identity.epoch = epoch;
        identity.roster = Roster(vec![RosterRow { member, address: info.address.clone(), tls: info.tls }]);
        let mut unsupported = self.store_objects(&*store, &info)?;
        let state = &self.reader.checkpoint().state;
        let unsupported_kept = unsupported.keys().copied().filter(|id| state.kept(*id).is_some()).collect();
        unsupported.retain(|id, _| state.kept(*id).is_none());
        let mut surviving_log = SurvivingLog::of_backup(self.reader.checkpoint().clone());
        prepare_restored(&mut surviving_log, &self.recovery).await;
        surviving_log.state.count_as_backed_up(backup.created);
        surviving_log.state.reset_exclusions(member, &unsupported);
        if let Some(report) = report {
            surviving_log.state.record_restored_token(member, report);
        }
        surviving_log.force_new_cluster(member, info, &mut log, &store).await?;
        // The member that created the backup had the same id, and so the same handles in its own slot.
        let random = u32::from_be_bytes(super::random()?);
        let own_slot = LocalChanges::open(&config.dir, backup.group, member, Arc::default())?;
        let empty = own_slot.list();
        own_slot.save(&empty, LocalChangeList::new(backup.group, member).skipping_ids(random))?;
        let notice = format!("'keyraft backup restore', with a backup of log index {}", backup.index);
        data_dir::save_force_notice(&config.dir, &notice)?;
        data_dir::save(&config.dir, &identity)?;
        Ok(RestoreReport { backup, epoch, unsupported, unsupported_kept })
    }

    async fn new_identity(
        &mut self,
        config: &MemberConfig,
    ) -> Result<(Identity, MemberInfo, Option<TokenReport>), StartError> {
        let state = &self.reader.checkpoint().state;
        let restored = RestoredMember {
            member: self.summary().member,
            group: state.group().cloned().ok_or(StartError::NotInGroup)?,
            state,
            recovery: self.recovery.clone(),
            accepted: &self.accepted,
        };
        let token = open_token(config).await?;
        token.set_group(restored.group.id);
        // The member would destroy them when it starts, and they may be the last copies.
        let smks = token.stored_smks();
        let has_other_keys = smks.iter().any(|generation| !self.keys.contains_key(generation))
            || token.locked_smks().iter().any(|smk| !state.lock().smks.contains_key(smk))
            || token.imported_objects().iter().any(|object| state.object(*object).is_none());
        let mut replaced = match has_other_keys {
            true => Err(StartError::TokenHasOtherKeys),
            false => restored.replace_identity(config, &token).await,
        };
        if replaced.is_ok() {
            replaced = self.check_stored_keys(&token, &smks).await.and(replaced);
        }
        token.close().await;
        replaced
    }

    /// Refuses a token from another history of the group, in which an id of the backup means another key. Comparing
    /// needs the backup's SMKs, so those that are not among the token's `own` are removed again.
    async fn check_stored_keys(&mut self, token: &Token, own: &[Generation]) -> Result<(), StartError> {
        let (stored, mut contents) = (BTreeSet::from_iter(token.imported_objects()), Vec::new());
        if !stored.is_empty() {
            self.reader.read_objects::<BackupError>(&self.keys, |name, _, content| {
                contents.extend(stored.contains(&name.object).then(|| (name, content.clone())));
                Ok(())
            })?;
        }
        for (name, content) in contents {
            if token.stores_other_key(name, content).await? {
                for generation in self.keys.keys().filter(|generation| !own.contains(generation)) {
                    token.retire_smk(*generation).await?;
                }
                return Err(StartError::TokenHasOtherKeys);
            }
        }
        Ok(())
    }

    /// Copies the envelopes to the store. Returns the keys that the member's token does not support.
    fn store_objects(
        &mut self,
        store: &dyn Store,
        info: &MemberInfo,
    ) -> Result<BTreeMap<ObjectId, String>, StartError> {
        let mut unsupported = BTreeMap::new();
        self.reader.read_objects::<StartError>(&self.keys, |name, envelope, content| {
            let by_value =
                content.wrapped.as_ref().is_none_or(|key| key.algorithm == WrapAlgorithm::InEnvelope);
            if let Some(algorithm) = content.record.algorithm.filter(|_| content.record.class.is_resident())
                && let Err(reason) = info.profile.supports(algorithm, by_value)
            {
                unsupported.insert(name.object, reason.for_existing_key());
            }
            Ok(store.put_contents(&[(name, envelope)]).map_err(ConsensusError::from)?)
        })?;
        Ok(unsupported)
    }
}
