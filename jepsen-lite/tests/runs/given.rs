//! Histories with known results: those in this directory, and others in the directory KEYRAFT_HISTORIES with
//! an INDEX.tsv of `file<tab>verdict` lines.

use keyraft_jepsen_lite::checker::check_linearizability;
use keyraft_jepsen_lite::history::History;
use keyraft_jepsen_lite::limits::STEPS_MAX;
use std::path::{Path, PathBuf};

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
