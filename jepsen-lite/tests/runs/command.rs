//! Tests `jepsen-lite check`, and its verdicts on known histories.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use keyraft_jepsen_lite::checker::check_linearizability;
use keyraft_jepsen_lite::history::History;
use keyraft_jepsen_lite::limits::STEPS_MAX;

// Tests the command `jepsen-lite check`.

fn check(file: &Path, more: &[&str]) -> Output {
    let program = env!("CARGO_BIN_EXE_jepsen-lite");
    Command::new(program).arg("check").arg(file).args(more).output().expect("runs")
}

fn example(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("histories").join(name)
}

#[test]
fn last_line_and_exit_code_show_the_result() {
    for (name, more, verdict, code) in [
        ("register-fresh.jsonl", &[][..], "linearizable", 0),
        ("register-stale.jsonl", &[], "not-linearizable", 1),
        ("keys-unanswered.jsonl", &["--steps", "0"], "unknown", 2),
    ] {
        let output = check(&example(name), more);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(text.lines().last(), Some(verdict), "{name}: {text}");
        assert_eq!(output.status.code(), Some(code), "{name}");
    }
}

#[test]
fn failing_operations_are_shown_with_their_lines() {
    let output = check(&example("register-stale.jsonl"), &[]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(text.contains("lines 5 and 6: process 1: ReadRegister -> Number(Some(1))"), "{text}");
}

fn outside(arguments: &[&str]) -> Output {
    let program = env!("CARGO_BIN_EXE_jepsen-lite");
    let options = ["run", "--rung", "outside", "--keyraft", program, "--module", program];
    Command::new(program).args(options).args(arguments).output().expect("runs")
}

#[test]
fn level_outside_refuses_unsupported_faults_by_name() {
    let output = outside(&["--nemesis", "kill,power"]);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(text.contains("outside does not have the fault 'power': it has kill, pause"), "{text}");
}

/// This program is built with test hooks.
#[test]
fn level_outside_refuses_a_program_with_test_hooks() {
    let output = outside(&["--nemesis", "kill"]);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(text.contains("is built with test hooks"), "{text}");
}

#[test]
fn invalid_history_is_an_error_with_its_line() {
    let file = tempfile::NamedTempFile::new().expect("is created");
    std::fs::write(
        file.path(),
        "[0, {\"host-config-changed\": 1}]\n[1, {\"call\": [{\"client\": 0}, {}]}]\n",
    )
    .expect("is written");
    let output = check(file.path(), &[]);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(text.contains("line 2") && text.contains("`op`"), "{text}");
}

#[test]
fn wrong_arguments_are_a_usage_error() {
    let run = |arguments: &[&str]| {
        Command::new(env!("CARGO_BIN_EXE_jepsen-lite")).args(arguments).output().expect("runs")
    };
    let file = tempfile::NamedTempFile::new().expect("is created");
    let path = file.path().display().to_string();
    for (arguments, why) in [
        (&["check"][..], "required"),
        (&["run", "--rung", "sim", "--mutant", "nonesuch"], "unknown name"),
        (&["run", "--rung", "sim", "--module", "x.so"], "real members"),
        (&["run", "--rung", "sim", "--out", &path], &path),
    ] {
        let output = run(arguments);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(3), "{arguments:?}: {text}");
        assert!(text.contains(why) && output.stdout.is_empty(), "{arguments:?}: {text}");
    }
    assert_eq!(run(&["--help"]).status.code(), Some(0));
}

/// As in `jepsen-lite check FILE | head -1`, and on a full disk.
#[test]
fn closed_pipe_is_no_error_but_a_full_disk_is() {
    let check_with_stdout = |stdout: std::process::Stdio| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_jepsen-lite"));
        command.arg("check").arg(example("register-stale.jsonl")).stdout(stdout).output().expect("runs")
    };
    let (reader, writer) = std::io::pipe().expect("is created");
    drop(reader);
    let closed = check_with_stdout(writer.into());
    assert_eq!((closed.status.code(), closed.stderr.as_slice()), (Some(1), &b""[..]));
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").expect("opens");
    let full = check_with_stdout(full.into());
    assert_eq!(full.status.code(), Some(3), "{}", String::from_utf8_lossy(&full.stderr));
}

// Histories with known results: those in this directory, and others in the directory KEYRAFT_HISTORIES with
// an INDEX.tsv of `file<tab>verdict` lines.

/// Compares the results of all files in a directory. Returns their number.
fn compare(dir: &Path) -> usize {
    let index = std::fs::read_to_string(dir.join("INDEX.tsv"))
        .unwrap_or_else(|error| panic!("{}: {error}", dir.join("INDEX.tsv").display()));
    let rows: Vec<(&str, &str)> = index.lines().skip(1).filter_map(|line| line.split_once('\t')).collect();
    assert!(!rows.is_empty(), "{} lists no history", dir.display());
    let mut steps = 0;
    let mut differences = Vec::new();
    for (name, expected) in &rows {
        let history = History::read(&dir.join(name)).unwrap_or_else(|error| panic!("{error}"));
        let first =
            check_linearizability(&history, STEPS_MAX).unwrap_or_else(|error| panic!("{name}: {error}"));
        let second =
            check_linearizability(&history, STEPS_MAX).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(
            format!("{first:?}"),
            format!("{second:?}"),
            "{name}: two checks of the same history differ"
        );
        steps += first.steps;
        if first.verdict.to_string() != expected.trim() {
            differences.push(format!("{name}: expected {expected}, found {}", first.verdict));
        }
    }
    println!("{}: {} histories, {steps} steps", dir.display(), rows.len());
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    rows.len()
}

fn own() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("histories")
}

#[test]
fn own_histories_give_the_expected_results() {
    assert!(compare(&own()) >= 10);
}

#[test]
#[ignore = "needs the directory KEYRAFT_HISTORIES, with histories that are not part of the project"]
fn external_histories_give_the_expected_results() {
    compare(Path::new(&std::env::var_os("KEYRAFT_HISTORIES").expect("KEYRAFT_HISTORIES is set")));
}
