//! A signal leaves no temporary files.

use super::*;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;

/// A shell that becomes the command, whose temporary files are in the directory `left`.
fn after(member: &Member, preparation: &str, line: &str) -> Command {
    fs::create_dir_all(member.path("left")).expect("creates a directory");
    let mut shell = Command::new("sh");
    let script = format!("ulimit -c 0; {preparation}; exec \"$0\" --config keyraft.toml {line}");
    shell.args(["-ec", &script, env!("CARGO_BIN_EXE_keyraft")]).current_dir(member.dir.path());
    shell.env("TMPDIR", member.path("left"));
    shell
}

fn count_left(member: &Member) -> usize {
    fs::read_dir(member.path("left")).expect("lists").count()
}

#[test]
fn command_that_is_killed_at_its_first_write_leaves_nothing() {
    let mut member = Member::new();
    member.json("recovery-key create --out in");
    member.json("init --create-token --token-so-pin-file so-pin --recovery-key in/recovery.pem");
    member.serve();
    member.run_ok("value put a", b"x");
    member.wait_for_status(|status| status["backup"]["recovery_key"] == true);
    let lines = ["audit export --all", "backup create left/backup", "value get a --out left/value"];
    let left = lines.map(|line| {
        let output = after(&member, "ulimit -f 0", line).output().expect("runs");
        assert_eq!(output.status.signal(), Some(Signal::XFSZ.as_raw()), "{line}: {output:?}");
        count_left(&member)
    });
    assert_eq!(left, [0; 3]);
}

#[test]
fn temporary_token_is_deleted_before_a_signal_ends_the_command() {
    let member = Member::new();
    let mut check = after(&member, "trap '' USR1", "token check --watch");
    let mut child = check.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("starts");
    let mut log = BufReader::new(child.stderr.take().expect("has a log")).lines();
    assert!(log.any(|line| line.expect("reads").contains("watching")));
    assert_eq!(count_left(&member), 1);
    // The first one was ignored at the start, and stays so.
    for signal in [Signal::USR1, Signal::USR2] {
        kill_process(Pid::from_child(&child), signal).expect("can be signalled");
    }
    assert_eq!(child.wait().expect("ends").signal(), Some(Signal::USR2.as_raw()));
    assert_eq!(count_left(&member), 0);
}

#[test]
fn demo_empties_the_directory_that_it_was_given_when_its_terminal_is_closed() {
    let member = Member::new();
    let mut demo = after(&member, "true", "demo --dir left");
    let mut child = demo.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("starts");
    let mut output = BufReader::new(child.stdout.take().expect("has an output")).lines();
    assert!(output.any(|_| count_left(&member) > 3));
    kill_process(Pid::from_child(&child), Signal::HUP).expect("can be signalled");
    assert_eq!(child.wait().expect("ends").code(), Some(keyraft_node::exit::Exit::Interrupted.code().into()));
    assert_eq!(count_left(&member), 0);
}
