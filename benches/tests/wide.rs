//! The benchmark `wide` checks every answer, so its short run also shows that all interfaces agree.

use std::process::Command;

#[test]
#[ignore = "needs the programs in KEYRAFT_BENCH_PROGRAMS"]
fn short_run_fills_every_column_with_right_answers() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_keyraft-bench"));
    let output = command.args(["--only", "wide", "--quick"]).output().expect("starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8_lossy(&output.stdout);
    let row = table.lines().find(|line| line.starts_with("| sign, P-256 | 32 B |")).expect("has the row");
    assert_eq!(row.matches('(').count(), 5, "{row}");
}
