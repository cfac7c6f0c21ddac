//! Changes of the recovery keys.
//!
//! Invariants: all live generations are encrypted to the same recovery keys, so a rotation that never ends does not keep
//! a former key necessary. Every change brings a new generation, so a former key opens nothing newer.

use crate::smk::rotation::check_lengths;
use crate::{
    AnswerId, Applied, Ceremony, Effects, Installation, LockRejection, Rejection, Smk, State, TaggedSmk,
    malformed,
};
use keyraft_core::domain::{
    CeremonyId, CeremonyPurpose, Fingerprint, Generation, LockedSmk, LogIndex, MemberId, Replication,
};
use keyraft_core::limits::{FORMER_RECOVERY_KEYS_MAX, RECOVERY_KEYS_MAX};
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Other recovery keys for the group. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryChange {
    /// An ordinary group has them at once.
    Install(RecoveryInstallation),
    /// A locked group has them when the answer to this ceremony is applied.
    Begin(Ceremony, Vec<Vec<u8>>),
}

impl RecoveryChange {
    /// All recovery keys after the change.
    pub fn keys(&self) -> Vec<Vec<u8>> {
        match self {
            Self::Install(new) => new.installation.smk.recovery_keys(),
            Self::Begin(_, keys) => keys.clone(),
        }
    }
}

/// The first generation for other recovery keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryInstallation {
    pub installation: Installation,
    /// The live generations, encrypted to the same keys.
    pub earlier: Vec<Smk>,
}

/// Empty in a group that has never changed its recovery keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryChanges {
    /// The first generation of each recovery key that was added.
    added: BTreeMap<Fingerprint, Generation>,
    /// The keys that were removed, newest first.
    former: Vec<Fingerprint>,
    /// The entry that has removed the newest of them.
    pub last_removal: LogIndex,
    /// The last ceremony for a change, and its keys.
    requested: Option<(CeremonyId, Vec<Vec<u8>>)>,
}

impl State {
    /// The public recovery keys. SubjectPublicKeyInfo, DER.
    pub fn recovery_keys(&self) -> Vec<Vec<u8>> {
        self.smks().last().map(Smk::recovery_keys).unwrap_or_default()
    }

    /// Those that open every key. In a group that clones, a new one does so only when all keys are rewrapped.
    pub fn complete_recovery_keys(&self) -> Vec<Vec<u8>> {
        let mut keys = self.recovery_keys();
        if self.replication() == Replication::Cloning {
            let oldest = self.smks.keys().find(|generation| self.has_keys_under(**generation));
            keys.retain(|key| oldest.is_none() || self.recovery.added.get(&Fingerprint::of(key)) <= oldest);
        }
        keys
    }

    /// The recovery keys that were removed, newest first.
    pub fn former_recovery_keys(&self) -> &[Fingerprint] {
        &self.recovery.former
    }

    /// The present recovery keys whose private half may be on this member's machine.
    pub fn exposed_recovery_keys(&self, member: MemberId) -> Vec<Fingerprint> {
        let reported = self.member(member).map(|row| &row.info.profile.machine_secrets.recovery_keys);
        self.present_recovery_keys(reported.into_iter().flatten())
    }

    /// Those of these recovery keys that the group still has.
    pub(crate) fn present_recovery_keys<'a>(
        &self,
        keys: impl Iterator<Item = &'a Fingerprint>,
    ) -> Vec<Fingerprint> {
        let is_present =
            |key: &Fingerprint| self.recovery_keys().iter().any(|own| Fingerprint::of(own) == *key);
        keys.copied().filter(is_present).collect()
    }

    /// The recovery keys after a ceremony, if it changes them.
    pub fn new_recovery_keys(&self, ceremony: CeremonyId) -> Option<&[Vec<u8>]> {
        self.recovery.requested.as_ref().filter(|(id, _)| *id == ceremony).map(|(_, keys)| &keys[..])
    }

    /// Checks that these can become the recovery keys.
    pub fn check_recovery_keys(&self, keys: &[Vec<u8>]) -> Result<(), Rejection> {
        if !(1..=RECOVERY_KEYS_MAX).contains(&keys.len()) || BTreeSet::from_iter(keys).len() < keys.len() {
            return Err(malformed("a group has one recovery key, or two different ones"));
        }
        let complete = self.complete_recovery_keys();
        if self.replication() == Replication::Cloning
            && !complete.is_empty()
            && !keys.iter().any(|key| complete.contains(key))
        {
            return Err(malformed(
                "a group that replicates by cloning keeps its recovery key until all keys are rewrapped for another \
                 one: see 'keyraft recovery-key list'",
            ));
        }
        check_lengths(keys)
    }

    pub(super) fn set_recovery_keys(&mut self, change: RecoveryChange) -> Applied {
        self.check_recovery_keys(&change.keys())?;
        // The steps check and change in turn, and a rejection must change nothing.
        let mut next = self.clone();
        match change {
            RecoveryChange::Install(new) if !self.is_locked() => {
                // Its answer would bring a locked SMK for the present keys.
                if let Some(running) = &self.lock.ceremony {
                    return Err(LockRejection::Running(running.id, running.purpose).into());
                }
                next.replace_recovery_copies(&new)?;
                next.install_generation(new.installation, self.next_generation()?)?;
                if mutant::is_on(Mutant::KeepOldRecoveryCopies) {
                    next.smks.extend(self.smks.clone());
                }
            }
            RecoveryChange::Begin(ceremony, keys) if ceremony.purpose == CeremonyPurpose::Rotate => {
                next.recovery.requested = Some((ceremony.id, keys));
                next.begin_ceremony(ceremony, BTreeSet::new())?;
            }
            _ => {
                return Err(malformed("a locked group changes its recovery keys in a ceremony that rotates"));
            }
        }
        *self = next;
        Ok(Effects { group_data_changed: true, ..Effects::default() })
    }

    pub(super) fn install_locked_for_new_keys(
        &mut self,
        new: RecoveryInstallation,
        locked: TaggedSmk,
        answer: AnswerId,
        earlier: &[LockedSmk],
    ) -> Result<(), Rejection> {
        let keys = new.installation.smk.recovery_keys();
        self.lock.awaiting(answer.ceremony)?;
        if self.new_recovery_keys(answer.ceremony) != Some(&keys[..]) {
            return Err(malformed("the ceremony was not begun for these recovery keys"));
        }
        let fingerprints = BTreeSet::from_iter(keys.iter().map(|key| Fingerprint::of(key)));
        for (id, stored) in &mut self.lock_mut().smks {
            let smk = earlier.iter().find(|smk| smk.id() == *id && smk.later.keys().eq(&fingerprints));
            let smk =
                smk.ok_or_else(|| malformed("a locked SMK is not wrapped for the new recovery keys"))?;
            check_lengths(smk.parts())?;
            stored.clone_from(smk);
        }
        self.replace_recovery_copies(&new)?;
        self.install_locked(new.installation, locked, Some(answer))
    }

    fn replace_recovery_copies(&mut self, new: &RecoveryInstallation) -> Result<(), Rejection> {
        let generation = new.installation.smk.generation;
        let [before, after] = [self.recovery_keys(), new.installation.smk.recovery_keys()]
            .map(|keys| BTreeSet::from_iter(keys.iter().map(|key| Fingerprint::of(key))));
        let identity =
            |smk: &Smk| (smk.generation, smk.self_blob.clone(), smk.cloning.clone().map(|it| it.tokens));
        for (_, live) in self.smks.clone() {
            let smk = new.earlier.iter().find(|smk| identity(smk) == identity(&live));
            let smk = smk.ok_or(Rejection::StaleGeneration(generation))?;
            self.check_recovery_copies(smk)?;
            self.smks.insert(smk.generation, smk.clone());
        }
        let RecoveryChanges { added, former, .. } = &mut self.recovery;
        added.retain(|key, _| after.contains(key));
        added.extend(after.difference(&before).map(|key| (*key, generation)));
        let removed = before.iter().chain(&*former).filter(|key| !after.contains(key));
        *former = removed.copied().take(FORMER_RECOVERY_KEYS_MAX).collect();
        if !before.is_subset(&after) {
            // With an old backup, the key's holder knows as much as a former member.
            self.rotation.exposed = self.generation();
            self.kmip_authorities.next = None;
            // The backups so far may need a key that is lost, or is about to be destroyed.
            self.recovery.last_removal = self.applied;
            self.forget_last_backup();
        }
        Ok(())
    }
}
