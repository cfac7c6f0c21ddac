//! Opens the storage, and decides which data is valid after a crash.

use crate::data_dir::{self, DataDir};
use crate::envelope_files::EnvelopeFiles;
use crate::error::StorageError;
use crate::file_store::FileStore;
use crate::log::SharedStorage;
use crate::log::files::{LogAppender, LogScan};
use crate::log::tail::LogTail;
use crate::log::vote_store::VoteStore;
use crate::log::watermarks::{Watermarks, WatermarksFile};
use crate::log::writer::{LogWriter, Worker};
use crate::{Storage, checkpoint};
use keyraft_state::events::Event;
use keyraft_state::log::RaftLog;
use keyraft_state::raft::Vote;
use parking_lot::Mutex;
use std::cmp::Ordering;
use std::path::Path;
use std::sync::Arc;
use std::thread;

/// The parts of a storage, without its lock and its reserve.
pub const PARTS: [&str; 5] = ["log", "envelopes", "store", "marks", "snapshots"];

/// Deletes all parts while the directory is locked.
pub fn remove(dir: &Path) -> Result<(), StorageError> {
    let dir = DataDir::open(dir)?;
    for part in PARTS {
        let path = dir.path().join(part);
        let removed = match std::fs::symlink_metadata(&path) {
            Ok(found) if found.is_dir() => std::fs::remove_dir_all(&path),
            Ok(_) => std::fs::remove_file(&path),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        };
        removed.map_err(StorageError::io(&path, "remove it"))?;
    }
    dir.sync().map_err(StorageError::io(dir.path(), "sync the directory"))
}

/// Opens all parts, and checks which data is valid.
pub fn open(dir: &Path) -> Result<Storage, StorageError> {
    open_all(dir).map_err(|error| match data_dir::check_minimum_space(dir) {
        // The disk became full while sled was writing. Its error may be misleading, so the start has to be
        // repeated with enough space.
        Err(full) if full.is_full() && !error.is_full() => full,
        _ => error,
    })
}

fn open_all(dir: &Path) -> Result<Storage, StorageError> {
    let data_dir = Arc::new(DataDir::open(dir)?);
    let io = |doing| StorageError::io(dir, doing);
    checkpoint::prepare(data_dir.path())?;
    let (votes, vote) = VoteStore::open(data_dir.clone())?;
    // The directory of the log is created after the marks.
    let is_new = vote.is_none() && !data_dir.path().join("log").exists();
    let (marks_file, mut marks) = WatermarksFile::open(&data_dir, is_new)?;
    let (appender, tail) = recover_log(&data_dir, &mut marks, vote)?;
    // In a large group, each of these takes seconds.
    let (envelopes, checkpoint) = thread::scope(|threads| {
        let reader = thread::Builder::new().name("checkpoint".into());
        let reader = reader.spawn_scoped(threads, || checkpoint::load(data_dir.path()));
        let envelopes = EnvelopeFiles::open(data_dir.clone(), marks.envelopes_end);
        // After a failure, `load_checkpoint` reads the file again and returns the error.
        (envelopes, reader.ok().and_then(|reader| reader.join().ok()?.ok()?))
    });
    let envelopes = envelopes?;
    data_dir.sync().map_err(io("sync the directory"))?;
    let (files, tail) = (appender.files().clone(), Arc::new(Mutex::new(tail)));
    files.count_from(marks.first);
    let worker =
        Worker { appender, votes, tail: tail.clone(), marks_file, marks, data_dir: data_dir.clone() };
    let writer = LogWriter::start(worker).map_err(io("start the writer"))?;
    let disk_full = data_dir.refused();
    let shared = Arc::new(SharedStorage { writer, data_dir, files, tail });
    let store = Arc::new(FileStore::new(shared.clone(), envelopes, checkpoint));
    Ok(Storage { log: RaftLog::new(shared), store, disk_full })
}

/// Reads the complete log. Acknowledged entries must be valid. After them, the log is truncated at the first
/// invalid entry.
fn recover_log(
    data_dir: &DataDir,
    marks: &mut Watermarks,
    vote: Option<Vote>,
) -> Result<(LogAppender, LogTail), StorageError> {
    // Two votes in the same term have no order.
    if marks.vote.partial_cmp(&vote).is_none_or(Ordering::is_gt) {
        return Err(data_dir.damaged(format!(
            "the vote {:?} was acknowledged, but the store contains {vote:?}",
            marks.vote
        )));
    }
    let io = |doing| StorageError::io(data_dir.path(), doing);
    let log = LogScan::read(data_dir.path().join("log"), marks.first).map_err(io("read log/"))?;
    if log.end < marks.end {
        let (end, acknowledged_end) = (log.end, marks.end);
        let what = log.damage.unwrap_or_else(|| "it is missing".into());
        return Err(data_dir.damaged(format!(
            "log entry {end}: {what}; all entries below {acknowledged_end} were acknowledged"
        )));
    }
    if let Some(what) = &log.damage {
        tracing::warn!(
            code = Event::LogTailTruncated.code(),
            index = log.end,
            what,
            "an entry that was never acknowledged is removed"
        );
    }
    let mut tail = LogTail::new(marks.purged, marks.first, log.end, log.last);
    tail.vote = vote;
    // The stored log id may refer to an entry that was lost. All remaining entries before it are committed.
    tail.committed = match log.committed.max(marks.committed) {
        Some(id) if id.index >= tail.end() => tail.last,
        Some(id) if id.index < tail.first => tail.purged,
        other => other,
    };
    (marks.vote, marks.end) = (vote, log.end);
    Ok((log.repair().map_err(io("repair log/"))?, tail))
}
