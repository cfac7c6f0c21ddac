use crate::data_dir::DataDir;
use crate::error::StorageError;
use crate::record::{self, Record};
use keyraft_state::raft::{LogId, Vote};
use keyraft_state::staged_file::StagedFile;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

/// Up to where the log was acknowledged. This is a lower bound, stored in a separate file, so that damage to the
/// last entries is not mistaken for an interrupted write. It is updated before the log is purged or truncated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Watermarks {
    pub purged: Option<LogId>,
    /// The index of the first entry, or of the next one if the log is empty.
    pub first: u64,
    /// All entries from `first` to `end` (exclusive) were acknowledged.
    pub end: u64,
    /// A vote that was granted.
    pub vote: Option<Vote>,
    /// An entry that is committed.
    pub committed: Option<LogId>,
    /// The position up to which the envelopes were synced.
    pub envelopes_end: u64,
}

/// The file `marks` has three slots. The first two are written alternately and synced, so that one of them is
/// always valid. The third is written for appends without a sync: it survives the end of the process, and is
/// only outdated after a power cut.
pub struct WatermarksFile {
    file: File,
    sequence: u64,
    durable_slot: u64,
}

const SLOT_BYTES: usize = 4096;
const LAZY_SLOT: u64 = 2;
const SLOTS: u64 = 3;

impl WatermarksFile {
    /// Opens the file. `is_new` is true if it may not exist yet.
    pub fn open(dir: &DataDir, is_new: bool) -> Result<(Self, Watermarks), StorageError> {
        let path = dir.path().join("marks");
        let io = |doing| StorageError::io(dir.path(), doing);
        if is_new && !path.exists() {
            return Self::create(dir).map_err(io("create marks"));
        }
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return Err(StorageError::damaged(dir.path(), "the file 'marks' is missing"));
            }
            Err(e) => return Err(io("open marks")(e)),
        };
        // A killed process may not have synced them, and files are deleted because of what they say.
        file.sync_data().map_err(io("sync marks"))?;
        let slots =
            (0..SLOTS).map(|slot| Ok((slot, read_slot(&file, slot)?))).collect::<io::Result<Vec<_>>>();
        let slots: Vec<(u64, u64, Watermarks)> = slots
            .map_err(io("read marks"))?
            .into_iter()
            .filter_map(|(slot, found)| found.map(|(sequence, marks)| (slot, sequence, marks)))
            .collect();
        let newest_durable = slots.iter().filter(|s| s.0 != LAZY_SLOT).max_by_key(|s| s.1).map(|s| s.0);
        match (newest_durable, slots.into_iter().max_by_key(|s| s.1)) {
            (Some(durable_slot), Some((_, sequence, marks))) => {
                Ok((Self { file, sequence, durable_slot }, marks))
            }
            _ => Err(StorageError::damaged(dir.path(), "the file 'marks' has no complete record")),
        }
    }

    fn create(dir: &DataDir) -> io::Result<(Self, Watermarks)> {
        let (marks, sequence) = (Watermarks::default(), 1);
        let mut slots = slot_bytes(sequence, &marks)?;
        slots.resize(SLOTS as usize * SLOT_BYTES, 0);
        let staged = StagedFile::with_name(&dir.path().join("marks"), dir.path().join("marks.new"))?;
        Ok((Self { file: staged.with(&slots)?.replace()?, sequence, durable_slot: 0 }, marks))
    }

    /// Writes watermarks that must be on disk before the next step.
    pub fn write_durable(&mut self, marks: &Watermarks) -> io::Result<()> {
        let slot = 1 - self.durable_slot;
        self.write(marks, slot)?;
        self.file.sync_data()?;
        self.durable_slot = slot;
        Ok(())
    }

    /// Writes watermarks that may be lost in a power cut.
    pub fn write_unsynced(&mut self, marks: &Watermarks) -> io::Result<()> {
        self.write(marks, LAZY_SLOT)
    }

    fn write(&mut self, marks: &Watermarks, slot: u64) -> io::Result<()> {
        self.sequence += 1;
        let bytes = slot_bytes(self.sequence, marks)?;
        self.file.write_all_at(&bytes, slot * SLOT_BYTES as u64)
    }
}

fn slot_bytes(sequence: u64, marks: &Watermarks) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    record::encode(&mut bytes, &[], &(sequence, marks))?;
    Ok(bytes)
}

fn read_slot(file: &File, slot: u64) -> io::Result<Option<(u64, Watermarks)>> {
    let mut bytes = [0; SLOT_BYTES];
    match file.read_exact_at(&mut bytes, slot * SLOT_BYTES as u64) {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }
    Ok(decode_slot(&bytes))
}

/// The content of a slot. None if it was only partly written.
pub fn decode_slot(slot: &[u8]) -> Option<(u64, Watermarks)> {
    record::decode(Record::parse(slot).ok()?.body()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_state::raft::TypeConfig;
    use openraft::testing::common::log_id;

    fn marks(end: u64) -> Watermarks {
        Watermarks {
            purged: Some(log_id::<TypeConfig>(5, 2, 9)),
            first: 10,
            end,
            vote: Some(Vote::new_committed(6, 1)),
            committed: Some(log_id::<TypeConfig>(5, 2, 11)),
            envelopes_end: 99,
        }
    }

    #[test]
    fn golden_bytes() {
        let bytes = slot_bytes(7, &marks(12)).expect("encodes");
        assert_eq!(record::hex(&bytes), "0000001034afa5e201070105090a0c010601010101050b63");
    }

    #[test]
    fn durable_marks_survive_one_damaged_slot() {
        let temporary = tempfile::tempdir().expect("a folder");
        let dir = DataDir::open(temporary.path()).expect("opens");
        let (mut file, found) = WatermarksFile::open(&dir, true).expect("creates");
        assert_eq!(found, Watermarks::default());
        for end in 11..16 {
            file.write_durable(&marks(end)).expect("writes");
            file.write_unsynced(&marks(end + 1)).expect("writes");
            assert_eq!(WatermarksFile::open(&dir, false).expect("opens").1, marks(end + 1));
            for slot in [LAZY_SLOT, 1 - file.durable_slot] {
                let mut saved = [0; SLOT_BYTES];
                file.file.read_exact_at(&mut saved, slot * SLOT_BYTES as u64).expect("reads");
                file.file.write_all_at(&[0xff; 64], slot * SLOT_BYTES as u64).expect("damages the slot");
                assert!(WatermarksFile::open(&dir, false).expect("opens").1.end >= end);
                file.file.write_all_at(&saved, slot * SLOT_BYTES as u64).expect("restores the slot");
            }
        }
        std::fs::remove_file(temporary.path().join("marks")).expect("removes");
        let missing = WatermarksFile::open(&dir, false).err().expect("refused").to_string();
        assert!(missing.contains("'marks' is missing") && missing.contains("keyraft join"), "{missing}");
    }
}
