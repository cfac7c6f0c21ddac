//! The logs of former members. `former/m2` is laid out like the directory of a member's own log, and gets its name only
//! when it is complete. It stays as an empty directory when its space is needed, so that it is not copied again. All
//! functions block.

use super::files::{AuditFile, list_files, unless_deleted};
use super::writer::check_free_space;
use super::{kept, reader::LogFiles};
use keyraft_core::domain::MemberId;
use keyraft_core::free_space::FreeSpace;
use keyraft_protocol::AuditFileName;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const FORMER: &str = "former";
const UNFINISHED: &str = ".from-";

pub(crate) fn directory(dir: &Path, of: MemberId) -> PathBuf {
    dir.join(FORMER).join(of.to_string())
}

/// The directory of a copy that is not complete yet. Each source has one, because their kept files differ.
pub(crate) fn unfinished(dir: &Path, of: MemberId, source: MemberId) -> PathBuf {
    dir.join(FORMER).join(format!("{of}{UNFINISHED}{source}"))
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = unless_deleted(fs::read_dir(dir.join(FORMER)))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// The size of each complete log, bytes.
pub(crate) fn list(dir: &Path) -> io::Result<BTreeMap<MemberId, u64>> {
    let id = |name: String| name.strip_prefix('m')?.parse().ok().map(MemberId);
    names(dir)?.into_iter().filter_map(id).map(|of| Ok((of, size(&directory(dir, of))?))).collect()
}

fn size(log: &Path) -> io::Result<u64> {
    Ok(LogFiles::list(log)?.lengths()?.iter().map(|(_, length)| length).sum())
}

/// Deletes the files of a copy that its source no longer has, and returns the parts that it lacks.
pub(crate) fn missing_parts(
    copy: &Path,
    wanted: Vec<(AuditFileName, u64)>,
) -> io::Result<Vec<(AuditFileName, Range<u64>)>> {
    create_directory(copy)?;
    let mut parts = BTreeMap::from_iter(wanted.into_iter().map(|(name, length)| (name, 0..length)));
    for (name, length) in LogFiles::list(copy)?.lengths()? {
        match parts.get_mut(&name).filter(|part| length <= part.end) {
            Some(part) => part.start = length,
            None => fs::remove_file(kept::path_of(copy, &name)?)?,
        }
    }
    // The store and this member's own log must not find the disk full afterwards.
    let bytes: u64 = parts.values().map(|part| part.end - part.start).sum();
    check_free_space(&mut FreeSpace::default(), copy, bytes.saturating_mul(2))?;
    Ok(parts.into_iter().filter(|(_, part)| !part.is_empty()).collect())
}

pub(crate) fn write(copy: &Path, name: &AuditFileName, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let path = kept::path_of(copy, name)?;
    path.parent().map_or(Ok(()), create_directory)?;
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
    file.write_all_at(bytes, offset)?;
    file.sync_data()?;
    // The name of a new file, and those of the directories of its share.
    let mut directories = path.ancestors().skip(1).take(3).filter(|_| offset == 0);
    directories.try_for_each(|dir| File::open(dir)?.sync_all())
}

fn create_directory(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Gives a complete copy its name, unless another source was faster.
pub(crate) fn finish(dir: &Path, of: MemberId, source: MemberId) -> io::Result<()> {
    let log = directory(dir, of);
    if !log.exists() {
        fs::rename(unfinished(dir, of, source), &log)?;
    }
    log.ancestors().skip(1).take(2).try_for_each(|dir| File::open(dir)?.sync_all())
}

/// Deletes the unfinished copies other than these.
pub(crate) fn delete_unfinished(dir: &Path, in_use: &[PathBuf]) -> io::Result<()> {
    let names = names(dir)?.into_iter().filter(|name| name.contains(UNFINISHED));
    let paths = names.map(|name| dir.join(FORMER).join(name));
    paths.filter(|path| !in_use.contains(path)).try_for_each(fs::remove_dir_all)
}

/// Makes all logs fit into this space, and returns what they take. The largest logs lose records first, and in each of them
/// the largest share. The newest file of a log only goes with the whole log, and then the oldest log goes first.
pub(crate) fn trim(dir: &Path, room: u64) -> io::Result<u64> {
    let sizes = list(dir)?;
    let each = fair_size(sizes.values().copied().collect(), room);
    for (of, _) in sizes.iter().filter(|(_, bytes)| **bytes > each) {
        let log = directory(dir, *of);
        let chain = || list_files(&log)?.iter().map(AuditFile::length).sum::<io::Result<u64>>();
        while chain()? > each / 2 && kept::delete_oldest(&log, u64::MAX, each)? {}
        kept::trim(&log, each.saturating_sub(chain()?))?;
    }
    let sizes = list(dir)?;
    let mut total: u64 = sizes.values().sum();
    for (of, bytes) in sizes {
        if total > room && bytes > 0 {
            // A log that is deleted file by file would look changed meanwhile.
            let (log, aside) = (directory(dir, of), unfinished(dir, of, of));
            unless_deleted(fs::remove_dir_all(&aside))?;
            fs::rename(&log, &aside)?;
            create_directory(&log)?;
            fs::remove_dir_all(aside)?;
            total -= bytes;
        }
    }
    Ok(total)
}

/// The size to which the largest logs have to shrink.
fn fair_size(mut sizes: Vec<u64>, mut room: u64) -> u64 {
    sizes.sort_unstable();
    for (position, size) in sizes.iter().enumerate() {
        let each = room / (sizes.len() - position) as u64;
        if *size > each {
            return each;
        }
        room -= size;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::{Record, Writer, read_log, verify};

    const KEEP: u64 = 64 << 10;

    #[test]
    fn small_logs_leave_their_room_to_large_ones() {
        assert_eq!(fair_size(vec![10, 500, 70], 100), 45);
        assert_eq!(fair_size(vec![10, 20, 70], 100), u64::MAX);
    }

    /// One record of a quiet partition, and many of a busy one.
    fn write_log(log: &Path, batches: usize) {
        let mut writer = Writer::open(log).expect("opens");
        for share in ["ca"].into_iter().chain(vec!["web"; batches]) {
            let record = Record { share: Some(share.into()), ..Record::new("sign") };
            writer.append(&mut vec![record; if share == "ca" { 1 } else { 10 }], KEEP).expect("writes");
        }
    }

    #[test]
    fn logs_shrink_to_their_room_and_still_verify() {
        let dir = tempfile::tempdir().expect("a directory");
        let (dir, [small, large]) = (dir.path(), [1, 2].map(MemberId));
        write_log(&directory(dir, small), 1);
        write_log(&directory(dir, large), 100);
        let before = list(dir).expect("lists");
        assert!(before[&large] > 2 * KEEP && trim(dir, KEEP).expect("trims") <= KEEP);
        assert_eq!(list(dir).expect("lists")[&small], before[&small]);
        let result = verify(&directory(dir, large), &[]).expect("reads");
        assert_eq!((result.problems, result.last), (vec![], 1001));
        let first = read_log(&directory(dir, large), 0).expect("lists").next().expect("a line");
        assert_eq!(first.expect("reads").record.and_then(|record| record.share).as_deref(), Some("ca"));

        assert_eq!(trim(dir, 10).expect("trims"), 0);
        assert_eq!(list(dir).expect("lists"), [(small, 0), (large, 0)].into());
    }

    #[test]
    fn copy_continues_its_files_and_drops_those_that_its_source_has_deleted_or_cut() {
        let dir = tempfile::tempdir().expect("a directory");
        let name = |first| AuditFileName { share: (first == 1).then(|| "ca".into()), first };
        let copy = unfinished(dir.path(), MemberId(2), MemberId(3));
        (1..=3).for_each(|first| write(&copy, &name(first), 0, b"12345").expect("writes"));
        let parts = missing_parts(&copy, vec![(name(1), 9), (name(3), 4)]).expect("lists");
        assert_eq!((parts, size(&copy).expect("lists")), (vec![(name(3), 0..4), (name(1), 5..9)], 5));
        assert_eq!(list(dir.path()).expect("lists"), [].into());
        delete_unfinished(dir.path(), &[]).expect("deletes");
        assert!(!copy.exists());
    }
}
