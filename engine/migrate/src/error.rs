//! Why a migration failed.

use keyraft_core::domain::MemberId;
use keyraft_engine::member::StartError;
use keyraft_storage::StorageError;
use std::io;
use std::path::{Path, PathBuf};

/// Why a migration failed. Except after `Unfinished`, the data directory is as it was.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error("{} is in use by another process: stop the member first", .0.display())]
    InUse(PathBuf),
    /// Another member is running.
    #[error(
        "{member} is still running at {address}, and its later changes would be lost: stop all members first"
    )]
    OtherMemberRuns { member: MemberId, address: String },
    /// The old files cannot be read.
    #[error(
        "the data directory is damaged, or was not written by commit b75852a: {0}. Migrate another member, or a \
         copy of this one"
    )]
    Damaged(String),
    /// The member is not in its own member list.
    #[error("{0} was removed from its group, or has not finished joining it: migrate another member")]
    NotInGroup(MemberId),
    /// The identity, the token or Raft refused.
    #[error(transparent)]
    Member(#[from] StartError),
    /// The new store cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The operating system refused.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// The migration is committed, but not all files are in their places.
    #[error("the data was migrated, but its files could not be moved into place in {}: {source}. Correct this, \
             and run 'keyraft migrate' again", dir.display())]
    Unfinished { dir: PathBuf, source: io::Error },
}

impl MigrateError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }

    pub(crate) fn damaged(what: impl std::fmt::Display, why: impl std::fmt::Display) -> Self {
        Self::Damaged(format!("{what}: {why}"))
    }
}
