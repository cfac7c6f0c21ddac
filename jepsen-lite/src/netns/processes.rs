//! A member consists of two processes: a supervisor, which this program has started, and the member's own
//! process, which ends with it.

use keyraft_core::clock::Clock;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::Child;
use std::time::Duration;

/// How long the kernel may take to end the child of a killed process.
const END_LIMIT: Duration = Duration::from_secs(5);

/// The child processes of a process with a single thread.
fn children(process: u32) -> Vec<i32> {
    let list = fs::read_to_string(format!("/proc/{process}/task/{process}/children")).unwrap_or_default();
    list.split_whitespace().filter_map(|id| id.parse().ok()).collect()
}

/// False once a process has released all resources, even if its parent has not waited for it yet.
fn is_alive(process: i32) -> bool {
    // The first thread can be a zombie while others still hold the sockets and locks.
    let mut threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    threads.any(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the name, which is in parentheses.
        stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
    })
}

/// Kills both processes with SIGKILL, and waits for their end.
pub fn kill(mut supervisor: Child) {
    let processes = children(supervisor.id());
    // There is nothing else to do if this fails.
    let _ = supervisor.kill();
    let _ = supervisor.wait();
    let end = Clock.now() + END_LIMIT;
    while processes.iter().any(|process| is_alive(*process)) && Clock.now() < end {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Sends a signal to the member's own process and to its supervisor.
///
/// # Errors
/// The system refuses it.
pub fn signal(supervisor: &Child, signal: Signal) -> Result<(), String> {
    for process in children(supervisor.id()).into_iter().filter_map(Pid::from_raw) {
        kill_process(process, signal).map_err(|error| error.to_string())?;
    }
    kill_process(Pid::from_child(supervisor), signal).map_err(|error| error.to_string())
}
