//! Lists the objects of a backup with their fingerprints, and wraps chosen ones for the running group. This runs
//! where the recovery key is.

use super::VerifiedBackup;
use crate::key_restore::is_lockable;
use keyraft_core::domain::{
    AttributeRecord, ContentKey, Envelope, EnvelopeContent, Generation, KeyAlgorithm, KeyFingerprint,
    LockedSmk, LockedSmkId, Name, NoFingerprint, ObjectClass, ObjectId, WrapAlgorithm, WrappedKey,
    list_recovery_keys,
};
use keyraft_core::limits;
use keyraft_custody::backup::BackupError;
use keyraft_custody::ceremony::{AnswerError, envelope_key};
use keyraft_custody::envelope::EnvelopeError;
use keyraft_custody::key_restore::{RestoredObjects, TO_CREATE, TO_FIND};
use keyraft_protocol::RestoreTarget;
use keyraft_state::{Hiding, Phase, State};
use keyraft_token::{StoredSmk, Token, TokenError, TransferMode, fingerprint_without_token};
use std::collections::BTreeMap;

#[derive(Clone)]
pub struct BackupObject {
    /// Its id, and the generation that wraps it.
    pub name: ContentKey,
    /// See [`State::origin`]. In the running group, another key can have it.
    pub origin: ObjectId,
    pub partition: Name,
    pub protected: bool,
    /// True if it was deleted, and still kept.
    pub deleted: bool,
    /// True for a value with a lifetime or a lease, and for one whose present version is deleted or will be.
    pub expires: bool,
    /// Its attributes, and its wrapped key.
    pub content: EnvelopeContent,
}

/// Why objects of a backup cannot be wrapped for the running group.
#[derive(Debug, thiserror::Error)]
pub enum RewrapError {
    /// The recovery key does not decrypt the group's current keys.
    #[error(
        "the running group has another recovery key than the backup: give the private key of {} with \
         --current-recovery-key", list_recovery_keys(.0, "or")
    )]
    OtherRecoveryKey(Vec<Vec<u8>>),
    /// The temporary token refuses or fails.
    #[error("the key cannot be wrapped for the group's current SMK: {0}")]
    Token(#[from] TokenError),
    /// The objects are too long.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// A locked key would leave the lock.
    #[error("the backup is of a locked group, and the running group is not locked: run 'keyraft lock' first")]
    NotLocked,
    /// A stolen host could name a locked SMK of its own.
    #[error(
        "the group has another locked SMK than the key. Add --confirm with the fingerprint that 'keyraft ceremony \
         answer' printed for the new locked SMK, or that 'keyraft status' shows on machines that you trust"
    )]
    Unconfirmed,
    /// The backup or the member contradicts itself.
    #[error(
        "the backup or the member's answer was altered: a locked group has no cloned keys, and lists its SMKs"
    )]
    Altered,
}

/// The current locked SMK of the running group, as a member names it.
pub struct LockedTarget {
    pub smk: LockedSmk,
    /// True if the operator has given its fingerprint.
    pub is_confirmed: bool,
}

impl VerifiedBackup {
    /// The replicated state in it.
    pub fn state(&self) -> &State {
        &self.reader.checkpoint().state
    }

    /// Reads the file again, and passes each object to `visit`. It leaves out the earlier contents of values. Blocks.
    pub fn for_each_object(&mut self, mut visit: impl FnMut(BackupObject)) -> Result<(), BackupError> {
        let state = self.state().clone();
        self.reader.read_objects(&self.keys, |name, _, content| {
            if state.earlier().value_of(name).is_some() {
                return Ok(());
            }
            let at = state.partitions().placement(name.object);
            let (partition, protected) = state
                .deleted()
                .kept(name.object)
                .map_or((at.partition, at.protected), |kept| (kept.partition, kept.protected));
            visit(BackupObject {
                name,
                origin: state.origin(name.object),
                partition: state
                    .partitions()
                    .get(partition)
                    .ok_or(BackupError::Object(name.object))?
                    .name
                    .clone(),
                protected,
                deleted: state.object(name.object).is_none_or(|row| matches!(row.phase, Phase::Deleting(_))),
                expires: state.data_object(name.object).is_some_and(|value| value.expires())
                    || state.earlier().hiding_of(name.object) != Hiding::Never,
                content: content.clone(),
            });
            Ok(())
        })
    }

    /// The fingerprints of objects of this backup. Secret keys are unwrapped for it in the recovery key's own token, or
    /// else in the temporary `token`.
    pub async fn fingerprints(
        &self,
        token: &Token,
        objects: &[BackupObject],
    ) -> BTreeMap<ObjectId, KeyFingerprint> {
        let (mut all, mut by_smk) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for BackupObject { name, content, .. } in objects {
            match fingerprint_without_token(content) {
                Some(known) => all.extend([(name.object, known)]),
                None => by_smk
                    .entry((name.generation, content.locked_smk()))
                    .or_default()
                    .push((name.object, content)),
            }
        }
        for (smk, keys) in by_smk {
            for part in keys.chunks(limits::FINGERPRINTS_PER_REQUEST_MAX) {
                let contents = part.iter().map(|(_, content)| (*content).clone()).collect();
                let computed =
                    self.compute_fingerprints(token, smk, contents).await.unwrap_or_else(|error| {
                        vec![KeyFingerprint::Absent(NoFingerprint::Token(error.to_string())); part.len()]
                    });
                all.extend(part.iter().map(|(object, _)| *object).zip(computed));
            }
        }
        all
    }

    async fn compute_fingerprints(
        &self,
        token: &Token,
        (generation, locked): (Generation, Option<LockedSmkId>),
        keys: Vec<EnvelopeContent>,
    ) -> Result<Vec<KeyFingerprint>, TokenError> {
        let smk = match locked {
            Some(id) => self.state().lock().smks.get(&id).cloned().map(StoredSmk::Locked),
            // A group that replicates by cloning has none.
            None => self
                .state()
                .smks()
                .find(|smk| smk.generation == generation && !smk.self_blob.is_empty())
                .and_then(|smk| {
                    let recovery = smk.copy_for(self.recovery.public())?.smk.clone();
                    Some(StoredSmk::Ordinary { recovery, self_blob: smk.self_blob.clone() })
                }),
        };
        token
            .with_recovery_key(self.recovery.clone(), move |session| {
                session.fingerprints(smk.as_ref(), &keys)
            })
            .await
    }

    /// Wraps objects of equal protection for `target` inside a temporary token, and seals them. `nonce` is random.
    pub async fn rewrap(
        &self,
        token: &Token,
        objects: &[BackupObject],
        target: &RestoreTarget,
        locked: Option<&LockedTarget>,
        nonce: [u8; 12],
    ) -> Result<Envelope, RewrapError> {
        self.seal_for(TO_CREATE, token, objects, target, locked, nonce).await
    }

    /// The same for the question whether the group has them. Only secret keys have to be wrapped for that.
    pub async fn rewrap_to_find(
        &self,
        token: &Token,
        objects: &[BackupObject],
        target: &RestoreTarget,
        locked: Option<&LockedTarget>,
        nonce: [u8; 12],
    ) -> Result<Envelope, RewrapError> {
        let mut objects = objects.to_vec();
        for BackupObject { content, .. } in &mut objects {
            content.wrapped.take_if(|_| content.record.class != ObjectClass::SecretKey);
        }
        self.seal_for(TO_FIND, token, &objects, target, locked, nonce).await
    }

    async fn seal_for(
        &self,
        purpose: &[u8],
        token: &Token,
        objects: &[BackupObject],
        target: &RestoreTarget,
        locked: Option<&LockedTarget>,
        nonce: [u8; 12],
    ) -> Result<Envelope, RewrapError> {
        let other = || RewrapError::OtherRecoveryKey(target.recovery.recipients());
        let current = target
            .recovery
            .0
            .iter()
            .find(|copy| copy.recipient == self.current.public())
            .ok_or_else(other)?;
        let key = envelope_key(&target.recovery.0, &self.current).map_err(|error| match error {
            AnswerError::Token(error) => error.into(),
            _ => other(),
        })?;
        // Nothing tells the object key of a cloned key from a locked SMK in its place.
        if (locked.is_some() || self.state().is_locked())
            && self.state().smks().any(|smk| smk.self_blob.is_empty())
        {
            return Err(RewrapError::Altered);
        }
        token.set_group(self.summary().group);
        // After a restore of the whole group, the target's number can name another SMK in this backup.
        let to = Generation(u32::MAX - target.generation.0);
        let protected = objects.iter().any(|object| object.protected);
        let mut restored = RestoredObjects { protected, objects: Vec::new() };
        for object in objects {
            let (from, mut content) = (object.name.generation, object.content.clone());
            let smk = self.state().smks().find(|smk| smk.generation == from);
            let (smk, copy) = smk
                .and_then(|smk| Some((smk, smk.copy_for(self.recovery.public())?)))
                .ok_or(RewrapError::Altered)?;
            let has_same_smk = target.cloning.is_none() && smk.self_blob == target.self_blob;
            if content.locked_smk().is_some() || locked.is_some() && is_lockable(&content) {
                let ordinary =
                    StoredSmk::Ordinary { recovery: copy.smk.clone(), self_blob: smk.self_blob.clone() };
                let to = locked.ok_or(RewrapError::NotLocked)?;
                content.wrapped = Some(self.wrap_locked(token, &content, ordinary, to).await?);
            } else if let Some(wrapped) = &mut content.wrapped
                && wrapped.algorithm != WrapAlgorithm::InEnvelope
                && !has_same_smk
            {
                token.restore_smk(from, &copy.smk, &smk.self_blob, self.recovery.clone()).await?;
                token.restore_smk(to, &current.smk, &target.self_blob, self.current.clone()).await?;
                let mode = TransferMode { cloning: target.cloning.clone(), ..to.into() };
                *wrapped = token.rewrap(from, mode, &carrier_record(&content.record), wrapped).await?;
            }
            restored.objects.push((object.origin, content));
        }
        Ok(restored.seal(&key, purpose, nonce)?)
    }

    /// The key under the group's locked SMK. `ordinary` wraps it unless it is locked.
    async fn wrap_locked(
        &self,
        token: &Token,
        content: &EnvelopeContent,
        ordinary: StoredSmk,
        to: &LockedTarget,
    ) -> Result<WrappedKey, RewrapError> {
        let (key, current) = (content.wrapped.clone().ok_or(RewrapError::Altered)?, to.smk.id());
        let (mut from, was_unlocked) = match key.algorithm {
            WrapAlgorithm::Locked { smk, .. } if smk == current => return Ok(key),
            WrapAlgorithm::Locked { .. } if !to.is_confirmed => return Err(RewrapError::Unconfirmed),
            WrapAlgorithm::Locked { smk, was_unlocked } => {
                let old = self.state().lock().smks.get(&smk).ok_or(RewrapError::Altered)?;
                (StoredSmk::Locked(old.clone()), was_unlocked)
            }
            _ => (ordinary, true),
        };
        // The old SMK goes to the current recovery key, so that a former key never sees the current SMK.
        let public = self.current.public().to_vec();
        if public != self.recovery.public() {
            from = token
                .with_recovery_key(self.recovery.clone(), move |old| old.pass_on(&from, &public))
                .await?;
        }
        // The confirmed fingerprint does not cover later copies.
        let (to, record) = (LockedSmk { later: [].into(), ..to.smk.clone() }, content.record.clone());
        let bytes = token.with_recovery_key(self.current.clone(), move |session| {
            session.rewrap(&from, &to, &record, &key.bytes)
        });
        Ok(WrappedKey {
            algorithm: WrapAlgorithm::Locked { smk: current, was_unlocked },
            bytes: bytes.await?,
        })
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
