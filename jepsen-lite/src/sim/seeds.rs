//! Simulates many seeds, each in a separate process, as many in parallel as there are processors, and
//! summarizes their results.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use keyraft_core::clock::Clock;
use serde::{Deserialize, Serialize};

use super::host;
use super::run::{Options, simulate};
use crate::checker::{Counts, NOTHING_CHECKED, check_all};
use crate::{limits, report};

/// A range of seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeedRange {
    /// The first seed.
    pub first: u64,
    /// The last seed.
    pub last: u64,
}

impl SeedRange {
    /// True for a single seed.
    pub fn is_one(&self) -> bool {
        self.first == self.last
    }
}

impl FromStr for SeedRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        let number = |text: &str| text.trim_start_matches('=').parse::<u64>().ok();
        match (number(first), number(last)) {
            (Some(first), Some(last)) if first <= last => Ok(Self { first, last }),
            _ => Err(format!("'{text}' is not a seed: use a number or a range such as 1..1000")),
        }
    }
}

/// The result of one seed, which its process prints as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedResult {
    /// The seed.
    pub seed: u64,
    /// True if all checkers pass, except those without relevant events.
    pub passes: bool,
    /// The complaints, or the reason why the seed could not be checked.
    pub complaints: Vec<String>,
    /// Checkers without relevant events.
    pub blind: Vec<String>,
    /// The counters of the seed.
    #[serde(flatten)]
    pub counts: Counts,
}

/// Simulates one seed in this process, and checks it. Writes reports to `out` if it fails or `keep` is true.
/// In the latter case also the members' logs.
///
/// # Errors
/// The simulation itself fails, or the reports cannot be written.
pub fn simulate_and_check(options: &Options, out: &Path, keep: bool) -> Result<SeedResult, String> {
    if keep {
        host::start_logging(out)?;
    }
    let (history, elapsed) = simulate(options)?;
    let findings = check_all(&history, limits::STEPS_MAX)?;
    // A single short seed may have no events for a checker. This is required of all seeds together.
    let (mut blind, mut complaints) = (Vec::new(), Vec::new());
    for finding in findings.all.iter().filter(|finding| !finding.passes()) {
        if finding.complaints.iter().all(|complaint| complaint.ends_with(NOTHING_CHECKED)) {
            blind.push(finding.name.to_string());
        } else {
            complaints
                .extend(finding.complaints.iter().map(|complaint| format!("{}: {complaint}", finding.name)));
        }
    }
    let passes = complaints.is_empty();
    if keep || !passes {
        report::save_history(out, &history)?;
        report::create_reports(out, &history)?;
    }
    let counts = Counts { lived_ms: elapsed.as_millis() as usize, ..findings.counts };
    Ok(SeedResult { seed: options.config.seed, passes, complaints, blind, counts })
}

/// The prefix of the complaint if a seed could not be checked.
const NOT_SIMULATED: &str = "simulation";
/// The prefix of the complaint if a seed proves too little.
const INSUFFICIENT: &str = "coverage";

impl SeedResult {
    /// The first violated property. None if the seed only proves too little or could not be checked.
    pub fn first_violation(&self) -> Option<&str> {
        let others =
            |complaint: &&String| ![NOT_SIMULATED, INSUFFICIENT].iter().any(|not| complaint.starts_with(not));
        self.complaints.iter().find(others).map(String::as_str)
    }
}

/// The seeds to simulate.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seeds.
    pub seeds: SeedRange,
    /// The number of parallel processes.
    pub jobs: usize,
    /// The program that simulates one seed, which is this one.
    pub program: PathBuf,
    /// Its arguments without the seed and the directory.
    pub arguments: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// The directory for the reports: of a single seed, or of failing seeds in subdirectories.
    pub out: PathBuf,
    /// Stop after the first seed that violates a property.
    pub first_failure: bool,
    /// The timeout of a seed, as a [`Watchdog`] counts it.
    pub timeout: Duration,
}

impl Plan {
    /// The directory for the reports of a seed.
    pub fn dir(&self, seed: u64) -> PathBuf {
        if self.seeds.is_one() { self.out.clone() } else { self.out.join(format!("seed-{seed}")) }
    }
}

/// The results of all seeds.
#[derive(Clone, Debug, Default)]
pub struct SeedTotals {
    /// The number of simulated seeds.
    pub seeds: u64,
    /// Seeds that failed or could not be simulated.
    pub failed: Vec<SeedResult>,
    /// The number of seeds without events for a checker, by checker.
    pub blind: BTreeMap<String, u64>,
    /// The sum of all counters.
    pub counts: Counts,
}

impl SeedTotals {
    fn add(&mut self, result: SeedResult) {
        self.seeds += 1;
        self.counts.add(&result.counts);
        for checker in &result.blind {
            *self.blind.entry(checker.clone()).or_default() += 1;
        }
        if !result.passes {
            self.failed.push(result);
        }
    }
}

/// The process of one seed, which is killed when this is dropped.
struct Worker {
    seed: u64,
    child: Child,
    /// The files with its output.
    stdout: PathBuf,
    stderr: PathBuf,
    watchdog: Watchdog,
}

impl Drop for Worker {
    fn drop(&mut self) {
        // There is nothing else to do if this fails.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn start(plan: &Plan, scratch: &Path, seed: u64) -> Result<Worker, String> {
    let create_file = |what: &str| {
        let path = scratch.join(format!("{seed}.{what}"));
        std::fs::File::create(&path).map(|file| (file, path)).map_err(|error| error.to_string())
    };
    let ((stdout, stdout_path), (stderr, stderr_path)) = (create_file("stdout")?, create_file("stderr")?);
    let mut command = Command::new(&plan.program);
    command.arg("sim-one").args(&plan.arguments).arg("--seed").arg(seed.to_string());
    command.arg("--out").arg(plan.dir(seed));
    if plan.seeds.is_one() {
        command.arg("--keep");
    }
    command.envs(plan.environment.iter().cloned());
    // The directories of the process are deleted with this one.
    command.env("TMPDIR", scratch);
    // This program handles Ctrl-C and ends its child processes.
    command.process_group(0).stdin(Stdio::null()).stdout(stdout).stderr(stderr);
    let child = command.spawn().map_err(|error| format!("{}: {error}", plan.program.display()))?;
    let watchdog = Watchdog::start(&child, plan.timeout);
    Ok(Worker { seed, child, stdout: stdout_path, stderr: stderr_path, watchdog })
}

/// The result of a process that has ended. If the seed could not be simulated, it counts as failed.
fn read_result(worker: &Worker) -> SeedResult {
    // A missing result is reported.
    let text = |from: &Path| std::fs::read_to_string(from).unwrap_or_default();
    let result = serde_json::from_str(&text(&worker.stdout));
    result.unwrap_or_else(|_| failed_result(worker.seed, text(&worker.stderr).trim()))
}

fn failed_result(seed: u64, why: &str) -> SeedResult {
    let complaints = vec![format!("{NOT_SIMULATED}: {why}")];
    SeedResult { seed, passes: false, complaints, blind: Vec::new(), counts: Counts::default() }
}

/// Simulates all seeds. `on_result` is called for each seed that ends. `stop` ends the run early.
///
/// # Errors
/// A process cannot be started.
pub fn simulate_seeds(
    plan: &Plan,
    stop: &AtomicBool,
    on_result: &mut dyn FnMut(&SeedTotals, &SeedResult),
) -> Result<SeedTotals, String> {
    let mut totals = SeedTotals::default();
    let mut seeds = plan.seeds.first..=plan.seeds.last;
    let mut workers: Vec<Worker> = Vec::new();
    let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
    loop {
        let is_over = stop.load(Ordering::Relaxed)
            || (plan.first_failure && totals.failed.iter().any(|result| result.first_violation().is_some()));
        while !is_over && workers.len() < plan.jobs.max(1) {
            let Some(seed) = seeds.next() else { break };
            workers.push(start(plan, scratch.path(), seed)?);
        }
        if is_over || workers.is_empty() {
            return Ok(totals);
        }
        let mut index = 0;
        while let Some(worker) = workers.get_mut(index) {
            let has_ended = worker.child.try_wait().map_err(|error| error.to_string())?.is_some();
            let result = if has_ended {
                read_result(worker)
            } else if worker.watchdog.has_expired(Clock.now()) {
                failed_result(worker.seed, &format!("it has not finished after {} s", plan.timeout.as_secs()))
            } else {
                index += 1;
                continue;
            };
            workers.remove(index);
            totals.add(result.clone());
            on_result(&totals, &result);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

// Tells a simulation that hangs from one that gets little of a busy machine.

/// Linux forgets how long a thread has waited when it ends, so that is read this often.
const INTERVAL: Duration = Duration::from_secs(1);

/// A timeout for a process, which does not count the time in which it waits for a processor.
#[derive(Debug)]
pub struct Watchdog {
    threads: PathBuf,
    end: Instant,
    next_reading: Instant,
    /// Of one thread. With the sum, threads that spin and wait for each other could put the end off forever.
    longest_wait: Duration,
}

impl Watchdog {
    /// Begins the timeout now.
    pub fn start(child: &Child, timeout: Duration) -> Self {
        let (threads, now) = (format!("/proc/{}/task", child.id()).into(), Clock.now());
        Self { threads, end: now + timeout, next_reading: now, longest_wait: Duration::ZERO }
    }

    /// True if the process has used up its time. On a kernel without these statistics, all time counts.
    pub fn has_expired(&mut self, now: Instant) -> bool {
        if now >= self.next_reading {
            self.next_reading = now + INTERVAL;
            let threads = std::fs::read_dir(&self.threads).into_iter().flatten().flatten();
            let waits = threads.filter_map(|thread| {
                let numbers = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
                numbers.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
            });
            self.longest_wait = waits.fold(self.longest_wait, Duration::max);
        }
        now > self.end + self.longest_wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_parsed_as_a_number_or_a_range() {
        assert_eq!("7".parse(), Ok(SeedRange { first: 7, last: 7 }));
        assert_eq!("1..1000".parse(), Ok(SeedRange { first: 1, last: 1000 }));
        assert_eq!("1..=3".parse(), Ok(SeedRange { first: 1, last: 3 }));
        assert!("3..1".parse::<SeedRange>().is_err());
        assert!("many".parse::<SeedRange>().is_err());
    }

    #[test]
    fn worker_results_round_trip() {
        let commits = BTreeMap::from([("kill".to_string(), 7)]);
        let counts = Counts { operations: 9, commits, ..Counts::default() };
        let result = SeedResult { blind: vec!["z".into()], counts, ..failed_result(3, "x: y") };
        let json = serde_json::to_string(&result).expect("is written");
        assert_eq!(serde_json::from_str::<SeedResult>(&json).expect("is read"), result);
    }

    #[test]
    fn waiting_for_a_processor_does_not_count_even_after_the_thread_has_ended() {
        let (dir, end) = (tempfile::tempdir().expect("creates a directory"), Clock.now());
        let thread = dir.path().join("7");
        std::fs::create_dir(&thread).expect("creates a directory");
        std::fs::write(thread.join("schedstat"), "9000000000 5000000000 12\n").expect("writes");
        let mut watchdog =
            Watchdog { threads: dir.path().into(), end, next_reading: end, longest_wait: Duration::ZERO };
        assert!(!watchdog.has_expired(end + Duration::from_secs(1)));
        std::fs::remove_dir_all(thread).expect("removes");
        assert_eq!(
            [5, 6].map(|seconds| watchdog.has_expired(end + Duration::from_secs(seconds))),
            [false, true]
        );
    }
}
