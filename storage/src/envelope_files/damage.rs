//! Finds damage in the files of a running member, and removes it.
//!
//! A start refuses a file with any invalid record, even an unused one. So a repair has two steps: a good copy of each
//! damaged envelope is appended, and then the file is rewritten like one with deleted envelopes.

use super::{EnvelopeFiles, Location, decode, describe_damage, encode_key, records};
use crate::error::StorageError;
use crate::record;
use crate::segment_dir::file_name;
use keyraft_state::domain::{ContentKey, Envelope};
use keyraft_state::store::{FileRepair, Inspection};
use rustix::fs::Advice;
use std::fs::File;
use std::os::unix::fs::FileExt;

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
pub(super) fn read_record(file: &File, start: u64, location: Location) -> Result<Vec<u8>, String> {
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
