//! `force-restore`: for a group that lost all of its tokens. The replicated state in one member's
//! data directory and the offline recovery key give a new token the group's keys. A new cluster epoch starts
//! with this member alone.

use super::data_dir::{self, Identity, LockedGeneration};
use super::force_quorum::{RecoveryPlan, check_recovery};
use super::init::check_first_token;
use super::{MemberConfig, StartError, member_info, open_token};
use crate::access::authority_context;
use crate::blocking::spawn_blocking;
use crate::envelope::EnvelopeKeys;
use crate::keyring::passes_by_value_implicitly;
use crate::raft::{self, SurvivingLog};
use crate::transport::{JoinConnector, Pinned, pki};
use futures::future::join_all;
use keyraft_core::domain::{MemberId, MemberInfo, Release, TokenReport};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::backup::BackupError;
use keyraft_custody::ceremony::{self, AnswerError};
use keyraft_custody::envelope::{EnvelopeKey, open_bytes};
use keyraft_protocol::Roster;
use keyraft_state::raft::LogStorage;
use keyraft_state::store::Store;
use keyraft_state::{Group, Smk, State};
use keyraft_token::{RecoveryKey, Token, TokenError, TokenErrorCause};
use std::sync::Arc;

/// The content of a data directory, after it was checked that the given recovery key can decrypt it.
pub struct Restore<L> {
    plan: RecoveryPlan<L>,
    group: Group,
    recovery: Arc<RecoveryKey>,
    accepted: Vec<String>,
}

impl<L: LogStorage> Restore<L> {
    /// Reads the data directory of a member that is not running, and decrypts its envelope keys. Changes
    /// nothing and needs no token. Refused while another member is running, because that one may still have a
    /// token with the keys, unless the operator gives up the other members.
    pub async fn examine(
        config: &MemberConfig,
        recovery: RecoveryKey,
        discard_others: bool,
        log: L,
        store: Arc<dyn Store>,
    ) -> Result<Self, StartError> {
        Self::examine_through(config, recovery, discard_others, log, store, &Pinned).await
    }

    /// [`Self::examine`] over other connections to the members.
    pub async fn examine_through(
        config: &MemberConfig,
        recovery: RecoveryKey,
        discard_others: bool,
        mut log: L,
        store: Arc<dyn Store>,
        connector: &dyn JoinConnector,
    ) -> Result<Self, StartError> {
        let identity = data_dir::load(&config.dir)?;
        let surviving_log = raft::read_surviving_log(&mut log, &store).await?;
        surviving_log.state.check_release(Release::current())?;
        let group = surviving_log.state.group().cloned().ok_or(StartError::NotInGroup)?;
        if surviving_log.state.member(identity.member).is_none() {
            return Err(StartError::NotInGroup);
        }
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
        let check = check_recovery(&identity, &surviving_log, group.epoch, &running);
        let command = "keyraft force-restore --recovery-key";
        let plan = RecoveryPlan { identity, surviving_log, check, command, info: None, log, store };
        Ok(Self { plan, group, recovery: Arc::new(recovery), accepted: Vec::new() })
    }

    /// Accepts the token of the member with one of these names for a locked group, even if it has ways out.
    #[must_use]
    pub fn accepting(self, names: &[String]) -> Self {
        Self { accepted: names.to_vec(), ..self }
    }

    /// Imports the group's SMKs into the configured token, and starts a new cluster epoch with this member
    /// alone. The keys themselves are imported when the member starts. If this is interrupted at any point,
    /// repeating it finishes it.
    pub async fn force_new_cluster(
        mut self,
        config: &MemberConfig,
    ) -> Result<super::RecoveryCheck, StartError> {
        let token = open_token(config).await?;
        let restored = RestoredMember {
            member: self.plan.identity.member,
            group: self.group,
            state: &self.plan.surviving_log.state,
            recovery: self.recovery.clone(),
            accepted: &self.accepted,
        };
        let replaced = restored.replace_identity(config, &token).await;
        token.close().await;
        let (identity, info, report) = replaced?;
        prepare_restored(&mut self.plan.surviving_log, &self.recovery).await;
        if let Some(report) = report {
            self.plan.surviving_log.state.record_restored_token(identity.member, report);
        }
        self.plan.identity = identity;
        self.plan.info = Some(info);
        self.plan.force_new_cluster(config).await
    }
}

/// Lets the new epoch suspend its clients, and keep its approval rules. Until the approvers have new folders, only the
/// recovery key can approve. With one that cannot sign, the rules would lock everybody out for good.
pub(super) async fn prepare_restored(log: &mut SurvivingLog, recovery: &Arc<RecoveryKey>) {
    log.mark_as_restored();
    if log.state.approval_rules().active.is_empty() {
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

/// The member that continues a group with a new token.
pub(super) struct RestoredMember<'a> {
    pub member: MemberId,
    pub group: Group,
    pub state: &'a State,
    pub recovery: Arc<RecoveryKey>,
    pub accepted: &'a [String],
}

impl RestoredMember<'_> {
    /// The member's identity with this token. The TLS key is new too, because the old one may have been lost
    /// with the token. The report is for a locked group.
    pub async fn replace_identity(
        &self,
        config: &MemberConfig,
        token: &Token,
    ) -> Result<(Identity, MemberInfo, Option<TokenReport>), StartError> {
        let Group { id, epoch, authority, .. } = &self.group;
        let member = self.member;
        if passes_by_value_implicitly(self.state) && !token.profile().is_embedded() {
            tracing::warn!(
                code = Event::RestoredByValue.code(),
                "the group had only embedded tokens: its post-quantum keys, if any, are imported by value, through \
                 this member's memory"
            );
        }
        token.set_group(*id);
        let member_keys = token.get_or_create_member_keys().await?;
        let report = self.restore_locked_smks(config, token).await?;
        let mut generations = Vec::new();
        let envelope_keys = EnvelopeKeys::default();
        for smk in self.state.smks() {
            let copy = smk.copy_for(self.recovery.public()).ok_or(StartError::NoRecoveryKey)?;
            token
                .restore_smk(smk.generation, &copy.smk, &smk.self_blob, self.recovery.clone())
                .await
                .map_err(token_error)?;
            let key = envelope_key(smk, &self.recovery)?;
            generations.push(LockedGeneration {
                generation: smk.generation,
                self_blob: smk.self_blob.clone(),
                locked_envelope_key: key.encrypt_to(token, &member_keys.unlock_key)?,
            });
            envelope_keys.insert(smk.generation, key);
        }
        let key = envelope_keys.get(authority.generation).ok_or(StartError::NotInGroup)?;
        let authority_key = open_bytes(&key, &authority_context(*id), &authority.sealed_key)?;
        let tls_key = pki::new_tls_key()?;
        let request = pki::signing_request(&tls_key)?;
        let certificate = pki::sign(&authority.certificate, &authority_key, &request, member, *id)?;
        let info = member_info(
            config,
            pki::fingerprint(&certificate)?,
            &member_keys,
            self.state.decodable_capabilities(token.profile()),
        );
        let identity = Identity {
            level: self.state.feature_level(),
            group: *id,
            epoch: *epoch,
            member,
            certificate,
            tls_key,
            roster: Roster::default(),
            generations,
        };
        Ok((identity, info, report))
    }

    /// Delivers them as a ceremony does, after the token was tried for ways out.
    async fn restore_locked_smks(
        &self,
        config: &MemberConfig,
        token: &Token,
    ) -> Result<Option<TokenReport>, StartError> {
        if !self.state.is_locked() {
            return Ok(None);
        }
        // No locked group clones. For such a generation, the token would store the recovery key.
        if self.state.smks().any(|smk| smk.self_blob.is_empty()) {
            return Err(BackupError::Altered.into());
        }
        let report = check_first_token(config, token, self.accepted).await?;
        let delivery = token.begin_delivery().await?;
        for smk in self.state.locked_smks() {
            let (record, transport_key, hash) = (smk.clone(), delivery.public().to_vec(), token.oaep_hash());
            let wrapped = token.with_recovery_key(self.recovery.clone(), move |session| {
                session.deliver(&record, &transport_key, hash)
            });
            token.import_locked_smk(&delivery, smk, &wrapped.await.map_err(token_error)?).await?;
        }
        delivery.end().await?;
        Ok(Some(report))
    }
}

fn token_error(error: TokenError) -> StartError {
    match error.cause() {
        TokenErrorCause::Refused => StartError::RecoveryKeyRefused(error),
        _ => StartError::Token(error),
    }
}

/// Decrypts the envelope key of one generation.
pub(super) fn envelope_key(smk: &Smk, recovery: &RecoveryKey) -> Result<EnvelopeKey, StartError> {
    ceremony::envelope_key(&smk.recovery, recovery).map_err(|error| match error {
        AnswerError::OtherRecoveryKey(needed) => other_key(needed),
        AnswerError::Token(error) => error.into(),
        _ => BackupError::Altered.into(),
    })
}

fn other_key(needed: Vec<Vec<u8>>) -> StartError {
    if needed.is_empty() { StartError::NoRecoveryKey } else { StartError::OtherRecoveryKey(needed) }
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
        let connected = tokio::time::timeout(limits::ATTEMPT, connector.connect(address, row.info.tls)).await;
        matches!(connected, Ok(Ok(_))).then(|| (id, address.clone()))
    });
    join_all(attempts).await.into_iter().flatten().collect()
}
