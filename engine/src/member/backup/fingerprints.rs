//! The fingerprints of the wrapped secret keys in a backup. This runs where the recovery key is.

use super::{BackupObject, VerifiedBackup};
use keyraft_core::domain::{
    EnvelopeContent, Generation, KeyFingerprint, LockedSmkId, NoFingerprint, ObjectId,
};
use keyraft_core::limits;
use keyraft_token::{StoredSmk, Token, TokenError, fingerprint_without_token};
use std::collections::BTreeMap;

impl VerifiedBackup {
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
}
