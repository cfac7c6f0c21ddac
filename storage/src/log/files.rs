//! The log on disk. Each file is named after the index of its first entry. Only the last one is written, and a file
//! is synced before the next one is created.

use crate::error::StorageError;
use crate::limits::{LOG_GROWTH_BYTES, LOG_SEGMENT_BYTES};
use crate::record::{self, Record};
use crate::segment_dir::SegmentDir;
use keyraft_state::raft::{Entry, LogId};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub struct EncodedEntries {
    first: u64,
    bytes: Vec<u8>,
    lengths: Vec<usize>,
}

impl EncodedEntries {
    /// Each record also says how far the log was known to be committed, so that this needs no write of its own.
    pub fn new(entries: &[Entry], committed: Option<LogId>) -> Result<Self, StorageError> {
        let (mut bytes, mut lengths) = (Vec::new(), Vec::with_capacity(entries.len()));
        for entry in entries {
            let start = bytes.len();
            record::encode(&mut bytes, &[], &(committed, entry))?;
            lengths.push(bytes.len() - start);
        }
        Ok(Self { first: entries.first().map_or(0, |entry| entry.log_id.index), bytes, lengths })
    }

    pub fn lengths(&self) -> &[usize] {
        &self.lengths
    }

    pub fn total_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// A decoded record of the log.
pub struct StoredEntry {
    pub entry: Entry,
    pub committed: Option<LogId>,
    /// The length of the record.
    pub bytes: usize,
}

impl StoredEntry {
    /// Decodes the record at the beginning of `bytes`, which must have this index. The error describes the damage.
    pub fn parse(bytes: &[u8], index: u64) -> Result<Self, String> {
        let record = Record::parse(bytes)?;
        let (committed, entry): (_, Entry) = record::decode(record.body())?;
        if entry.log_id.index != index {
            return Err(format!("entry {} is in its place", entry.log_id.index));
        }
        Ok(Self { entry, committed, bytes: record.bytes.len() })
    }
}

/// Where the entries of one file are.
struct Segment {
    first: u64,
    /// The offset after each entry.
    ends: Vec<u64>,
}

impl Segment {
    fn end(&self) -> u64 {
        self.first + self.ends.len() as u64
    }

    /// The offset of an entry, or of the next one that is appended.
    fn offset(&self, index: u64) -> u64 {
        (index - self.first).checked_sub(1).map_or(0, |previous| self.ends[previous as usize])
    }
}

/// The files of the log, for readers and the writer.
pub struct LogFiles {
    dir: SegmentDir,
    segments: Mutex<VecDeque<Segment>>,
    /// See [`LogFiles::count_from`].
    bytes: AtomicU64,
}

/// What was found in the files.
pub struct LogScan {
    files: LogFiles,
    numbers: Vec<u64>,
    /// The index after the last valid entry.
    pub end: u64,
    /// The last valid entry that is not purged.
    pub last: Option<LogId>,
    pub committed: Option<LogId>,
    /// What is wrong with the record at `end`, if there is one.
    pub damage: Option<String>,
}

impl LogScan {
    /// Reads the log from the index `first` to the first invalid entry. Changes nothing.
    pub fn read(path: PathBuf, first: u64) -> io::Result<Self> {
        let (dir, numbers) = SegmentDir::open(path)?;
        let files = LogFiles { dir, segments: Mutex::default(), bytes: AtomicU64::new(0) };
        let mut scan =
            Self { files, numbers: numbers.clone(), end: first, last: None, committed: None, damage: None };
        // The files before this one contain only purged entries.
        let oldest = numbers.iter().rposition(|number| *number <= first).unwrap_or(0);
        for &number in &numbers[oldest..] {
            if number > scan.end || (number < scan.end && number > first) {
                break;
            }
            scan.read_segment(number)?;
        }
        Ok(scan)
    }

    fn read_segment(&mut self, number: u64) -> io::Result<()> {
        let bytes = self.files.dir.read(number)?;
        let (mut segment, mut offset) = (Segment { first: number, ends: Vec::new() }, 0);
        let damage = loop {
            let stored = match StoredEntry::parse(&bytes[offset..], segment.end()) {
                Ok(stored) => stored,
                Err(damage) => break damage,
            };
            offset += stored.bytes;
            segment.ends.push(offset as u64);
            if segment.end() > self.end {
                (self.end, self.last) = (segment.end(), Some(stored.entry.log_id));
                self.committed = self.committed.max(stored.committed);
            }
        };
        self.damage = bytes[offset..].iter().any(|byte| *byte != 0).then_some(damage);
        if segment.end() == self.end {
            self.files.segments.get_mut().push_back(segment);
        }
        Ok(())
    }

    /// Removes everything but the valid entries, and makes those durable: a killed process may not have synced them.
    pub fn repair(self) -> io::Result<LogAppender> {
        let mut files = self.files;
        let segments = files.segments.get_mut();
        for number in self.numbers.iter().filter(|number| segments.iter().all(|kept| kept.first != **number))
        {
            files.dir.remove(*number)?;
        }
        files.dir.sync()?;
        let mut appender = LogAppender { files: Arc::new(files), last_file: None };
        appender.truncate(self.end)?;
        Ok(appender)
    }
}

impl LogFiles {
    /// Counts the bytes of the entries from the index `first` on.
    pub fn count_from(&self, first: u64) {
        let rest = |segment: &Segment| {
            segment.offset(segment.end()) - segment.offset(first.clamp(segment.first, segment.end()))
        };
        self.bytes.store(self.segments.lock().iter().map(rest).sum(), Ordering::Relaxed);
    }

    /// The result of the last count.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The newest entry that is not entirely within the last `bytes` of the files.
    pub fn entry_before_last(&self, mut bytes: u64) -> Option<u64> {
        for segment in self.segments.lock().iter().rev() {
            let length = segment.offset(segment.end());
            if length > bytes {
                return Some(
                    segment.first + segment.ends.partition_point(|end| *end < length - bytes) as u64,
                );
            }
            bytes -= length;
        }
        None
    }

    /// Reads the first entries of a range: at least one, and more while they are in the same file and fit into
    /// `budget` bytes. The inner error describes why the first one cannot be read, which is normal if it was just
    /// truncated or purged.
    pub fn read(&self, range: Range<u64>, budget: usize) -> io::Result<Result<Vec<StoredEntry>, String>> {
        let missing = || Ok(Err("it is missing".into()));
        let Some((number, span)) = self.locate(&range, budget) else { return missing() };
        let mut bytes = vec![0; (span.end - span.start) as usize];
        match self.dir.open_file(number).and_then(|file| file.read_exact_at(&mut bytes, span.start)) {
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                // `erase_before` may have moved the entries to another file.
                let has_moved = self.locate(&range, budget).is_some_and(|(now, _)| now != number);
                return if has_moved { self.read(range, budget) } else { missing() };
            }
            other => other?,
        }
        let (mut entries, mut rest) = (Vec::new(), &bytes[..]);
        while !rest.is_empty() {
            match StoredEntry::parse(rest, range.start + entries.len() as u64) {
                Ok(stored) => {
                    rest = &rest[stored.bytes..];
                    entries.push(stored);
                }
                Err(damage) if entries.is_empty() => return Ok(Err(damage)),
                Err(_) => break,
            }
        }
        Ok(Ok(entries))
    }

    /// The file and the bytes for [`LogFiles::read`].
    fn locate(&self, range: &Range<u64>, budget: usize) -> Option<(u64, Range<u64>)> {
        let segments = self.segments.lock();
        let segment =
            segments.iter().find(|segment| (segment.first..segment.end()).contains(&range.start))?;
        let start = segment.offset(range.start);
        let ends = (range.start + 2..=range.end.min(segment.end())).map(|index| segment.offset(index));
        let end = ends.take_while(|end| end - start <= budget as u64).last();
        Some((segment.first, start..end.unwrap_or(segment.offset(range.start + 1))))
    }
}

/// Changes the files of the log. There is one for each log.
pub struct LogAppender {
    files: Arc<LogFiles>,
    /// The last file, with its length.
    last_file: Option<(File, u64)>,
}

impl LogAppender {
    pub fn files(&self) -> &Arc<LogFiles> {
        &self.files
    }

    /// The disk space that these entries need at most. None if they replace the zeros at the end of the last file.
    pub fn growth_for(&self, entries: &EncodedEntries) -> Option<u64> {
        let bytes = entries.total_bytes() as u64;
        let used = self.files.segments.lock().back().map(|segment| segment.offset(segment.end()));
        let last = used.filter(|used| *used < LOG_SEGMENT_BYTES).zip(self.last_file.as_ref());
        last.is_none_or(|(used, (_, length))| used + bytes > *length).then_some(bytes + LOG_GROWTH_BYTES)
    }

    /// The length of the copy that [`LogAppender::erase_before`] makes.
    pub fn copy_for_erasure(&self, first: u64) -> u64 {
        let segments = self.files.segments.lock();
        let split = segments.iter().find(|segment| segment.first < first && first < segment.end());
        split.map_or(0, |segment| segment.offset(segment.end()) - segment.offset(first))
    }

    /// Writes entries after the last one. They are not durable before [`LogAppender::sync`].
    pub fn append(&mut self, entries: EncodedEntries) -> io::Result<()> {
        let EncodedEntries { first, mut bytes, lengths } = entries;
        if lengths.is_empty() {
            return Ok(());
        }
        let used = self.files.segments.lock().back().map(|segment| segment.offset(segment.end()));
        let (offset, (file, length)) =
            match (used.filter(|used| *used < LOG_SEGMENT_BYTES), &mut self.last_file) {
                (Some(used), Some(last_file)) => (used, last_file),
                _ => (0, self.begin_segment(first)?),
            };
        let end = offset + bytes.len() as u64;
        if end > *length {
            // Zeros follow, so that the next syncs need not also write the file system's journal.
            *length = end.next_multiple_of(LOG_GROWTH_BYTES);
            bytes.resize((*length - offset) as usize, 0);
        }
        file.write_all_at(&bytes, offset)?;
        let ends = lengths.iter().scan(offset, |end, length| {
            *end += *length as u64;
            Some(*end)
        });
        self.files.segments.lock().back_mut().expect("the last file has a segment").ends.extend(ends);
        Ok(())
    }

    fn begin_segment(&mut self, first: u64) -> io::Result<&mut (File, u64)> {
        self.sync()?;
        let file = self.files.dir.create(first)?;
        self.files.segments.lock().push_back(Segment { first, ends: Vec::new() });
        Ok(self.last_file.insert((file, 0)))
    }

    /// Makes all entries durable.
    pub fn sync(&self) -> io::Result<()> {
        self.last_file.as_ref().map_or(Ok(()), |(file, _)| file.sync_data())
    }

    /// Durably removes all entries from `end`. Begins with the last file, so that an interruption leaves no gap.
    pub fn truncate(&mut self, end: u64) -> io::Result<()> {
        self.last_file = None;
        while let Some(segment) = self.take_segment(|all| all.pop_back_if(|last| last.first >= end)) {
            self.files.dir.remove(segment.first)?;
            self.files.dir.sync()?;
        }
        let last = self.files.segments.lock().back_mut().map(|last| {
            last.ends.truncate((end - last.first) as usize);
            (last.first, last.offset(last.end()))
        });
        if let Some((number, length)) = last {
            self.last_file = Some((self.files.dir.truncate(number, length)?, length));
        }
        Ok(())
    }

    /// Deletes the files that have no entry from the index `first` on.
    pub fn purge(&mut self, first: u64) -> io::Result<()> {
        while let Some(segment) = self.take_segment(|all| all.pop_front_if(|oldest| oldest.end() <= first)) {
            self.files.dir.remove(segment.first)?;
        }
        if self.files.segments.lock().is_empty() {
            self.last_file = None;
        }
        Ok(())
    }

    /// Replaces the oldest file by a copy that begins with the log's first entry. If a crash leaves both, the copy is read.
    pub fn erase_before(&mut self, first: u64) -> io::Result<()> {
        self.purge(first)?;
        let oldest = self.files.segments.lock().front().filter(|oldest| oldest.first < first).map(|oldest| {
            let start = oldest.offset(first);
            let ends = oldest.ends[(first - oldest.first) as usize..].iter().map(|end| end - start).collect();
            (oldest.first, start, Segment { first, ends })
        });
        if let Some((number, start, rest)) = oldest {
            let mut bytes = vec![0; rest.offset(rest.end()) as usize];
            self.files.dir.open_file(number)?.read_exact_at(&mut bytes, start)?;
            let file = self.files.dir.create_with(first, &bytes)?;
            let mut segments = self.files.segments.lock();
            segments[0] = rest;
            if segments.len() == 1 {
                self.last_file = Some((file, bytes.len() as u64));
            }
            drop(segments);
            self.files.dir.remove(number)?;
        }
        self.files.dir.sync()
    }

    /// Releases the lock before the caller waits for the disk.
    fn take_segment(&self, take: impl FnOnce(&mut VecDeque<Segment>) -> Option<Segment>) -> Option<Segment> {
        take(&mut self.files.segments.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_state::Command;
    use keyraft_state::domain::MemberId;
    use keyraft_state::raft::TypeConfig;
    use openraft::EntryPayload;
    use openraft::testing::common::log_id;

    /// The format of existing stores. If it changes, the format needs a new version.
    #[test]
    fn golden_bytes() {
        let id = |index| log_id::<TypeConfig>(5, 2, index);
        let command = Command::RemoveMember { member: MemberId(3) };
        let entries = [
            Entry { log_id: id(9), payload: EntryPayload::Blank },
            Entry { log_id: id(10), payload: EntryPayload::Normal(command) },
        ];
        let encoded = EncodedEntries::new(&entries, Some(id(8))).expect("encodes");
        assert_eq!(
            record::hex(&encoded.bytes),
            "000000072a1ad9520101050805090000000009d8493c2401010508050a010403"
        );
    }
}
