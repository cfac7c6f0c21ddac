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

fn write(keys: &[u8]) -> Vec<u8> {
    let header = Header { recipient: Vec::new(), file_key: Vec::new() };
    let writer = BackupWriter::new(header, key(9), SUMMARY, Arc::default(), generations(keys));
    writer.expect("encodes").page(0, |_| Ok(None)).expect("has a page").bytes
}

fn read(bytes: &[u8]) -> Result<BackupSummary, BackupError> {
    let mut file = Cursor::new(bytes);
    Header::read(&mut file)?;
    let mut reader = BackupReader::open(file, key(9))?;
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
