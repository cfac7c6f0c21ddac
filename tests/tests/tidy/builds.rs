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
        ("packages", "PGO", "counts.profdata"),
        ("test-packages", "BINARIES", "elsewhere"),
        ("conformance", "FILES", "ckr"),
        ("soak", "ONLY", "seeds"),
    ] {
        let asked = commands(&[target, &format!("{variable}={value}")], None);
        assert_ne!(commands(&[target], None), asked, "make {target} ignores {variable}");
        assert_eq!(commands(&[target], Some((variable, value))), asked, "{variable}='{value}' make {target}");
    }
}

/// What make would run.
fn commands(arguments: &[&str], environment: Option<(&str, &str)>) -> String {
    let mut make = Command::new("make");
    make.current_dir(root()).env_clear().env("PATH", var_os("PATH").expect("set")).envs(environment);
    let output = make.arg("--dry-run").args(arguments).output().expect("make runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn only_dist_has_the_slow_optimizations() {
    for (targets, is_quick, has_musl) in [
        (&["packages"][..], true, false),
        (&["image"], true, true),
        (&["dist"], false, true),
        (&["dist", "image"], false, true),
    ] {
        let commands = commands(targets, None);
        let builds: Vec<&str> = commands.lines().filter(|line| line.contains("cross-build.sh")).collect();
        let [build] = builds[..] else { panic!("make {targets:?} builds once: {builds:?}") };
        assert_eq!(build.starts_with("PGO=no LTO=thin "), is_quick, "{build}");
        assert_eq!(build.contains("-musl"), has_musl, "{build}");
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
