//! Produces the pages of a backup file. Any page can be produced again, so a lost answer is harmless.
//!
//! That repeats a nonce, which is safe only because a record's content never changes: the checkpoint is fixed, and the
//! store keeps its envelopes. Each envelope is opened first, so that a damaged store cannot give a backup that looks
//! complete.

use super::format::{BackupError, FileKey, Header, Manifest, PART_BYTES};
use crate::envelope::{self, EnvelopeKey};
use keyraft_core::domain::{ContentKey, Envelope, Generation};
use keyraft_core::{codec, limits};
use keyraft_protocol::{BackupPage, BackupSummary};
use keyraft_state::store::Checkpoint;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// A backup of one checkpoint.
pub struct BackupWriter {
    header: Header,
    file_key: FileKey,
    manifest: Manifest,
    encoded_checkpoint: Vec<u8>,
    names: Vec<ContentKey>,
    /// Copies, because a generation may be retired before the last page is read.
    keys: BTreeMap<Generation, EnvelopeKey>,
    /// The store keeps the envelopes of a checkpoint as long as it is referenced.
    _checkpoint: Arc<Checkpoint>,
}

impl BackupWriter {
    /// `file_key` is random, and `header` contains it. `keys` has every generation of the checkpoint.
    pub fn new(
        header: Header,
        file_key: EnvelopeKey,
        summary: BackupSummary,
        checkpoint: Arc<Checkpoint>,
        keys: BTreeMap<Generation, EnvelopeKey>,
    ) -> Result<Self, BackupError> {
        let file_key = FileKey(file_key);
        let encoded_checkpoint = codec::encode(&*checkpoint)?;
        let proofs = keys.iter().map(|(generation, key)| (*generation, file_key.proof(key))).collect();
        let manifest = Manifest { summary, checkpoint_bytes: encoded_checkpoint.len(), proofs };
        let names = checkpoint.state.contents().collect();
        Ok(Self { header, file_key, manifest, encoded_checkpoint, names, keys, _checkpoint: checkpoint })
    }

    /// The page that begins with a record. `stored` reads an envelope from the store.
    pub fn page(
        &self,
        from: u64,
        stored: impl Fn(ContentKey) -> io::Result<Option<Envelope>>,
    ) -> Result<BackupPage, BackupError> {
        let mut bytes = Vec::new();
        if from == 0 {
            self.header.write(&mut bytes)?;
        }
        let mut number = usize::try_from(from).unwrap_or(usize::MAX);
        while let Some(record) = self.record(number, &stored)? {
            self.file_key.write_record(&mut bytes, number, &record)?;
            number += 1;
            if bytes.len() >= limits::BACKUP_PAGE_BYTES {
                return Ok(BackupPage { bytes, next: Some(number as u64) });
            }
        }
        Ok(BackupPage { bytes, next: None })
    }

    /// The content of a record. None after the last one.
    fn record(
        &self,
        number: usize,
        stored: impl Fn(ContentKey) -> io::Result<Option<Envelope>>,
    ) -> Result<Option<Vec<u8>>, BackupError> {
        let Some(position) = number.checked_sub(1) else { return Ok(Some(codec::encode(&self.manifest)?)) };
        let mut parts = self.encoded_checkpoint.chunks(PART_BYTES);
        let Some(position) = position.checked_sub(parts.len()) else {
            return Ok(parts.nth(position).map(<[u8]>::to_vec));
        };
        let Some(&name) = self.names.get(position) else { return Ok(None) };
        // Damage must be noticed now, while other members still have the object.
        let is_intact = |sealed: &Envelope| {
            let key = self.keys.get(&name.generation);
            key.is_some_and(|key| envelope::open(key, self.manifest.summary.group, name, sealed).is_ok())
        };
        let sealed = stored(name)?.filter(is_intact).ok_or(BackupError::Object(name.object))?;
        Ok(Some(codec::encode(&sealed)?))
    }
}
