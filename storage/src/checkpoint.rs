//! The replicated state in one file, which is replaced atomically.

use crate::error::StorageError;
use keyraft_state::bounded_read;
use keyraft_state::codec;
use keyraft_state::limits::{SNAPSHOT_STATE_MAX_BYTES, STORED_FILE_MAX_BYTES};
use keyraft_state::staged_file::StagedFile;
use keyraft_state::store::Checkpoint;
use std::fs::File;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Identifies the type of the file and the version of its format.
const MAGIC: [u8; 8] = *b"KRCHECK4";
/// Magic, CRC32 and length.
const HEADER_BYTES: usize = 8 + 4 + 8;

fn snapshots_dir(data: &Path) -> PathBuf {
    data.join("snapshots")
}

/// Creates the directory, and removes a partly written file.
pub fn prepare(data: &Path) -> Result<(), StorageError> {
    let create = || {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(snapshots_dir(data))?;
        match std::fs::remove_file(snapshots_dir(data).join("checkpoint.new")) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        File::open(snapshots_dir(data))?.sync_all()
    };
    create().map_err(StorageError::io(data, "prepare snapshots/"))
}

pub fn encode(checkpoint: &Checkpoint) -> io::Result<Vec<u8>> {
    let body = codec::encode(checkpoint).map_err(io::Error::other)?;
    if body.len() > SNAPSHOT_STATE_MAX_BYTES {
        let what = format!("a checkpoint of {} bytes, more than {SNAPSHOT_STATE_MAX_BYTES}", body.len());
        return Err(StorageError::TooLong(what).into());
    }
    Ok(framed(&body))
}

/// Magic, CRC32, length, body.
pub fn framed(body: &[u8]) -> Vec<u8> {
    let crc = crc32fast::hash(body).to_be_bytes();
    [&MAGIC[..], &crc, &(body.len() as u64).to_be_bytes(), body].concat()
}

/// Replaces the checkpoint. It is on disk when this returns.
pub fn write(data: &Path, bytes: &[u8]) -> io::Result<()> {
    let dir = snapshots_dir(data);
    StagedFile::with_name(&dir.join("checkpoint"), dir.join("checkpoint.new"))?
        .with(bytes)?
        .replace()
        .map(drop)
}

/// The length of the file, or 0.
pub fn length(data: &Path) -> u64 {
    std::fs::metadata(snapshots_dir(data).join("checkpoint")).map_or(0, |file| file.len())
}

pub fn load(data: &Path) -> Result<Option<Checkpoint>, StorageError> {
    let bytes = match bounded_read::file(snapshots_dir(data).join("checkpoint"), STORED_FILE_MAX_BYTES) {
        // It has no secret, and wiping it would slow the start down.
        Ok(mut bytes) => std::mem::take(&mut *bytes),
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(StorageError::io(data, "read snapshots/checkpoint")(e)),
    };
    let damaged = |what: String| StorageError::damaged(data, format!("snapshots/checkpoint: {what}"));
    decode(&bytes).map(Some).map_err(damaged)
}

/// Decodes the file. The error describes the damage.
pub fn decode(bytes: &[u8]) -> Result<Checkpoint, String> {
    let (header, body) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or("it has no header")?;
    let (magic, sums) = header.split_at(MAGIC.len());
    let (crc, length) = sums.split_at(4);
    if magic != MAGIC {
        return Err("it is not a checkpoint of this version".into());
    }
    if length != (body.len() as u64).to_be_bytes() || crc != crc32fast::hash(body).to_be_bytes() {
        return Err("its checksum or length differs".into());
    }
    codec::decode(body, SNAPSHOT_STATE_MAX_BYTES).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let hex: String = encode(&Checkpoint::default()).expect("encodes")[..HEADER_BYTES]
            .iter()
            .map(|b| format!("{b:02x}"))
            .collect();
        assert_eq!(hex[..16], "4b52434845434b34"[..]);
    }

    #[test]
    fn checkpoint_is_saved_replaced_and_verified() {
        let data = tempfile::tempdir().expect("a folder");
        let path = data.path();
        prepare(path).expect("prepares");
        assert_eq!(load(path).expect("loads"), None);
        let first = Checkpoint::default();
        write(path, &encode(&first).expect("encodes")).expect("writes");
        assert_eq!(load(path).expect("loads"), Some(first.clone()));
        std::fs::write(snapshots_dir(path).join("checkpoint.new"), b"half").expect("writes");
        prepare(path).expect("prepares");
        assert!(!snapshots_dir(path).join("checkpoint.new").exists());
        let bytes = encode(&first).expect("encodes");
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            write(path, &damaged).expect("writes");
            let error = load(path).expect_err("damaged").to_string();
            assert!(error.contains("damaged") && error.contains("keyraft join"), "{error}");
            assert!(
                error.contains("another member's data directory, or 'keyraft backup restore'"),
                "{error}"
            );
        }
        write(path, &bytes[..bytes.len() - 1]).expect("writes");
        assert!(load(path).is_err());
    }
}
