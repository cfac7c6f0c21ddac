//! Kills and power cuts. A child process (this test binary, started again) appends, truncates, purges, votes
//! and saves. It prints each step when it starts, and when it was acknowledged. Afterwards, the store must be
//! in a state between the last acknowledged step and the last started one.
//!
//! `KEYRAFT_CRASH_SEED` repeats the run of a seed, `KEYRAFT_CRASH_ROUNDS` sets the number of rounds.

mod full; // disks without free space

use crate::power::Drive;
use crate::support::{Later, append, append_later, content, entry, envelope, id};
use futures::executor::block_on;
use keyraft_state::Command as LogCommand;
use keyraft_state::raft::{Entry, LogId, Vote};
use keyraft_state::store::{Checkpoint, Store};
use keyraft_storage::Storage;
use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, RaftLogReader};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// A small random number generator, so that a seed determines the whole run.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// `count` entries from `first`, with tags from `tag`.
    Append {
        first: u64,
        term: u64,
        count: u64,
        tag: u64,
    },
    /// Keeps only the entries before `end`.
    Truncate {
        end: u64,
    },
    Purge {
        upto: u64,
    },
    Vote {
        term: u64,
    },
    /// Stores an envelope, and syncs it.
    Content {
        tag: u64,
    },
    /// Saves a checkpoint, which is identified by its last log id.
    Checkpoint {
        tag: u64,
    },
}

impl Step {
    fn text(&self) -> String {
        match self {
            Self::Append { first, term, count, tag } => format!("A {first} {term} {count} {tag}"),
            Self::Truncate { end } => format!("T {end} 0 0 0"),
            Self::Purge { upto } => format!("P {upto} 0 0 0"),
            Self::Vote { term } => format!("V {term} 0 0 0"),
            Self::Content { tag } => format!("C {tag} 0 0 0"),
            Self::Checkpoint { tag } => format!("K {tag} 0 0 0"),
        }
    }

    fn parse(text: &str) -> Self {
        let (kind, numbers) = text.split_once(' ').expect("a step");
        let n: Vec<u64> = numbers.split(' ').map(|n| n.parse().expect("a number")).collect();
        match kind {
            "A" => Self::Append { first: n[0], term: n[1], count: n[2], tag: n[3] },
            "T" => Self::Truncate { end: n[0] },
            "P" => Self::Purge { upto: n[0] },
            "V" => Self::Vote { term: n[0] },
            "C" => Self::Content { tag: n[0] },
            "K" => Self::Checkpoint { tag: n[0] },
            other => panic!("no step {other}"),
        }
    }
}

/// 16 bytes to 4 KiB, and sometimes longer, so that it needs several pages.
fn size(tag: u64) -> usize {
    let mut random = Random(tag);
    let size = if random.below(12) == 0 { 16 + random.below(30_000) } else { 16 + random.below(4096) };
    size as usize
}

fn one(term: u64, index: u64, tag: u64) -> Entry {
    entry(term, index, tag, size(tag))
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    purged: Option<LogId>,
    /// Term and tag, by index.
    entries: BTreeMap<u64, (u64, u64)>,
    vote: Option<u64>,
    contents: BTreeSet<u64>,
    checkpoint: Option<u64>,
}

impl Model {
    fn end(&self) -> u64 {
        let after_purged = self.purged.map_or(0, |id| id.index + 1);
        self.entries.last_key_value().map_or(after_purged, |(index, _)| index + 1)
    }

    fn last(&self, end: u64) -> Option<LogId> {
        let before = end.checked_sub(1)?;
        self.entries.get(&before).map(|(term, _)| id(*term, before)).or(self.purged)
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Append { first, term, count, tag } => {
                self.entries.extend((0..count).map(|i| (first + i, (term, tag + i))));
            }
            Step::Truncate { end } => drop(self.entries.split_off(&end)),
            Step::Purge { upto } => {
                self.purged = Some(id(self.entries[&upto].0, upto));
                self.entries = self.entries.split_off(&(upto + 1));
            }
            Step::Vote { term } => self.vote = Some(term),
            Step::Content { tag } => drop(self.contents.insert(tag)),
            Step::Checkpoint { tag } => self.checkpoint = Some(tag),
        }
    }

    /// The states that a crash may leave during `step`.
    fn during(&self, step: &Step) -> Vec<Model> {
        let with = |step: Step| {
            let mut model = self.clone();
            model.apply(&step);
            model
        };
        match *step {
            Step::Append { first, term, count, tag } => {
                (0..=count).map(|count| with(Step::Append { first, term, count, tag })).collect()
            }
            Step::Truncate { end } => (end..=self.end()).map(|end| with(Step::Truncate { end })).collect(),
            _ => vec![self.clone(), with(step.clone())],
        }
    }

    /// True if `found` is this state. Additional envelopes are allowed, because they are written before they
    /// are synced.
    fn allows(&self, found: &Model) -> bool {
        let contents = self.contents.clone();
        contents.is_subset(&found.contents) && Model { contents, ..found.clone() } == *self
    }
}

fn tag_of(entry: &Entry) -> u64 {
    match &entry.payload {
        EntryPayload::Normal(LogCommand::ChangeObjects { request, .. }) => request.watermark,
        other => panic!("not an entry of this test: {other:?}"),
    }
}

/// Reads the content of the store, and compares all data with their tags.
fn read_model(storage: &mut Storage, known: &BTreeSet<u64>) -> Model {
    let purged = block_on(storage.log.get_log_state()).expect("reads").last_purged_log_id;
    let mut model = Model { purged, ..Model::default() };
    for found in block_on(storage.log.try_get_log_entries(..)).expect("reads") {
        let (term, index, tag) = (found.log_id.leader_id.term, found.log_id.index, tag_of(&found));
        assert!(found == one(term, index, tag), "entry {index} differs from the appended entry");
        model.entries.insert(index, (term, tag));
    }
    model.vote = block_on(storage.log.read_vote()).expect("reads").map(|vote| vote.leader_id.term);
    model.checkpoint =
        storage.store.load_checkpoint().expect("loads").and_then(|c| c.last).map(|id| id.index);
    for tag in known {
        if let Ok(Some(found)) = storage.store.content(content(*tag)) {
            assert!(found == envelope(*tag, size(*tag)), "content {tag} differs from the stored one");
            model.contents.insert(*tag);
        }
    }
    let committed = block_on(storage.log.read_committed()).expect("reads");
    assert!(committed.is_none_or(|id| id.index < model.end()), "committed is beyond the log");
    model
}

// ---- the child process

const CHILD: &str = "KEYRAFT_CRASH_CHILD";

/// The seed and the directory of the store that the parent process passes to a child process.
fn child_arguments() -> (Random, PathBuf) {
    let arguments = std::env::var(CHILD).expect("is started as the child of a test here");
    let (seed, dir) = arguments.split_once(' ').expect("seed and directory");
    (Random(seed.parse().expect("a seed")), dir.into())
}

fn print_line(line: &str) {
    if writeln!(std::io::stdout().lock(), "{line}").is_err() {
        std::process::exit(0); // the parent process has ended
    }
}

#[test]
#[ignore = "killed by its parent, a test below"]
fn child() {
    let (mut random, dir) = child_arguments();
    let mut storage = Storage::open(&dir).expect("the child opens the store");
    let mut model = read_model(&mut storage, &BTreeSet::new());
    let mut tag = random.below(1 << 40) << 20;
    let (acknowledged, receivers) = mpsc::sync_channel::<Option<Later>>(8);
    std::thread::spawn(move || {
        for receiver in receivers {
            if let Some(receiver) = receiver {
                exit_on_error(exit_on_error(block_on(receiver)));
            }
            print_line("@d");
        }
    });
    print_line("\n@ready"); // libtest leaves a line open
    loop {
        let step = next_step(&mut random, &model, &mut tag);
        print_line(&format!("@b {}", step.text()));
        let receiver = execute(&mut storage, &model, &step);
        acknowledged.send(receiver).expect("the other thread lives");
        model.apply(&step);
        let committed = model.last(model.end().saturating_sub(random.below(5)));
        exit_on_error(block_on(storage.log.save_committed(committed)));
    }
}

/// Opens the store repeatedly, whether or not this succeeds, until it is killed.
#[test]
#[ignore = "killed by its parent, a test below"]
fn opener() {
    let (_, dir) = child_arguments();
    print_line("\n@ready");
    loop {
        // This fails on a full disk. The test checks the state that it leaves.
        drop(Storage::open(&dir));
    }
}

/// The number of envelopes that the following child process writes.
const REPLACED: u64 = 2000;

/// Stores and deletes other envelopes again and again, so that the first ones are copied to new files.
#[test]
#[ignore = "killed by its parent, a test below"]
fn replacer() {
    let (mut random, dir) = child_arguments();
    let storage = Storage::open(&dir).expect("the child opens the store");
    let put = |tag| exit_on_error(storage.store.put_contents(&[(content(tag), envelope(tag, 1000))]));
    (0..REPLACED).for_each(put);
    exit_on_error(storage.store.sync());
    print_line("\n@ready");
    loop {
        (0..=random.below(100)).for_each(|other| put(REPLACED + other));
        exit_on_error(storage.store.retain_contents(&|key| key.object.0 < REPLACED));
    }
}

/// After the power cut, writes may fail before the process is stopped. The parent process detects a child
/// that exits earlier.
fn exit_on_error<T, E>(result: Result<T, E>) -> T {
    result.unwrap_or_else(|_| std::process::exit(1))
}

fn next_step(random: &mut Random, model: &Model, tag: &mut u64) -> Step {
    let first = model.entries.keys().next().copied().unwrap_or(model.end());
    let entry_count = model.end() - first;
    let term = model.vote.unwrap_or(0) + 1;
    match random.below(20) {
        0 if entry_count > 4 => Step::Truncate { end: model.end() - random.below(entry_count.min(20)) },
        1 if entry_count > 40 => Step::Purge { upto: first + random.below(entry_count - 20) },
        2 => Step::Vote { term },
        3 => {
            *tag += 1;
            Step::Content { tag: *tag }
        }
        4 if random.below(4) == 0 => {
            *tag += 1;
            Step::Checkpoint { tag: *tag }
        }
        _ => {
            let count = 1 + random.below(16);
            *tag += count;
            Step::Append { first: model.end(), term, count, tag: *tag - count }
        }
    }
}

/// Executes a step. The result of an append arrives later, all other steps are durable when this returns.
fn execute(storage: &mut Storage, model: &Model, step: &Step) -> Option<Later> {
    match *step {
        Step::Append { first, term, count, tag } => {
            let entries = (0..count).map(|i| one(term, first + i, tag + i)).collect();
            return Some(exit_on_error(append_later(&mut storage.log, entries)));
        }
        Step::Truncate { end } => {
            exit_on_error(block_on(storage.log.truncate_after(model.last(end))));
        }
        Step::Purge { upto } => {
            exit_on_error(block_on(storage.log.purge(id(model.entries[&upto].0, upto))));
        }
        Step::Vote { term } => exit_on_error(block_on(storage.log.save_vote(&Vote::new(term, 1)))),
        Step::Content { tag } => {
            exit_on_error(storage.store.put_contents(&[(content(tag), envelope(tag, size(tag)))]));
            exit_on_error(storage.store.sync());
        }
        Step::Checkpoint { tag } => {
            let checkpoint = Checkpoint { last: Some(id(1, tag)), ..Checkpoint::default() };
            exit_on_error(storage.store.save_checkpoint(&checkpoint));
        }
    }
    None
}

// ---- the parent process

/// A running child process. Killed when dropped.
struct Worker {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Worker {
    fn start(role: &str, seed: u64, dir: &Path) -> Self {
        let mut child = Command::new(std::env::current_exe().expect("this test"))
            .args(["--exact", &format!("crash::{role}"), "--ignored", "--nocapture", "--test-threads=1"])
            .env(CHILD, format!("{seed} {}", dir.display()))
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .expect("starts itself");
        let mut output = BufReader::new(child.stdout.take().expect("is piped"));
        let mut line = String::new();
        while line.trim_end() != "@ready" {
            line.clear();
            assert!(output.read_line(&mut line).expect("reads") > 0, "the child ended before it was ready");
        }
        Self { child, output }
    }

    /// Lets it work for `time`, then calls `end`, which must stop or kill it. Returns the started steps, and
    /// how many of them were acknowledged.
    fn work(mut self, time: Duration, end: impl FnOnce(Pid)) -> (Vec<Step>, usize) {
        let pid = Pid::from_child(&self.child);
        let output = &mut self.output;
        std::thread::scope(|scope| {
            let reader = scope.spawn(move || {
                let (mut started, mut acknowledged) = (Vec::new(), 0);
                let mut line = String::new();
                while output.read_line(&mut line).is_ok_and(|n| n > 0) {
                    // An incomplete line before the kill is ignored.
                    match line.strip_suffix('\n') {
                        Some("@d") => acknowledged += 1,
                        Some(text) => started.extend(text.strip_prefix("@b ").map(Step::parse)),
                        None => {}
                    }
                    line.clear();
                }
                (started, acknowledged)
            });
            std::thread::sleep(time);
            assert!(self.child.try_wait().expect("looks").is_none(), "the child ended by itself");
            end(pid);
            // It may have exited already.
            let _ = kill_process(pid, Signal::KILL);
            reader.join().expect("reads")
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Opens the store, and compares it with the started and the acknowledged steps.
fn check_recovery(dir: &Path, before: &Model, started: &[Step], acknowledged: usize, what: &str) -> Model {
    let mut known = before.contents.clone();
    known
        .extend(started.iter().filter_map(|s| if let Step::Content { tag } = s { Some(*tag) } else { None }));
    let mut storage = Storage::open(dir).unwrap_or_else(|e| panic!("{what}: {e}"));
    let found = read_model(&mut storage, &known);
    let mut state = before.clone();
    started[..acknowledged].iter().for_each(|step| state.apply(step));
    let mut is_allowed = state.allows(&found);
    for step in &started[acknowledged..] {
        is_allowed = is_allowed || state.during(step).iter().any(|s| s.allows(&found));
        state.apply(step);
    }
    assert!(
        is_allowed || state.allows(&found),
        "{what}: {acknowledged} of {} steps were acknowledged; found purged {:?}, entries {:?} to {:?}, \
         vote {:?}, checkpoint {:?}; last steps {:?}",
        started.len(),
        found.purged,
        found.entries.first_key_value(),
        found.entries.last_key_value(),
        found.vote,
        found.checkpoint,
        &started[acknowledged.saturating_sub(3)..]
    );
    found
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .map(|v| v.parse().unwrap_or_else(|_| panic!("{name} must be a number, not '{v}'")))
}

/// Runs several child processes, with a new directory after every five rounds.
fn rounds(root: &Path, count: u64, kind: &str, stop_child: impl Fn(Pid), after_stop: impl Fn()) {
    let first_seed = number("KEYRAFT_CRASH_SEED").unwrap_or(1);
    let count = number("KEYRAFT_CRASH_ROUNDS").unwrap_or(count);
    let (mut model, mut steps) = (Model::default(), 0);
    for seed in first_seed..first_seed + count {
        let dir = root.join(format!("{}", (seed - first_seed) / 5));
        if (seed - first_seed).is_multiple_of(5) {
            model = Model::default();
        }
        let time = Duration::from_millis(60 + Random(seed).below(440));
        let (started, acknowledged) = Worker::start("child", seed, &dir).work(time, &stop_child);
        after_stop();
        let what =
            format!("{kind}, seed {seed} (KEYRAFT_CRASH_SEED={first_seed} KEYRAFT_CRASH_ROUNDS={count})");
        model = check_recovery(&dir, &model, &started, acknowledged, &what);
        steps += acknowledged;
        if (seed - first_seed + 1).is_multiple_of(5) {
            std::fs::remove_dir_all(&dir).expect("removes");
        }
    }
    println!("{kind}: {count} of {count} reopened, {steps} acknowledged steps");
    assert!(steps as u64 > count, "too few steps were acknowledged: {steps}");
}

#[test]
fn kill_at_any_instant_loses_nothing() {
    let root = tempfile::tempdir().expect("a folder");
    rounds(root.path(), 20, "kill -9", |pid| kill_process(pid, Signal::KILL).expect("kills"), || ());
}

/// Cuts the power while a child writes.
fn cut(drive: &Drive, child: Pid) {
    kill_process(child, Signal::STOP).expect("stops");
    drive.cut();
}

#[test]
fn power_cut_at_any_instant_loses_nothing() {
    let Some(drive) = Drive::new(256) else { return };
    rounds(&drive.path(), 50, "power cut", |pid| cut(&drive, pid), || drive.restore());
}

/// After a power cut, an old file must not be gone while the copies of its envelopes are lost.
#[test]
fn power_cut_during_replacements_loses_nothing() {
    let Some(drive) = Drive::new(256) else { return };
    for seed in 1..=8 {
        let dir = drive.path().join(seed.to_string());
        let time = Duration::from_millis(100 + Random(seed).below(900));
        Worker::start("replacer", seed, &dir).work(time, |pid| cut(&drive, pid));
        drive.restore();
        let storage = Storage::open(&dir).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        for tag in 0..REPLACED {
            let found = storage.store.content(content(tag)).expect("reads");
            assert!(found == Some(envelope(tag, 1000)), "seed {seed}: content {tag} is lost");
        }
        drop(storage);
        std::fs::remove_dir_all(&dir).expect("removes");
    }
}

/// Runs a test above with a deliberate defect in the store, which must make it fail.
#[cfg(feature = "test-hooks")]
fn check_defect_is_detected(test: &str, mutant: keyraft_state::mutant::Mutant) {
    let output = Command::new(std::env::current_exe().expect("this test"))
        .args(["--exact", &format!("crash::{test}")])
        .env("KEYRAFT_MUTANT", mutant.name())
        .output()
        .expect("starts itself");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(stdout.contains("running 1 test"), "{stdout}");
    assert!(!output.status.success(), "{} is not detected by {test}: {stdout}", mutant.name());
    assert!(stdout.contains("steps were acknowledged") || stdout.contains("damaged"), "{stdout}");
}

#[cfg(feature = "test-hooks")]
#[test]
fn kill_test_detects_data_forgotten_by_a_defect() {
    check_defect_is_detected(
        "kill_at_any_instant_loses_nothing",
        keyraft_state::mutant::Mutant::ForgetTheVote,
    );
    check_defect_is_detected(
        "kill_at_any_instant_loses_nothing",
        keyraft_state::mutant::Mutant::ForgetLastPurged,
    );
}

#[cfg(feature = "test-hooks")]
#[test]
fn power_cut_test_detects_too_early_acknowledgements() {
    if Drive::new(16).is_some() {
        check_defect_is_detected(
            "power_cut_at_any_instant_loses_nothing",
            keyraft_state::mutant::Mutant::AcknowledgeBeforeFsync,
        );
    }
}

#[test]
fn a_failed_write_stops_the_store() {
    let Some(drive) = Drive::new(64) else { return };
    let dir = drive.path().join("data");
    {
        let mut storage = Storage::open(&dir).expect("opens");
        append(&mut storage.log, (0..10).map(|i| one(1, i, i)).collect()).expect("appends");
        drive.cut();
        append(&mut storage.log, vec![one(1, 10, 10)]).expect_err("the disk has failed");
        // Even if the disk works again, its content is unknown.
        let errors = [
            append(&mut storage.log, vec![one(1, 11, 11)]).expect_err("appends"),
            block_on(storage.log.save_vote(&Vote::new(9, 1))).expect_err("votes"),
            block_on(storage.log.truncate_after(Some(id(1, 3)))).expect_err("truncates"),
            block_on(storage.log.purge(id(1, 3))).expect_err("purges"),
            block_on(storage.log.try_get_log_entries(..)).expect_err("reads"),
            storage.store.sync().expect_err("syncs"),
            storage.store.save_checkpoint(&Checkpoint::default()).expect_err("saves"),
            storage.store.put_contents(&[(content(1), envelope(1, 1))]).expect_err("puts"),
        ];
        for error in errors {
            assert!(error.to_string().contains("stopped after a failure"), "{error}");
        }
    }
    drive.restore();
    let mut storage = Storage::open(&dir).expect("opens again");
    let found = block_on(storage.log.try_get_log_entries(..)).expect("reads");
    assert!(found.len() >= 10 && found[..10] == (0..10).map(|i| one(1, i, i)).collect::<Vec<_>>());
}

/// If the disk fails during a write of sled, no thread may wait forever.
#[test]
fn failed_write_wakes_all_waiting_threads() {
    let Some(drive) = Drive::new(256) else { return };
    for round in 0..10 {
        let dir = drive.path().join("data");
        let mut storage = Storage::open(&dir).expect("opens");
        let mut vote = |term| block_on(storage.log.save_vote(&Vote::new(term, 1)));
        (0..=7 * round).for_each(|term| vote(term).expect("votes"));
        drive.cut();
        vote(100).expect_err("the disk has failed");
        drop(storage);
        drive.restore();
        std::fs::remove_dir_all(&dir).expect("removes");
    }
}
