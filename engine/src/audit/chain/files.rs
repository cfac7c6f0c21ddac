//! The files of an audit log. Each is named after its first record.

use keyraft_core::limits;
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory of the audit log in a data directory.
pub fn directory(data: &Path) -> PathBuf {
    data.join("audit")
}

/// The files in an audit log's directory, oldest first. None if the directory does not exist.
pub fn list_files(dir: &Path) -> io::Result<Vec<AuditFile>> {
    let Some(entries) = unless_deleted(fs::read_dir(dir))? else { return Ok(Vec::new()) };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let first = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        files.extend(first.map(|first| AuditFile::new(dir, first)).filter(|file| file.path == path));
    }
    files.sort_by_key(|file| file.first);
    Ok(files)
}

/// Old files are deleted while others read them.
pub(crate) fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[derive(Clone, Debug)]
pub struct AuditFile {
    /// The number of its first record, according to its name.
    pub first: u64,
    pub path: PathBuf,
    /// For a copy: the part of an open file that has its content. The path is then only a name for messages.
    pub(crate) copy: Option<(Arc<File>, Range<u64>)>,
    /// False for some lines of an export.
    pub(crate) is_whole: bool,
}

impl AuditFile {
    pub(crate) fn new(dir: &Path, first: u64) -> Self {
        Self { first, path: dir.join(format!("{first:020}.jsonl")), copy: None, is_whole: true }
    }

    /// Its length, or 0 if it was deleted since it was listed.
    pub(crate) fn length(&self) -> io::Result<u64> {
        Ok(unless_deleted(fs::metadata(&self.path))?.map_or(0, |file| file.len()))
    }

    /// Reads the file up to an interrupted write. That leaves a line without its end, or after a power failure blocks
    /// of zeros, which may be followed by lines. No record can be hidden in this way: the next file, or a head, would
    /// not match.
    pub fn read(&self) -> io::Result<FileContent> {
        let mut bytes = Vec::new();
        if let Some((file, part)) = &self.copy {
            bytes.resize((part.end - part.start) as usize, 0);
            file.read_exact_at(&mut bytes, part.start)?;
        } else {
            File::open(&self.path)?.take(limits::AUDIT_READ_MAX_BYTES).read_to_end(&mut bytes)?;
        }
        let written = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
        let complete = bytes[..written].iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let incomplete_bytes = bytes.len() - complete;
        bytes.truncate(complete);
        Ok(FileContent { bytes, incomplete_bytes })
    }

    /// The files that contain this record and all later ones.
    pub fn starting_at(files: &[Self], seq: u64) -> &[Self] {
        &files[files.iter().rposition(|file| file.first <= seq).unwrap_or(0)..]
    }
}

/// The complete lines of a file.
pub struct FileContent {
    pub(crate) bytes: Vec<u8>,
    /// The length of what follows them.
    pub(crate) incomplete_bytes: usize,
}

impl FileContent {
    /// The lines, each with its line break.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.bytes.split_inclusive(|byte| *byte == b'\n')
    }
}
