//! A directory of numbered files, each a sequence of records.

use keyraft_state::bounded_read;
use keyraft_state::limits::STORED_FILE_MAX_BYTES;
use keyraft_state::staged_file::StagedFile;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

/// The name of a file until it is complete.
const INCOMPLETE: &str = "incomplete";

/// The directory of the log or of the envelopes.
pub struct SegmentDir(PathBuf);

impl SegmentDir {
    /// Creates the directory if necessary. Also returns the numbers of its files, in order.
    pub fn open(path: PathBuf) -> io::Result<(Self, Vec<u64>)> {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let mut numbers = Vec::new();
        for file in std::fs::read_dir(&path)? {
            let name = file?.file_name();
            let name = name.to_string_lossy();
            if name == INCOMPLETE {
                std::fs::remove_file(path.join(INCOMPLETE))?;
            }
            numbers.extend(name.parse().ok().filter(|number| file_name(*number) == name));
        }
        numbers.sort_unstable();
        Ok((Self(path), numbers))
    }

    /// Creates an empty file. Its name is durable when this returns.
    pub fn create(&self, number: u64) -> io::Result<File> {
        let file = read_write().create(true).truncate(true).mode(0o600).open(self.path(number))?;
        file.sync_all()?;
        self.sync()?;
        Ok(file)
    }

    /// Creates a file that appears completely or not at all. It is durable when this returns.
    pub fn create_with(&self, number: u64, bytes: &[u8]) -> io::Result<File> {
        StagedFile::with_name(&self.path(number), self.0.join(INCOMPLETE))?.with(bytes)?.replace()
    }

    pub fn open_file(&self, number: u64) -> io::Result<File> {
        read_write().open(self.path(number))
    }

    /// False if an open file has been deleted, or another one has its name.
    pub fn is_named(&self, number: u64, file: &File) -> io::Result<bool> {
        let open = file.metadata()?;
        match std::fs::metadata(self.path(number)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            named => named.map(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())),
        }
    }

    pub fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        // It has no secret, and wiping it would slow the start down.
        bounded_read::file(self.path(number), STORED_FILE_MAX_BYTES)
            .map(|mut bytes| std::mem::take(&mut *bytes))
    }

    /// Cuts a file to this length, and makes it durable.
    pub fn truncate(&self, number: u64, length: u64) -> io::Result<File> {
        let file = self.open_file(number)?;
        file.set_len(length)?;
        file.sync_all()?;
        Ok(file)
    }

    /// Deletes a file. After a power cut it may exist again, until [`SegmentDir::sync`] was called.
    pub fn remove(&self, number: u64) -> io::Result<()> {
        std::fs::remove_file(self.path(number))
    }

    pub fn sync(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }

    fn path(&self, number: u64) -> PathBuf {
        self.0.join(file_name(number))
    }
}

fn read_write() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options
}

/// Names have the same order as their numbers.
pub fn file_name(number: u64) -> String {
    format!("{number:020}")
}
