//! Reads a backup file. Only its checkpoint is kept in memory.
//!
//! The checkpoint has to be read first, because it contains the envelope keys that authenticate the file. So it is
//! untrusted until `read_objects` has checked the author, every envelope, and the end of the file.

use super::format::{BackupError, FileKey, Header, Manifest, PART_BYTES, check_end, read_frame};
use crate::envelope::{self, EnvelopeKey};
use keyraft_core::domain::{ContentKey, Envelope, EnvelopeContent, Generation};
use keyraft_core::{codec, limits};
use keyraft_protocol::BackupSummary;
use keyraft_state::store::Checkpoint;
use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom};
use subtle::ConstantTimeEq;

/// A backup whose checkpoint was read.
pub struct BackupReader<F> {
    file: F,
    header: Header,
    file_key: FileKey,
    manifest: Manifest,
    checkpoint: Checkpoint,
    /// The position of the first envelope in the file.
    objects_start: u64,
}

impl<F: Read + Seek> BackupReader<F> {
    /// Continues after the header, with the key from it. Nothing may be trusted before
    /// [`BackupReader::read_objects`] has succeeded.
    pub fn open(mut file: F, header: Header, file_key: EnvelopeKey) -> Result<Self, BackupError> {
        let file_key = FileKey(file_key);
        let manifest: Manifest =
            codec::decode(&file_key.read_record(&mut file, 0)?, limits::BACKUP_RECORD_MAX_BYTES)?;
        if header.origin.as_ref().is_some_and(|origin| origin.summary != manifest.summary) {
            return Err(BackupError::Altered);
        }
        let mut encoded = Vec::new();
        for number in 1..=manifest.checkpoint_bytes.div_ceil(PART_BYTES) {
            encoded.extend(file_key.read_record(&mut file, number)?);
            if encoded.len() > limits::SNAPSHOT_STATE_MAX_BYTES {
                return Err(BackupError::Altered);
            }
        }
        let checkpoint = codec::decode(&encoded, limits::SNAPSHOT_STATE_MAX_BYTES)?;
        let objects_start = file.stream_position()?;
        Ok(Self { file, header, file_key, manifest, checkpoint, objects_start })
    }

    /// Its beginning.
    pub fn header(&self) -> &Header {
        &self.header
    }

    pub fn summary(&self) -> BackupSummary {
        self.manifest.summary
    }

    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Verifies the author and the rest of the file, and passes each object to `visit`. `keys` has every
    /// generation of the checkpoint. May be repeated.
    pub fn read_objects<E: From<BackupError>>(
        &mut self,
        keys: &BTreeMap<Generation, EnvelopeKey>,
        mut visit: impl FnMut(ContentKey, Envelope, &EnvelopeContent) -> Result<(), E>,
    ) -> Result<(), E> {
        self.check_author(keys)?;
        self.file.seek(SeekFrom::Start(self.objects_start)).map_err(BackupError::Io)?;
        let first = 1 + self.manifest.checkpoint_bytes.div_ceil(PART_BYTES);
        let group = self.manifest.summary.group;
        for (number, name) in (first..).zip(self.checkpoint.state.contents()) {
            let record = self.file_key.read_record(&mut self.file, number)?;
            let sealed =
                codec::decode(&record, limits::BACKUP_RECORD_MAX_BYTES).map_err(BackupError::Codec)?;
            let key = keys.get(&name.generation);
            let content = key.and_then(|key| envelope::open(key, group, name, &sealed).ok());
            visit(name, sealed, &content.ok_or(BackupError::Object(name.object))?)?;
        }
        if self.header.origin.is_some() {
            read_frame(&mut self.file)?;
        }
        Ok(check_end(&mut self.file)?)
    }

    fn check_author(&self, keys: &BTreeMap<Generation, EnvelopeKey>) -> Result<(), BackupError> {
        let is_proven = keys.iter().all(|(generation, key)| {
            let proof = self.manifest.proofs.get(generation);
            proof.is_some_and(|proof| proof.ct_eq(&self.file_key.proof(key)).into())
        });
        if is_proven && !keys.is_empty() { Ok(()) } else { Err(BackupError::Forged) }
    }
}
