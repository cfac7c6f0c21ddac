//! The alert rules and the dashboard for Grafana in packaging/monitoring.

use super::support::{Process, http};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::group::free_port;
use keyraft_tests::{Group, eventually};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const RULES: &str = "packaging/monitoring/alerts.yml";
const RULE_TESTS: &str = "tests/tests/clients/monitoring/alert-tests.yml";

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

fn read(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

#[test]
fn every_alert_is_tested_and_documented() {
    let output = Command::new("promtool").args(["test", "rules"]).arg(path(RULE_TESTS)).output();
    let output = output.expect("promtool runs: 'make deps-rest' installs it");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    let (rules, tests, page) = (read(RULES), read(RULE_TESTS), read("docs/reference/status.md"));
    let names: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert_eq!(names.len(), page.matches("\n| Keyraft").count());
    for name in names {
        assert!(tests.contains(&format!("alertname: {name}, exp_alerts: []")), "{name} is never silent");
        assert!(tests.contains(&format!("alertname: {name}\n        exp_alerts:\n")), "{name} never fires");
        assert!(page.contains(&format!("| {name} |")), "{name} is not in docs/reference/status.md");
    }
}

/// The queries of all panels, with values for Grafana's variables.
fn grafana_queries() -> Vec<String> {
    let dashboard: Value =
        serde_json::from_str(&read("packaging/monitoring/grafana-dashboard.json")).expect("is JSON");
    let panels = dashboard["panels"].as_array().expect("has panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("has queries"));
    let expressions = targets.map(|target| target["expr"].as_str().expect("has an expression"));
    expressions.map(|query| query.replace("$job", "keyraft").replace("$__rate_interval", "1m")).collect()
}

/// The metrics of keyraft in a text, with their label matchers. Each alternative of a matcher becomes a selector.
fn selectors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (at, _) in text.match_indices("keyraft_") {
        let rest = &text[at..];
        let (name, rest) =
            rest.split_at(rest.find(|c: char| c != '_' && !c.is_alphanumeric()).unwrap_or(rest.len()));
        found.insert(name.to_string());
        let matchers = rest.strip_prefix('{').and_then(|rest| rest.split('}').next());
        for matcher in matchers.into_iter().flat_map(|matchers| matchers.split(',')) {
            let (label, values) = matcher.split_once('"').expect("has a value");
            let label = label.trim_end_matches(['=', '~', '!']);
            found.extend(
                values.trim_end_matches('"').split('|').map(|value| format!("{name}{{{label}={value:?}}}")),
            );
        }
    }
    found
}

/// An error unless the query is valid and has a result.
fn has_result(port: u16, query: &str) -> Result<(), String> {
    let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let request = format!("GET /api/v1/query?query={encoded}");
    let response = http(port, &request, &[], "").map_err(|error| error.to_string())?;
    let is_found = response.status == 200 && response.body.contains("\"value\"");
    is_found.then_some(()).ok_or(format!("{query}: {}", response.body))
}

#[tokio::test]
async fn a_member_exports_everything_that_the_files_query() {
    let (mut group, metrics, port) = (Group::prepare(&[Embedded]), free_port(), free_port());
    let member = group.path("a/keyraft.toml");
    let text = fs::read_to_string(&member).expect("reads");
    fs::write(member, text.replace("[token]", &format!("metrics = \"127.0.0.1:{metrics}\"\n[token]")))
        .expect("writes");
    let job = format!("{{job_name: keyraft, static_configs: [{{targets: ['127.0.0.1:{metrics}']}}]}}");
    let configuration = format!("global: {{scrape_interval: 2s}}\nscrape_configs: [{job}]\n");
    fs::write(group.path("prometheus.yml"), configuration).expect("writes");
    let _prometheus = Process::start(Command::new("prometheus").current_dir(group.path("")).args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=series",
        "--log.level=error",
        &format!("--web.listen-address=127.0.0.1:{port}"),
    ]));
    group.create_group().await;
    eventually(async || has_result(port, "keyraft_serving == 1")).await;
    // Some panels show only operations that happen between two scrapes.
    group.json(0, &["key", "create", "aes:256", "--label", "one"]).await;

    let queries = grafana_queries();
    let selectors = selectors(&format!("{}\n{}", read(RULES), queries.join("\n")));
    assert!(queries.len() > 15 && selectors.contains("keyraft_operations_total{result=\"elsewhere\"}"));
    for query in queries.iter().chain(&selectors) {
        eventually(async || has_result(port, query)).await;
    }
    assert!(has_result(port, "keyraft_operations_total{result=\"unknown\"}").is_err());
}
