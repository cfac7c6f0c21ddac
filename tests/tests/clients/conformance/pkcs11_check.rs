//! Exactly the tests of pkcs11-check that failures.toml lists must fail.

use keyraft_tests::TokenKind;
use keyraft_tests::clients::{StepRunner, finish_within};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(3600);
/// "fault" and "subprocess" are the crash tests.
const MARKERS: &str =
    "not (fuzz or fault or subprocess or security or stress or slow or benchmark or destructive or cctv)";
/// The vectors of ACVP and Wycheproof are not in the package, nor are those of CCTV.
const OPTIONS: &str = "--ignore=security --ignore=acvp --ignore=wycheproof \
                       --rootdir=. -p no:cacheprovider --assert=plain --quiet --tb=line";

/// Tests that fail for one reason.
#[derive(Deserialize)]
struct Known {
    reason: String,
    tokens: Vec<String>,
    tests: Vec<String>,
}

/// Whose fault a failure is. There is no variant for a defect of keyraft.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "lowercase")]
enum Cause {
    Suite,
    Token,
    Design,
}

/// A test has the greatest outcome of its setup, call and teardown.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Passed,
    Skipped,
    Failed(String),
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make conformance runs it"]
async fn on_embedded_members() {
    check(TokenKind::Embedded, "embedded", 2480).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make conformance runs it"]
async fn on_softhsm_members() {
    check(TokenKind::SoftHsm, "softhsm", 1570).await;
}

/// `passed_min` notices lost mechanisms, whose tests the suite skips.
async fn check(kind: TokenKind, token: &str, passed_min: usize) {
    let files = std::env::var("KEYRAFT_CONFORMANCE_FILES").unwrap_or_default();
    let (_group, target) = super::permissive_group(kind).await;
    let outcomes = run_suite(&StepRunner::new(&target), token, &files);
    let listed = listed_failures(token);
    let mut problems = Vec::new();
    for (test, outcome) in &outcomes {
        match (outcome, listed.contains(test)) {
            (Outcome::Failed(message), false) => problems.push(format!("{test} fails: {message}")),
            (Outcome::Passed | Outcome::Skipped, true) => problems.push(format!("{test} no longer fails")),
            _ => {}
        }
    }
    if files.is_empty() {
        let missing = listed.iter().filter(|test| !outcomes.contains_key(*test));
        problems.extend(missing.map(|test| format!("{test} was not run")));
    }
    assert!(problems.is_empty(), "the results differ from failures.toml:\n{}", problems.join("\n"));
    let passed = outcomes.values().filter(|outcome| **outcome == Outcome::Passed).count();
    assert!(passed >= if files.is_empty() { passed_min } else { 1 }, "only {passed} tests passed");
}

fn listed_failures(token: &str) -> BTreeSet<String> {
    let causes: BTreeMap<Cause, Vec<Known>> =
        toml::from_str(include_str!("failures.toml")).expect("is valid");
    assert!(causes.values().flatten().all(|known| !known.reason.is_empty()), "each failure has a reason");
    let applies = |known: &Known| known.tokens.iter().any(|listed| listed == token);
    causes.into_values().flatten().filter(applies).flat_map(|known| known.tests).collect()
}

/// Runs these files, or all, in one process. The suite's own command would start one for each file.
fn run_suite(t: &StepRunner<'_>, token: &str, files: &str) -> BTreeMap<String, Outcome> {
    let find = "import pkcs11_check; print(pkcs11_check.__path__[0])";
    let package = t.run(&super::python(), ["-c", find]).expect("the suite is installed").stdout;
    let report = format!("{}/pkcs11-check-{token}.jsonl", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&report, "").expect("empties the last report");
    let mut command = t.command(&super::python());
    command.current_dir(format!("{}/testcases", package.trim()));
    command.env("P11TEST_PIN", &t.target.pin).env("P11TEST_SO_PIN", &t.target.so_pin);
    command.args(["-m", "pytest", "-m", MARKERS, &format!("--report-log={report}")]);
    command.arg(format!("--p11-module={}", t.target.module.display()));
    command.args(OPTIONS.split_whitespace().chain(files.split_whitespace()));
    let output = finish_within(command, LIMIT).unwrap_or_else(|error| panic!("{error}"));
    // 1 means that tests have failed.
    assert!(matches!(output.code, 0 | 1), "pytest ended with {}: {}", output.code, output.text());
    println!(
        "{token}: {}; see {report}",
        output.text().lines().rfind(|line| line.contains(" passed")).unwrap_or("none passed")
    );
    read_report(&std::fs::read_to_string(report).expect("reads the report"))
}

fn read_report(report: &str) -> BTreeMap<String, Outcome> {
    let mut outcomes = BTreeMap::new();
    for line in report.lines() {
        let entry: serde_json::Value = serde_json::from_str(line).expect("is JSON");
        let Some(test) = entry["nodeid"].as_str().filter(|_| entry["$report_type"] == "TestReport") else {
            continue;
        };
        let details = &entry["longrepr"];
        let outcome = match entry["outcome"].as_str() {
            Some("passed") => Outcome::Passed,
            Some("skipped") => Outcome::Skipped,
            _ => Outcome::Failed(details.pointer("/reprcrash/message").unwrap_or(details).to_string()),
        };
        let earlier = outcomes.remove(test).unwrap_or(Outcome::Passed);
        outcomes.insert(test.to_string(), outcome.max(earlier));
    }
    outcomes
}
