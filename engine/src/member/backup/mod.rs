//! Backups, as the holder of the recovery key sees them.
//!
//! # What a backup is
//!
//! A backup is a checkpoint: the whole replicated state and its envelopes, unchanged. So writing one needs no token
//! operation, it is consistent even during a rotation, and it includes a new field of the state without further code.
//!
//! The file is a sequence of AES-256-GCM records under a key that only this file uses, and each record's number is its
//! nonce. The format of the tool age does not fit: an age stream is written once, from beginning to end, but a member
//! must be able to produce any part again if the answer with that part was lost. age would also add a second
//! implementation of RSA.
//!
//! # Who has written it
//!
//! Encryption to a public key does not show who wrote a file. So the file contains HMACs of its key, one under each
//! envelope key of its state. Only the recovery key can check these, so the member also signs the file with its TLS key.
//! The group's CA does not fit, because every rotation replaces it, and a lasting key of the group would be known to
//! every former member.
//!
//! A member writes a backup even without a quorum or a lease. It then checks a remote operator against its own list of
//! operators, which may be out of date. So a removed operator can get a backup from a member that has missed the
//! removal. That operator gets only a file that nothing but the recovery key opens, and the labels of the objects that
//! the backup leaves out.
//!
//! The command reports a backup to the group once the file is on disk. The state then records which object ids were
//! still unused when it was taken, and `status` counts only the keys with these ids as newer. So a rotation or a changed
//! attribute does not make a key count.
//!
//! # Which key opens it
//!
//! A change of the recovery keys encrypts all live generations to the new keys, in the entry that installs the next
//! generation. Otherwise an absent member, or an interrupted ceremony, would make backups depend on a key that is lost.
//! For the same reason, the answer of such a ceremony wraps the old locked SMKs for the new keys.
//!
//! # What it is used for
//!
//! Nothing acts on a file before [`VerifiedBackup::open`] has decrypted every object in it. A whole group is restored as
//! a [new epoch](super::epoch).
//!
//! To restore single keys, the machine that has the recovery key wraps them for the group's current generation. So the
//! members' tokens need no function beyond those that replication uses. The request is encrypted and authenticated with
//! the current envelope key. An operator can get that key only with the recovery key, so the request proves that its
//! sender has it. Without this proof, any operator could submit a wrapped key with different attributes.
//!
//! # Interruptions
//!
//! A member drops an unfinished backup 10 s after its connection has ended, and after an hour. It also drops one that
//! holds up an erasure and was not read for 30 s.

mod objects; // lists its objects, and wraps them for the running group

use super::StartError;
use keyraft_core::domain::{Generation, Release};
use keyraft_custody::backup::{BackupError, BackupReader, Header, check_signature};
use keyraft_custody::ceremony::{self, AnswerError};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_protocol::BackupSummary;
use keyraft_state::Smk;
use keyraft_token::{RecoveryKey, TokenError};
pub use objects::{BackupObject, LockedTarget, RewrapError};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Seek, SeekFrom};
use std::sync::Arc;

/// A backup file that was read to its end, and in which the recovery key decrypts every object.
pub struct VerifiedBackup {
    pub(super) reader: BackupReader<BufReader<File>>,
    pub(super) keys: BTreeMap<Generation, EnvelopeKey>,
    pub(super) recovery: Arc<RecoveryKey>,
    /// The recovery key of the running group that gets objects of it.
    current: Arc<RecoveryKey>,
    pub(super) accepted: Vec<String>,
    may_be_unconfirmed: bool,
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

    pub(super) fn check_confirmed(&self) -> Result<(), StartError> {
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
}

/// Decrypts the envelope key of one generation.
pub(super) fn envelope_key(smk: &Smk, recovery: &RecoveryKey) -> Result<EnvelopeKey, StartError> {
    ceremony::envelope_key(&smk.recovery, recovery).map_err(|error| match error {
        AnswerError::OtherRecoveryKey(needed) => other_key(needed),
        AnswerError::Token(error) => error.into(),
        _ => BackupError::Altered.into(),
    })
}

pub(super) fn other_key(needed: Vec<Vec<u8>>) -> StartError {
    if needed.is_empty() { StartError::NoRecoveryKey } else { StartError::OtherRecoveryKey(needed) }
}
