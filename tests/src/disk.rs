//! A full disk.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// No test mounts a larger disk.
const DISK_MAX_BYTES: u64 = 256 << 20;

/// Panics unless a small file system is mounted exactly here. Without its mount, the path is a directory of the
/// machine's own disk, which a fault would then fill or shut down.
pub fn assert_own_mount(at: &Path) {
    let device = |path: &Path| path.metadata().expect("exists").dev();
    let bytes = rustix::fs::statvfs(at).map(|found| found.f_blocks * found.f_frsize).expect("exists");
    let is_own = device(at) != device(&at.join("..")) && bytes <= DISK_MAX_BYTES;
    assert!(is_own, "{}: the test's disk is not mounted there", at.display());
}

/// The free space of a file system in bytes.
pub fn free(at: &Path) -> u64 {
    rustix::fs::statvfs(at).map(|found| found.f_bavail * found.f_frsize).expect("is mounted")
}

/// Writes to a file in the root of a test's own file system until that is full.
pub fn fill(path: &Path) {
    assert_own_mount(path.parent().expect("is in a directory"));
    let mut file = File::options().create(true).append(true).open(path).expect("is created");
    for size in [1 << 20, 4096, 1] {
        let block = vec![0; size];
        let is_full = (0..=DISK_MAX_BYTES / size as u64).any(|_| file.write_all(&block).is_err());
        assert!(is_full, "{} takes more data than a test's disk", path.display());
    }
    // With delayed allocation, the error may only occur now.
    let _ = file.sync_all();
}

/// A small file system in memory, which is unmounted when this is dropped.
#[derive(Debug)]
pub struct TestDisk(PathBuf);

impl TestDisk {
    /// Mounts one with this size in MiB. Requires root.
    pub fn mount(at: &Path, mib: u32) -> Self {
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mib}m,mode=700"), "keyraft-test"])
            .arg(at)
            .status()
            .expect("runs mount");
        assert!(status.success(), "mount -t tmpfs at {} failed: {status}", at.display());
        Self(at.to_path_buf())
    }

    /// Creates empty files until there is no free inode, although there is free space. Returns their
    /// directory.
    pub fn fill_with_files(&self) -> PathBuf {
        assert_own_mount(&self.0);
        let limit = Command::new("mount").args(["-o", "remount,nr_inodes=200"]).arg(&self.0).status();
        assert!(limit.expect("runs mount").success(), "the files of {} cannot be limited", self.0.display());
        let dir = self.0.join("fillers");
        std::fs::create_dir(&dir).expect("is created");
        let full = (0..).map(|number: u32| File::create(dir.join(number.to_string())));
        let error = full.filter_map(Result::err).next().expect("ends");
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
        dir
    }

    /// The free space in bytes.
    pub fn free(&self) -> u64 {
        free(&self.0)
    }

    /// Writes to a file until the file system is full.
    pub fn fill(&self) -> PathBuf {
        let path = self.0.join("filler");
        // A process that has just been killed may still free space.
        while self.free() > 0 {
            fill(&path);
        }
        path
    }
}

impl Drop for TestDisk {
    fn drop(&mut self) {
        let status = Command::new("umount").arg("--lazy").arg(&self.0).status();
        if !status.is_ok_and(|status| status.success()) {
            eprintln!("warning: {} is still mounted", self.0.display());
        }
    }
}
