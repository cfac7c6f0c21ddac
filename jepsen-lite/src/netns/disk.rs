//! A separate disk for a member's data: ext4 on a loop device. It can be full, slow, hang or fail, and its
//! power can be cut. While a file system is frozen, all writes hang. A slow disk is one that is frozen
//! repeatedly for a moment.

use super::net::run_command;
use super::power;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// A slow disk is frozen for this time, milliseconds,
const FROZEN_MS: u64 = 120;
/// and then works for this time, milliseconds.
const THAWED_MS: u64 = 30;

/// A small file system, which is unmounted when this is dropped.
#[derive(Debug)]
pub struct TestDisk {
    mount_point: PathBuf,
    image: PathBuf,
    bytes: u64,
    throttle: Option<Throttle>,
}

impl TestDisk {
    /// Creates one of this size in the file `image`, and mounts it. Requires root.
    pub fn mount(at: &Path, image: &Path, mib: u64) -> Result<Self, String> {
        let file_error = |error: std::io::Error| format!("{}: {error}", image.display());
        let bytes = mib << 20;
        File::create(image).and_then(|file| file.set_len(bytes)).map_err(file_error)?;
        run_command(&["mkfs.ext4", "-q", "-m", "0", "-F", &image.display().to_string()])?;
        let disk = Self { mount_point: at.to_path_buf(), image: image.to_path_buf(), bytes, throttle: None };
        disk.attach()?;
        // The root directory of a new ext4 file system is readable for all users.
        run_command(&["chmod", "700", &at.display().to_string()])?;
        Ok(disk)
    }

    fn attach(&self) -> Result<(), String> {
        let (image, at) = (self.image.display().to_string(), self.mount_point.display().to_string());
        run_command(&["mount", "-o", "loop", &image, &at])
    }

    fn filler_path(&self) -> PathBuf {
        self.mount_point.join("filler")
    }

    /// Writes a file until the disk is full.
    ///
    /// # Errors
    /// The disk is not mounted, or the file cannot be written for another reason.
    pub fn fill(&self) -> Result<(), String> {
        check_mounted(&self.mount_point, self.bytes)?;
        let filled = File::create(self.filler_path()).and_then(|file| fill_up(file, self.bytes));
        filled.map_err(|error| format!("{}: {error}", self.filler_path().display()))
    }

    /// Deletes this file. After a power cut it may not exist.
    pub fn delete_filler(&self) -> Result<(), String> {
        match std::fs::remove_file(self.filler_path()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(format!("{}: {error}", self.filler_path().display()))
            }
            _ => Ok(()),
        }
    }

    /// Cuts the power: all unsynced data is lost, and all further writes fail.
    pub fn cut_power(&self) -> Result<(), String> {
        check_mounted(&self.mount_point, self.bytes)?;
        power::cut_power(&self.mount_point)
    }

    /// Mounts the file system again with the data on the device. No process may have a file of it open.
    pub fn restore(&self) -> Result<(), String> {
        run_command(&["umount", &self.mount_point.display().to_string()])?;
        // A mount namespace that another test has created meanwhile keeps the failed file system mounted.
        // Removing the directory detaches it there too.
        let replaced =
            std::fs::remove_dir(&self.mount_point).and_then(|()| std::fs::create_dir(&self.mount_point));
        replaced.map_err(|error| format!("{}: {error}", self.mount_point.display()))?;
        self.wait_for_release()?;
        self.attach()
    }

    /// Waits until the kernel has released the loop device. A second one for the same image would not know
    /// what the first one still writes.
    fn wait_for_release(&self) -> Result<(), String> {
        for _ in 0..500 {
            let devices = Command::new("losetup").arg("--associated").arg(&self.image).output();
            if devices.map_err(|error| format!("losetup: {error}"))?.stdout.is_empty() {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Err(format!("the loop device of {} is still in use", self.image.display()))
    }

    /// All further writes hang.
    pub fn freeze(&self) -> Result<(), String> {
        freeze(&self.mount_point, self.bytes)
    }

    /// Hanging writes continue.
    pub fn thaw(&self) -> Result<(), String> {
        thaw(&self.mount_point)
    }

    /// All further writes are slow.
    pub fn slow_down(&mut self) {
        self.throttle.get_or_insert_with(|| Throttle::new(self.mount_point.clone(), self.bytes));
    }

    /// Ends both states.
    pub fn clear_faults(&mut self) {
        self.throttle = None;
        // This fails if the file system is not frozen.
        let _ = self.thaw();
    }

    /// Writes are fast again.
    pub fn speed_up(&mut self) {
        self.throttle = None;
    }
}

/// Checks that a file system of at most this size is mounted exactly here. Without its mount, the path is a directory
/// of the machine's own disk, which a fault would then fill, freeze or shut down.
fn check_mounted(at: &Path, bytes: u64) -> Result<(), String> {
    let is_mounted = || -> std::io::Result<bool> {
        let found = rustix::fs::statvfs(at)?;
        Ok(at.metadata()?.dev() != at.join("..").metadata()?.dev()
            && found.f_blocks * found.f_frsize <= bytes)
    };
    match is_mounted() {
        Ok(true) => Ok(()),
        Ok(false) => Err(format!("{}: the test's disk is not mounted there", at.display())),
        Err(error) => Err(format!("{}: {error}", at.display())),
    }
}

/// Writes until not a single byte fits, but never more than the size of the disk.
fn fill_up(mut file: impl Write, mut bytes_left: u64) -> std::io::Result<()> {
    for size in [64 * 1024, 4096, 512, 1] {
        let block = vec![0; size];
        let error = loop {
            if bytes_left < size as u64 {
                return Err(std::io::Error::other("the disk takes more data than its size"));
            }
            if let Err(error) = file.write_all(&block) {
                break error;
            }
            bytes_left -= size as u64;
        };
        if error.kind() != std::io::ErrorKind::StorageFull {
            return Err(error);
        }
    }
    Ok(())
}

fn freeze(at: &Path, bytes: u64) -> Result<(), String> {
    check_mounted(at, bytes)?;
    run_command(&["fsfreeze", "--freeze", &at.display().to_string()])
}

fn thaw(at: &Path) -> Result<(), String> {
    run_command(&["fsfreeze", "--unfreeze", &at.display().to_string()])
}

impl Drop for TestDisk {
    fn drop(&mut self) {
        self.clear_faults();
        // A lazy unmount also works while a killed process is closing its files. The loop device is released
        // with it.
        if let Err(why) = run_command(&["umount", "--lazy", &self.mount_point.display().to_string()]) {
            eprintln!("warning: {why}");
        }
    }
}

/// The thread that makes a disk slow, until this is dropped.
#[derive(Debug)]
struct Throttle {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Throttle {
    fn new(at: PathBuf, bytes: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                if freeze(&at, bytes).is_ok() {
                    std::thread::sleep(Duration::from_millis(FROZEN_MS));
                    if let Err(why) = thaw(&at) {
                        eprintln!("warning: {why}");
                    }
                }
                std::thread::sleep(Duration::from_millis(THAWED_MS));
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // A panic was already printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Error, ErrorKind};

    /// Accepts this number of bytes, and then returns this error.
    struct LimitedWriter(usize, ErrorKind);

    impl Write for LimitedWriter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            let fits = bytes.len().min(self.0);
            self.0 -= fits;
            if fits == 0 { Err(Error::from(self.1)) } else { Ok(fits) }
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn disk_is_full_only_after_a_storage_full_error() {
        let mut writer = LimitedWriter(70_001, ErrorKind::StorageFull);
        fill_up(&mut writer, 1 << 20).expect("is full");
        assert_eq!(writer.0, 0, "to the last byte");
        let error =
            fill_up(LimitedWriter(70_001, ErrorKind::ReadOnlyFilesystem), 1 << 20).expect_err("is not full");
        assert_eq!(error.kind(), ErrorKind::ReadOnlyFilesystem);
    }

    #[test]
    fn no_more_than_the_size_of_the_disk_is_written() {
        let mut writer = LimitedWriter(3 << 20, ErrorKind::StorageFull);
        fill_up(&mut writer, 1 << 20).expect_err("is another disk");
        assert_eq!(writer.0, 2 << 20);
    }

    #[test]
    fn failure_to_fill_a_disk_is_explained() {
        let dir = tempfile::tempdir().expect("creates a directory");
        for (at, reason) in [(dir.path().join("missing"), "No such file"), (dir.path().into(), "not mounted")]
        {
            let image = dir.path().join("image");
            let disk = TestDisk { mount_point: at.clone(), image, bytes: 1 << 20, throttle: None };
            // There is nothing to thaw or unmount.
            let why = std::mem::ManuallyDrop::new(disk).fill().expect_err("has no disk");
            assert!(why.starts_with(&format!("{}: ", at.display())) && why.contains(reason), "{why}");
        }
        assert_eq!(std::fs::read_dir(dir.path()).expect("lists").count(), 0);
    }
}
