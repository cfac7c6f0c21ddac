//! Controls the wall clock of processes with libfaketime. The monotonic clock is not changed.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The library that changes the wall clock of a process.
pub fn library() -> PathBuf {
    let folders = fs::read_dir("/usr/lib").expect("is there").flatten();
    let mut found = folders.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1"));
    found.find(|path| path.is_file()).expect("libfaketime is missing: run 'make deps-rest'")
}

/// The wall clock of all processes with [`WallClock::environment`].
#[derive(Clone, Debug)]
pub struct WallClock {
    file: PathBuf,
    hours_ahead: u32,
}

impl WallClock {
    /// A correct clock, whose state is stored in this directory.
    pub fn new(dir: &Path) -> Self {
        let mut clock = Self { file: dir.join("wall-clock"), hours_ahead: 0 };
        clock.advance(0);
        clock
    }

    /// The environment variables for a process with this clock. If it clears its environment, it must keep
    /// `FAKETIME_TIMESTAMP_FILE`.
    pub fn environment(&self) -> Vec<(String, String)> {
        let switches = ["FAKETIME_DONT_FAKE_MONOTONIC", "FAKETIME_NO_CACHE", "NO_FAKE_STAT"];
        let mut pairs: Vec<(String, String)> = switches.map(|name| (name.into(), "1".into())).into();
        pairs.push(("LD_PRELOAD".into(), library().display().to_string()));
        pairs.push(("FAKETIME_TIMESTAMP_FILE".into(), self.file.display().to_string()));
        pairs
    }

    /// Advances the clock immediately, including that of running processes.
    pub fn advance(&mut self, hours: u32) {
        self.hours_ahead += hours;
        let aside = self.file.with_extension("new");
        fs::write(&aside, format!("+{}h\n", self.hours_ahead)).expect("writes the clock");
        // Worker processes that run as other users read the file too.
        fs::set_permissions(&aside, fs::Permissions::from_mode(0o644)).expect("is our file");
        fs::rename(&aside, &self.file).expect("renames");
    }
}
