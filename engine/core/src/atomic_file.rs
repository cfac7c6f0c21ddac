//! Small files with one encoded value and its checksum. They are replaced atomically, and are for their owner only.

use crate::bounded_read;
use crate::codec;
use crate::codec::CodecError;
use crate::staged_file::StagedFile;
use serde::{Serialize, de::DeserializeOwned};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Why such a file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum AtomicFileError {
    /// It is damaged, too long, or has another version.
    #[error("{}: {source}", path.display())]
    Damaged {
        path: PathBuf,
        /// What is wrong.
        source: CodecError,
    },
    /// Other users may read it.
    #[error("{} can be read by others (mode {mode:o}): run chmod 600 on it", path.display())]
    Open { path: PathBuf, mode: u32 },
    /// The operating system refused.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// True if a file with a secret is open to everybody, or to a Unix group that this process is not in. Kubernetes opens
/// volumes and secrets to a group of the process, which cannot change their modes.
pub fn is_open_to_others(file: &fs::Metadata) -> bool {
    use rustix::process::{getegid, geteuid, getgroups};
    let mut groups = getgroups().unwrap_or_default().into_iter().chain([getegid()]);
    // Root also reads the files of the member's user, whose groups it is not in.
    let is_own_group = geteuid().is_root() || groups.any(|group| group.as_raw() == file.gid());
    file.mode() & if is_own_group { 0o007 } else { 0o077 } != 0
}

/// Reads a file of at most `limit` bytes. None if it does not exist.
pub fn read<T: DeserializeOwned>(path: &Path, limit: usize) -> Result<Option<T>, AtomicFileError> {
    let io_error = |source| AtomicFileError::Io { path: path.to_path_buf(), source };
    let damage_error = |source| AtomicFileError::Damaged { path: path.to_path_buf(), source };
    let meta = match fs::metadata(path) {
        Ok(meta) => meta,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(error)),
    };
    let mode = meta.permissions().mode() & 0o777;
    if is_open_to_others(&meta) {
        return Err(AtomicFileError::Open { path: path.to_path_buf(), mode });
    }
    let len = usize::try_from(meta.len()).unwrap_or(usize::MAX);
    if len > limit {
        return Err(damage_error(CodecError::TooLong { len, limit }));
    }
    let bytes = bounded_read::file(path, limit).map_err(io_error)?;
    let (sum, body) = bytes.split_at_checked(4).unwrap_or((&[], &[]));
    if crc32fast::hash(body).to_be_bytes() != sum {
        return Err(damage_error(CodecError::Decode("its checksum is wrong".into())));
    }
    codec::decode(body, limit).map(Some).map_err(damage_error)
}

/// Replaces a file by one of at most `limit` bytes, atomically. It is on disk when this returns.
pub fn write<T: Serialize>(path: &Path, value: &T, limit: usize) -> Result<(), AtomicFileError> {
    let damage_error = |source| AtomicFileError::Damaged { path: path.to_path_buf(), source };
    let body = codec::encode_secret(value).map_err(damage_error)?;
    if body.len() + 4 > limit {
        return Err(damage_error(CodecError::TooLong { len: body.len() + 4, limit }));
    }
    let sum = crc32fast::hash(&body).to_be_bytes();
    let write =
        || StagedFile::with_name(path, path.with_extension("new"))?.with(&sum)?.with(&body)?.replace();
    write().map(drop).map_err(|source| AtomicFileError::Io { path: path.to_path_buf(), source })
}
