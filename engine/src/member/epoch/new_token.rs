//! Gives a new token the group's keys, with the offline recovery key.

use crate::access::authority_context;
use crate::envelope::EnvelopeKeys;
use crate::keyring::passes_by_value_implicitly;
use crate::member::backup::envelope_key;
use crate::member::data_dir::{Identity, LockedGeneration};
use crate::member::init::check_first_token;
use crate::member::{MemberConfig, StartError, member_info};
use crate::transport::pki;
use keyraft_core::domain::{MemberId, MemberInfo, TokenReport};
use keyraft_core::events::Event;
use keyraft_custody::backup::BackupError;
use keyraft_custody::envelope::open_bytes;
use keyraft_protocol::Roster;
use keyraft_state::{Group, State};
use keyraft_token::{RecoveryKey, Token, TokenError, TokenErrorCause};
use std::sync::Arc;

/// The member that continues a group with a new token.
pub(super) struct RestoredMember<'a> {
    pub member: MemberId,
    pub group: &'a Group,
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
        let Group { id, epoch, authority, .. } = self.group;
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
