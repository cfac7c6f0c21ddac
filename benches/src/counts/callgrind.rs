//! Runs processes under callgrind, and fetches their counts while they run.

use super::parse::{ALLOCATORS, Counts};
use crate::Fallible;
use keyraft_core::clock::Clock;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::process::Command;

/// How many callers of an allocation are recorded. The token's entry point has to be among them.
const STACK_DEPTH: usize = 40;

/// The command under which a program is counted. All its files are in this directory.
pub async fn wrapper(dir: &Path) -> Fallible<Vec<String>> {
    let found = Command::new("valgrind").arg("--version").output().await;
    found.map_err(|e| format!("cannot start valgrind: {e}. Install it with: make deps-bench"))?;
    // The start and the login would take minutes with instrumentation.
    let fixed = "valgrind --tool=callgrind --instr-atstart=no --trace-children=yes --trace-syscalls=yes --fair-sched=yes";
    let files = [("callgrind-out-file", "callgrind.%p"), ("log-file", "trace.%p"), ("vgdb-prefix", "vgdb")];
    let files = files.map(|(option, name)| format!("--{option}={}", dir.join(name).display()));
    let stacks = ALLOCATORS.map(|name| format!("--separate-callers{STACK_DEPTH}={name}"));
    Ok(fixed.split(' ').map(String::from).chain(files).chain(stacks).collect())
}

/// Copies a program without its line tables. Looking up lines makes a dump so slow that the group loses the member.
pub async fn copy_without_lines(program: &Path, dir: &Path) -> Fallible<PathBuf> {
    let copy = dir.join("keyraft");
    let status = Command::new("strip").arg("--strip-debug").arg(program).arg("-o").arg(&copy).status().await;
    match status.map_err(|e| format!("cannot start strip: {e}. Install it with: make deps-bench"))? {
        status if status.success() => Ok(copy),
        status => Err(format!("strip has failed for {}: {status}", program.display()).into()),
    }
}

/// What a process has done, and in which time.
pub type Period = (Counts, Duration);

/// A process that runs under [`wrapper`].
pub struct Counted<'a> {
    dir: &'a Path,
    name: String,
    id: u32,
    /// Its position is the start of the period.
    trace: File,
    /// Callgrind numbers its files.
    dumps: usize,
    period_start: Instant,
}

impl<'a> Counted<'a> {
    /// Starts to count.
    pub async fn attach(dir: &'a Path, name: String, id: u32) -> Fallible<Self> {
        let trace = File::open(dir.join(format!("trace.{id}")))?;
        let process = Self { dir, name, id, trace, dumps: 0, period_start: Clock.now() };
        process.send(&["instrumentation", "on"]).await?;
        Ok(process)
    }

    /// Sets the counts to zero.
    pub async fn begin_period(&mut self) -> Fallible<()> {
        // The command `zero` stalls a member for so long that the others take it for lost.
        fs::remove_file(self.dump().await?)?;
        self.trace.seek(SeekFrom::End(0))?;
        self.period_start = Clock.now();
        Ok(())
    }

    /// Returns the counts and the length of the period. Leaves the profile in `PERIOD.NAME.callgrind`.
    pub async fn end_period(&mut self, period: &str) -> Fallible<Period> {
        let (mut trace, time) = (Vec::new(), Clock.now() - self.period_start);
        self.trace.read_to_end(&mut trace)?;
        let profile = self.dir.join(format!("{period}.{}.callgrind", self.name));
        fs::rename(self.dump().await?, &profile)?;
        let mut counts = Counts::default();
        counts.add_profile(&fs::read_to_string(profile)?)?;
        counts.add_trace(&String::from_utf8_lossy(&trace));
        Ok((counts, time))
    }

    /// Moves the counts into a new file.
    async fn dump(&mut self) -> Fallible<PathBuf> {
        self.send(&["dump"]).await?;
        self.dumps += 1;
        Ok(self.dir.join(format!("callgrind.{}.{}", self.id, self.dumps)))
    }

    async fn send(&self, words: &[&str]) -> Fallible<()> {
        let mut command = Command::new("vgdb");
        command.arg(format!("--vgdb-prefix={}", self.dir.join("vgdb").display()));
        command.args([&format!("--pid={}", self.id), "--max-invoke-ms=10", "--cmd-time-out=60"]);
        let output = command.args(words).kill_on_drop(true).output().await?;
        if !output.status.success() {
            return Err(format!(
                "vgdb failed for {}: {}",
                self.name,
                String::from_utf8_lossy(&output.stderr)
            )
            .into());
        }
        Ok(())
    }
}
