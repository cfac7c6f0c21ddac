//! Lists the objects of a backup, and wraps chosen ones for the running group. This runs where the recovery key is.

use super::restore_backup::VerifiedBackup;
use crate::backup::BackupError;
use crate::envelope::{EnvelopeError, EnvelopeKey};
use crate::key_restore::RestoredObjects;
use keyraft_core::domain::{
    AttributeRecord, ContentKey, Envelope, EnvelopeContent, Generation, KeyAlgorithm, Name, ObjectClass,
    ObjectId, WrapAlgorithm,
};
use keyraft_protocol::RestoreTarget;
use keyraft_state::{Phase, State};
use keyraft_token::{Token, TokenError, TransferMode};

/// An object in a backup.
#[derive(Clone)]
pub struct BackupObject {
    /// Its id, and the generation that wraps it.
    pub name: ContentKey,
    /// See [`State::origin`].
    pub origin: ObjectId,
    /// Its partition.
    pub partition: Name,
    /// True if it was protected.
    pub protected: bool,
    /// True if it was deleted, and still kept.
    pub deleted: bool,
    /// Its attributes, and its wrapped key.
    pub content: EnvelopeContent,
}

/// Why objects of a backup cannot be wrapped for the running group.
#[derive(Debug, thiserror::Error)]
pub enum RewrapError {
    /// The recovery key does not decrypt the group's current keys.
    #[error("the running group has another recovery key than the backup")]
    OtherRecoveryKey,
    /// The temporary token refuses or fails.
    #[error("the embedded token cannot wrap the key for the group's current SMK: {0}")]
    Token(#[from] TokenError),
    /// The objects are too long.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
}

impl VerifiedBackup {
    /// The replicated state in it.
    pub fn state(&self) -> &State {
        &self.reader.checkpoint().state
    }

    /// Reads the file again, and passes each object to `visit`. Blocks.
    pub fn for_each_object(&mut self, mut visit: impl FnMut(BackupObject)) -> Result<(), BackupError> {
        let state = self.state().clone();
        self.reader.read_objects(&self.keys, |name, _, content| {
            let at = state.placement(name.object);
            let (partition, protected) = state
                .kept(name.object)
                .map_or((at.partition, at.protected), |kept| (kept.partition, kept.protected));
            visit(BackupObject {
                name,
                origin: state.origin(name.object),
                partition: state.partition(partition).ok_or(BackupError::Object(name.object))?.name.clone(),
                protected,
                deleted: state.object(name.object).is_none_or(|row| matches!(row.phase, Phase::Deleting(_))),
                content: content.clone(),
            });
            Ok(())
        })
    }

    /// Wraps objects of equal protection for `target` inside a temporary token, and seals them. `nonce` is random.
    pub async fn rewrap(
        &self,
        token: &Token,
        objects: &[BackupObject],
        target: &RestoreTarget,
        nonce: [u8; 12],
    ) -> Result<Envelope, RewrapError> {
        let key = self.recovery.decrypt(&target.recovery.envelope_key).ok();
        let key = key.and_then(|key| key.as_slice().try_into().ok()).ok_or(RewrapError::OtherRecoveryKey)?;
        let key = EnvelopeKey::from_bytes(key);
        token.set_group(self.summary().group);
        // After a restore of the whole group, the target's number can name another SMK in this backup.
        let to = Generation(u32::MAX - target.generation.0);
        let protected = objects.iter().any(|object| object.protected);
        let mut restored = RestoredObjects { protected, objects: Vec::new() };
        for object in objects {
            let (from, mut content) = (object.name.generation, object.content.clone());
            let smk = self.state().smks().find(|smk| smk.generation == from);
            let (smk, copy) = smk
                .and_then(|smk| Some((smk, smk.recovery.as_ref()?)))
                .ok_or(RewrapError::OtherRecoveryKey)?;
            let has_same_smk = target.cloning.is_none() && smk.self_blob == target.self_blob;
            if let Some(wrapped) = &mut content.wrapped
                && wrapped.algorithm != WrapAlgorithm::InEnvelope
                && !has_same_smk
            {
                token.restore_smk(from, &copy.smk, &smk.self_blob, self.recovery.clone()).await?;
                token.restore_smk(to, &target.recovery.smk, &target.self_blob, self.recovery.clone()).await?;
                let mode = TransferMode { cloning: target.cloning.clone(), ..to.into() };
                *wrapped = token.rewrap(from, mode, &carrier_record(&content.record), wrapped).await?;
            }
            restored.objects.push((object.origin, content));
        }
        Ok(restored.seal(&key, nonce)?)
    }
}

/// The record with which the embedded token rewraps a key. It lacks some curves, and takes the PKCS#8 of such a key as a
/// secret, whatever its length. RFC 5649 protects those bytes, and the members' tokens unwrap them as the key.
fn carrier_record(record: &AttributeRecord) -> AttributeRecord {
    match record.algorithm {
        Some(KeyAlgorithm::Ec(curve)) if !curve.is_nist() => AttributeRecord {
            class: ObjectClass::SecretKey,
            algorithm: Some(KeyAlgorithm::GenericSecret { bytes: 32 }),
            attributes: [].into(),
        },
        _ => record.clone(),
    }
}
