//! A file system whose power can be cut: ext4 on a loop device.

#![allow(unsafe_code, reason = "the ioctl that cuts the power of a file system")]

use super::{disk, root};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Unmounted and deleted when dropped, even if a test fails.
pub struct Drive {
    dir: tempfile::TempDir,
}

impl Drive {
    /// Creates one with a size in megabytes. None if the test may be skipped.
    pub fn new(megabytes: u64) -> Option<Self> {
        if !root("mounting a loop device") {
            return None;
        }
        let drive = Self { dir: tempfile::tempdir().expect("a folder") };
        File::create(drive.image()).and_then(|f| f.set_len(megabytes << 20)).expect("creates an image");
        let image = drive.image();
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0", "-F"]).arg(&image));
        std::fs::create_dir(drive.path()).expect("creates a mount point");
        drive.mount();
        Some(drive)
    }

    /// Where it is mounted.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    fn mount(&self) {
        run(Command::new("mount").args(["-o", "loop"]).arg(self.image()).arg(self.path()));
    }

    /// Discards everything that was not written to the device yet. All further writes fail.
    pub fn cut(&self) {
        shut_down(&self.path());
    }

    /// Mounts the file system again with the data on the device.
    pub fn restore(&self) {
        // sled closes its file shortly after the store is dropped.
        let unmounted = (0..100).any(|_| {
            let status = Command::new("umount").arg("-q").arg(self.path()).status();
            let unmounted = status.is_ok_and(|status| status.success());
            if !unmounted {
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
            unmounted
        });
        assert!(unmounted, "{} is still in use", self.path().display());
        // A mount namespace that another test has created meanwhile keeps the failed file system mounted.
        // Removing the directory detaches it there too.
        std::fs::remove_dir(self.path())
            .and_then(|()| std::fs::create_dir(self.path()))
            .expect("is replaced");
        self.mount();
    }
}

impl Drop for Drive {
    fn drop(&mut self) {
        // A lazy unmount also works while the files of a killed child process are being closed. The loop
        // device is released with it.
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

fn run(command: &mut Command) {
    let output = command.output().expect("starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// FS_IOC_SHUTDOWN: _IOR('X', 125, __u32).
const SHUTDOWN: rustix::ioctl::Opcode = 0x8004_587d;
/// Do not write data or journal before the shutdown.
const NO_LOG_FLUSH: u32 = 2;

fn shut_down(mounted: &Path) {
    disk::assert_own_mount(mounted);
    let root = File::open(mounted).expect("is mounted");
    // SAFETY: the opcode is FS_IOC_SHUTDOWN, whose argument is a pointer to a u32 that the kernel only reads.
    let result =
        unsafe { rustix::ioctl::ioctl(&root, rustix::ioctl::Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) };
    result.expect("ext4 shuts down");
}
