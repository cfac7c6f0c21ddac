//! The file without objects. Tests of groups cover files with objects.

use super::*;
use crate::envelope::EnvelopeKey;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Generation, GroupId, LogIndex, MemberId};
use keyraft_protocol::BackupSummary;
use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::Arc;

const SUMMARY: BackupSummary = BackupSummary {
    group: GroupId([7; 8]),
    member: MemberId(2),
    created: UnixMillis(5),
    index: LogIndex(0),
    objects: 0,
};

fn key(byte: u8) -> EnvelopeKey {
    EnvelopeKey::from_bytes([byte; 32])
}

fn generations(keys: &[u8]) -> BTreeMap<Generation, EnvelopeKey> {
    (1..).map(Generation).zip(keys.iter().copied().map(key)).collect()
}

impl Signer for rcgen::KeyPair {
    fn public_key(&self) -> Option<Vec<u8>> {
        Some(rcgen::PublicKeyData::subject_public_key_info(self))
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        rcgen::SigningKey::sign(self, message).ok()
    }
}

fn write(keys: &[u8]) -> Vec<u8> {
    write_for(vec![(Vec::new(), Vec::new())], None, keys)
}

fn write_for(file_keys: Vec<(Vec<u8>, Vec<u8>)>, signer: Option<Arc<dyn Signer>>, keys: &[u8]) -> Vec<u8> {
    let writer = BackupWriter::new(file_keys, signer, key(9), SUMMARY, Arc::default(), generations(keys));
    writer.expect("encodes").page(0, |_| Ok(None)).expect("has a page").bytes
}

fn read(bytes: &[u8]) -> Result<BackupSummary, BackupError> {
    let mut file = Cursor::new(bytes);
    let header = Header::read(&mut file)?;
    let mut reader = BackupReader::open(file, header, key(9))?;
    reader.read_objects::<BackupError>(&generations(&[1, 2]), |_, _, _| Ok(()))?;
    Ok(reader.summary())
}

#[test]
fn every_cut_and_every_altered_byte_is_refused() {
    let file = write(&[1, 2]);
    assert_eq!(read(&file).expect("is read"), SUMMARY);
    for at in 0..file.len() {
        assert!(matches!(read(&file[..at]), Err(BackupError::Truncated)), "cut at {at}");
        let mut altered = file.clone();
        altered[at] ^= 1;
        assert!(read(&altered).is_err(), "altered at {at}");
    }
}

#[test]
fn author_needs_every_envelope_key() {
    for keys in [&[][..], &[1], &[1, 3], &[3, 2]] {
        assert!(matches!(read(&write(keys)), Err(BackupError::Forged)), "{keys:?}");
    }
}

#[test]
fn signature_shows_every_cut_and_every_altered_byte_without_the_file_key() {
    let signer = Arc::new(rcgen::KeyPair::generate().expect("is generated"));
    let file = write_for(vec![(vec![3], vec![4]), (vec![5], vec![6])], Some(signer), &[1, 2]);
    assert_eq!(file[12..23], [2, 1, 2, 1, 3, 1, 4, 1, 5, 1, 6]);
    assert_eq!(read(&file).expect("is read"), SUMMARY);
    assert_eq!(check_signature(&file[..]).expect("is intact").origin.expect("is signed").summary, SUMMARY);
    assert!(check_signature(&[&file[..], &[0]].concat()[..]).is_err());
    for at in 0..file.len() {
        assert!(matches!(check_signature(&file[..at]), Err(BackupError::Truncated)), "cut at {at}");
        let mut altered = file.clone();
        altered[at] ^= 1;
        assert!(check_signature(&altered[..]).is_err(), "altered at {at}");
    }
}

#[test]
fn mark_of_an_unconfirmed_backup_cannot_be_removed() {
    let signer: Arc<dyn Signer> = Arc::new(rcgen::KeyPair::generate().expect("generates"));
    let writer = BackupWriter::new(
        vec![Default::default()],
        Some(signer),
        key(9),
        SUMMARY,
        Arc::default(),
        generations(&[1, 2]),
    );
    let mut file = writer.expect("encodes").confirmed(false).page(0, |_| Ok(None)).expect("has a page").bytes;
    assert!(check_signature(&file[..]).expect("is intact").is_unconfirmed);
    assert_eq!(std::mem::replace(&mut file[12], 2), 3);
    assert!(matches!(check_signature(&file[..]), Err(BackupError::Altered)));
}
