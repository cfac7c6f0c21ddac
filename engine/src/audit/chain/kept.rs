//! Before a file of the chain is deleted, its lines are appended to `kept/SHARE`. There the largest share loses its oldest
//! records first, so a busy partition only displaces its own. All functions block.

use super::files::{AuditFile, list_files, unless_deleted};
use keyraft_core::limits;
use keyraft_protocol::AuditFileName;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Size after which the kept records of a share continue in a new file, bytes.
const AUDIT_KEPT_FILE_BYTES: u64 = 1 << 20;
const KEPT: &str = "kept";

/// The part of a record that says where it is kept.
#[derive(Deserialize)]
pub(crate) struct Place<'a> {
    seq: u64,
    pub share: &'a str,
}

impl<'a> Place<'a> {
    /// None for a record of release 0.2.0, which nothing links once its file is gone.
    pub fn of(line: &'a [u8]) -> Option<Self> {
        serde_json::from_slice::<Self>(line).ok().filter(|place| is_share(place.share))
    }
}

/// The name of a share becomes a part of a path.
pub(crate) fn is_share(name: &str) -> bool {
    (1..=limits::PARTITION_NAME_MAX_BYTES).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
}

/// Where a file is in the directory of an audit log. An error for a name that no log has.
pub(crate) fn path_of(dir: &Path, name: &AuditFileName) -> io::Result<PathBuf> {
    match &name.share {
        None => Ok(AuditFile::new(dir, name.first).path),
        Some(share) if is_share(share) => Ok(AuditFile::new(&dir.join(KEPT).join(share), name.first).path),
        Some(_) => Err(io::Error::new(io::ErrorKind::InvalidInput, "this is no file of an audit log")),
    }
}

/// The files of each share, oldest first.
pub(crate) fn list_shares(dir: &Path) -> io::Result<BTreeMap<String, Vec<AuditFile>>> {
    let mut shares = BTreeMap::new();
    for entry in unless_deleted(fs::read_dir(dir.join(KEPT)))?.into_iter().flatten() {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str().filter(|name| is_share(name) && entry.path().is_dir())
        {
            shares.insert(name.into(), list_files(&entry.path())?);
        }
    }
    Ok(shares)
}

/// The chain gives up half of the space once records outlast their files.
pub(crate) fn room_of_chain(dir: &Path, keep_bytes: u64) -> u64 {
    if dir.join(KEPT).exists() { keep_bytes / 2 } else { keep_bytes }
}

/// Deletes the oldest file of the chain. False if it does not begin before this record. It can be repeated after a crash.
pub(crate) fn delete_oldest(dir: &Path, before: u64, keep_bytes: u64) -> io::Result<bool> {
    let files = list_files(dir)?;
    let Some(oldest) = files.first().filter(|file| file.first < before && files.len() > 1) else {
        return Ok(false);
    };
    for later in &files[1..] {
        if is_begun_by_older_release(later)? {
            return remove(oldest).map(|()| true);
        }
    }
    let content = oldest.read()?;
    let mut shares = BTreeMap::<_, Vec<_>>::new();
    for (place, line) in content.lines().filter_map(|line| Some((Place::of(line)?, line))) {
        shares.entry(place.share).or_default().push((place.seq, line));
    }
    let room = keep_bytes / 2;
    for (share, lines) in shares {
        append(
            &dir.join(KEPT).join(share),
            &lines,
            (room / limits::AUDIT_FILES_MIN).min(AUDIT_KEPT_FILE_BYTES),
        )?;
    }
    trim(dir, room)?;
    remove(oldest).map(|()| true)
}

/// Such a file, from a downgrade, lacks the heads of the shares. So nothing would link the records before it to the chain.
fn is_begun_by_older_release(file: &AuditFile) -> io::Result<bool> {
    let mut line = Vec::new();
    BufReader::new(File::open(&file.path)?.take(limits::AUDIT_READ_MAX_BYTES))
        .read_until(b'\n', &mut line)?;
    Ok(crate::audit::Record::parse(&line).is_some_and(|record| record.share.is_none()))
}

/// Appends those of the numbered lines that the directory lacks.
fn append(dir: &Path, lines: &[(u64, &[u8])], full_bytes: u64) -> io::Result<()> {
    let open = |file: &AuditFile| File::options().append(true).create(true).mode(0o600).open(&file.path);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let (mut last, mut continued) = (0, None);
    if let Some(newest) = list_files(dir)?.pop() {
        let (content, file) = (newest.read()?, open(&newest)?);
        last = content
            .lines()
            .rev()
            .find_map(Place::of)
            .map_or(newest.first.saturating_sub(1), |place| place.seq);
        file.set_len(content.bytes.len() as u64)?;
        file.sync_data()?;
        continued = ((content.bytes.len() as u64) < full_bytes).then_some(file);
    }
    let (numbers, missing): (Vec<u64>, Vec<&[u8]>) =
        lines.iter().copied().filter(|(seq, _)| *seq > last).unzip();
    if let Some(first) = numbers.first() {
        let mut file = continued.map_or_else(|| open(&AuditFile::new(dir, *first)), Ok)?;
        file.write_all(&missing.concat())?;
        file.sync_data()?;
    }
    dir.ancestors().take(3).try_for_each(|dir| File::open(dir)?.sync_all())
}

/// Deletes the oldest files of the largest shares until all fit.
pub(crate) fn trim(dir: &Path, room: u64) -> io::Result<()> {
    let mut shares = Vec::new();
    for files in list_shares(dir)?.into_values() {
        shares.push((files.iter().map(AuditFile::length).sum::<io::Result<u64>>()?, files.into_iter()));
    }
    while shares.iter().map(|(bytes, _)| bytes).sum::<u64>() > room
        && let Some((bytes, files)) = shares.iter_mut().max_by_key(|(bytes, _)| *bytes)
        && let Some(oldest) = files.next()
    {
        *bytes = bytes.saturating_sub(oldest.length()?);
        remove(&oldest)?;
    }
    Ok(())
}

/// One at a time, so that a power failure leaves no gap.
fn remove(file: &AuditFile) -> io::Result<()> {
    fs::remove_file(&file.path)?;
    file.path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}
