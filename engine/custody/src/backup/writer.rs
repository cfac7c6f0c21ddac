//! Produces the pages of a backup file. Any page can be produced again, so a lost answer is harmless.
//!
//! That repeats a nonce, which is safe only because a record's content never changes: the checkpoint is fixed, and the
//! store keeps its envelopes. Each envelope is opened first, so that a damaged store cannot give a backup that looks
//! complete.

use super::format::{
    BackupError, FileKey, Header, Manifest, Origin, PART_BYTES, Signer, message, write_frame,
};
use crate::envelope::{self, EnvelopeKey};
use keyraft_core::domain::{ContentKey, Envelope, Generation};
use keyraft_core::{codec, limits};
use keyraft_protocol::{BackupPage, BackupSummary};
use keyraft_state::store::Checkpoint;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};

pub struct BackupWriter {
    header: Header,
    signer: Option<Arc<dyn Signer>>,
    /// The hash of the file before each page that may be asked for.
    hashes: Mutex<BTreeMap<u64, Sha256>>,
    signature: OnceLock<Option<Vec<u8>>>,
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
    /// `file_key` is random, and `file_keys` has it for the [`Header`]. `keys` has every generation of the checkpoint.
    pub fn new(
        file_keys: Vec<(Vec<u8>, Vec<u8>)>,
        signer: Option<Arc<dyn Signer>>,
        file_key: EnvelopeKey,
        summary: BackupSummary,
        checkpoint: Arc<Checkpoint>,
        keys: BTreeMap<Generation, EnvelopeKey>,
    ) -> Result<Self, BackupError> {
        let file_key = FileKey(file_key);
        let encoded_checkpoint = codec::encode(&*checkpoint)?;
        let proofs = keys.iter().map(|(generation, key)| (*generation, file_key.proof(key))).collect();
        let manifest = Manifest { summary, checkpoint_bytes: encoded_checkpoint.len(), proofs };
        let names = Vec::from_iter(checkpoint.state.contents());
        let records = 1 + encoded_checkpoint.len().div_ceil(PART_BYTES) + names.len();
        let public = signer.as_ref().map(|key| key.public_key().ok_or(BackupError::NotSigned)).transpose()?;
        Ok(Self {
            header: Header {
                file_keys,
                origin: public.map(|signer| Origin { summary, records, signer }),
                is_unconfirmed: false,
            },
            signer,
            hashes: Mutex::new([(0, Sha256::new())].into()),
            signature: OnceLock::new(),
            file_key,
            manifest,
            encoded_checkpoint,
            names,
            keys,
            _checkpoint: checkpoint,
        })
    }

    /// Marks the file unless a quorum has confirmed the checkpoint.
    #[must_use]
    pub fn confirmed(mut self, has_quorum: bool) -> Self {
        self.header.is_unconfirmed = !has_quorum;
        self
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
        // Pages that do not follow each other are no file, and get no signature.
        let hash = self.hashes.lock().get(&from).cloned();
        while let Some(record) = self.record(number, &stored)? {
            self.file_key.write_record(&mut bytes, number, &record)?;
            number += 1;
            if bytes.len() >= limits::BACKUP_PAGE_BYTES {
                self.hashes.lock().extend(hash.map(|hash| (number as u64, hash.chain_update(&bytes))));
                return Ok(BackupPage { bytes, next: Some(number as u64) });
            }
        }
        if let Some((signer, hash)) = self.signer.as_ref().zip(hash) {
            let signature = self.signature.get_or_init(|| signer.sign(&message(hash.chain_update(&bytes))));
            write_frame(&mut bytes, signature.as_ref().ok_or(BackupError::NotSigned)?)?;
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
