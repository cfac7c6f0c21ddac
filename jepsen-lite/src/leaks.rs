//! Searches for plaintext keys on disks and in the traffic between members. All values of imported keys start
//! with the same mark, which is searched for.

use crate::limits;
use crate::workload::MARK_BYTES;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

/// Length of the addresses and ports that identify one direction of a connection.
pub const FLOW_BYTES: usize = 12;
/// Files are read in blocks of this size, bytes. Blocks of zeros are skipped.
const BLOCK_BYTES: usize = 64 * 1024;

/// True if the bytes contain the mark.
pub fn contains_mark(bytes: &[u8], mark: &[u8; MARK_BYTES]) -> bool {
    count_marks(bytes, mark) > 0
}

fn count_marks(bytes: &[u8], mark: &[u8; MARK_BYTES]) -> usize {
    bytes.windows(MARK_BYTES).filter(|window| window == mark).count()
}

/// Searches for the mark in a stream of blocks.
#[derive(Clone, Debug)]
struct MarkScanner {
    mark: [u8; MARK_BYTES],
    /// The end of the last block.
    tail: Vec<u8>,
}

impl MarkScanner {
    fn new(mark: [u8; MARK_BYTES]) -> Self {
        Self { mark, tail: Vec::new() }
    }

    /// How many marks end in this block.
    fn scan(&mut self, block: &[u8]) -> usize {
        self.tail.extend_from_slice(block);
        let matches = count_marks(&self.tail, &self.mark);
        let passed = self.tail.len().saturating_sub(MARK_BYTES - 1);
        self.tail.drain(..passed);
        matches
    }

    /// Skips a block of zeros, which cannot contain a part of the mark.
    fn skip_zeros(&mut self) {
        self.tail.clear();
    }
}

/// Searches the traffic between members.
#[derive(Debug)]
pub struct TrafficScanner {
    mark: [u8; MARK_BYTES],
    flows: HashMap<[u8; FLOW_BYTES], MarkScanner>,
    /// The number of bytes searched.
    pub bytes: u64,
    /// Where a key was found. The first [`limits::LEAKS_MAX`].
    pub leaks: Vec<String>,
}

impl TrafficScanner {
    /// Searches for this mark.
    pub fn new(mark: [u8; MARK_BYTES]) -> Self {
        Self { mark, flows: HashMap::new(), bytes: 0, leaks: Vec::new() }
    }

    /// Adds the data of one direction of a connection.
    pub fn scan(&mut self, flow: [u8; FLOW_BYTES], payload: &[u8]) {
        if self.flows.len() >= limits::FLOWS_MAX && !self.flows.contains_key(&flow) {
            self.flows.clear();
        }
        self.bytes += payload.len() as u64;
        let scanner = self.flows.entry(flow).or_insert_with(|| MarkScanner::new(self.mark));
        if scanner.scan(payload) > 0 && self.leaks.len() < limits::LEAKS_MAX {
            let [_, _, _, from, _, _, _, to, ..] = flow;
            self.leaks.push(format!("the wire from 10.77.0.{from} to 10.77.0.{to}"));
        }
    }
}

/// The result of a search in files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSearch {
    /// The number of bytes searched.
    pub bytes: u64,
    /// The files with the mark.
    pub leaks: Vec<PathBuf>,
}

/// Searches all files in a directory and its subdirectories.
pub fn search_files(dir: &Path, mark: [u8; MARK_BYTES]) -> Result<FileSearch, String> {
    let mut searched = FileSearch::default();
    let mut pending = vec![dir.to_path_buf()];
    while let Some(path) = pending.pop() {
        let file_error = |error: std::io::Error| format!("{}: {error}", path.display());
        let kind = fs::symlink_metadata(&path).map_err(file_error)?.file_type();
        if kind.is_dir() {
            for entry in fs::read_dir(&path).map_err(file_error)? {
                pending.push(entry.map_err(file_error)?.path());
            }
        } else if kind.is_file() {
            let (bytes, matches) = search_file(&path, mark).map_err(file_error)?;
            searched.bytes += bytes;
            searched.leaks.extend((matches > 0).then(|| path.clone()));
        }
    }
    Ok(searched)
}

/// The length of a file, and the number of marks in it.
fn search_file(path: &Path, mark: [u8; MARK_BYTES]) -> std::io::Result<(u64, usize)> {
    let (mut file, mut scanner) = (File::open(path)?, MarkScanner::new(mark));
    let (mut block, zeros) = (vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]);
    let (mut bytes, mut matches) = (0, 0);
    loop {
        let count = file.read(&mut block)?;
        let Some(read) = block.get(..count).filter(|read| !read.is_empty()) else {
            return Ok((bytes, matches));
        };
        bytes += count as u64;
        if count == BLOCK_BYTES && read == zeros {
            scanner.skip_zeros();
        } else {
            matches += scanner.scan(read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{mark, value_of};

    #[test]
    fn planted_key_is_found_on_disk() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let inner = dir.path().join("m0/data");
        fs::create_dir_all(&inner).expect("creates directories");
        fs::write(inner.join("log"), b"nothing of interest").expect("writes");
        fs::write(inner.join("zeros"), vec![0; 3 * BLOCK_BYTES]).expect("writes");
        let none = search_files(dir.path(), mark(7)).expect("is read");
        assert_eq!((none.bytes, none.leaks.len()), (19 + 3 * BLOCK_BYTES as u64, 0));
        // The mark extends over two blocks, after zeros.
        let mut bytes = vec![0; 2 * BLOCK_BYTES - 20];
        bytes.extend(value_of(7, "v3.1"));
        bytes.extend([1; 100]);
        fs::write(inner.join("store"), bytes).expect("writes");
        let matches = search_files(dir.path(), mark(7)).expect("is read");
        assert_eq!(matches.leaks, [inner.join("store")]);
        assert_eq!(
            search_files(dir.path(), mark(8)).expect("is read").leaks.len(),
            0,
            "the mark of another run"
        );
    }

    #[test]
    fn planted_key_is_found_in_network_traffic() {
        let (one, other) = ([1; FLOW_BYTES], [2; FLOW_BYTES]);
        let value = value_of(7, "v3.1");
        let mut scanner = TrafficScanner::new(mark(7));
        scanner.scan(one, &value[..9]);
        scanner.scan(other, &value[9..]);
        assert_eq!(scanner.leaks.len(), 0, "two connections");
        scanner.scan(one, &value[9..]);
        assert_eq!(scanner.leaks, ["the wire from 10.77.0.1 to 10.77.0.1"]);
        assert_eq!(scanner.bytes, 9 + 23 + 23);
    }
}
