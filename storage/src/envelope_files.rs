//! The envelopes on disk. They are appended to files, and found by an index in memory.
//!
//! The position of a record counts all bytes that were ever appended, and a file is named after the position of its
//! first record. If a key has several records, the last one is valid. A deletion only changes the index. The space
//! is freed by copying the remaining records of a file to the end, and deleting the file.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use keyraft_state::domain::{ContentKey, Envelope, Generation, ObjectId, Version};
use keyraft_state::store::{FileRepair, Inspection};
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::Advice;

use crate::data_dir::DataDir;
use crate::error::StorageError;
use crate::limits::{ENVELOPE_BUFFER_BYTES, ENVELOPE_SEGMENT_BYTES, INDEX_SLICE_KEYS};
use crate::record::{self, Record};
use crate::segment_dir::{SegmentDir, file_name};

/// The key at the beginning of a record's body.
const KEY_BYTES: usize = 16;

pub struct EnvelopeFiles {
    data_dir: Arc<DataDir>,
    dir: SegmentDir,
    /// Held while files are changed. It is locked before `index`.
    writing: Mutex<()>,
    /// Never held while waiting for the disk.
    index: Mutex<Index>,
}

/// Permission to change the files.
type Writing<'a> = MutexGuard<'a, ()>;

#[derive(Default)]
struct Index {
    locations: BTreeMap<ContentKey, Location>,
    /// The files by their first position. There is at least one.
    segments: BTreeMap<u64, Arc<File>>,
    /// The position up to which the files are written.
    written: u64,
    /// The records after that.
    buffer: Vec<u8>,
    /// The files that a start would refuse, with their damage. None if it was that of a repaired envelope.
    damaged: BTreeMap<u64, Option<String>>,
}

#[derive(Clone, Copy)]
struct Location {
    position: u64,
    bytes: u32,
    checksum: u32,
}

impl Location {
    fn new(position: u64, bytes: usize, checksum: u32) -> Self {
        Self { position, bytes: u32::try_from(bytes).expect("RECORD_MAX_BYTES fits 32 bits"), checksum }
    }
}

impl Index {
    fn push(&mut self, key: ContentKey, envelope: &Envelope) -> Result<(), StorageError> {
        let start = self.buffer.len();
        let checksum = record::encode(&mut self.buffer, &encode_key(key), envelope)?;
        // Replaying the log at a start stores the same envelopes again.
        if self.locations.get(&key).is_some_and(|stored| stored.checksum == checksum) {
            self.buffer.truncate(start);
        } else {
            let location = Location::new(self.written + start as u64, self.buffer.len() - start, checksum);
            self.locations.insert(key, location);
        }
        Ok(())
    }

    fn note_damage(&mut self, start: u64, what: String) {
        if self.segments.contains_key(&start) {
            self.damaged.entry(start).or_insert(Some(what));
        }
    }

    /// The file that contains a position, or that is written next, and its first position.
    fn segment_at(&self, position: u64) -> (u64, Arc<File>) {
        let (start, file) =
            self.segments.range(..=position).next_back().expect("files begin before their records");
        (*start, file.clone())
    }
}

impl EnvelopeFiles {
    /// Reads and checks all files. `synced` is the position up to which they were synced: invalid records before it
    /// are an error, and those after it are removed.
    pub fn open(data_dir: Arc<DataDir>, synced: u64) -> Result<Self, StorageError> {
        let io = || StorageError::io(data_dir.path(), "open envelopes/");
        let (dir, numbers) = SegmentDir::open(data_dir.path().join("envelopes")).map_err(io())?;
        let (mut index, mut locations) = (Index::default(), Vec::new());
        for &start in &numbers {
            let bytes = dir.read(start).map_err(io())?;
            index.written = start;
            for found in records(&bytes) {
                let (key, record) = match found {
                    Ok(found) => found,
                    Err(_) if Some(&start) == numbers.last() && index.written >= synced => break,
                    Err(what) => {
                        return Err(data_dir.damaged(describe_damage(start, index.written - start, &what)));
                    }
                };
                locations.push((key, Location::new(index.written, record.bytes.len(), record.checksum)));
                index.written += record.bytes.len() as u64;
            }
            index.segments.insert(start, Arc::new(dir.open_file(start).map_err(io())?));
        }
        if index.written < synced {
            let what = format!("envelopes/ ends at byte {}, but {synced} bytes were synced", index.written);
            return Err(data_dir.damaged(what));
        }
        // Of equal keys the last one is kept. This also fills the nodes of the tree completely.
        index.locations = locations.into_iter().collect();
        // A killed process may not have synced the last file.
        let (start, last) = match numbers.last() {
            Some(&start) => (start, dir.truncate(start, index.written - start)),
            None => (0, dir.create(0)),
        };
        index.segments.insert(start, Arc::new(last.map_err(io())?));
        dir.sync().map_err(io())?;
        Ok(Self { data_dir, dir, writing: Mutex::new(()), index: Mutex::new(index) })
    }

    /// Stores envelopes in memory. False if the buffer is full: then nothing is stored.
    pub fn try_put(&self, contents: &[(ContentKey, Envelope)]) -> Result<bool, StorageError> {
        self.data_dir.check()?;
        let mut index = self.index.lock();
        if index.buffer.len() + sealed_bytes(contents) > ENVELOPE_BUFFER_BYTES {
            return Ok(false);
        }
        contents.iter().try_for_each(|(key, envelope)| index.push(*key, envelope))?;
        Ok(true)
    }

    /// Stores envelopes, and writes the buffer to the last file.
    pub fn put(&self, contents: &[(ContentKey, Envelope)]) -> Result<(), StorageError> {
        let writing = self.writing.lock();
        self.data_dir.check()?;
        self.data_dir.check_free_space(sealed_bytes(contents))?;
        contents.iter().try_for_each(|(key, envelope)| self.index.lock().push(*key, envelope))?;
        self.flush(&writing)
    }

    /// Reads an envelope. An error if its record is damaged.
    pub fn get(&self, key: ContentKey) -> Result<Option<Envelope>, StorageError> {
        self.data_dir.check_readable()?;
        let index = self.index.lock();
        let Some(&Location { position, bytes, .. }) = index.locations.get(&key) else { return Ok(None) };
        let decoded = match position.checked_sub(index.written) {
            Some(offset) => decode(&index.buffer[offset as usize..], key),
            None => {
                let (start, file) = index.segment_at(position);
                drop(index);
                let mut record = vec![0; bytes as usize];
                let read = match file.read_exact_at(&mut record, position - start) {
                    // The rest of a record that was cut off stays zero, so it is damaged like any other.
                    Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(()),
                    result => result,
                };
                read.map_err(|error| self.data_dir.stop("read an envelope", &error))?;
                let note = |what: &String| {
                    self.index.lock().note_damage(start, describe_damage(start, position - start, what));
                };
                decode(&record, key).inspect_err(note)
            }
        };
        decoded.map(Some).map_err(|what| self.needs_repair("read an envelope", key, &what))
    }

    /// The error for damage that a running member can repair, unlike that which it finds at its start.
    fn needs_repair(&self, doing: &'static str, key: ContentKey, what: &str) -> StorageError {
        let text = format!("that of object {key} is damaged: {what}. Run 'keyraft check --deep'");
        StorageError::io(self.data_dir.path(), doing)(std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            text,
        ))
    }

    pub fn contains(&self, key: ContentKey) -> bool {
        self.index.lock().locations.contains_key(&key)
    }

    /// Makes all envelopes durable, and returns the position after them.
    pub fn sync(&self) -> Result<u64, StorageError> {
        self.sync_locked(&self.writing.lock())
    }

    /// Deletes the envelopes for which `keep` returns false, and returns their number.
    pub fn retain(&self, keep: &dyn Fn(ContentKey) -> bool) -> Result<u64, StorageError> {
        self.data_dir.check()?;
        let mut deleted = 0;
        self.for_each_location(|key, _| {
            if !keep(key) {
                self.index.lock().locations.remove(&key);
                deleted += 1;
            }
        });
        Ok(deleted)
    }

    /// Locks the index for a few keys at a time, so that readers and writers do not wait for all of them.
    fn for_each_location(&self, mut each: impl FnMut(ContentKey, Location)) {
        let mut after = Bound::Unbounded;
        loop {
            let index = self.index.lock();
            let slice = index.locations.range((after, Bound::Unbounded)).take(INDEX_SLICE_KEYS);
            let slice: Vec<_> = slice.map(|(key, location)| (*key, *location)).collect();
            MutexGuard::unlock_fair(index);
            let Some((last, _)) = slice.last() else { return };
            after = Bound::Excluded(*last);
            slice.into_iter().for_each(|(key, location)| each(key, location));
        }
    }

    /// Frees the space of deleted envelopes. A file with a damaged envelope stays until that is repaired.
    pub fn compact(&self) -> Result<(), StorageError> {
        segments_to_rewrite(&self.usage()?).into_iter().try_for_each(|start| self.rewrite(start).map(drop))
    }

    /// Rewrites every file that contains a deleted envelope.
    pub fn erase_deleted(&self) -> Result<(), StorageError> {
        let mut files =
            Vec::from_iter(self.usage()?.into_iter().filter(|(_, usage)| usage.live < usage.total));
        files.sort_by_key(|(_, usage)| usage.live);
        for (start, _) in files {
            if let Some(key) = self.rewrite(start)?.first() {
                return Err(self.needs_repair("copy an envelope", *key, "it cannot be read"));
            }
        }
        self.data_dir.guard("delete envelopes", || self.dir.sync())
    }

    fn usage(&self) -> Result<BTreeMap<u64, Usage>, StorageError> {
        self.flush(&self.writing.lock())?;
        let index = self.index.lock();
        let (segments, written) = (index.segments.clone(), index.written);
        drop(index);
        let mut usage = BTreeMap::new();
        for (start, file) in segments {
            let length = self.data_dir.guard("read the size of envelopes", || file.metadata())?.len();
            usage.insert(start, Usage { total: length.min(written - start), live: 0 });
        }
        self.for_each_location(|_, Location { position, bytes, .. }| {
            if let Some((_, usage)) = usage.range_mut(..=position).next_back().filter(|_| position < written)
            {
                usage.live += u64::from(bytes);
            }
        });
        Ok(usage)
    }

    /// Copies the records that are in use from a file to the end, and deletes the file. They are found by the index, so
    /// damage between them does not matter. If some of them are damaged, nothing is changed, and they are returned.
    fn rewrite(&self, start: u64) -> Result<Vec<ContentKey>, StorageError> {
        let writing = self.writing.lock();
        let index = self.index.lock();
        let Some(file) = index.segments.get(&start).cloned() else { return Ok(Vec::new()) };
        let end = index.segments.range(start + 1..).next().map_or(index.written, |(next, _)| *next);
        drop(index);
        let mut used = Vec::new();
        self.for_each_location(|key, at| {
            used.extend((start..end).contains(&at.position).then_some((key, at)))
        });
        used.sort_unstable_by_key(|(_, at)| at.position);
        let (mut records, mut unreadable) = (Vec::new(), Vec::new());
        for (key, at) in used {
            match read_record(&file, start, at) {
                Ok(bytes) => records.push((key, at.position, bytes)),
                Err(what) => {
                    self.index.lock().note_damage(start, describe_damage(start, at.position - start, &what));
                    unreadable.push(key);
                }
            }
        }
        if !unreadable.is_empty() {
            return Ok(unreadable);
        }
        if !records.is_empty() {
            self.data_dir.check_spare_space(records.iter().map(|(_, _, bytes)| bytes.len()).sum())?;
        }
        if self.last_segment().0 == start {
            self.begin_segment(&writing)?;
            // An empty file has just been created again under its name.
            if start == end {
                self.index.lock().damaged.remove(&start);
                return Ok(Vec::new());
            }
        }
        for (key, position, bytes) in records {
            let mut index = self.index.lock();
            let end = index.written + index.buffer.len() as u64;
            if let Some(location) = index.locations.get_mut(&key).filter(|at| at.position == position) {
                location.position = end;
                index.buffer.extend(bytes);
            }
            if index.buffer.len() >= ENVELOPE_BUFFER_BYTES {
                drop(index);
                self.flush(&writing)?;
            }
        }
        self.sync_locked(&writing)?;
        let mut index = self.index.lock();
        index.segments.remove(&start);
        index.damaged.remove(&start);
        drop(index);
        let remove = || match self.dir.remove(start) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            result => result,
        };
        self.data_dir.guard("delete envelopes", remove).map(|()| Vec::new())
    }

    fn sync_locked(&self, writing: &Writing<'_>) -> Result<u64, StorageError> {
        self.flush(writing)?;
        let (_, file) = self.last_segment();
        self.data_dir.guard("sync envelopes", || file.sync_data())?;
        Ok(self.index.lock().written)
    }

    /// Writes the buffer. Its records stay readable, and others may be added meanwhile.
    fn flush(&self, writing: &Writing<'_>) -> Result<(), StorageError> {
        let index = self.index.lock();
        let (position, bytes) = (index.written, index.buffer.clone());
        drop(index);
        if bytes.is_empty() {
            return self.data_dir.check();
        }
        let _claim = self.data_dir.claim(bytes.len() as u64)?;
        if position - self.last_segment().0 >= ENVELOPE_SEGMENT_BYTES {
            self.begin_segment(writing)?;
        }
        let (start, file) = self.last_segment();
        self.data_dir.guard("write envelopes", || file.write_all_at(&bytes, position - start))?;
        let mut index = self.index.lock();
        index.written += bytes.len() as u64;
        index.buffer.drain(..bytes.len());
        index.buffer.shrink_to(ENVELOPE_BUFFER_BYTES);
        Ok(())
    }

    /// The last file is synced first, so that a power cut can only damage the end of the new one.
    fn begin_segment(&self, _: &Writing<'_>) -> Result<(), StorageError> {
        let (_, last) = self.last_segment();
        let start = self.index.lock().written;
        let create = || last.sync_data().and_then(|()| self.dir.create(start));
        let file = self.data_dir.guard("begin a file of envelopes", create)?;
        self.index.lock().segments.insert(start, Arc::new(file));
        Ok(())
    }

    fn last_segment(&self) -> (u64, Arc<File>) {
        self.index.lock().segment_at(u64::MAX)
    }
}

/// The bytes of a file, and how many of them are in use.
#[derive(Clone, Copy)]
struct Usage {
    total: u64,
    live: u64,
}

/// The files that are at most half used, which limits the wasted space. In addition the oldest other file with
/// unused records, so that every deleted envelope leaves the disk at some time.
fn segments_to_rewrite(usage: &BTreeMap<u64, Usage>) -> Vec<u64> {
    let with_garbage = usage.iter().filter(|(_, usage)| usage.live < usage.total);
    let (mut sparse, dense): (Vec<_>, Vec<_>) =
        with_garbage.partition(|(_, usage)| usage.live <= usage.total / 2);
    // On a nearly full disk, the emptiest files free the space for copying the others.
    sparse.sort_by_key(|(_, usage)| usage.live);
    sparse.into_iter().chain(dense.into_iter().take(1)).map(|(start, _)| *start).collect()
}

/// The records of a file with their keys, up to the first damaged one.
fn records(mut bytes: &[u8]) -> impl Iterator<Item = Result<(ContentKey, Record<'_>), String>> {
    std::iter::from_fn(move || {
        let rest = Some(std::mem::take(&mut bytes)).filter(|rest| !rest.is_empty())?;
        Some(parse(rest).inspect(|(_, record)| bytes = &rest[record.bytes.len()..]))
    })
}

fn parse(bytes: &[u8]) -> Result<(ContentKey, Record<'_>), String> {
    let record = Record::parse(bytes)?;
    let key = u128::from_be_bytes(*record.body().first_chunk::<KEY_BYTES>().ok_or("it has no key")?);
    let (object, version, generation) = ((key >> 64) as u64, (key >> 32) as u32, key as u32);
    Ok((
        ContentKey {
            object: ObjectId(object),
            version: Version(version),
            generation: Generation(generation),
        },
        record,
    ))
}

/// Decodes the record at the beginning of `bytes`, which must have this key. The error describes the damage.
pub fn decode(bytes: &[u8], key: ContentKey) -> Result<Envelope, String> {
    match parse(bytes)? {
        (found, record) if found == key => record::decode(&record.body()[KEY_BYTES..]),
        (found, _) => Err(format!("that of object {found} is in its place")),
    }
}

/// Object id, version and generation, in big-endian order.
pub fn encode_key(key: ContentKey) -> [u8; KEY_BYTES] {
    let ContentKey { object, version, generation } = key;
    (u128::from(object.0) << 64 | u128::from(version.0) << 32 | u128::from(generation.0)).to_be_bytes()
}

fn sealed_bytes(contents: &[(ContentKey, Envelope)]) -> usize {
    contents.iter().map(|(_, envelope)| envelope.sealed.len()).sum()
}

fn describe_damage(start: u64, offset: u64, what: &str) -> String {
    format!("the record at byte {offset} of envelopes/{}: {what}", file_name(start))
}

// Finds damage in the files of a running member, and removes it.
//
// A start refuses a file with any invalid record, even an unused one. So a repair has two steps: a good copy of each
// damaged envelope is appended, and then the file is rewritten like one with deleted envelopes.

impl EnvelopeFiles {
    /// Reads the first file at or after a position from the disk, and notes whether it is damaged. Returns the position
    /// at which to continue. None if there is no such file.
    pub fn scan(&self, from: u64) -> Result<Option<u64>, StorageError> {
        // The kernel keeps pages that are not written yet in its cache.
        self.sync()?;
        let index = self.index.lock();
        let mut later = index.segments.range(from..);
        let Some((&start, file)) = later.next() else { return Ok(None) };
        let (file, next, written) = (file.clone(), later.next().map(|(next, _)| *next), index.written);
        drop(index);
        if let Err(what) = self.check_file(start, &file, next, written) {
            // A rewrite may have deleted the file meanwhile.
            let _writing = self.writing.lock();
            self.index.lock().note_damage(start, what);
        }
        Ok(Some(start + 1))
    }

    /// The error says why a start would refuse the file. `next` is the position of the next file, if there is one.
    fn check_file(&self, start: u64, file: &File, next: Option<u64>, written: u64) -> Result<(), String> {
        let about_file = |what: &dyn std::fmt::Display| format!("envelopes/{}: {what}", file_name(start));
        if !self.dir.is_named(start, file).map_err(|error| about_file(&error))? {
            return Err(about_file(&"it was deleted or replaced"));
        }
        // Only the last file grows. The others end before the next one if a file between them was deleted.
        let length = match next {
            None => written - start,
            Some(_) => file.metadata().map_err(|error| about_file(&error))?.len(),
        };
        if next.is_some_and(|next| length > next - start) {
            return Err(about_file(&"it is longer than it was written"));
        }
        // A file system without this call, or without a disk, answers from its cache.
        let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
        let mut bytes = vec![0; length as usize];
        file.read_exact_at(&mut bytes, 0).map_err(|error| about_file(&describe_read_error(&error)))?;
        let mut offset = 0;
        for found in records(&bytes) {
            offset += found.map_err(|what| describe_damage(start, offset, &what))?.1.bytes.len() as u64;
        }
        Ok(())
    }

    /// Like [`EnvelopeFiles::get`], but an unreadable record does not stop the store.
    pub fn inspect(&self, key: ContentKey) -> Result<Inspection, StorageError> {
        self.data_dir.check()?;
        let index = self.index.lock();
        let Some(&location) = index.locations.get(&key) else { return Ok(Inspection::missing()) };
        if location.position >= index.written {
            drop(index);
            return Ok(self.get(key)?.map_or_else(Inspection::missing, Inspection::Intact));
        }
        let (start, file) = index.segment_at(location.position);
        drop(index);
        Ok(match read_record(&file, start, location).and_then(|record| decode(&record, key)) {
            Ok(envelope) => Inspection::Intact(envelope),
            Err(what) => {
                let what = describe_damage(start, location.position - start, &what);
                self.index.lock().note_damage(start, what.clone());
                Inspection::Damaged(what)
            }
        })
    }

    /// Whether an envelope has the length and the checksum of the one that was stored. None if none was.
    pub fn matches_checksum(&self, key: ContentKey, envelope: &Envelope) -> Option<bool> {
        let stored = *self.index.lock().locations.get(&key)?;
        let mut bytes = Vec::new();
        let checksum = record::encode(&mut bytes, &encode_key(key), envelope).ok();
        Some(checksum == Some(stored.checksum) && bytes.len() == stored.bytes as usize)
    }

    /// Stores an envelope in place of a damaged one. It is not durable before a sync.
    pub fn repair(&self, key: ContentKey, envelope: &Envelope) -> Result<(), StorageError> {
        let writing = self.writing.lock();
        self.data_dir.check()?;
        self.data_dir.check_free_space(envelope.sealed.len())?;
        let mut index = self.index.lock();
        let old = index.locations.remove(&key);
        if let Err(error) = index.push(key, envelope) {
            index.locations.extend(old.map(|old| (key, old)));
            return Err(error);
        }
        if let Some(old) = old.filter(|old| old.position < index.written) {
            let (start, _) = index.segment_at(old.position);
            index.damaged.insert(start, None);
        }
        drop(index);
        self.flush(&writing)
    }

    /// Rewrites the damaged files whose envelopes can all be read. None if no file is known to be damaged.
    pub fn rewrite_damaged(&self) -> Result<Option<FileRepair>, StorageError> {
        let damaged = self.index.lock().damaged.clone();
        if damaged.is_empty() {
            return Ok(None);
        }
        let mut repair = FileRepair::default();
        for (start, what) in damaged {
            match self.rewrite(start)? {
                unreadable if unreadable.is_empty() => repair.removed_damage.extend(what),
                unreadable => repair.unreadable.extend(unreadable),
            }
        }
        self.data_dir.guard("delete envelopes", || self.dir.sync())?;
        Ok(Some(repair))
    }
}

/// Reads the record that the index names. The error describes the damage.
fn read_record(file: &File, start: u64, location: Location) -> Result<Vec<u8>, String> {
    let mut bytes = vec![0; location.bytes as usize];
    file.read_exact_at(&mut bytes, location.position - start).map_err(|error| describe_read_error(&error))?;
    match record::Record::parse(&bytes)?.checksum == location.checksum {
        true => Ok(bytes),
        false => Err("another record is in its place".into()),
    }
}

fn describe_read_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::UnexpectedEof => "the file is shorter than it was written".into(),
        _ => format!("the disk cannot read it: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: ContentKey =
        ContentKey { object: ObjectId(0x0102), version: Version(3), generation: Generation(4) };

    /// The format of existing stores. If it changes, the format needs a new version.
    #[test]
    fn golden_bytes() {
        let (mut index, envelope) = (Index::default(), Envelope { nonce: [7; 12], sealed: vec![0, 1, 2] });
        index.push(KEY, &envelope).expect("encodes");
        assert_eq!(
            record::hex(&index.buffer),
            "0000002194732e51000000000000010200000003000000040107070707070707070707070703000102"
        );
        assert_eq!(decode(&index.buffer, KEY), Ok(envelope));
        let other = ContentKey { object: ObjectId(1), ..KEY };
        assert!(decode(&index.buffer, other).expect_err("moved").contains("is in its place"));
    }

    #[test]
    fn sparse_files_and_the_oldest_other_one_with_garbage_are_rewritten() {
        let live = [(0, 100), (1, 99), (2, 50), (3, 51), (4, 0)];
        let usage = live.map(|(start, live)| (start, Usage { total: 100, live })).into();
        assert_eq!(segments_to_rewrite(&usage), [4, 2, 1]);
    }
}
