//! A file beside the socket that says why the supervisor restarts the member, for commands that get no answer. It
//! counts only while the supervisor locks it, so a file that a killed one has left misleads nobody.

use keyraft_core::bounded_read;
use keyraft_core::limits;
use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The note of a running supervisor. Dropping it removes the file.
pub struct RestartNote {
    path: PathBuf,
    _locked: File,
}

fn path_of(socket: &Path) -> PathBuf {
    let mut path = socket.as_os_str().to_owned();
    path.push(".restart");
    path.into()
}

impl RestartNote {
    /// Writes the note for the member of this socket.
    pub fn write(socket: &Path, reason: &str) -> io::Result<Self> {
        let path = path_of(socket);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::open(&path, flags, Mode::RUSR | Mode::WUSR)?);
        file.write_all(reason.as_bytes())?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self { path, _locked: file })
    }

    /// Why the member of this socket was last restarted, if its supervisor still runs.
    pub fn read(socket: &Path) -> Option<String> {
        let file = File::open(path_of(socket)).ok()?;
        flock(&file, FlockOperation::NonBlockingLockShared).err()?;
        let reason = bounded_read::part(file, limits::RESTART_REASON_MAX_BYTES).ok()?;
        Some(String::from_utf8_lossy(&reason).into_owned())
    }
}

impl Drop for RestartNote {
    fn drop(&mut self) {
        // A file without a lock is ignored.
        let _ = std::fs::remove_file(&self.path);
    }
}
