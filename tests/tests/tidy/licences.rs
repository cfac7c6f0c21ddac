//! Checks licences, sources and forbidden crates in deny.toml for all dependencies. `cargo deny check` does
//! the same and also knows advisories, but takes minutes to build.

use crate::builds::table;
use crate::source::root;
use serde_json::Value;
use std::process::Command;

/// All packages for the platforms in deny.toml, as reported by cargo.
pub fn packages(rules: &toml::Table) -> Vec<Value> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["metadata", "--format-version", "1", "--locked", "--all-features"]);
    for target in texts(&rules["graph"]["targets"]) {
        command.args(["--filter-platform", &target]);
    }
    let output = command.current_dir(root()).output().expect("runs cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo writes JSON");
    metadata["packages"].as_array().expect("is a list").clone()
}

fn texts(list: &toml::Value) -> Vec<String> {
    list.as_array().expect("is a list").iter().map(|text| text.as_str().expect("is text").into()).collect()
}

/// Why this package is not allowed, if that is the case.
fn find_problem(package: &Value, rules: &toml::Table) -> Option<String> {
    let text = |field: &str| package[field].as_str().unwrap_or_default();
    // Packages of the workspace have no source.
    if let Some(source) = package["source"].as_str() {
        let registries = texts(&rules["sources"]["allow-registry"]);
        if !source.strip_prefix("registry+").is_some_and(|from| registries.iter().any(|known| known == from))
        {
            return Some(format!("comes from {source}"));
        }
    }
    for refused in rules["bans"]["deny"].as_array().expect("is a list") {
        // `name`, or `name@major`.
        let mut parts = refused["crate"].as_str().expect("is text").split('@');
        if parts.next() == Some(text("name"))
            && parts.next().is_none_or(|major| text("version").split('.').next() == Some(major))
        {
            return Some(format!("is refused: {}", refused["reason"].as_str().unwrap_or_default()));
        }
    }
    let dependencies = package["dependencies"].as_array().map(Vec::as_slice).unwrap_or_default();
    if let Some(any) =
        dependencies.iter().find(|dependency| dependency["req"] == "*" && dependency["path"].is_null())
    {
        return Some(format!("takes any version of {}", any["name"]));
    }
    let allowed = texts(&rules["licenses"]["allow"]);
    let allowed: Vec<_> = allowed
        .iter()
        .map(|text| spdx::Licensee::parse(text).expect("is a licence that SPDX knows"))
        .collect();
    match spdx::Expression::parse_mode(text("license"), spdx::ParseMode::LAX) {
        Ok(licence) if licence.evaluate(|dependency| allowed.iter().any(|one| one.satisfies(dependency))) => {
            None
        }
        Ok(_) => Some(format!("has the licence '{}'", text("license"))),
        Err(error) => Some(format!("names no licence that is known: {error}")),
    }
}

#[test]
fn every_dependency_has_an_allowed_licence_and_source() {
    let rules = table("deny.toml");
    let packages = packages(&rules);
    assert!(packages.len() > 200, "cargo lists {} packages", packages.len());
    let problems: Vec<String> = packages
        .iter()
        .filter_map(|package| Some(format!("{}: {}", package["id"], find_problem(package, &rules)?)))
        .collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));

    let problem_with = |field: &str, value: &str| {
        let mut package = serde_json::json!({ "name": "some", "version": "3.1.0", "license": "MIT" });
        package[field] = value.into();
        find_problem(&package, &rules)
    };
    assert_eq!(problem_with("license", "MIT/Apache-2.0"), None);
    assert!(problem_with("license", "GPL-3.0-only").is_some() && problem_with("license", "").is_some());
    assert!(problem_with("source", "git+https://example.com/some").is_some());
    assert!(problem_with("name", "bincode").is_some() && problem_with("name", "native-tls").is_some());
}
