//! Determines why a member's process has exited by itself. A member consists of two processes. Its supervisor
//! logs the reason when it restarts the member's process, and exits with it if that ends permanently. Pure
//! except for reading the log.

use crate::nemesis::Fault;
use keyraft_core::events::Event;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;

/// Rust's exit code after a panic.
const PANIC_CODE: i32 = 101;
/// The messages of a supervisor, and those of this module for a permanent end.
const KILLED_BY_SIGNAL: &str = "killed by signal ";
const KILLED_ITSELF: &str = "it was killed by signal 9";
const PANICKED_REASON: &str = "it panicked";
const UNREADABLE: &str = "its log cannot be read";
const EXITED_WITH_SUCCESS: &str = "it exited with 0";

/// Why the member's process was restarted, according to the new part of the log. `offset` is the length that
/// was already read, bytes.
pub fn new_restart_reasons(log: &Path, offset: &mut u64) -> Vec<String> {
    let mut text = Vec::new();
    let read = File::open(log).and_then(|mut file| {
        file.seek(SeekFrom::Start(*offset))?;
        file.read_to_end(&mut text)
    });
    match read {
        // The log does not exist yet.
        Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
        // An unreadable log could hide an exit, so this is reported.
        Err(error) => return vec![format!("{UNREADABLE}: {error}")],
        Ok(_) => {}
    }
    // An incomplete line is read next time.
    let Some(end) = text.iter().rposition(|byte| *byte == b'\n') else { return Vec::new() };
    *offset += end as u64 + 1;
    String::from_utf8_lossy(&text[..end]).lines().filter_map(restart_reason).collect()
}

/// The reason in a log line about a restart of the member's process.
fn restart_reason(line: &str) -> Option<String> {
    let code = Event::MemberRestarted.code();
    let (message, _) = line.split_once(code)?;
    let why = message.split_once(" ms: ").map_or(message, |(_, why)| why);
    // It is preceded by the name of the code.
    Some(why.rsplit_once(" code").map_or(why, |(why, _)| why).to_string())
}

/// How a supervisor has exited. `log` is its complete log.
pub fn exit_reason(status: ExitStatus, log: &str) -> String {
    let errors = log.lines().rev().find_map(|line| line.strip_prefix("error: "));
    let last_message = errors.or_else(|| log.lines().last()).unwrap_or_default();
    match (status.code(), status.signal()) {
        (Some(PANIC_CODE), _) => PANICKED_REASON.into(),
        (Some(0), _) => EXITED_WITH_SUCCESS.into(),
        (Some(code), _) => format!("it exited with {code}: {last_message}"),
        (None, signal) => format!("its parent was killed by signal {}", signal.unwrap_or_default()),
    }
}

/// True if the faults that affected a member explain why its process exited. A panic, and a signal that this
/// program did not send, are never excused. A process that cannot exit normally because something hangs kills
/// itself.
pub fn is_explained_by(why: &str, faults: &BTreeSet<Fault>) -> bool {
    let hangs = |fault: &Fault| matches!(fault, Fault::HungDisk | Fault::TokenHung);
    // A member that was removed from the group may exit.
    let ends = |fault: &Fault| fault.may_force_exit() || *fault == Fault::Membership;
    match why {
        KILLED_ITSELF => faults.iter().any(hangs),
        EXITED_WITH_SUCCESS => false,
        _ if why.starts_with(UNREADABLE)
            || why.starts_with(PANICKED_REASON)
            || why.contains(KILLED_BY_SIGNAL) =>
        {
            false
        }
        _ => faults.iter().any(ends),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn line(why: &str) -> String {
        let code = Event::MemberRestarted.code();
        format!(
            "2026-01-01T00:00:00Z  WARN keyraft_node::serve::supervisor: restarting the member's process in 100 \
             ms: {why} code=\"{code}\"\n"
        )
    }

    #[test]
    fn each_exit_in_the_log_is_reported_once() {
        let mut log = tempfile::NamedTempFile::new().expect("is created");
        let mut offset = 0;
        let dir = tempfile::tempdir().expect("is created");
        assert_eq!(new_restart_reasons(&dir.path().join("missing"), &mut offset), Vec::<String>::new());
        let unreadable = new_restart_reasons(dir.path(), &mut offset);
        assert!(unreadable[0].starts_with(UNREADABLE), "{unreadable:?}");
        assert!(!is_explained_by(&unreadable[0], &BTreeSet::from([Fault::DiskFull])));
        write!(log, "ready code=\"KR1000\"\n{}", line("it panicked")).expect("is written");
        let incomplete = line("it was killed by signal 11");
        write!(log, "{}", &incomplete[..80]).expect("is written");
        assert_eq!(new_restart_reasons(log.path(), &mut offset), ["it panicked"]);
        write!(log, "{}", &incomplete[80..]).expect("is written");
        assert_eq!(new_restart_reasons(log.path(), &mut offset), ["it was killed by signal 11"]);
        assert_eq!(new_restart_reasons(log.path(), &mut offset), Vec::<String>::new());
    }

    #[test]
    fn panics_and_foreign_signals_are_never_excused() {
        let all: BTreeSet<Fault> = Fault::ALL.iter().copied().collect();
        let killed = exit_reason(ExitStatus::from_raw(9), "");
        let panicked = exit_reason(ExitStatus::from_raw(PANIC_CODE << 8), "");
        let stopped = exit_reason(ExitStatus::from_raw(0), "");
        for why in [&killed, &panicked, &stopped, "it panicked", "it was killed by signal 11"] {
            assert!(!is_explained_by(why, &all), "{why}");
        }
    }

    #[test]
    fn only_faults_that_force_an_exit_excuse_it() {
        let failed =
            exit_reason(ExitStatus::from_raw(1 << 8), "error: a\nerror: no room\n  help: make some\n");
        assert_eq!(failed, "it exited with 1: no room");
        for (why, fault, is_explained) in [
            (failed.as_str(), Fault::DiskFull, true),
            (&failed, Fault::Membership, true),
            (&failed, Fault::Kill, false),
            ("it asked for a restart", Fault::TokenHung, true),
            ("it asked for a restart", Fault::Partition, false),
            (KILLED_ITSELF, Fault::HungDisk, true),
            (KILLED_ITSELF, Fault::DiskFull, false),
        ] {
            assert_eq!(is_explained_by(why, &BTreeSet::from([fault])), is_explained, "{why}, {fault:?}");
            assert!(!is_explained_by(why, &BTreeSet::new()), "{why}");
        }
    }
}
