//! The parts of a backup file, and their encryption.
//!
//! A counter is a safe nonce because each file has a random key of its own. Lengths are checked before memory is
//! allocated, since the file is not authenticated at that point.

use std::collections::BTreeMap;
use std::io::{self, Read};

use aes_gcm::aead::Aead;
use aes_gcm::{Aes256Gcm, KeyInit};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use keyraft_core::codec::{self, CodecError};
use keyraft_core::domain::{Generation, ObjectId};
use keyraft_core::limits;
use keyraft_protocol::BackupSummary;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::envelope::EnvelopeKey;

const MAGIC: [u8; 8] = *b"KRBACKUP";
/// Begins a header with an origin. Earlier releases take it for the version of the format, and ask for a newer release.
const SIGNED: u8 = 2;
/// The same for a backup that no quorum has confirmed. So release 0.3.0 does not mistake it for a complete one.
const UNCONFIRMED: u8 = 3;
/// The length of a part of the checkpoint.
pub(super) const PART_BYTES: usize = 64 * 1024;

/// Why a backup cannot be created or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// It is another kind of file.
    #[error("this is not a file that 'keyraft backup create' wrote")]
    NotABackup,
    /// The file ends too early.
    #[error("the backup is incomplete: its end is missing. Use another copy")]
    Truncated,
    /// The file differs from what was written.
    #[error("the backup is damaged or was altered. Use another copy")]
    Altered,
    /// Its author had the public recovery key, but not the group's keys.
    #[error("the backup was not created by a member of the group whose keys it contains. Do not use it")]
    Forged,
    /// A whole group would silently lose what the backup lacks.
    #[error(
        "no quorum has confirmed this backup, so it may lack keys and revocations from before its date. Nothing was \
         changed. Use a confirmed backup, and then restore newer keys from this one with --key. If there is none, add \
         --accept-unconfirmed, or in a program MemberOptions::accept_unconfirmed_backup"
    )]
    Unconfirmed,
    /// The member has no key that signs.
    #[error("the member's TLS key does not sign the backup")]
    NotSigned,
    /// An envelope is missing, or is not the one of its object.
    #[error("the stored form of object {0} is missing, damaged or was altered")]
    Object(ObjectId),
    /// A value has another format.
    #[error("the format of the backup: {0}")]
    Codec(#[from] CodecError),
    /// The file or the store cannot be read.
    #[error("reading failed: {0}")]
    Io(#[from] io::Error),
}

/// The only part of the file that is not encrypted with the file key.
#[derive(Clone, Debug)]
pub struct Header {
    /// SubjectPublicKeyInfo (DER) of each recovery key, and the file key encrypted to it.
    pub file_keys: Vec<(Vec<u8>, Vec<u8>)>,
    /// None in a file that is not signed, which has one recovery key.
    pub origin: Option<Origin>,
    /// True if no quorum has confirmed that it has every acknowledged change. Only a signed file can say so.
    pub is_unconfirmed: bool,
}

/// What the signer of a file says about it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Origin {
    pub summary: BackupSummary,
    /// The number of records before the signature.
    pub records: usize,
    /// SubjectPublicKeyInfo (DER) of the member's TLS key.
    pub signer: Vec<u8>,
}

impl Header {
    /// The recovery keys, any of which opens the file.
    pub fn recovery_keys(&self) -> Vec<Vec<u8>> {
        self.file_keys.iter().map(|(key, _)| key.clone()).collect()
    }

    pub fn read(file: &mut impl Read) -> Result<Self, BackupError> {
        let mut magic = [0; MAGIC.len()];
        read_exact(file, &mut magic)?;
        if magic != MAGIC {
            return Err(BackupError::NotABackup);
        }
        let frame = read_frame(file)?;
        let is_unconfirmed = frame.first() == Some(&UNCONFIRMED);
        let (file_keys, origin): (Vec<_>, _) = match &frame[..] {
            [SIGNED | UNCONFIRMED, rest @ ..] => {
                codec::decode(rest, rest.len()).map(|(keys, origin)| (keys, Some(origin)))?
            }
            released => (vec![codec::decode(released, released.len())?], None),
        };
        let is_bounded = (1..=limits::RECOVERY_KEYS_MAX).contains(&file_keys.len());
        is_bounded.then_some(Self { file_keys, origin, is_unconfirmed }).ok_or(BackupError::Altered)
    }

    /// Appends the beginning of a file.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), BackupError> {
        out.extend(MAGIC);
        match (&self.file_keys[..], &self.origin) {
            (keys, Some(origin)) => {
                let form = if self.is_unconfirmed { UNCONFIRMED } else { SIGNED };
                write_frame(out, &[vec![form], codec::encode(&(keys, origin))?].concat())
            }
            ([only], None) => write_frame(out, &codec::encode(only)?),
            (_, None) => Err(BackupError::NotSigned),
        }
    }
}

/// The first record.
#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    pub summary: BackupSummary,
    pub checkpoint_bytes: usize,
    /// A [`FileKey::proof`] for each generation of the state.
    pub proofs: BTreeMap<Generation, [u8; 32]>,
}

pub(super) struct FileKey(pub EnvelopeKey);

impl FileKey {
    /// Shows that the author of the file had an envelope key. Anybody can encrypt to the recovery key. Without
    /// this, a copy of a store would suffice for a backup with the group's keys and the attacker as operator.
    pub fn proof(&self, key: &EnvelopeKey) -> [u8; 32] {
        key.mac(b"keyraft backup", &[self.0.expose()])
    }

    /// Appends a record. A number must always have the same content, because it is the nonce.
    pub fn write_record(&self, out: &mut Vec<u8>, number: usize, clear: &[u8]) -> Result<(), BackupError> {
        let sealed = self.cipher().encrypt(&nonce(number).into(), clear);
        write_frame(out, &sealed.expect("GCM takes 64 GiB; a record is far smaller"))
    }

    pub fn read_record(&self, file: &mut impl Read, number: usize) -> Result<Vec<u8>, BackupError> {
        let sealed = read_frame(file)?;
        self.cipher().decrypt(&nonce(number).into(), sealed.as_slice()).map_err(|_| BackupError::Altered)
    }

    fn cipher(&self) -> Aes256Gcm {
        Aes256Gcm::new(self.0.expose().into())
    }
}

fn nonce(number: usize) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&(number as u64).to_be_bytes());
    nonce
}

pub(super) fn write_frame(out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), BackupError> {
    let (len, limit) = (bytes.len(), limits::BACKUP_RECORD_MAX_BYTES);
    let length =
        u32::try_from(len).ok().filter(|_| len <= limit).ok_or(CodecError::TooLong { len, limit })?;
    out.extend(length.to_be_bytes());
    out.extend(bytes);
    Ok(())
}

pub(super) fn read_frame(file: &mut impl Read) -> Result<Vec<u8>, BackupError> {
    let mut length = [0; 4];
    read_exact(file, &mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > limits::BACKUP_RECORD_MAX_BYTES {
        return Err(BackupError::Altered);
    }
    let mut bytes = vec![0; length];
    read_exact(file, &mut bytes)?;
    Ok(bytes)
}

pub(super) fn check_end(file: &mut impl Read) -> Result<(), BackupError> {
    if file.read(&mut [0])? == 0 { Ok(()) } else { Err(BackupError::Altered) }
}

fn read_exact(file: &mut impl Read, bytes: &mut [u8]) -> Result<(), BackupError> {
    file.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => BackupError::Truncated,
        _ => error.into(),
    })
}

// The signature of a backup. The file names its own signer, so a valid signature only shows that the file is undamaged.
// To know its origin, the caller compares the signer with a key that it trusts.

/// A member's TLS key.
pub trait Signer: Send + Sync {
    /// Its SubjectPublicKeyInfo, DER.
    fn public_key(&self) -> Option<Vec<u8>>;
    /// Signs by ECDSA with P-256 and SHA-256.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>>;
}

/// What is signed. It cannot be mistaken for a TLS handshake or a topology, which the same key signs.
pub(super) fn message(file: Sha256) -> Vec<u8> {
    [&b"keyraft backup 1\0"[..], &file.finalize()[..]].concat()
}

struct Hashing<F>(F, Sha256);

impl<F: Read> Read for Hashing<F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(bytes)?;
        self.1.update(&bytes[..count]);
        Ok(count)
    }
}

/// Reads the header. If that has an origin, checks that the whole file is what its signer wrote.
pub fn check_signature(file: impl Read) -> Result<Header, BackupError> {
    let mut file = Hashing(file, Sha256::new());
    let header = Header::read(&mut file)?;
    if let Some(origin) = &header.origin {
        (0..origin.records).try_for_each(|_| read_frame(&mut file).map(drop))?;
        let (signed, key) =
            (message(file.1.clone()), UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &origin.signer));
        key.verify(&signed, &read_frame(&mut file)?).map_err(|_| BackupError::Altered)?;
        check_end(&mut file)?;
    }
    Ok(header)
}
