//! Stores the vote in sled.

use crate::data_dir::DataDir;
use crate::durable::SledFile;
use crate::error::StorageError;
use crate::limits::{CACHE_BYTES, FAILURE_POLL, FORMAT_VERSION, LOCK_POLL, LOCK_WAIT};
use crate::record::{self, Record};
use keyraft_state::raft::Vote;
use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;

/// The key of the vote. Its value begins with the version of the store's format, in all versions.
const VOTE_KEY: [u8; 3] = [2, 0, 0];

/// Access to sled. Its panics become errors, and a write is durable when it returns.
pub struct VoteStore {
    // The fields are dropped in this order: sled has to close its file before the directory is unlocked.
    _waker: FlushWaker,
    db: sled::Db,
    file: SledFile,
    data_dir: Arc<DataDir>,
}

impl VoteStore {
    /// Opens sled in the data directory, makes its content durable, and reads the vote. Refuses data of another
    /// version of keyraft: a store with any data always contains a vote.
    pub fn open(data_dir: Arc<DataDir>) -> Result<(Self, Option<Vote>), StorageError> {
        let (dir, path) = (data_dir.path(), data_dir.path().join("store"));
        remove_unfinished_snapshots(&path).map_err(StorageError::io(dir, "clean up store/"))?;
        let file = SledFile::open(&path).map_err(StorageError::io(dir, "open store/"))?;
        let config = sled::Config::new().path(&path).flush_every_ms(None).cache_capacity(CACHE_BYTES);
        let db = open_sled(dir, &config)?;
        let waker = FlushWaker::start(config, db.clone())
            .map_err(StorageError::io(dir, "start a thread for the store"))?;
        let stored = call_sled(dir, "read the vote", || db.flush().and_then(|_| db.get(VOTE_KEY)))?;
        let sync = || file.sync().and_then(|()| File::open(&path)?.sync_all());
        sync().map_err(StorageError::io(dir, "sync store/"))?;
        let vote = match stored.as_deref() {
            None => None,
            Some([FORMAT_VERSION, record @ ..]) => {
                Some(decode(record).map_err(|what| data_dir.damaged(format!("the vote: {what}")))?)
            }
            Some(other) => {
                return Err(StorageError::Version {
                    dir: dir.into(),
                    found: other.first().map_or(0, |v| *v),
                });
            }
        };
        Ok((Self { _waker: waker, db, file, data_dir }, vote))
    }

    /// Replaces the vote. Each write of sled ends in [`crate::durable`].
    pub fn save(&self, vote: &Vote) -> Result<(), StorageError> {
        let value = encode(vote)?;
        let write = || {
            self.db
                .insert(VOTE_KEY, value)
                .and_then(|_| self.db.flush())
                .and_then(|_| Ok(self.file.sync()?))
        };
        let action = "write the vote";
        self.data_dir.guard(action, || Ok(call_sled(self.data_dir.path(), action, write)?))
    }
}

fn encode(vote: &Vote) -> Result<Vec<u8>, StorageError> {
    let mut value = vec![FORMAT_VERSION];
    record::encode(&mut value, &[], vote)?;
    Ok(value)
}

/// Decodes the record of the vote. The error describes the damage.
pub fn decode(bytes: &[u8]) -> Result<Vote, String> {
    record::decode(Record::parse(bytes)?.body())
}

/// sled panics for some kinds of damage.
fn call_sled<T>(
    dir: &Path,
    action: &'static str,
    call: impl FnOnce() -> sled::Result<T>,
) -> Result<T, StorageError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(error))) => Err(StorageError::io(dir, action)(error)),
        // sled's own text consists of an offset that is usually missing, and an empty backtrace.
        Ok(Err(sled::Error::Corruption { .. })) => {
            Err(StorageError::damaged(dir, "a file in store/ is corrupted"))
        }
        Ok(Err(error)) => Err(StorageError::damaged(dir, error.to_string())),
        Err(panic) => Err(StorageError::damaged(dir, panic_message(&*panic))),
    }
}

/// sled uses its latest snapshot file even if it was only partly written before a kill or on a full disk, and
/// then reports damage. The previous snapshot and the log contain all data.
fn remove_unfinished_snapshots(store: &Path) -> io::Result<()> {
    let files = match std::fs::read_dir(store) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for file in files {
        let file = file?;
        let name = file.file_name();
        if name.as_encoded_bytes().starts_with(b"snap.") && name.as_encoded_bytes().ends_with(b".generating")
        {
            std::fs::remove_file(file.path())?;
        }
    }
    Ok(())
}

/// Wakes threads that sled leaves waiting. If a write fails, sled 0.34 records the error, but does not always
/// notify the threads that wait for this write. Another flush does.
///
/// Holds the thread that checks for errors, and the channel that stops it when closed.
struct FlushWaker(Option<(Sender<()>, JoinHandle<()>)>);

impl FlushWaker {
    fn start(config: sled::Config, db: sled::Db) -> io::Result<Self> {
        let (running, ended) = channel();
        let watch = move || {
            while ended.recv_timeout(FAILURE_POLL) == Err(RecvTimeoutError::Timeout) {
                if config.global_error().is_err() {
                    // This fails immediately, and returns the error to all waiting threads.
                    let _ = db.flush();
                }
            }
        };
        let thread = std::thread::Builder::new().name("store-waker".into()).spawn(watch)?;
        Ok(Self(Some((running, thread))))
    }
}

impl Drop for FlushWaker {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            // It panics only if sled does after a failed write, which has stopped the store already.
            let _ = thread.join();
        }
    }
}

fn open_sled(dir: &Path, config: &sled::Config) -> Result<sled::Db, StorageError> {
    let mut waited = std::time::Duration::ZERO;
    loop {
        match call_sled(dir, "open the store", || config.open()) {
            // This process holds the lock of the directory, so an earlier sled instance of this process is
            // still closing.
            Err(error) if error.to_string().contains("acquire lock") && waited < LOCK_WAIT => {
                std::thread::sleep(LOCK_POLL);
                waited += LOCK_POLL;
            }
            other => return other,
        }
    }
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    format!("sled panicked: {}", text.unwrap_or("no message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The format of existing stores. If it changes, the format needs a new version.
    #[test]
    fn golden_bytes() {
        assert_eq!(
            record::hex(&encode(&Vote::new_committed(5, 2)).expect("encodes")),
            "0400000005886f16bc0105010201"
        );
    }
}
