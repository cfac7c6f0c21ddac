//! Appends batches of records to the newest file, and begins new files.

use super::files::{AuditFile, FileContent, list_files};
use super::record::{Record, hash_line, share};
use data_encoding::HEXLOWER;
use keyraft_core::free_space::FreeSpace;
use keyraft_core::limits;
use keyraft_protocol::AuditHead;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Size after which the next batch begins a new file, bytes.
const AUDIT_FILE_BYTES: u64 = 16 << 20;
/// Free space that the audit log leaves on its disk, bytes.
const AUDIT_FREE_MIN_BYTES: u64 = 32 << 20;

/// The device and the inode of a file.
type FileId = (u64, u64);
/// The hash of the last record of each share.
type ShareHeads = BTreeMap<String, [u8; 32]>;

/// The end of an audit log. All its functions block.
pub struct Writer {
    dir: PathBuf,
    head: AuditHead,
    /// The newest file, and the length of its synced records.
    current: Option<(AuditFile, u64)>,
    /// The file of the last batch.
    open: Option<(File, FileId)>,
    /// A file with the remains of a failed write, and its length before that.
    failed: Option<(File, u64)>,
    shares: ShareHeads,
    space: FreeSpace,
}

impl Writer {
    /// Continues after the last record in a directory. A damaged chain is continued too, and stays as it is for
    /// `verify`.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let files = list_files(dir)?;
        let (mut head, mut current) = (AuditHead { kept_from: 1, seq: 0, hash: [0; 32] }, None);
        let mut shares = ShareHeads::new();
        for file in files.iter().rev() {
            let content = file.read()?;
            let last =
                content.lines().rev().find_map(|line| Some((Record::parse(line)?.seq, hash_line(line))));
            let Some((seq, hash)) = last else {
                // Its name is needed for the next file.
                fs::rename(&file.path, file.path.with_extension("incomplete"))?;
                continue;
            };
            // A process that was killed leaves records that a power failure could still remove.
            File::open(&file.path)?.sync_data()?;
            File::open(dir)?.sync_all()?;
            head = AuditHead { kept_from: files[0].first, seq: seq.max(file.first), hash };
            current = Some((file.clone(), content.bytes.len() as u64));
            shares = share_heads_after(&content);
            break;
        }
        Ok(Self {
            dir: dir.into(),
            head,
            current,
            open: None,
            failed: None,
            shares,
            space: FreeSpace::default(),
        })
    }

    /// Numbers, chains, writes and syncs records. After an error, none of them counts, and the call can be repeated.
    /// `keep_bytes` is the size beyond which the head gives up the oldest files.
    pub fn append(&mut self, records: &mut [Record], keep_bytes: u64) -> io::Result<AuditHead> {
        self.undo_failed_write()?;
        let (name, length, found) = self.select_file(keep_bytes);
        let (bytes, mut head, shares) = self.chain(records, length == 0)?;
        // Records never go to a file that was moved, deleted or replaced. It is closed first, which may free its space.
        let open = self.open.take().filter(|(_, id)| Some(*id) == found);
        if length == 0 {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            head.kept_from = head.kept_from.max(self.oldest_to_keep(keep_bytes)?);
        }
        check_free_space(&mut self.space, &self.dir, 0)?;
        let (mut file, id) = open.map_or_else(|| open_to_append(&name.path), Ok)?;
        if length == 0 {
            self.dir.ancestors().take(2).try_for_each(|dir| File::open(dir)?.sync_all())?;
        }
        if let Err(error) = file.write_all(&bytes).and_then(|()| file.sync_data()) {
            (self.current, self.failed) = (Some((name, length)), Some((file, length)));
            return self.undo_failed_write().and(Err(error));
        }
        (self.head, self.current) = (head, Some((name, length + bytes.len() as u64)));
        self.open = Some((file, id));
        self.shares.extend(shares);
        Ok(head)
    }

    /// Numbers and chains records. Returns their lines, and the heads of the log and of their shares after them.
    fn chain(
        &self,
        records: &mut [Record],
        begins_file: bool,
    ) -> io::Result<(Vec<u8>, AuditHead, ShareHeads)> {
        let (mut head, mut bytes, mut shares) = (self.head, Vec::new(), ShareHeads::new());
        for record in records {
            head.seq = head.seq.saturating_add(1);
            (record.seq, record.prev) = (head.seq, HEXLOWER.encode(&head.hash));
            record.share_heads.clear();
            if begins_file && bytes.is_empty() {
                record
                    .share_heads
                    .extend(self.shares.iter().map(|(name, hash)| (name.clone(), HEXLOWER.encode(hash))));
            }
            if let Some(name) = &mut record.share {
                if self.shares.len() >= limits::AUDIT_SHARES_MAX && !self.shares.contains_key(name) {
                    *name = share::OVERFLOW.into();
                }
                record.share_prev =
                    shares.get(name).or_else(|| self.shares.get(name)).map(|hash| HEXLOWER.encode(hash));
            }
            let start = bytes.len();
            serde_json::to_writer(&mut bytes, record)?;
            // JSON has escaped the lower control characters. Without an early exit, this loop is vectorized.
            if bytes[start..].iter().fold(0u8, |highest, byte| highest.max(*byte)) > b'~' {
                let line = bytes.split_off(start);
                bytes.extend(keyraft_core::escape::line(&String::from_utf8_lossy(&line)).into_bytes());
            }
            bytes.push(b'\n');
            head.hash = hash_line(&bytes[start..]);
            shares.extend(record.share.clone().map(|name| (name, head.hash)));
        }
        Ok((bytes, head, shares))
    }

    /// The file for the next batch, with its length, and its id if it is continued. A file that does not end with the
    /// last record is not continued.
    fn select_file(&self, keep_bytes: u64) -> (AuditFile, u64, Option<FileId>) {
        let full = (keep_bytes / limits::AUDIT_FILES_MIN).min(AUDIT_FILE_BYTES);
        if let Some((file, length)) = &self.current
            && *length < full
            && let Ok(found) = fs::metadata(&file.path)
            && found.len() == *length
        {
            return (file.clone(), *length, Some((found.dev(), found.ino())));
        }
        (AuditFile::new(&self.dir, self.head.seq.saturating_add(1)), 0, None)
    }

    /// The first record of the newest files that together have the chain's part of `keep_bytes`.
    fn oldest_to_keep(&self, keep_bytes: u64) -> io::Result<u64> {
        let keep_bytes = super::kept::room_of_chain(&self.dir, keep_bytes);
        let mut total = 0u64;
        for file in list_files(&self.dir)?.iter().rev() {
            total = total.saturating_add(file.length()?.min(limits::AUDIT_READ_MAX_BYTES));
            if total >= keep_bytes {
                return Ok(file.first.min(self.head.seq));
            }
        }
        Ok(1)
    }

    fn undo_failed_write(&mut self) -> io::Result<()> {
        if let Some((file, length)) = &self.failed {
            file.set_len(*length)?;
            file.sync_data()?;
        }
        self.failed = None;
        Ok(())
    }
}

fn share_heads_after(content: &FileContent) -> ShareHeads {
    let first = content.lines().next().and_then(Record::parse).unwrap_or_default();
    let decode = |(name, hash): (String, String)| {
        Some((name, HEXLOWER.decode(hash.as_bytes()).ok()?.try_into().ok()?))
    };
    let mut last = BTreeMap::new();
    last.extend(content.lines().filter_map(|line| Some((super::kept::Place::of(line)?.share, line))));
    let mut heads: ShareHeads = first.share_heads.into_iter().filter_map(decode).collect();
    heads.extend(last.into_iter().map(|(name, line)| (name.to_string(), hash_line(line))));
    heads
}

fn open_to_append(path: &Path) -> io::Result<(File, FileId)> {
    let file = File::options().append(true).create(true).mode(0o600).open(path)?;
    let opened = file.metadata()?;
    Ok((file, (opened.dev(), opened.ino())))
}

/// The audit log must not take the space that the store and the token need.
pub(crate) fn check_free_space(space: &mut FreeSpace, dir: &Path, extra_bytes: u64) -> io::Result<()> {
    let measure = || Ok(rustix::fs::statvfs(dir).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))?);
    let needed = AUDIT_FREE_MIN_BYTES.saturating_add(extra_bytes);
    if space.bytes(needed, measure)? >= needed {
        return Ok(());
    }
    let text = format!("its disk has less than {} MiB free", needed.div_ceil(1 << 20));
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}
