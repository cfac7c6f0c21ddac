//! The builds and the tests are the ones that were asked for. Release builds contain no test hooks.

use std::env::var_os;
use std::process::Command;

use super::source::{files, root, text};

pub fn table(path: &str) -> toml::Table {
    text(path).parse().unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Cargo combines the features of all packages that a command builds. If a default member depended on the
/// feature `test-hooks`, the program would include it.
#[test]
fn no_default_package_enables_test_hooks() {
    let workspace = table("Cargo.toml");
    let members = workspace["workspace"]["default-members"].as_array().expect("a list");
    assert!(members.iter().any(|member| member.as_str() == Some("node")), "the program is built");
    for member in members.iter().filter_map(toml::Value::as_str) {
        let path = format!("{member}/Cargo.toml");
        let dependencies = table(&path).get("dependencies").map(ToString::to_string).unwrap_or_default();
        assert!(!dependencies.contains("test-hooks"), "{path}: {dependencies}");
    }
}

/// For the same reason, the program is built by the name of its package.
#[test]
fn program_is_built_by_its_package_name() {
    let documents = files(&[".md", ".toml", ".sh", "Makefile"]);
    assert!(root().join("Makefile").is_file() && documents.iter().any(|path| path == "Makefile"));
    for path in documents {
        for line in text(&path).lines().filter(|line| line.contains("--bin keyraft")) {
            assert!(line.contains("--package keyraft-node"), "{path}: {line}");
        }
    }
}

/// dev/test.sh names each test binary, and would silently leave out a new one.
#[test]
fn every_test_binary_is_run() {
    let commands = text("dev/test.sh") + &text("Makefile");
    let binaries: Vec<String> = files(&[".rs"])
        .into_iter()
        .filter_map(|path| {
            let (_, test) =
                path.strip_suffix("/main.rs").unwrap_or(path.strip_suffix(".rs")?).rsplit_once("/tests/")?;
            let is_binary = !test.contains('/') && !path.contains("/src/");
            is_binary.then(|| test.to_string())
        })
        .collect();
    assert!(binaries.len() > 10, "{binaries:?}");
    for binary in binaries {
        assert!(commands.contains(&format!("--test {binary}")), "dev/test.sh does not run {binary}");
    }
}

/// An assignment in the Makefile overrides the environment, so a target would pass without doing what was asked.
#[test]
fn make_takes_its_variables_from_the_environment_too() {
    for (target, variable, value) in [
        ("fresh", "FRESH", "demo test"),
        ("test-platforms", "CARGO_PROFILE", "release"),
        ("packages", "PLATFORMS", "arm64-musl"),
        ("test-packages", "BINARIES", "elsewhere"),
        ("conformance", "FILES", "ckr"),
        ("soak", "ONLY", "seeds"),
    ] {
        let commands = |environment: Option<(&str, &str)>, argument: Option<String>| {
            let mut make = Command::new("make");
            make.current_dir(root()).env_clear().env("PATH", var_os("PATH").expect("set")).envs(environment);
            let output = make.args(["--dry-run", target]).args(argument).output().expect("make runs");
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).expect("text")
        };
        let asked = commands(None, Some(format!("{variable}={value}")));
        assert_ne!(commands(None, None), asked, "make {target} ignores {variable}");
        assert_eq!(commands(Some((variable, value)), None), asked, "{variable}='{value}' make {target}");
    }
}

/// Cargo permits one version of a crate that links a C library, so a pin excludes programs that need a newer one.
#[test]
fn crates_that_link_c_libraries_are_not_pinned() {
    let workspace = table("Cargo.toml");
    for name in ["openssl", "openssl-sys", "aws-lc-rs", "rusqlite"] {
        let dependency = &workspace["workspace"]["dependencies"][name];
        let version = dependency.get("version").unwrap_or(dependency).as_str().expect("has a version");
        assert!(!version.contains(['=', '<', '~']), "{name} = {version}");
    }
}
