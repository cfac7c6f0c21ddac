//! Short runs with real processes and faults. Requires root. KEYRAFT_SKIP_ROOT_TESTS=1 skips them, which is
//! reported.

use keyraft_tests::root;
use rustix::process::{Pid, Signal, kill_process};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// One group at a time, because members that compete for the processor time out, and the runs would only show
/// that.
static LOCK: Mutex<()> = Mutex::new(());

/// The faults of a run of half a minute. Each occurs once alone, and leaves a quorum.
const FAULTS: &str = "partition,kill,pause,power";

fn may_run() -> bool {
    root("making network namespaces and loop devices")
}

fn jepsen_lite(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jepsen-lite"));
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run(nemesis: &str, mode: &str, (time, seed): (&str, &str), out: &Path) -> Child {
    let out = out.display().to_string();
    let what = ["run", "--rung", "netns", "--nemesis", nemesis, "--mode", mode];
    let how = ["--time", time, "--seed", seed, "--out", &out];
    jepsen_lite(&[&what[..], &how].concat()).spawn().expect("starts")
}

/// A run that must pass.
fn passes(nemesis: &str, mode: &str, seed: &str, out: &Path) {
    let child = run(nemesis, mode, ("20", seed), out);
    let pid = child.id();
    let output = child.wait_with_output().expect("ends");
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    assert_eq!(remaining_resources(pid), Vec::<String>::new());
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// The namespaces and mounts of a run.
fn remaining_resources(pid: u32) -> Vec<String> {
    let list = Command::new("ip").args(["netns", "list"]).output().expect("ip lists");
    let spaces = String::from_utf8_lossy(&list.stdout).into_owned();
    let mounts = std::fs::read_to_string("/proc/mounts").expect("is read");
    let (own_space, own_mount) = (format!("keyraft-jl-{pid}-"), format!(" /tmp/kj{pid}-"));
    let spaces = spaces.lines().filter(|line| line.starts_with(&own_space));
    let mounts = mounts.lines().filter(|line| line.contains(&own_mount));
    spaces.chain(mounts).map(str::to_string).collect()
}

#[test]
fn nothing_is_lost_while_isolated_members_serve() {
    if !may_run() {
        return;
    }
    let _lock = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().expect("creates a directory");
    passes(FAULTS, "serve", "26", dir.path());
    let results = dir.path().join("results.json");
    let first = std::fs::read_to_string(&results).expect("there are results");
    for file in ["history.jsonl", "timeline.html", "rate.svg", "latency.svg"] {
        assert!(dir.path().join(file).metadata().is_ok_and(|metadata| metadata.len() > 0), "{file}");
    }
    std::fs::remove_file(&results).expect("is removed");
    let folder_name = dir.path().display().to_string();
    let again = jepsen_lite(&["report", &folder_name]).output().expect("runs");
    assert_eq!(again.status.code(), Some(0), "{}", output_text(&again));
    assert_eq!(std::fs::read_to_string(&results).expect("there are results again"), first);
    let history = dir.path().join("history.jsonl").display().to_string();
    let check = jepsen_lite(&["check", &history]).output().expect("runs");
    assert_eq!(check.status.code(), Some(0), "{}", output_text(&check));
}

#[test]
fn nothing_is_lost_while_isolated_members_are_fenced() {
    if !may_run() {
        return;
    }
    let _lock = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().expect("creates a directory");
    passes(FAULTS, "fence", "199", dir.path());
}

#[test]
fn nothing_is_lost_or_left_behind_by_ceremonies() {
    if !may_run() {
        return;
    }
    let _lock = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().expect("creates a directory");
    passes("ceremony,new-token,membership,partition,kill", "serve", "1", dir.path());
}

/// The child processes of a process.
fn children(process: u32) -> Vec<u32> {
    let list = std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let list = list.map(|task| std::fs::read_to_string(task.path().join("children")).unwrap_or_default());
    let list: Vec<String> = list.collect();
    list.iter().flat_map(|list| list.split_whitespace()).filter_map(|id| id.parse().ok()).collect()
}

fn arguments(process: u32) -> String {
    let arguments = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&arguments).replace('\0', " ")
}

/// The supervisors of the members, once clients are active.
fn supervisors(run: u32) -> Option<Vec<u32>> {
    let all = children(run);
    let supervisors = all.iter().copied().filter(|one| arguments(*one).contains(" serve "));
    all.iter().any(|one| arguments(*one).contains(" clients ")).then(|| supervisors.collect())
}

#[test]
fn unexpected_process_exit_fails_the_run() {
    if !may_run() {
        return;
    }
    let _lock = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut child = run("", "serve", ("5", "1"), dir.path());
    let supervisors = loop {
        if let Some(supervisors) = supervisors(child.id()) {
            break supervisors;
        }
        assert!(child.try_wait().expect("has a status").is_none(), "no clients began to work");
        std::thread::sleep(Duration::from_millis(25));
    };
    assert_eq!(supervisors.len(), 3);
    std::thread::sleep(Duration::from_secs(1));
    let member = children(supervisors[1])[0];
    let member = i32::try_from(member).ok().and_then(Pid::from_raw).expect("is a process");
    // Its supervisor restarts it, so the group recovers within a moment.
    kill_process(member, Signal::KILL).expect("can be signalled");
    let output = child.wait_with_output().expect("ends");
    let output_text = output_text(&output);
    assert_eq!(output.status.code(), Some(1), "{output_text}");
    assert!(output_text.contains("FAIL processes: 1 that exited by themselves"), "{output_text}");
    assert!(output_text.contains("of member 1 exited by itself: it was killed by signal 9"), "{output_text}");
}

#[test]
fn interrupted_run_leaves_nothing_behind() {
    if !may_run() {
        return;
    }
    let _lock = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().expect("creates a directory");
    let child = run("disk-full,partition", "serve", ("20", "8"), dir.path());
    let pid = child.id();
    let has_started = || !remaining_resources(pid).is_empty();
    for _ in 0..400 {
        if has_started() {
            break;
        }
        std::thread::sleep(Duration::from_millis(25));
    }
    assert!(has_started(), "no run began");
    // The group is being created, or the clients are active.
    std::thread::sleep(Duration::from_secs(6));
    kill_process(Pid::from_child(&child), Signal::INT).expect("can be signalled");
    let output = child.wait_with_output().expect("ends");
    assert_eq!(output.status.code(), Some(3), "{}", output_text(&output));
    assert!(output_text(&output).contains("stopped"), "{}", output_text(&output));
    assert_eq!(remaining_resources(pid), Vec::<String>::new());
}
