//! Simulated runs: the same seed gives the same history, and many seeds with all faults pass every check.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

/// Duration of a seed, seconds of simulated time.
const TIME: &str = "10";

fn jepsen_lite(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_jepsen-lite")).args(arguments).output().expect("starts")
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn history((seed, nemesis): (&str, &str), time: &str, dir: &Path) -> Vec<u8> {
    let out = dir.display().to_string();
    let arguments =
        ["run", "--rung", "sim", "--workload", "mix", "--nemesis", nemesis, "--time", time, "--seed", seed];
    let output = jepsen_lite(&[&arguments[..], &["--out", &out]].concat());
    assert_eq!(output.status.code(), Some(0), "seed {seed}: {}", output_text(&output));
    std::fs::read(dir.join("history.jsonl")).expect("there is a history")
}

#[test]
fn same_seed_gives_an_identical_history() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut seen = BTreeSet::new();
    // Covers certificates, clocks, and data that is read from disks again, which could depend on this
    // machine.
    for run in [
        ("41", "all"),
        ("42", "all"),
        ("43", "all"),
        ("44", "membership,clock,power,snapshot"),
        ("45", "ceremony,new-token,kill"),
    ] {
        let of = |name: &str| history(run, TIME, &dir.path().join(run.0).join(name));
        let first = of("first");
        assert!(first == of("second"), "two histories of seed {} differ", run.0);
        assert!(seen.insert(first), "two seeds have one history");
    }
}

/// Members without a quorum serve in half of the seeds.
#[test]
fn many_seeds_with_all_faults_pass_every_checker() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let out = dir.path().display().to_string();
    for (mode, range) in [("serve", "1..100"), ("fence", "101..200")] {
        let arguments = ["run", "--rung", "sim", "--workload", "mix", "--nemesis", "all", "--time", TIME];
        let output =
            jepsen_lite(&[&arguments[..], &["--mode", mode, "--seed", range, "--out", &out]].concat());
        assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
        let is_covered = output_text(&output).contains("ok   coverage of all seeds");
        assert!(is_covered, "the coverage check did not run: {}", output_text(&output));
        eprintln!("{mode}: {}", output_text(&output));
    }
}

#[test]
fn members_with_session_keys_pass_every_checker() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let out = dir.path().display().to_string();
    let arguments = ["run", "--rung", "sim", "--residency", "session", "--nemesis", "all", "--time", TIME];
    let output = jepsen_lite(&[&arguments[..], &["--seed", "1..40", "--out", &out]].concat());
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
}

#[test]
fn ceremonies_among_the_faults_pass_every_checker() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (out, faults) =
        (dir.path().display().to_string(), "ceremony,new-token,membership,kill,power,partition,token-lying");
    let output = jepsen_lite(&[
        "run",
        "--rung",
        "sim",
        "--nemesis",
        faults,
        "--time",
        TIME,
        "--seed",
        "1..16",
        "--out",
        &out,
    ]);
    let text = output_text(&output);
    let steps = text.lines().find(|line| line.starts_with("ceremonies: ")).unwrap_or_default();
    let has_all_steps = ["lock", "deliver", "rotate", "cancelled"].iter().all(|step| steps.contains(step));
    assert!(output.status.success() && has_all_steps, "{text}");
}

/// Runs one seed, which must pass with events for every checker. Returns its results.json.
fn passing_seed(options: &str) -> serde_json::Value {
    let dir = tempfile::tempdir().expect("creates a directory");
    let out = dir.path().display().to_string();
    let arguments: Vec<&str> =
        ["run", "--rung", "sim", "--out", &out].into_iter().chain(options.split(' ')).collect();
    let output = jepsen_lite(&arguments);
    let text = output_text(&output);
    assert!(output.status.success() && !text.contains("nothing to check"), "{options}: {text}");
    let results = std::fs::read(dir.path().join("results.json")).expect("there are results");
    serde_json::from_slice(&results).expect("is JSON")
}

/// In these seeds all members move. They fail if the last one is found long after the others have a quorum.
#[test]
fn members_that_have_all_moved_find_each_other_soon() {
    for seed in ["1521", "1743", "1999"] {
        let dir = tempfile::tempdir().expect("creates a directory");
        let history = String::from_utf8(history((seed, "all"), "5", dir.path())).expect("is text");
        assert!(
            history.lines().any(|event| event.contains(r#""fault":"move","shape":"all""#)),
            "seed {seed}"
        );
    }
}

#[test]
fn distributed_group_behind_a_moving_address_passes_every_checker() {
    let results = passing_seed(
        "--service-mode distributed --access address --nemesis partition --mode fence --time 30",
    );
    assert!(
        results["checkers"]["one holder per address"]["numbers"]["moves"].as_u64() >= Some(2),
        "{results}"
    );
}

#[test]
fn active_passive_group_behind_several_addresses_passes_every_checker() {
    let results = passing_seed("--service-mode active-passive --access addresses --nemesis pause");
    assert!(
        results["checkers"]["one holder per address"]["numbers"]["moves"].as_u64() >= Some(2),
        "{results}"
    );
}

#[test]
fn group_whose_host_configuration_changes_passes_every_checker() {
    let results = passing_seed("--access host-config --nemesis kill");
    assert!(
        results["checkers"]["host configurations"]["numbers"]["revisions"].as_u64() >= Some(5),
        "{results}"
    );
}

#[test]
fn members_that_move_and_are_copied_pass_every_checker() {
    for options in ["--seed 1", "--seed 2 --mode fence"] {
        passing_seed(&format!("--nemesis move,copy --time 30 {options}"));
    }
}

/// Each service mode with an access that is typical for it.
const SERVICES: [(&str, &str); 3] =
    [("balanced", "host-config"), ("active-passive", "list"), ("distributed", "address")];

#[test]
fn thirty_two_members_pass_every_checker_in_each_mode() {
    for (mode, access) in SERVICES {
        passing_seed(&format!(
            "--members 32 --service-mode {mode} --access {access} --mode fence --nemesis kill --workload lives --clients 1 --time 3"
        ));
    }
}

/// `make soak` simulates all twelve months.
#[test]
fn simulated_month_is_available_in_each_mode() {
    for (mode, access) in SERVICES {
        let output = jepsen_lite(&["year", "--months", "1", "--service-mode", mode, "--access", access]);
        assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    }
}
