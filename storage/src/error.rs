use crate::limits::FORMAT_VERSION;
use keyraft_state::group_size::damage_advice;
use keyraft_state::store::is_disk_full;
use std::io;
use std::path::{Path, PathBuf};

/// Why the storage refused a request. After any error except [`StorageError::Full`] and
/// [`StorageError::TooLong`], all further requests fail and the member must stop.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The data directory is in use by another process, or by another part of this one.
    #[error("{} is in use by another process: a data directory serves one member at a time", dir.display())]
    InUse { dir: PathBuf },
    /// Acknowledged data is missing or damaged.
    #[error("the store in {} is damaged: {what}. {}", dir.display(), damage_advice(dir))]
    Damaged { dir: PathBuf, what: String },
    /// The data was written by another version of keyraft.
    #[error("the store in {} has format {found}, and this keyraft reads {FORMAT_VERSION}: start the keyraft that wrote it; no record was changed", dir.display())]
    Version { dir: PathBuf, found: u8 },
    /// The file system has too little free space.
    #[error("{} has {free} bytes free, {needed} are needed: free some space; nothing was written, what was \
             acknowledged is safe", dir.display())]
    Full {
        dir: PathBuf,
        /// Free bytes.
        free: u64,
        /// Required bytes.
        needed: u64,
    },
    /// The operating system returned an error.
    #[error("{}: {doing}: {source}", dir.display())]
    Io {
        dir: PathBuf,
        /// The failed action.
        doing: &'static str,
        source: io::Error,
    },
    /// An earlier write failed, so the content of the disk is unknown.
    #[error("the store in {} stopped after a failure ({reason}): restart the member; if it fails again, check \
             the disk", dir.display())]
    Poisoned {
        dir: PathBuf,
        /// The first error.
        reason: String,
    },
    /// A record is longer than [`crate::limits::RECORD_MAX_BYTES`], or cannot be encoded.
    #[error("a record cannot be stored: {0}")]
    TooLong(String),
}

impl StorageError {
    /// True if the disk has no free space or inode, or the quota is used up. The request can succeed once
    /// there is space.
    pub fn is_full(&self) -> bool {
        is_disk_full(self.kind())
    }

    pub(crate) fn io(dir: &Path, doing: &'static str) -> impl FnOnce(io::Error) -> Self {
        let dir = dir.to_owned();
        move |source| Self::Io { dir, doing, source }
    }

    pub(crate) fn damaged(dir: &Path, what: impl Into<String>) -> Self {
        Self::Damaged { dir: dir.to_owned(), what: what.into() }
    }

    pub(crate) fn kind(&self) -> io::ErrorKind {
        match self {
            Self::InUse { .. } => io::ErrorKind::ResourceBusy,
            Self::Version { .. } => io::ErrorKind::Unsupported,
            Self::Damaged { .. } => io::ErrorKind::InvalidData,
            Self::Full { .. } => io::ErrorKind::StorageFull,
            Self::Io { source, .. } => source.kind(),
            Self::Poisoned { .. } => io::ErrorKind::Other,
            Self::TooLong(_) => io::ErrorKind::InvalidInput,
        }
    }
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        Self::new(error.kind(), error)
    }
}
